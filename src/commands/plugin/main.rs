//! `kubectl etcd` alone, for machines that cannot run the whole operator, such as a Mac.

use std::process::ExitCode;

fn main() -> ExitCode {
    etcd_operator_tls::install_provider();
    etcd_operator_command::runtime::after_output(etcd_operator_plugin::run_program())
}
