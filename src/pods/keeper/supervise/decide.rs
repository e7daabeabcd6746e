//! One round of the main loop while etcd is not running.

use std::process::ExitCode;

use etcd_operator_node::contract::Order;
use etcd_operator_node::disk::{self, ArchiveError, FileSystem};
use etcd_operator_node::state_file::insert_unique;
use etcd_operator_types::{EtcdVersion, KeeperPhase, KeeperReason};

use super::join_turn::{self, JoinTurn};
use super::{Supervisor, drain};
use crate::clock::instant;
use crate::keeper::{Keeper, Next};
use crate::process::events::Event;
use crate::process::version;
use crate::recovery;
use crate::start::facts::{Observation, observe};
use crate::start::inspection;
use crate::start::launch::launch;
use crate::start::table::{Decision, Disk};

impl Supervisor {
    /// Gathers the facts, and carries out a pending recovery or else the start table's decision. If
    /// that starts etcd, this returns when etcd has stopped.
    pub(super) async fn decide_and_act(&mut self) -> Next {
        let (keeper, mode) = (&mut self.keeper, &mut self.mode);
        keeper.load_order();
        if let Some(next) = mode.claim_member(keeper).await {
            return next;
        }
        let order = keeper.order.clone();
        let order = order.as_ref();
        // These run concurrently to keep a cold start short.
        let (version, observed) = tokio::join!(
            version::supported(keeper.version.clone(), &keeper.args.etcd),
            observe(mode, &keeper.file.state, order, self.unknown_history, &keeper.args.timing),
        );
        let version = match version {
            Ok(version) => version,
            Err(error) => {
                let why = error.to_string();
                return keeper.wait(KeeperPhase::Waiting, KeeperReason::EtcdNotRunnable, &why);
            }
        };
        keeper.record_version(&version);
        if let Some(members) = &observed.members {
            keeper.record_endpoints(members, mode.urls_per_member);
        }
        // The next publish saves this. The successor may be unreachable at the next start.
        if let Some(successor) = &observed.successor {
            keeper.record_successor(&successor.record);
        }
        if let Some(request) = recovery::pending(keeper)
            && observed.facts.disk == Disk::Mounted
            && recovery::may_run_while_stopped(keeper, &request)
        {
            mode.note_intended_downtime();
            return recovery::advance(keeper, &request, order, &observed).await;
        }
        tracing::debug!(facts = ?observed.facts, decision = ?observed.decision, "decided");
        if !observed.decision.counts_as_stalled() {
            mode.note_intended_downtime();
        }
        self.act(order, &observed, &version).await
    }

    async fn act(
        &mut self,
        order: Option<&Order>,
        observed: &Observation,
        version: &EtcdVersion,
    ) -> Next {
        let (keeper, detail) = (&mut self.keeper, &observed.detail);
        if !matches!(observed.decision, Decision::Join(_)) {
            self.join_turn = JoinTurn::default();
        }
        match (observed.decision, order) {
            // The keeper keeps deciding, because the other members may fail in the meantime.
            (Decision::Start(reason), Some(_)) if keeper.backoff.refuses_start(reason) => {
                Next::Idle(keeper.args.timing.retry)
            }
            (Decision::Start(_) | Decision::Join(_) | Decision::Bootstrap(_), Some(order)) => {
                if let Some(remaining) = keeper.backoff.remaining() {
                    return Next::Idle(remaining);
                }
                if matches!(observed.decision, Decision::Join(_))
                    && let Some(list) = &observed.members
                    && !self.join_turn.has_come(&order.etcd.peer_url, &list.members, instant())
                {
                    return Next::Idle(join_turn::POLL);
                }
                if let Some(damage) = inspection::damage(keeper, order, observed).await {
                    // No other pod may start etcd on this data either.
                    self.mode.note_intended_downtime();
                    return keeper.wait(KeeperPhase::Refused, KeeperReason::DataCorrupt, &damage);
                }
                let error = match launch(keeper, &self.mode, order, observed, version) {
                    Ok(running) => return self.supervise_etcd(running).await,
                    Err(error) => error,
                };
                if error.reason() == KeeperReason::DataInUse
                    && let Some(next) = self.mode.wait_for_data(keeper, order).await
                {
                    return next;
                }
                keeper.wait(KeeperPhase::Waiting, error.reason(), &error.to_string())
            }
            (Decision::Archive(reason), Some(order)) => archive(keeper, order, reason, detail),
            (Decision::RecordRemoval(_), Some(_)) => record_removal(keeper, observed),
            (Decision::Wait(reason), _) => keeper.wait(KeeperPhase::Waiting, reason, detail),
            (Decision::Refuse(reason), _) => {
                // This is saved with the phase. Otherwise etcd would get a cold start as soon as
                // the other members fail to respond.
                if observed.required_index.is_some() {
                    keeper.file.state.required_index.clone_from(&observed.required_index);
                }
                keeper.wait(KeeperPhase::Refused, reason, detail)
            }
            (Decision::Stop(reason), _) => {
                if reason == KeeperReason::MemberRemoved {
                    drain::finish_for_removed_member(keeper);
                }
                keeper.wait(KeeperPhase::Stopped, reason, detail)
            }
            (Decision::AwaitDisk(reason), _) => await_disk(keeper, reason, detail).await,
            // The table makes these decisions only when there is an order.
            (
                Decision::Start(reason)
                | Decision::Join(reason)
                | Decision::Bootstrap(reason)
                | Decision::Archive(reason)
                | Decision::RecordRemoval(reason),
                None,
            ) => keeper.wait(KeeperPhase::Waiting, reason, "there is no desired state"),
        }
    }
}

fn record_removal(keeper: &mut Keeper, observed: &Observation) -> Next {
    if let Some(owner) = observed.identity {
        tracing::warn!(
            member = %owner.member,
            "the cluster no longer lists this member; it will not be started again"
        );
        insert_unique(&mut keeper.file.state.removed, &owner.member.to_string());
    }
    // If this fails, the removal still applies in memory, and each later save retries it.
    keeper.save("member removed");
    Next::Decide
}

fn archive(keeper: &mut Keeper, order: &Order, reason: KeeperReason, detail: &str) -> Next {
    keeper.publish(KeeperPhase::Stopped, reason, detail);
    match disk::archive(&keeper.paths, &order.member_name, keeper.args.archive_limit) {
        Ok(to) => {
            tracing::warn!(to = %to.display(), ?reason, "archived the data");
            if let (KeeperReason::ArchivingRemoved | KeeperReason::Retiring, Some(request)) =
                (reason, &order.archive)
            {
                insert_unique(&mut keeper.file.state.consumed, &request.id);
            }
            keeper.save("data archived");
            Next::Decide
        }
        Err(error) => {
            let reason = match error {
                ArchiveError::Full { .. } => KeeperReason::ArchiveFull,
                ArchiveError::InUse(_) => KeeperReason::DataInUse,
                ArchiveError::Io(_) => KeeperReason::ArchiveFailed,
            };
            keeper.wait(KeeperPhase::Refused, reason, &error.to_string())
        }
    }
}

/// Waits for the data disk. This is the only wait that makes the container exit, because a disk
/// that is mounted later is not visible through the container's bind mount.
async fn await_disk(keeper: &mut Keeper, reason: KeeperReason, detail: &str) -> Next {
    keeper.publish(KeeperPhase::Waiting, reason, detail);
    let deadline = instant() + keeper.args.timing.disk_wait;
    loop {
        let next_check = deadline.min(instant() + keeper.args.timing.retry);
        if keeper.events.next_idle(next_check).await == Event::Terminate {
            return Next::Terminate;
        }
        let recorded = keeper.file.state.file_system.as_deref();
        if let Ok(Some(found)) = FileSystem::of(&keeper.paths)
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
