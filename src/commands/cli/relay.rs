//! `etcd-operator relay`: installs a node's relay before there is an API, and runs the relay's
//! processes.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use etcd_operator_client::process::start_logging;
use etcd_operator_command::output::say;
use etcd_operator_command::runtime;
use etcd_operator_relay::files::Paths;
use etcd_operator_relay::process::{self, RelayError, WorkerArgs};
use etcd_operator_types::url::{canonical, strict_address};

use crate::node_relay::{
    InstallError, Installed, Linkage, NodeFlags, NodeRelay, OWN_LINKAGE, read_ca,
};

/// `etcd-operator relay …`.
#[derive(Args)]
pub struct RelayArgs {
    #[command(subcommand)]
    command: RelayCommand,
}

#[derive(Subcommand)]
enum RelayCommand {
    /// Install the relay on this node as a static pod, before its API server starts.
    ///
    /// Run this as root on each node whose API server starts before the pivot. It needs neither the
    /// Kubernetes API nor a running etcd, and changes nothing if the relay is installed. After the
    /// pivot, the operator installs relays on the other nodes.
    Install(Box<Install>),
    /// Supervise the relay as PID 1 of its static pod (internal).
    Run {
        /// The cluster's state directory, `/var/lib/etcd-operator/NAMESPACE/CLUSTER`.
        #[arg(long)]
        dir: PathBuf,
        /// How long a new binary must have served before it becomes the one that the pod starts.
        #[arg(long, default_value_t = 60, value_name = "SECONDS")]
        trial: u64,
    },
    /// Serve the connections of the socket on standard input (internal).
    Worker {
        /// The cluster's state directory, `/var/lib/etcd-operator/NAMESPACE/CLUSTER`.
        #[arg(long)]
        dir: PathBuf,
        /// The set of keys for this worker's receipts.
        #[arg(long, value_parser = ["a", "b"])]
        slots: String,
        /// Accept connections only once a member answers.
        #[arg(long)]
        standby: bool,
    },
}

#[derive(Args)]
struct Install {
    /// Client URL of boot etcd, `https://<IP>:<port>`. After the pivot, those of the members
    /// (comma-separated or repeated).
    #[arg(
        long,
        visible_alias = "endpoint",
        required = true,
        value_delimiter = ',',
        value_name = "URL",
        value_parser = endpoint
    )]
    boot_endpoint: Vec<String>,
    /// Certificate of the CA that boot etcd trusts, PEM or DER.
    #[arg(long, value_name = "FILE")]
    #[arg(alias = "cacert")]
    ca_cert: PathBuf,
    /// Private key of that CA. It signs the relay's certificates and is not copied. Default: the
    /// --ca-cert file.
    #[arg(long, value_name = "FILE")]
    ca_key: Option<PathBuf>,
    /// Image for the pod. Use boot etcd's; the relay runs this binary in it.
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    image: String,
    #[command(flatten)]
    node: NodeFlags,
    /// Make an installed relay forget its cluster and follow this boot etcd. That closes the API
    /// server's connections.
    #[arg(long)]
    reset: bool,
}

fn endpoint(text: &str) -> Result<String, &'static str> {
    let url = text.trim_end_matches('/');
    if url.starts_with("https://") && strict_address(url).is_some() {
        Ok(canonical(url))
    } else {
        Err("expected https://<IPv4>:<port> or https://[<IPv6>]:<port>")
    }
}

impl Install {
    fn run(self, linkage: Linkage) -> Result<(), InstallError> {
        let relay = NodeRelay::new(&self.node);
        relay.check(linkage)?;
        let ca = read_ca(&self.ca_cert, self.ca_key.as_deref())?;
        let static_pods = relay.args.static_pods();
        std::fs::read_dir(&static_pods)
            .map_err(|error| InstallError::File("--static-pod-path", static_pods, error))?;
        relay.sign(&ca.issuer)?;
        let is_unchanged = !self.reset && relay.is_installed()?;
        let installed = if self.reset { Installed::Reset } else { Installed::Keep };
        relay.install(self.boot_endpoint, &self.image, installed)?;
        let done =
            if is_unchanged { "The relay is installed already" } else { "Installed the relay" };
        say!("{done}: {}", relay.manifest().display());
        say!("Start the API server on this node with:\n  --etcd-servers={}", relay.url()?);
        Ok(())
    }
}

/// Runs the command and returns its exit code.
pub fn main(args: RelayArgs) -> ExitCode {
    match args.command {
        RelayCommand::Install(install) => runtime::exit_code(install.run(OWN_LINKAGE)),
        RelayCommand::Run { dir, trial } => {
            run(process::supervise(Paths { dir }, Duration::from_secs(trial)))
        }
        RelayCommand::Worker { dir, slots, standby } => {
            run(process::work(WorkerArgs { paths: Paths { dir }, slots, is_standby: standby }))
        }
    }
}

/// Runs a relay process on one thread, so that no request has to wake up another thread.
fn run(process: impl Future<Output = Result<(), RelayError>>) -> ExitCode {
    start_logging();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime.map_err(RelayError::Io).and_then(|runtime| {
        let result = runtime.block_on(process);
        // A disk that hangs must not hold up the exit.
        runtime.shutdown_background();
        result
    });
    result
        .inspect_err(|error| tracing::error!(%error, "exiting"))
        .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches as _};
    use etcd_operator_client::clock;
    use etcd_operator_pki::Ca;

    use super::*;

    #[test]
    fn a_dynamic_binary_installs_nothing_but_can_reset_an_installed_relay() {
        let root = tempfile::tempdir().unwrap();
        let manifests = root.path().join("etc/kubernetes/manifests");
        std::fs::create_dir_all(&manifests).unwrap();
        let ca = root.path().join("ca.pem");
        let (cert, key) = Ca::generate("test", clock::now()).unwrap();
        std::fs::write(&ca, cert + &key).unwrap();
        let install = |linkage| {
            let matches = Install::augment_args(Command::new("install")).get_matches_from([
                "install",
                "--boot-endpoint=https://127.0.0.1:12379",
                "--image=etcd.test/etcd:v3",
                "--node=cp1",
                "--reset",
                &format!("--ca-cert={}", ca.display()),
                &format!("--host-root={}", root.path().display()),
            ]);
            Install::from_arg_matches(&matches).unwrap().run(linkage)
        };

        assert!(matches!(install(Linkage::Dynamic), Err(InstallError::NotStatic)));
        assert!(!root.path().join("var").exists());
        assert_eq!(std::fs::read_dir(&manifests).unwrap().count(), 0);

        install(Linkage::Static).unwrap();
        install(Linkage::Dynamic).unwrap();
    }
}
