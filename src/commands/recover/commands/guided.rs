//! `recover` without a subcommand: offers every source on this node, asks, rebuilds the cluster, and
//! restarts the API server.
//!
//! It keeps no state of its own. The request for the keeper stays on the node until the API server
//! serves, so a command that finds one continues that recovery instead of starting another.

use std::path::PathBuf;

use clap::Args;
use etcd_operator_command::console::Console;
use etcd_operator_command::output::{Format, Output, confirm, say};
use etcd_operator_command::runtime::IN_DOUBT;
use etcd_operator_node::contract::{Paths, Recovery, Source};
use etcd_operator_node::control_plane::{ApiServerError, STATIC_PODS};
use etcd_operator_plan::sources::{Consent, Loss};
use etcd_operator_plan::survivor::is_only_member;
use etcd_operator_types::inspection::Report;

use super::flags::{ComparisonFlags, SalvageFlags};
use super::outcome::{ApiServerState, Ending, Outcome};
use crate::collect::collect;
use crate::control_plane::ControlPlane;
use crate::error::RecoverError;
use crate::follow::{LineageState, START_OTHER_NODES, follow};
use crate::mode;
use crate::preconditions::{check_others_stopped, check_recovered_once, other_endpoints};
use crate::procedure::{Proposal, Rebuild, RebuildFlags};
use crate::request::{self, Lock};
use crate::target::{Target, keeper_state};

const RESTART_COMMAND: &str = "`etcd-operator recover restart kube-apiserver`";
const DELETE_LOST_MACHINES: &str = "Delete the Node and the EtcdMember of each machine that will \
                                    never return, as in step 6 of docs/runbooks/quorum-lost.md.";

#[derive(Args)]
pub(super) struct Guided {
    /// Do not ask. This promises that the other members stay off, and accepts the loss of writes that
    /// no source on this node has.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    options: RebuildFlags,
    #[command(flatten)]
    comparison: ComparisonFlags,
    #[command(flatten)]
    salvage: SalvageFlags,
    #[command(flatten)]
    format: Format,
    #[command(flatten)]
    target: Target,
    /// The kubelet's static pod directory.
    #[arg(long, default_value = STATIC_PODS, value_name = "DIR")]
    static_pod_path: PathBuf,
}

impl Guided {
    pub(super) async fn run(self) -> Result<u8, RecoverError> {
        let mut outcome = Outcome::default();
        let result = self.recover(&mut outcome).await;
        match &result {
            Ok(ending) => outcome.result = *ending,
            Err(error) => outcome.error = Some(error.to_string()),
        }
        match self.format.output {
            Output::Json => say!("{}", serde_json::to_string(&outcome)?),
            Output::Table => Console::Stdout.list("Next:", &outcome.next),
        }
        result.map(|_| if outcome.is_api_server_stale { IN_DOUBT } else { 0 })
    }

    async fn recover(&self, outcome: &mut Outcome) -> Result<Ending, RecoverError> {
        let target = self.target.discover()?;
        let paths = target.paths();
        let report = collect(&target).await?;
        let static_pods = std::path::absolute(&self.static_pod_path)
            .map_err(RecoverError::file(&self.static_pod_path))?;
        let mut run = Run {
            flags: self,
            console: match self.format.output {
                Output::Json => Console::Stderr,
                Output::Table => Console::Stdout,
            },
            paths: &paths,
            report: &report,
            control_plane: ControlPlane::find(&static_pods, &paths, &report),
            outcome,
        };
        let ending = match unfinished_recovery(&paths, &report) {
            Some(recovery) => run.resume(&recovery).await,
            None if report.quorum.is_some() => Ok(run.report_quorum()),
            None => run.rebuild(&target).await,
        };
        if let Some(step) = run.control_plane.and_then(|pods| pods.step_for_controller_manager()) {
            outcome.next.insert(0, step);
        }
        ending
    }
}

/// The request of an interrupted command, unless it has failed or a new disaster has followed it.
fn unfinished_recovery(paths: &Paths, report: &Report) -> Option<Recovery> {
    let recovery = request::current(paths)?;
    if recovery.from == Source::Retire || recovery.while_serving {
        return None;
    }
    let state = keeper_state(paths)?;
    if !state.has_consumed(&recovery.id) {
        return Some(recovery);
    }
    let has_succeeded = LineageState::of(&state, recovery.lineage) != LineageState::NotStartedHere;
    // The keeper may have finished while the node was being inspected.
    let is_report_older = report.known_lineage < recovery.lineage || report.is_retired;
    let can_serve = report.quorum.is_some() || is_only_member(report) && report.own().is_some();
    let is_current = is_report_older || report.lineage == recovery.lineage && can_serve;
    (has_succeeded && is_current).then_some(recovery)
}

/// The command, once it has inspected the node.
struct Run<'a> {
    flags: &'a Guided,
    console: Console,
    paths: &'a Paths,
    report: &'a Report,
    control_plane: Option<ControlPlane<'a>>,
    outcome: &'a mut Outcome,
}

impl Run<'_> {
    fn report_quorum(&self) -> Ending {
        let Report { namespace, cluster, .. } = self.report;
        self.console.say(format!(
            "{namespace}/{cluster}: {}.\nIf its clients fail, run `etcd-operator doctor`. To go back \
             to an earlier state, use `kubectl etcd restore`.",
            self.report.quorum_summary()
        ));
        Ending::NothingToRecover
    }

    async fn rebuild(&mut self, target: &Target) -> Result<Ending, RecoverError> {
        let Guided { options, comparison, salvage, .. } = self.flags;
        let mut rebuild = Rebuild::begin(self.paths, self.report, *options, self.console)?;
        check_others_stopped(self.paths, self.report).await?;
        if let Some(control_plane) = &self.control_plane {
            control_plane.check_kubelet()?;
        }
        self.print_situation();
        rebuild.compare_with(&comparison.reports)?;
        rebuild.offer_member();
        rebuild.withdraw_member_if_tried();
        let SalvageFlags { backups, identity, bucket_ca, .. } = salvage;
        rebuild.offer_salvage_and_backups(backups, identity, bucket_ca, target).await?;
        self.outcome.add_sources(&rebuild.sources);

        let proposal = rebuild.propose()?;
        self.outcome.may_lose = proposal.choice.losses.iter().map(Into::into).collect();
        self.print_advice(&proposal);
        self.get_consent(&proposal)?;
        rebuild.print_steps(&proposal);
        if options.dry_run {
            return Ok(Ending::DryRun);
        }

        rebuild.check_unchanged().await?;
        self.carry_out(rebuild, &proposal).await?;
        self.outcome.lineage = Some(proposal.lineage);
        let api_server = self.restart_api_server().await?;
        self.finish(api_server);
        self.outcome.next.extend(proposal.goes_back);
        Ok(Ending::Recovered)
    }

    fn print_situation(&self) {
        let Report { namespace, cluster, .. } = self.report;
        self.console.say(format!("{namespace}/{cluster} has no quorum."));
        let silent = Vec::from_iter(other_endpoints(self.report).map(String::as_str));
        if !silent.is_empty() {
            self.console.say(format!("No member responds at {}.", silent.join(", ")));
        }
    }

    fn print_advice(&self, proposal: &Proposal) {
        if proposal.choice.losses.contains(&Loss::OtherMembers) {
            self.console.say(
                "If another member can be started, do that instead. If only its disk is left, pass \
                 its `recover inspect -o json` with --report.",
            );
        }
        if proposal.choice.losses.contains(&Loss::KeysInDoubt) {
            self.console.say(
                "kube-controller-manager deletes the objects whose owner is lost. This command stops \
                 only its static pod on this node; stop any other first.",
            );
        }
        if !is_only_member(self.report) {
            self.console.say(
                "The other nodes must be off or retired, not just unreachable, and must start only \
                 where they can reach this one.",
            );
        }
    }

    /// A dry run asks nothing, but shows whether `--yes` would be enough.
    fn get_consent(&self, proposal: &Proposal) -> Result<(), RecoverError> {
        let Guided { yes, options, comparison, salvage, .. } = self.flags;
        let mut given = Vec::from_iter(comparison.consent().into_iter().chain(salvage.consent()));
        let question = format!(
            "Recover the cluster on {} from {}, and keep the other members off?",
            self.report.node, proposal.name
        );
        if *yes {
            given.push(Consent::Yes);
        } else if options.dry_run || confirm(&question) {
            given.push(Consent::Answer);
        } else {
            return Err(RecoverError::Declined);
        }
        proposal.check_consent(&given)
    }

    /// The controller manager must not see partial data, so it is stopped before etcd serves that.
    async fn carry_out(
        &self,
        rebuild: Rebuild<'_>,
        proposal: &Proposal,
    ) -> Result<(), RecoverError> {
        let is_partial = proposal.choice.losses.contains(&Loss::KeysInDoubt);
        let Some(control_plane) = self.control_plane.as_ref().filter(|_| is_partial) else {
            return rebuild.carry_out(proposal).await;
        };
        let was_stopped = control_plane.is_controller_manager_stopped();
        let result = match control_plane.stop_controller_manager().await {
            Ok(()) => rebuild.carry_out(proposal).await,
            Err(error) => Err(error),
        };
        // A request that has failed or was withdrawn is gone, and has changed no data.
        let may_have_started = request::current(self.paths)
            .is_some_and(|open| open.from == Source::Snapshot)
            || matches!(result, Ok(()) | Err(RecoverError::PickedUpLate));
        if !may_have_started && !was_stopped {
            control_plane.start_controller_manager()?;
        }
        result
    }

    async fn resume(&mut self, recovery: &Recovery) -> Result<Ending, RecoverError> {
        let _lock = Lock::acquire(self.paths)?;
        let Recovery { id, requested_at, lineage, .. } = recovery;
        if self.flags.options.dry_run {
            self.console.say(format!("Would continue the recovery {id} of {requested_at}."));
            return Ok(Ending::DryRun);
        }
        self.console.say(format!("Continuing the recovery {id} of {requested_at}."));
        follow(self.paths, recovery, self.console).await?;
        self.outcome.lineage = Some(*lineage);
        let was_serving = self.report.quorum.is_some();
        let endpoints =
            request::former_endpoints(self.paths).unwrap_or_else(|| self.report.endpoints.clone());
        check_recovered_once(self.paths, &Report { endpoints, ..self.report.clone() }).await?;
        // If etcd was serving already, the administrator may have restarted the API server by hand.
        let must_ask = was_serving && self.control_plane.is_some() && !self.flags.yes;
        let api_server = if !must_ask || confirm("Restart the API server on this node?") {
            self.restart_api_server().await?
        } else {
            ApiServerState::NotRestarted
        };
        self.finish(api_server);
        Ok(Ending::Recovered)
    }

    async fn restart_api_server(&mut self) -> Result<ApiServerState, RecoverError> {
        let Some(control_plane) = &self.control_plane else {
            self.console.say(format!(
                "Found no API server of this cluster in {}, so none is restarted.",
                self.flags.static_pod_path.display()
            ));
            return Ok(ApiServerState::NotRestarted);
        };
        self.console.say(
            "Restarting the API server. If it has crashed before, the kubelet waits up to 5 min ...",
        );
        match control_plane.restart_api_server().await {
            Ok(url) => {
                self.console.say(format!("The API server on this node serves at {url}."));
                Ok(ApiServerState::Serving)
            }
            Err(error @ ApiServerError::NoProcess(_)) => {
                self.console.say(format!("Not restarted: {error}."));
                self.outcome.is_api_server_stale = true;
                Ok(ApiServerState::NotRestarted)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Ends the recovery, and notes what is left for the administrator.
    fn finish(&mut self, api_server: ApiServerState) {
        request::forget(self.paths);
        let is_datastore = mode::of_node(self.paths, Some(&self.report.own_endpoint)).is_datastore;
        let restart = match api_server {
            ApiServerState::Serving => {
                format!("Restart the API server on each other node that is on: {RESTART_COMMAND}")
            }
            ApiServerState::NotRestarted if is_datastore => {
                format!("Restart every API server. If it is a static pod: {RESTART_COMMAND}")
            }
            ApiServerState::NotRestarted => {
                "Restart the cluster's clients: their caches hold data from before the recovery."
                    .to_owned()
            }
        };
        self.outcome.api_server = Some(api_server);
        self.outcome.next.extend([
            restart,
            START_OTHER_NODES.to_owned(),
            DELETE_LOST_MACHINES.to_owned(),
        ]);
    }
}
