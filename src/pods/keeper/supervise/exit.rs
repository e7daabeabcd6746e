//! Handles an unexpected exit of etcd.

use std::time::Duration;

use etcd_operator_etcd::log::{data_fault, last_error};
use etcd_operator_node::disk;
use etcd_operator_types::{KeeperPhase, KeeperReason};

use crate::keeper::{Keeper, Next};
use crate::process::child::{Exit, reap_orphans};
use crate::process::exit_log::CapturedOutput;
use crate::process::first_start::FirstStart;
use crate::process::running::Running;
use crate::upgrade::Upgrader;

/// How long etcd must have run so that its exit does not count as a failed start.
const STABLE_UPTIME: Duration = Duration::from_secs(60);

/// Reports an unexpected exit and sets the backoff. etcd is never simply restarted: the start
/// table decides again.
pub(super) fn handle(
    keeper: &mut Keeper,
    upgrader: &mut Upgrader,
    mut running: Running,
    exit: Exit,
) -> Next {
    reap_orphans();
    keeper.file.state.etcd_pid = None;
    upgrader.restart_probation(keeper);
    let uptime = running.etcd.started.elapsed();
    let output = running.output.take().map(CapturedOutput::finish).unwrap_or_default();
    let fault = keeper.backoff.confirm_fault(data_fault(&output));
    let error = last_error(&output).map(|error| format!(": {error}")).unwrap_or_default();
    let never_had_log = running.first_start.as_ref().is_some_and(FirstStart::never_had_log);
    let may_rejoin = never_had_log && undo_first_start(keeper, &running);
    let delay = if may_rejoin {
        keeper.backoff.record_failed_join(running.owner.member)
    } else if is_stable(&running) {
        keeper.backoff.reset();
        Duration::ZERO
    } else {
        keeper.backoff.record_failure(keeper.args.timing.backoff)
    };
    tracing::error!(
        ended = %exit,
        ran_ms = uptime.as_millis(),
        pause_ms = delay.as_millis(),
        "etcd exited unexpectedly"
    );
    if let Some(fault) = fault.filter(|_| !may_rejoin) {
        let detail = format!("{fault}{error}");
        keeper.publish(KeeperPhase::Refused, KeeperReason::DataCorrupt, &detail);
    } else {
        let detail = format!("{exit} after {} s{error}", uptime.as_secs());
        keeper.publish(KeeperPhase::Waiting, KeeperReason::EtcdExited, &detail);
    }
    Next::Decide
}

/// Whether etcd's start has succeeded. The uptime alone is not enough, because etcd may take long to
/// read a large database.
pub(super) fn is_stable(running: &Running) -> bool {
    running.was_ready && running.etcd.started.elapsed() >= STABLE_UPTIME
}

/// Makes the member ID and the bootstrap permission usable again, after an etcd that exited
/// before it had a log and so never took part in raft. Returns whether that succeeded.
///
/// etcd's files are archived first. If anything fails after that, the ID still counts as used.
fn undo_first_start(keeper: &mut Keeper, running: &Running) -> bool {
    if let Err(error) =
        disk::archive(&keeper.paths, &running.order.member_name, keeper.args.archive_limit)
    {
        tracing::warn!(%error, "cannot archive the files left by etcd's failed first start");
        return false;
    }
    let member = running.owner.member.to_string();
    let is_saved = keeper.commit("first start failed", |state| {
        state.started_members.retain(|started| *started != member);
        if let Some(permission) = &running.order.permission
            && state.has_consumed(&permission.id)
        {
            state.consumed.retain(|consumed| *consumed != permission.id);
            state.identity = None;
        }
    });
    if !is_saved {
        return false;
    }
    tracing::warn!(
        member,
        "etcd exited during its first start, before creating a log; this member never \
         participated and may join again"
    );
    true
}
