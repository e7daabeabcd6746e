//! One round of the main loop while etcd is not running.

use std::process::ExitCode;

use etcd_operator_node::contract::Order;
use etcd_operator_node::disk::{self, ArchiveError, FileSystem};
use etcd_operator_node::state_file::insert_unique;
use etcd_operator_types::{EtcdVersion, KeeperPhase, KeeperReason};

use crate::clock::instant;
use crate::keeper::{Keeper, Next};
use crate::process::child::reap_orphans;
use crate::process::events::Event;
use crate::process::version;
use crate::start::facts::{Observation, observe};
use crate::start::launch::LaunchError;
use crate::start::table::{Decision, Disk};

impl Keeper {
    /// Gathers the facts, and carries out a pending recovery or else the start table's decision. If
    /// that starts etcd, this returns when etcd has stopped.
    pub(super) async fn decide_and_act(&mut self) -> Next {
        self.load_order();
        if let Some(next) = self.settle_custody() {
            self.rehearse().await;
            return next;
        }
        let order = self.order.clone();
        let order = order.as_ref();
        // These run concurrently to keep a cold start short.
        let (version, observed) = tokio::join!(
            version::supported(self.version.clone(), &self.args.etcd),
            observe(&self.paths, &self.file.state, order, self.unknown_history, &self.args.timing),
        );
        let version = match version {
            Ok(version) => version,
            Err(error) => {
                let why = error.to_string();
                return self.wait(KeeperPhase::Waiting, KeeperReason::EtcdNotRunnable, &why);
            }
        };
        self.version = Some(version.clone());
        self.file.state.etcd_version = Some(version.to_string());
        if let Some(members) = &observed.members {
            self.record_endpoints(members);
        }
        // The next publish saves this. The successor may be unreachable at the next start.
        if let Some(successor) = &observed.successor {
            self.record_successor(&successor.record);
        }
        if let Some(recovery) = self.pending_recovery()
            && observed.facts.disk == Disk::Mounted
            && self.may_recover_while_stopped(&recovery)
        {
            self.note_decision(None);
            return self.recover(&recovery, order, &observed).await;
        }
        tracing::debug!(facts = ?observed.facts, decision = ?observed.decision, "decided");
        self.note_decision(Some(observed.decision));
        self.act(order, &observed, &version).await
    }

    async fn act(
        &mut self,
        order: Option<&Order>,
        observed: &Observation,
        version: &EtcdVersion,
    ) -> Next {
        let detail = &observed.detail;
        match (observed.decision, order) {
            // The keeper keeps deciding, because the other members may fail in the meantime.
            (Decision::Start(reason), Some(_)) if self.backoff.refuses_start(reason) => {
                Next::Idle(self.args.timing.retry)
            }
            (Decision::Start(_) | Decision::Join(_) | Decision::Bootstrap(_), Some(order)) => {
                if let Some(remaining) = self.backoff.remaining() {
                    return Next::Idle(remaining);
                }
                match self.launch(order, observed, version) {
                    Ok(running) => self.supervise_etcd(running).await,
                    Err(LaunchError::Lock(ArchiveError::InUse(_))) if self.kubeadm.is_some() => {
                        self.await_data(order).await
                    }
                    Err(error) => {
                        self.wait(KeeperPhase::Waiting, error.reason(), &error.to_string())
                    }
                }
            }
            (Decision::Archive(reason), Some(order)) => self.archive(order, reason, detail),
            (Decision::RecordRemoval(_), Some(_)) => self.record_removal(observed),
            (Decision::Wait(reason), _) => self.wait(KeeperPhase::Waiting, reason, detail),
            (Decision::Refuse(reason), _) => {
                // This is saved with the phase. Otherwise etcd would get a cold start as soon as
                // the other members fail to respond.
                if observed.required_index.is_some() {
                    self.file.state.required_index.clone_from(&observed.required_index);
                }
                self.wait(KeeperPhase::Refused, reason, detail)
            }
            (Decision::Stop(reason), _) => {
                if reason == KeeperReason::MemberRemoved {
                    self.finish_drain_of_removed_member();
                }
                self.wait(KeeperPhase::Stopped, reason, detail)
            }
            (Decision::AwaitDisk(reason), _) => self.await_disk(reason, detail).await,
            // The table makes these decisions only when there is an order.
            (
                Decision::Start(reason)
                | Decision::Join(reason)
                | Decision::Bootstrap(reason)
                | Decision::Archive(reason)
                | Decision::RecordRemoval(reason),
                None,
            ) => self.wait(KeeperPhase::Waiting, reason, "there is no desired state"),
        }
    }

    fn record_removal(&mut self, observed: &Observation) -> Next {
        if let Some(owner) = observed.identity {
            tracing::warn!(
                member = %owner.member,
                "the cluster no longer lists this member; it will not be started again"
            );
            insert_unique(&mut self.file.state.removed, &owner.member.to_string());
        }
        // If this fails, the removal still applies in memory, and each later save retries it.
        self.save("member removed");
        Next::Decide
    }

    fn archive(&mut self, order: &Order, reason: KeeperReason, detail: &str) -> Next {
        self.publish(KeeperPhase::Stopped, reason, detail);
        match disk::archive(&self.paths, &order.member_name, self.args.archive_limit) {
            Ok(to) => {
                tracing::warn!(to = %to.display(), ?reason, "archived the data");
                if let (KeeperReason::ArchivingRemoved | KeeperReason::Retiring, Some(request)) =
                    (reason, &order.archive)
                {
                    insert_unique(&mut self.file.state.consumed, &request.id);
                }
                self.save("data archived");
                Next::Decide
            }
            Err(error) => {
                let reason = match error {
                    ArchiveError::Full { .. } => KeeperReason::ArchiveFull,
                    ArchiveError::InUse(_) => KeeperReason::DataInUse,
                    ArchiveError::Io { .. } => KeeperReason::ArchiveFailed,
                };
                self.wait(KeeperPhase::Refused, reason, &error.to_string())
            }
        }
    }

    /// Waits for the data disk. This is the only wait that makes the container exit, because a disk
    /// that is mounted later is not visible through the container's bind mount.
    async fn await_disk(&mut self, reason: KeeperReason, detail: &str) -> Next {
        self.publish(KeeperPhase::Waiting, reason, detail);
        let deadline = instant() + self.args.timing.disk_wait;
        loop {
            match self.events.next(deadline.min(instant() + self.args.timing.retry)).await {
                Event::Terminate => return self.terminate(),
                Event::ChildExited => reap_orphans(),
                Event::Timeout => {}
            }
            let recorded = self.file.state.file_system.as_deref();
            if let Ok(Some(found)) = FileSystem::of(&self.paths)
                && recorded.is_none_or(|recorded| found.matches(recorded))
            {
                return Next::Decide;
            }
            if instant() >= deadline {
                tracing::error!(
                    detail,
                    "the data disk is still missing; exiting so that the kubelet mounts it again"
                );
                return Next::Exit(ExitCode::FAILURE);
            }
        }
    }
}
