//! Sends requests to API servers while a command runs, and prints what failed.

use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Duration;

use clap::Parser;
use etcd_operator_witness::workload::{Pace, Workload};

/// Sends creates, appends, deletes and reads to API servers while a command runs. Exit code: 0 if
/// the run is clean, 1 if not, 2 if it could not run.
#[derive(Parser)]
struct Arguments {
    /// Kubeconfig of an admin
    #[arg(long, default_value = "target/bed/admin.kubeconfig")]
    kubeconfig: PathBuf,
    /// URLs of the API servers
    #[arg(long = "server", required = true, value_delimiter = ',')]
    servers: Vec<String>,
    /// Requests per second, to all servers together
    #[arg(long, default_value_t = 50)]
    rate: u32,
    /// Most requests in flight to each server [default: no limit]
    #[arg(long)]
    max_in_flight: Option<usize>,
    /// Seconds to continue after the command has exited
    #[arg(long, default_value_t = 10)]
    after: u64,
    /// The command
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let Arguments { kubeconfig, servers, rate, max_in_flight, after, command } = Arguments::parse();
    let pace = Pace { rate, max_in_flight: max_in_flight.unwrap_or(usize::MAX) };
    let workload = match Workload::start(&kubeconfig, &servers, pace).await {
        Ok(workload) => workload,
        Err(error) => {
            eprintln!("workload: {error}");
            return ExitCode::from(2);
        }
    };
    let ran = tokio::task::spawn_blocking(move || {
        std::thread::sleep(Duration::from_secs(2));
        let status = command
            .split_first()
            .and_then(|(program, arguments)| Command::new(program).args(arguments).status().ok());
        std::thread::sleep(Duration::from_secs(after));
        status.is_some_and(|status| status.success())
    });
    let has_succeeded = ran.await.unwrap_or(false);
    let report = workload.stop().await;
    println!("{report}");
    if has_succeeded { ExitCode::from(u8::from(!report.is_clean())) } else { ExitCode::from(2) }
}
