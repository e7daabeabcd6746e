//! Who leads is etcd's own choice, unless a human names a node ([`LEADER`]): that comes last of all, while all is well.

use crate::{EtcdMember, Observed, Plan, Step, WaitFor, grow, pivot};

/// Hands the leadership to the member of the node that is named. One that does not vote, or whose node is about to go, is not waited for.
pub(crate) fn plan(o: &Observed, members: &[EtcdMember]) -> Option<Plan> {
    let seat = o
        .seats
        .iter()
        .find(|seat| Some(&seat.node) == o.spec.leads.as_ref() && !seat.is_leaving)?;
    let wanted =
        grow::listed(seat, members).filter(|member| !member.is_learner && !grow::leads(member))?;
    let from = members.iter().find(|member| grow::leads(member))?.id;
    let hand_over = pivot::successor(&[wanted]).map(|to| Plan::Do(Step::MoveLeader { from, to }));
    Some(hand_over.unwrap_or_else(|| Plan::wait(WaitFor::VotersHealthy)))
}
