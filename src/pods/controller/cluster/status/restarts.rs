//! Tells a restart that the operator has requested from a fault.

use std::time::Duration;

use etcd_operator_api::EtcdMember;
use etcd_operator_plan::{KeeperView, Observed, RunsWith};
use etcd_operator_types::Timestamp;

use super::kubeadm::is_changing_hands;
use crate::cluster::observe::kubeadm;
use crate::cluster::view::View;
use crate::objects::{MemberExt as _, Request};
use crate::state::Listed;

/// A keeper may report a restart as done before its etcd responds. So an outage that is first seen
/// this soon after the request also counts as the restart.
const SEEN_WITHIN: Duration = Duration::from_secs(30);

/// When the restart of a member that is down for that reason is overdue. Only the first outage after
/// the request counts, and none with a cause that a restart does not explain.
pub(super) fn deadline(view: &View, observed: &Observed, member: &Listed) -> Option<Timestamp> {
    let object = view.seats().into_iter().find(|it| it.member_id() == Some(member.id))?;
    let seat = observed.seats.iter().find(|seat| seat.node == object.node())?;
    let is_fault = view.is_away(seat.node.as_str())
        || matches!(seat.keeper, KeeperView::Refused { .. })
        || member
            .status
            .as_ref()
            .is_some_and(|status| !status.errors.is_empty() && status.leader.is_some());
    if member.is_healthy() || is_fault {
        return None;
    }
    let before = view.status.member_states.iter().find(|it| it.id == member.id.to_string())?;
    let deadline = if before.healthy {
        let healthy_since = Timestamp::parse(&before.last_transition_time)?;
        let requested =
            requested_at(object).filter(|at| (healthy_since..=view.now).contains(at))?;
        let is_restart = seat.runs_with == RunsWith::UnderWay
            || is_changing_hands(observed, &seat.node)
            || view.now.since(requested) < SEEN_WITHIN;
        is_restart.then(|| requested + observed.roll_out_timeout)?
    } else {
        Timestamp::parse(before.restart_deadline.as_ref()?)?
    };
    (view.now < deadline).then_some(deadline)
}

/// The last request that restarts etcd: for new settings or a new CA, for a new pod, or to take the
/// member over from kubeadm or give it back.
fn requested_at(member: &EtcdMember) -> Option<Timestamp> {
    let seat = member.spec.seat.as_ref()?;
    let restart = seat.order.restart.as_ref().and_then(|it| Request::Restart.issued_at(&it.id));
    let pod = seat.roll_out.as_ref().and_then(|it| Request::Pod.issued_at(&it.id));
    restart.max(pod).max(kubeadm::requested_at(member))
}
