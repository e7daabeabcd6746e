//! `etcd-operator pivot`: creates or updates the EtcdCluster, shows the controller's progress, and
//! exits when boot etcd is removed. It plans nothing itself, so it can be run again at any point.
//!
//! After the [`checks`], [`first_node`] installs the operator, and [`cluster`] writes the request.
//! [`watch`] polls the status and calls the [`boot_command`], until
//! there is an [`outcome`]. The [`reporter`] keeps a [`view`] of the progress, shows it as a
//! checklist, a [`log`] or JSON, and ends with the [`summary`].

mod args;
mod boot_command;
mod checks;
mod cluster;
mod error;
mod first_node;
mod join_command;
mod log;
mod outcome;
mod reporter;
mod stage;
mod summary;
#[cfg(test)]
mod tests;
mod view;
mod watch;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

pub use args::PivotArgs;
use boot_command::Program;
use cluster::Requested;
use error::PivotError;
use etcd_operator_api::{EtcdCluster, EtcdMember};
use etcd_operator_client::clock;
use etcd_operator_client::installation::kubeadm::{KubeadmEtcd, LOCAL_ETCD_WARNING};
use etcd_operator_client::installation::pods;
use etcd_operator_client::process::shutdown_signal;
use etcd_operator_command::progress::screen::{Screen, redraw_during};
use etcd_operator_command::runtime;
use etcd_operator_node::control_plane::STATIC_PODS;
use first_node::LocalBoot;
pub use join_command::{name_flags, read_join_command};
use kube::{Api, Client};
use outcome::Outcome;
use reporter::Reporter;
use stage::Goal;
use watch::Watch;

use crate::boot_stopper::BootStopper;

/// How often the EtcdMembers are listed.
const LIST_MEMBERS_EVERY: Duration = Duration::from_secs(1);
/// How often the operator's pods are checked.
const LIST_PODS_EVERY: Duration = Duration::from_secs(5);
/// How long the pods are examined after a timeout. The API may be down.
const FIND_CAUSES_WITHIN: Duration = Duration::from_secs(10);

/// Runs the command.
pub fn main(args: PivotArgs) -> ExitCode {
    runtime::command("etcd-operator pivot", async {
        run(args).await.map(|outcome| outcome.exit_code())
    })
}

async fn run(mut args: PivotArgs) -> Result<Outcome, PivotError> {
    args.validate()?;
    let local = LocalBoot::find(&args);
    if local.is_some() && !args.abort {
        checks::api_server_uses_boot_etcd(Path::new(STATIC_PODS))?;
    }
    if args.restored && args.boot_endpoint.is_none() {
        let missing =
            || PivotError::Usage("--restored needs --boot-endpoint on this machine".into());
        args.boot_endpoint = Some(local.as_ref().ok_or_else(missing)?.endpoint.clone());
    }
    let screen = Arc::new(Screen::new());
    let program = args.boot_command.as_deref().map(|path| Program::at(path, Arc::clone(&screen)));
    let stopper = program.transpose()?.map(|program| BootStopper::new(Arc::new(program)));
    let servers = args.connect().await?;
    if !args.abort {
        checks::has_needed_flags(&servers, &args).await?;
    }
    if let Some(image) = &args.image {
        first_node::install_operator(&servers, &args, image, local.as_ref()).await?;
    }
    let api: Api<EtcdCluster> = Api::namespaced(servers.client(), &args.namespace);
    let members: Api<EtcdMember> = Api::namespaced(servers.client(), &args.namespace);
    let Requested { generation, was_pivoted } =
        cluster::create_or_update(&api, &args, local.as_ref()).await?;
    let reporter = &Reporter::start(&args, &screen, generation);
    let stops_boot = &Cell::new(false);
    let watch = Watch {
        api: &api,
        members: &members,
        args: &args,
        generation,
        stopper,
        has_checked_boot: false,
        reporter,
        stops_boot,
    };
    let outcome = tokio::select! {
        outcome = redraw_during(watch.run(), || reporter.draw()) => outcome,
        () = interrupted(stops_boot, reporter) => Outcome::Interrupted,
        never = list_members(&members, &args.name, reporter) => match never {},
        never = report_pods(servers.client(), &args, reporter) => match never {},
    };
    reporter.close(&outcome);
    if matches!(outcome, Outcome::Done { .. }) && args.goal() == Goal::Pivot {
        if !was_pivoted && let Some(note) = args.backup.note(&api, &args.name).await {
            reporter.note(&note);
        }
        follow_key_backup(servers.client(), &args, reporter).await;
        match KubeadmEtcd::read(&servers.client()).await {
            Some(KubeadmEtcd::Local) => reporter.note(&format!("Warning: {LOCAL_ETCD_WARNING}")),
            Some(KubeadmEtcd::OfBoot) => reporter.advise_joins(),
            Some(KubeadmEtcd::External) | None => {}
        }
    }
    if args.check {
        let clean_up = async {
            reporter.show_checks(&cluster::checks(&members, &args.name).await?);
            cluster::delete_after_check(&api, &members, &args.name).await
        };
        let cleaned_up = until_signal(clean_up).await;
        cleaned_up.unwrap_or(Err(PivotError::CleanupInterrupted))?;
    }
    let mut outcome = match outcome {
        Outcome::TimedOutBootMember { waiting_for } if !args.check && !args.abort => {
            let hold = cluster::hold(&api, &args.name, waiting_for);
            until_signal(hold).await.unwrap_or(Outcome::Interrupted)
        }
        outcome => outcome,
    };
    if let Some(status) = outcome.waiting_for() {
        let causes = causes_of_delay(&servers.client(), &args).await;
        status.extend(causes.iter().map(|cause| format!("\n  - {cause}")));
    }
    reporter.finish(&outcome);
    Ok(outcome)
}

/// Waits until the backups have the control plane's keys. A signal ends only this wait, because the
/// pivot is complete.
async fn follow_key_backup(client: Client, args: &PivotArgs, reporter: &Reporter<'_>) {
    let backups = Api::namespaced(client, &args.namespace);
    until_signal(args.keys.follow(&backups, &args.name, |line| reporter.note(line))).await;
}

/// Returns `None` if a signal comes first. Once the command has listened for signals, they no longer
/// end the process.
async fn until_signal<T>(work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        result = work => Some(result),
        () = shutdown_signal() => None,
    }
}

/// The problems of the operator's pods that may explain a timeout.
async fn causes_of_delay(client: &Client, args: &PivotArgs) -> Vec<String> {
    let causes = pods::causes_of_delay(client, &args.namespace, &args.name);
    clock::within(FIND_CAUSES_WITHIN, causes).await.unwrap_or_default()
}

/// Returns at the first signal, or at the second while this command is stopping boot etcd.
async fn interrupted(stops_boot: &Cell<bool>, reporter: &Reporter<'_>) {
    shutdown_signal().await;
    if stops_boot.get() {
        reporter.note(
            "Boot etcd is being stopped, and this command exits when that is done. Interrupt again \
             to exit now, then rerun it soon.",
        );
        shutdown_signal().await;
    }
}

/// Lists the EtcdMembers for the display. It is separate from [`Watch`], so that a slow list cannot
/// delay the boot command.
async fn list_members(api: &Api<EtcdMember>, cluster: &str, reporter: &Reporter<'_>) -> Infallible {
    loop {
        if let Ok(members) = cluster::members(api, cluster).await {
            reporter.set_members(members);
        }
        clock::sleep(LIST_MEMBERS_EVERY).await;
    }
}

/// Warns once of each problem of the operator's pods. A controller that does not run cannot say so
/// in the status.
async fn report_pods(client: Client, args: &PivotArgs, reporter: &Reporter<'_>) -> Infallible {
    let mut reported = BTreeSet::new();
    loop {
        for failure in pods::problems(&client, &args.namespace, &args.name).await {
            if reported.insert(failure.clone()) {
                reporter.note(&format!("Warning: {failure}"));
            }
        }
        clock::sleep(LIST_PODS_EVERY).await;
    }
}
