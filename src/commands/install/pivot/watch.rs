//! Polls the EtcdCluster until the pivot has an outcome, and stops boot etcd when the controller
//! requests it.

use std::cell::Cell;
use std::time::Duration;

use etcd_operator_api::EtcdCluster;
use etcd_operator_api::member::{EtcdMember, boot_name};
use etcd_operator_client::clock;
use etcd_operator_command::progress::Follower;
use kube::Api;

use super::args::PivotArgs;
use super::outcome::{Outcome, OutcomeTracker};
use super::reporter::Reporter;
use crate::boot_stopper::{self, BootStopper, is_boot_removed};

/// How often the status is read.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A slower response is not acted on, because a request to stop boot etcd is withdrawn after 10 s.
const MAX_RESPONSE_TIME: Duration = Duration::from_secs(3);

/// Whether boot etcd will still be running when it is removed.
#[derive(PartialEq, Eq)]
enum BootRemoval {
    /// It runs outside the cluster's nodes, and no command stops it.
    WhileRunning,
    /// It is stopped first, stays a member, or has been removed already.
    Safe,
}

/// Follows one pivot.
pub(super) struct Watch<'a> {
    pub(super) api: &'a Api<EtcdCluster>,
    pub(super) members: &'a Api<EtcdMember>,
    pub(super) args: &'a PivotArgs,
    /// The first generation of the EtcdCluster whose status belongs to this run.
    pub(super) generation: i64,
    /// Runs `--boot-command`, if that was given.
    pub(super) stopper: Option<BootStopper>,
    /// Whether the command has found out if anything will stop boot etcd.
    pub(super) has_checked_boot: bool,
    pub(super) reporter: &'a Reporter<'a>,
    /// True while this command is stopping boot etcd, which nothing else would finish.
    pub(super) stops_boot: &'a Cell<bool>,
}

impl Watch<'_> {
    /// Reads the status until there is an outcome. API errors are retried, because the datastore is
    /// being moved.
    pub(super) async fn run(mut self) -> Outcome {
        let mut tracker = OutcomeTracker::new(self.args.goal(), self.generation);
        let timeout = Duration::from_secs(self.args.timeout);
        let mut follower = Follower::new(timeout).every(POLL_INTERVAL);
        loop {
            let requested = clock::instant();
            match &self.api.get_opt(&self.args.name).await {
                // A request to stop boot etcd may have been withdrawn since.
                Ok(Some(_)) if requested.elapsed() > MAX_RESPONSE_TIME => {
                    let limit = MAX_RESPONSE_TIME.as_secs();
                    self.reporter.show_error(format!("it is slow, and took more than {limit} s"));
                }
                Ok(Some(cluster)) => {
                    if let Some(outcome) = self.on_status(cluster, &mut tracker).await {
                        return outcome;
                    }
                }
                Ok(None) => {
                    let why =
                        format!("EtcdCluster {} was deleted during the pivot", self.args.name);
                    return Outcome::Refused { why };
                }
                Err(error) => {
                    follower.back_off();
                    self.reporter.show_error(error.to_string());
                    if let Some(stopper) = &mut self.stopper
                        && let Some(note) = stopper.reconcile_without_api().await
                    {
                        self.reporter.note(&note);
                    }
                }
            }
            if follower.has_timed_out() && !self.is_draining() {
                return tracker.timed_out();
            }
            // There is no backoff with a boot command. It must see each request in time, and must
            // restart boot etcd while the API is down.
            if self.stopper.is_some() {
                clock::sleep(POLL_INTERVAL).await;
            } else {
                follower.pause().await;
            }
        }
    }

    async fn on_status(
        &mut self,
        cluster: &EtcdCluster,
        tracker: &mut OutcomeTracker,
    ) -> Option<Outcome> {
        self.reporter.show(cluster);
        if let Some(note) = self.reconcile_boot(cluster).await {
            self.reporter.note(&note);
        }
        let has_command = self.stopper.is_some();
        let is_busy = self.is_draining() || (has_command && boot_stopper::is_being_killed(cluster));
        self.stops_boot.set(is_busy);
        match tracker.observe(cluster)? {
            Outcome::Blocked { .. } if is_busy => None,
            Outcome::Done { .. } if has_command && boot_stopper::is_to_be_killed(cluster) => None,
            Outcome::Done { .. } if has_command && is_boot_removed(cluster) => {
                Some(Outcome::Done { what: boot_stopper::DONE })
            }
            outcome => Some(outcome),
        }
    }

    fn is_draining(&self) -> bool {
        self.stopper.as_ref().is_some_and(BootStopper::is_draining)
    }

    /// Runs the boot command when the controller asks for it, or warns once that nothing will stop
    /// boot etcd.
    async fn reconcile_boot(&mut self, cluster: &EtcdCluster) -> Option<String> {
        if let Some(stopper) = &mut self.stopper {
            return stopper.reconcile(self.api, &self.args.name, cluster).await;
        }
        if self.has_checked_boot {
            return None;
        }
        let removal = self.boot_removal(cluster).await?;
        self.has_checked_boot = true;
        (removal == BootRemoval::WhileRunning).then(|| {
            "Warning: boot etcd does not run on a node of this cluster, so it will be removed \
             while it is running. A write in flight may fail, and you must keep it from \
             restarting. Use --boot-command to avoid both."
                .into()
        })
    }

    /// How boot etcd will be removed, or `None` if that is not known yet.
    async fn boot_removal(&self, cluster: &EtcdCluster) -> Option<BootRemoval> {
        let hosted = cluster.spec.self_hosted.as_ref()?;
        let status = cluster
            .status
            .as_ref()
            .filter(|status| status.observed_generation >= self.generation)?;
        let stays = self.args.abort || hosted.skip_boot_member_removal;
        if stays || hosted.stop_boot.is_some() || is_boot_removed(cluster) {
            return Some(BootRemoval::Safe);
        }
        // The controller creates boot etcd's EtcdMember, if any, in the reconcile that records its
        // member ID.
        status.pivot.as_ref()?.boot_member_id.as_ref()?;
        let member = self.members.get_opt(&boot_name(&self.args.name)).await.ok()?;
        Some(if member.is_some() { BootRemoval::Safe } else { BootRemoval::WhileRunning })
    }
}
