//! Stopping etcd, and handling its unexpected exit.

use std::time::{Duration, Instant};

use etcd_operator_node::disk;
use etcd_operator_node::lineage::Record;
use etcd_operator_types::{KeeperPhase, KeeperReason};

use crate::clock::instant;
use crate::keeper::{Keeper, Next};
use crate::process::child::{Child, Exit, reap_orphans};
use crate::process::events::Event;
use crate::process::exit_log::{CapturedOutput, data_fault, last_error};
use crate::process::first_start::{FirstStart, Verdict};
use crate::process::running::Running;

/// How long etcd must have run so that its exit does not count as a failed start.
const STABLE_UPTIME: Duration = Duration::from_secs(60);
/// The timeout of a wait that has no deadline and is simply repeated.
const NO_DEADLINE: Duration = Duration::from_secs(3600);

/// Why the supervision of a running etcd stops.
pub enum StopCause {
    /// etcd has exited on its own.
    Exited(Exit),
    /// The keeper was told to exit.
    Terminated,
    /// etcd must be stopped for this reason.
    Stop(KeeperReason),
    /// The drain with this ID may start.
    Drain(String),
    /// The cluster was recovered on another node.
    Superseded(Record),
    /// The member is given back to kubeadm's pod.
    Release,
}

/// What the keeper does once etcd has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AfterStop {
    Decide,
    /// The keeper was told to exit while it was waiting for etcd.
    Terminate,
}

impl Keeper {
    /// Stops etcd gracefully, and then exits.
    pub(super) async fn shut_down(&mut self, etcd: &Child) -> Next {
        tracing::info!("shutting down; etcd finishes its requests first");
        etcd.terminate();
        self.wait_for_exit(etcd, None).await;
        self.file.state.etcd_pid = None;
        self.terminate()
    }

    /// Stops etcd, and then decides again.
    pub(super) async fn stop(&mut self, etcd: &Child, reason: KeeperReason) -> Next {
        self.publish(KeeperPhase::Running, reason, "stopping etcd");
        etcd.terminate();
        let after = self.wait_for_exit(etcd, Some(instant() + self.args.timing.stop)).await;
        self.finish_stop(after)
    }

    /// Records that etcd has been stopped on purpose.
    pub(super) fn finish_stop(&mut self, after: AfterStop) -> Next {
        self.file.state.etcd_pid = None;
        self.backoff.reset();
        match after {
            AfterStop::Terminate => self.terminate(),
            AfterStop::Decide => Next::Decide,
        }
    }

    /// Waits until etcd has exited, and kills it if it is still running at `kill_at`.
    pub(super) async fn wait_for_exit(
        &mut self,
        etcd: &Child,
        mut kill_at: Option<Instant>,
    ) -> AfterStop {
        let mut after = AfterStop::Decide;
        loop {
            match self.events.next(kill_at.unwrap_or(instant() + NO_DEADLINE)).await {
                Event::Terminate => after = AfterStop::Terminate,
                Event::ChildExited => {
                    if etcd.reap().is_some() {
                        return after;
                    }
                }
                Event::Timeout => {
                    if kill_at.take().is_some() {
                        tracing::warn!(pid = etcd.pid(), "etcd did not exit in time; killing it");
                        etcd.kill();
                    }
                }
            }
        }
    }

    /// Reports an unexpected exit and sets the backoff. etcd is never simply restarted: the start
    /// table decides again.
    pub(super) fn handle_exit(&mut self, mut running: Running, exit: Exit) -> Next {
        reap_orphans();
        self.file.state.etcd_pid = None;
        self.restart_probation();
        let uptime = running.etcd.started.elapsed();
        let output = running.output.take().map(CapturedOutput::finish).unwrap_or_default();
        let fault = self.backoff.confirm_fault(data_fault(&output));
        let error = last_error(&output).map(|error| format!(": {error}")).unwrap_or_default();
        let verdict = running.first_start.as_ref().map(FirstStart::verdict);
        let may_rejoin = verdict == Some(Verdict::NeverHadLog) && self.undo_first_start(&running);
        // The uptime alone is not enough, because etcd may take long to read a large database.
        let was_stable = uptime >= STABLE_UPTIME && running.was_ready;
        let delay = if may_rejoin {
            self.backoff.record_failed_join()
        } else if was_stable {
            self.backoff.reset();
            Duration::ZERO
        } else {
            self.backoff.record_failure(self.args.timing.backoff)
        };
        tracing::error!(
            ended = %exit,
            ran_ms = uptime.as_millis(),
            pause_ms = delay.as_millis(),
            "etcd exited unexpectedly"
        );
        if let Some(fault) = fault.filter(|_| !may_rejoin) {
            let detail = format!("{fault}{error}");
            self.publish(KeeperPhase::Refused, KeeperReason::DataCorrupt, &detail);
        } else {
            let detail = format!("{exit} after {} s{error}", uptime.as_secs());
            self.publish(KeeperPhase::Waiting, KeeperReason::EtcdExited, &detail);
        }
        Next::Decide
    }

    /// Makes the member ID and the bootstrap permission usable again, after an etcd that exited
    /// before it had a log and so never took part in raft. Returns whether that succeeded.
    ///
    /// etcd's files are archived first. If anything fails after that, the ID still counts as used.
    fn undo_first_start(&mut self, running: &Running) -> bool {
        if !self.backoff.may_retry_join() {
            return false;
        }
        if let Err(error) =
            disk::archive(&self.paths, &running.order.member_name, self.args.archive_limit)
        {
            tracing::warn!(%error, "cannot archive the files left by etcd's failed first start");
            return false;
        }
        let member = running.owner.member.to_string();
        let before = self.file.state.clone();
        let state = &mut self.file.state;
        state.started_members.retain(|started| *started != member);
        if let Some(permission) = &running.order.permission
            && state.has_consumed(&permission.id)
        {
            state.consumed.retain(|consumed| *consumed != permission.id);
            state.identity = None;
        }
        if !self.save("first start failed") {
            self.file.state = before;
            return false;
        }
        tracing::warn!(
            member,
            "etcd exited during its first start, before creating a log; this member never \
             participated and may join again"
        );
        true
    }
}
