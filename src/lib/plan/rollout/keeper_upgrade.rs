//! Upgrades the keepers in place after an upgrade of the operator, one seat at a time.
//!
//! etcd keeps running under the new keeper, but is restarted if the upgrade goes wrong. So this is
//! a voluntary step, taken only while nothing else is wrong or in progress. It is taken at size 1
//! too, or that keeper would never be upgraded.

use super::release;
use crate::base::quorum::is_healthy;
use crate::{
    HoldReason, KeeperBinary, KeeperView, ListedMember, Observed, Plan, Readiness, SLOW_REQUEUE,
    Seat, Step, WaitFor,
};

/// The next upgrade, or what it waits for. All members are healthy when this is called.
pub(crate) fn plan(o: &Observed, _: &[ListedMember]) -> Option<Plan> {
    // What failed on one node is not tried on the next.
    if let Some((seat, message)) = o.seats.iter().find_map(|seat| Some((seat, refused(seat)?))) {
        return Some(Plan::hold(
            HoldReason::KeeperHandOverFailed,
            format!(
                "the keeper upgrade failed on {}: {message}; the previous keeper keeps running, \
                 and no other node is upgraded; install another build of the operator, or retry \
                 the upgrade (see KeeperHandOverFailed in docs/runbooks/reasons.md)",
                seat.node
            ),
        ));
    }
    if o.seats.iter().any(|seat| seat.binary.is_changing()) {
        let requeue_after = SLOW_REQUEUE / 10;
        return Some(Plan::Wait { what: WaitFor::KeeperHandOver, requeue_after });
    }
    let outdated = o.seats.iter().filter(|seat| seat.binary == KeeperBinary::Outdated);
    let Some(next) = outdated.min_by_key(|seat| &seat.node) else {
        return o.seats.iter().find_map(skipped_release);
    };
    may_begin(o).then(|| Plan::Do(Step::UpgradeKeeper { node: next.node.clone() }))
}

/// Whether the seats allow an upgrade to start.
pub(crate) fn may_begin(o: &Observed) -> bool {
    o.seats.iter().all(|seat| refused(seat).is_none() && is_stable(o, seat))
}

/// Cancels a pending upgrade if another member or a node has become unhealthy. The agent could
/// deliver it at any time, and if the new keeper then crashed, one member too many would be down.
/// The seat's own member is ignored, because the upgrade may be why it is unhealthy, and the
/// request must stay until the keeper has reported the outcome.
pub(crate) fn cancel(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    let ordered = o.seats.iter().find(|seat| seat.binary == KeeperBinary::Ordered)?;
    let others = || members.iter().filter(|m| !m.peer_urls.contains(&ordered.peer_url));
    let is_safe = others().all(|m| is_healthy(m) && !m.is_learner)
        && o.seats.iter().all(|seat| stays(o, seat));
    (!is_safe).then(|| Plan::Do(Step::CancelKeeperUpgrade { node: ordered.node.clone() }))
}

fn skipped_release(seat: &Seat) -> Option<Plan> {
    let KeeperBinary::TooOld(running) = seat.binary else { return None };
    Some(Plan::hold(HoldReason::ReleaseSkipped, release::explain(seat.node.as_str(), running)))
}

fn refused(seat: &Seat) -> Option<&str> {
    if let KeeperBinary::Refused { message } = &seat.binary { Some(message) } else { None }
}

/// Whether its etcd is running, or left to kubeadm's pod, on a node that is not about to be taken
/// down.
fn is_stable(o: &Observed, seat: &Seat) -> bool {
    (seat.keeper == KeeperView::Running || o.is_keeper_idle(&seat.node)) && stays(o, seat)
}

fn stays(o: &Observed, seat: &Seat) -> bool {
    o.nodes.iter().any(|n| n.name == seat.node && n.readiness == Readiness::Ready && !n.cordoned)
}
