//! `etcd-operator pivot`: creates or adopts the EtcdCluster, shows the controller's progress, and
//! exits when boot etcd is removed. It plans nothing itself, so it can be run again at any point.

mod args;
mod boot_command;
mod boot_stopper;
mod checklist;
mod cluster;
mod error;
mod outcome;
mod progress;
mod render;
mod stage;
mod summary;
#[cfg(test)]
mod tests;
mod watch;

use std::convert::Infallible;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use etcd_operator_api::cluster::EtcdCluster;
use etcd_operator_client::process::shutdown_signal;
use etcd_operator_client::{ApiServers, clock};
use kube::{Api, Client};

use crate::runtime;
pub use args::PivotArgs;
use boot_command::Program;
pub use boot_command::{BootCommand, BootCommandError, Verb};
pub use boot_stopper::BootStopper;
use error::PivotError;
use outcome::Outcome;
use progress::Progress;
use watch::{BootShutdown, POLL_INTERVAL, Watch};

/// How often the EtcdMembers are listed.
const LIST_MEMBERS_EVERY: Duration = Duration::from_secs(1);

/// Runs the command.
#[must_use]
pub fn main(args: PivotArgs) -> ExitCode {
    runtime::command("etcd-operator pivot", async { run(args).await.map(|it| it.exit_code()) })
}

async fn run(args: PivotArgs) -> Result<Outcome, PivotError> {
    args.validate()?;
    let program = args.boot_command.as_deref().map(Program::at).transpose()?;
    let servers = ApiServers::connect(&args.api.clone().into()).await?;
    let api: Api<EtcdCluster> = Api::namespaced(servers.client(), &args.namespace);
    let generation = cluster::create_or_adopt(&api, &args).await?;
    let progress = Progress::start(&args, generation);
    let boot = match program {
        Some(program) => {
            BootShutdown::Command(BootStopper::new(progress.suspended_during(program)))
        }
        None => BootShutdown::Undetermined,
    };
    let watch = Watch { api: &api, args: &args, generation, boot, progress: &progress };
    let stops_boot = AtomicBool::new(false);
    let outcome = tokio::select! {
        outcome = watch.run(&stops_boot) => outcome,
        () = interrupted(&stops_boot, &progress) => Outcome::Interrupted,
        never = list_members(servers.client(), &args, &progress) => match never {},
        never = redraw(&progress) => match never {},
    };
    progress.close(&outcome);
    if args.check {
        progress.show_checks(&cluster::checks(&args, servers.client()).await?);
        cluster::delete_after_check(&api, &args, servers.client()).await?;
    }
    let outcome = match outcome {
        Outcome::TimedOutBootMember { waiting_for, .. } if !args.check && !args.abort => {
            cluster::hold(&api, &args, waiting_for).await
        }
        outcome => outcome,
    };
    progress.finish(&args, &outcome);
    Ok(outcome)
}

/// Returns at the first signal, or at the second while this command is stopping boot etcd.
async fn interrupted(stops_boot: &AtomicBool, progress: &Progress) {
    shutdown_signal().await;
    if stops_boot.load(Ordering::SeqCst) {
        progress.note(
            "Boot etcd is being stopped, and this command exits when that is done. Interrupt again \
             to exit now, then rerun it soon.",
        );
        shutdown_signal().await;
    }
}

/// Lists the EtcdMembers for the display. It is separate from [`Watch`], so that a slow list cannot
/// delay the boot command.
async fn list_members(client: Client, args: &PivotArgs, progress: &Progress) -> Infallible {
    loop {
        if let Ok(members) = cluster::members(args, client.clone()).await {
            progress.set_members(members);
        }
        clock::sleep(LIST_MEMBERS_EVERY).await;
    }
}

/// Keeps the display current while a request is slow.
async fn redraw(progress: &Progress) -> Infallible {
    loop {
        progress.tick();
        clock::sleep(POLL_INTERVAL).await;
    }
}
