//! `etcd-operator pivot`: creates or adopts the EtcdCluster, shows the controller's progress, and exits when boot etcd is removed.
//! It plans nothing itself, so it can be run again at any point.

mod boot_command;
mod checklist;
mod cluster;
mod outcome;
mod progress;
mod render;
mod stage;
mod summary;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use boot_command::Program;
use clap::{Args, ValueEnum};
use etcd_operator_api::cluster::{EtcdCluster, default_version};
use etcd_operator_client::ApiServers;
use etcd_operator_client::process::told_to_stop;
use kube::{Api, Client};

use crate::cli::ApiFlags;
use crate::clock;
pub use boot_command::{Attendant, BootCommand, Verb};
use outcome::{End, Judge};
use progress::Progress;
use stage::Goal;

/// How often the status is read and the screen is redrawn.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How often the EtcdMembers are listed.
const LIST_MEMBERS_EVERY: Duration = Duration::from_secs(1);
/// A slower response is not acted on, because a request to stop boot etcd is withdrawn after 10 s.
const ANSWER_IS_OLD: Duration = Duration::from_secs(3);

/// Flags of `pivot`.
#[derive(Args, Clone, Debug)]
pub struct PivotArgs {
    #[command(flatten)]
    api: ApiFlags,
    /// Namespace of the operator.
    #[arg(short, long, default_value = "kube-system")]
    namespace: String,
    /// Name of the EtcdCluster.
    #[arg(long, default_value = "kube-etcd")]
    name: String,
    /// Client URL of boot etcd, `https://IP:PORT`. Required unless the EtcdCluster exists.
    #[arg(long, value_name = "URL")]
    boot_endpoint: Option<String>,
    /// Program that stops and starts a boot etcd that is not a static pod.
    ///
    /// It is called as `PROGRAM drain|kill|start`. `drain` sends SIGTERM, and restarts boot etcd after 10 seconds unless `kill`
    /// follows. `kill` stops it permanently. `start` starts it unless it is running or was killed. Without this flag, a boot etcd
    /// outside the cluster's nodes is removed while it is running.
    #[arg(long, value_name = "PROGRAM")]
    boot_command: Option<PathBuf>,
    /// Number of members, 1 to 9. Default: 3.
    #[arg(long, value_name = "COUNT")]
    size: Option<i32>,
    #[arg(long, value_name = "VERSION", help = format!("etcd version of the members. Default: {}", default_version()))]
    etcd_version: Option<String>,
    /// Repository of the etcd image. Default: the controller's --default-repository.
    #[arg(long)]
    repository: Option<String>,
    /// Secret that holds the CA that boot etcd trusts. Default: etcd-ca.
    #[arg(long, value_name = "NAME")]
    ca_secret: Option<String>,
    /// Only run the preflight checks. The EtcdCluster created for them is deleted afterwards.
    #[arg(long, conflicts_with = "abort")]
    check: bool,
    /// Remove the new members and return to boot etcd. Possible until boot etcd has been removed.
    #[arg(long)]
    abort: bool,
    /// Accept a new --boot-endpoint after all members were lost and a backup was restored into that boot etcd.
    ///
    /// Not needed if boot etcd has the same endpoint as in the first pivot.
    #[arg(long, requires = "boot_endpoint")]
    restored: bool,
    /// How long to wait for the pivot.
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    timeout: u64,
    /// Output format.
    #[arg(short, long, value_name = "FORMAT", value_enum, default_value_t = Output::Text)]
    output: Output,
}

impl PivotArgs {
    fn goal(&self) -> Goal {
        match (self.check, self.abort) {
            (true, _) => Goal::Check,
            (false, true) => Goal::Abort,
            (false, false) => Goal::Pivot,
        }
    }
}

/// The values of `--output`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Output {
    /// A checklist on a terminal, otherwise one line per change.
    Text,
    /// One JSON object per change.
    Json,
}

/// Why the command could not do its work.
#[derive(Debug, thiserror::Error)]
enum PivotError {
    #[error(transparent)]
    Client(#[from] etcd_operator_client::ClientError),
    #[error("{0}")]
    Usage(String),
    #[error("refused: {0}")]
    Refused(String),
    #[error("the Kubernetes API is unreachable: {0}")]
    Api(String),
}

/// Runs the command.
#[must_use]
pub fn main(args: PivotArgs) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return crate::cli::fail(&format!("cannot start: {error}")),
    };
    match runtime.block_on(run(args)) {
        Ok(end) => ExitCode::from(end.exit_code()),
        Err(error) => {
            crate::output::errln!("etcd-operator pivot: {error}");
            ExitCode::from(match error {
                PivotError::Usage(_) => 2,
                PivotError::Refused(_) => 6,
                PivotError::Client(_) | PivotError::Api(_) => 1,
            })
        }
    }
}

async fn run(args: PivotArgs) -> Result<End, PivotError> {
    cluster::check_arguments(&args)?;
    let program = args.boot_command.as_deref().map(Program::at).transpose()?;
    let servers = ApiServers::connect(&args.api.clone().into()).await?;
    let api: Api<EtcdCluster> = Api::namespaced(servers.client(), &args.namespace);
    let wanted_generation = cluster::post(&api, &args).await?;
    let progress = Progress::start(&args, wanted_generation);
    let boot = match program {
        Some(program) => Boot::Attended(Attendant::new(progress.suspended_during(program))),
        None => Boot::LeftToOthers,
    };
    let stops_boot = AtomicBool::new(false);
    let end = tokio::select! {
        end = watch(&api, &args, wanted_generation, boot, &stops_boot, &progress) => end,
        () = interrupted(&stops_boot, &progress) => End::Interrupted,
        never = list_members(servers.client(), &args, &progress) => match never {},
        never = redraw(&progress) => match never {},
    };
    progress.close(&end);
    if args.check {
        progress.show_checks(&cluster::checks(&args, servers.client()).await?);
        cluster::take_back(&api, &args, servers.client()).await?;
    }
    let end = match end {
        End::TimedOutBootInCharge { waiting_for, .. } if !args.check && !args.abort => {
            cluster::hold(&api, &args, waiting_for).await
        }
        end => end,
    };
    progress.finish(&args, &end);
    Ok(end)
}

/// Returns at the first signal, or at the second while this command is stopping boot etcd.
async fn interrupted(stops_boot: &AtomicBool, progress: &Progress) {
    told_to_stop().await;
    if stops_boot.load(Ordering::SeqCst) {
        progress.note(
            "Boot etcd is being stopped, and this command exits when that is done. Interrupt again to exit now, then rerun \
             it soon.",
        );
        told_to_stop().await;
    }
}

/// Lists the EtcdMembers for the display. It is separate from [`watch`], so that a slow list cannot delay the boot command.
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
        clock::sleep(LOOK_EVERY).await;
    }
}

/// Who stops boot etcd.
enum Boot {
    /// This command, through `--boot-command`.
    Attended(Attendant),
    /// The agent on its node, if there is one. That is not known yet.
    LeftToOthers,
    /// Not this command. The user was warned if there is no agent either.
    Known,
}

/// Reads the status until there is an outcome. API errors are retried, because the datastore is being moved.
/// `stops_boot` is true while boot etcd is being stopped by this command, which nothing else would finish.
async fn watch(
    api: &Api<EtcdCluster>,
    args: &PivotArgs,
    generation: i64,
    mut boot: Boot,
    stops_boot: &AtomicBool,
    progress: &Progress,
) -> End {
    let mut judge = Judge::new(
        args.check,
        args.abort,
        generation,
        clock::instant(),
        Duration::from_secs(args.timeout),
    );
    loop {
        let asked = clock::instant();
        match api.get_opt(&args.name).await {
            // A request to stop boot etcd may have been withdrawn since.
            Ok(Some(_)) if asked.elapsed() > ANSWER_IS_OLD => {}
            Ok(Some(cluster)) => {
                progress.show(&cluster);
                let note = attend(&mut boot, api, args, generation, &cluster).await;
                if let Some(note) = note {
                    progress.note(&note);
                }
                let is_busy = matches!(&boot, Boot::Attended(attendant) if attendant.is_draining() || boot_command::is_being_killed(&cluster));
                stops_boot.store(is_busy, Ordering::SeqCst);
                match (judge.judge(&cluster), &boot) {
                    (Some(End::Held { .. }), _) if is_busy => {}
                    (Some(End::Done { .. }), Boot::Attended(_))
                        if boot_command::is_to_be_killed(&cluster) => {}
                    (Some(End::Done { .. }), Boot::Attended(_))
                        if Judge::is_boot_removed(&cluster) =>
                    {
                        return End::Done { what: boot_command::DONE };
                    }
                    (Some(end), _) => return end,
                    (None, _) => {}
                }
            }
            Ok(None) => {
                return End::Refused {
                    why: format!("EtcdCluster {} was deleted during the pivot", args.name),
                };
            }
            Err(error) => {
                progress.show_error(&error);
                if let Boot::Attended(attendant) = &mut boot
                    && let Some(note) = attendant.look_without_api().await
                {
                    progress.note(&note);
                }
            }
        }
        let is_draining = matches!(&boot, Boot::Attended(attendant) if attendant.is_draining());
        if let Some(end) = judge.out_of_time().filter(|_| !is_draining) {
            return end;
        }
        clock::sleep(LOOK_EVERY).await;
    }
}

/// Runs the boot command when the controller asks for it, or warns once that nothing will stop boot etcd.
async fn attend(
    boot: &mut Boot,
    api: &Api<EtcdCluster>,
    args: &PivotArgs,
    generation: i64,
    cluster: &EtcdCluster,
) -> Option<String> {
    match boot {
        Boot::Attended(attendant) => attendant.look(api, &args.name, cluster).await,
        Boot::LeftToOthers => {
            let is_alive =
                cluster::is_removed_alive(api.clone().into_client(), args, generation, cluster)
                    .await?;
            *boot = Boot::Known;
            is_alive.then(|| {
                "Warning: boot etcd does not run on a node of this cluster, so it will be removed while it is running. \
                 A write in flight may fail, and you must keep it from restarting. Use --boot-command to avoid both."
                    .into()
            })
        }
        Boot::Known => None,
    }
}
