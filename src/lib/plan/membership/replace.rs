//! Decides which voter is lost, and when it is removed (see `docs/design/membership.md`).
//!
//! A member that is slow, paused or partitioned is not lost. It is lost if its keeper reports that
//! the data is gone, if both it and its node have been down for long enough, or if it is silent and
//! an administrator has deleted its Node.
//!
//! On the same node the peer URL is taken, so the lost member is removed first. Another node first
//! gets a seat and checks its image, certificates and disk. Then its learner is added and catches
//! up, the lost member is removed, and the learner is promoted. While one of three is down etcd
//! accepts no learner, so the lost member is removed first, which costs no fault tolerance.
//! `placement.rs` and `scale_up.rs` plan these steps.

use etcd_operator_types::Timestamp;

use crate::base::quorum::{is_healthy, may_remove, takes_a_learner};
use crate::base::{
    has_corrupt_data, has_lost_data, is_prepared, leads, listed, may_be_back_soon, remove_member,
    remove_none_yet, seated,
};
use crate::{
    EtcdHealth, HoldReason, ListedMember, Observed, Plan, RemovalCause, Seat, Step, Stores, WaitFor,
};

/// Removes a lost voter, if that must precede its replacement.
pub(crate) fn plan(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    if let Some(plan) = without_data(o, members) {
        return Some(plan);
    }
    // If the others' hashes differ, no member is removed, because it may have the correct data.
    let differ = matches!(&o.stores, Stores::Compared { other, .. } if !other.is_empty());
    if let Some(plan) =
        on_corrupt_data(o, members).filter(|plan| differ || matches!(plan, Plan::Do(_)))
    {
        return Some(plan);
    }
    let (seat, member) = lost(o, members)?;
    let is_in_the_way = !members.iter().any(|m| m.is_learner) && !takes_a_learner(o, members);
    let has_successor = o.seats.iter().any(|s| listed(s, members).is_none() && is_prepared(o, s));
    (is_in_the_way && has_successor).then(|| remove(members, seat, member, RemovalCause::NodeLost))
}

/// Removes a voter whose keeper reports that its data is gone.
fn without_data(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    let is_lost = |(seat, m): &(&Seat, &ListedMember)| {
        !is_healthy(m) && seat.ordered == Some(m.id) && has_lost_data(seat)
    };
    voters(o, members)
        .find(is_lost)
        .map(|(seat, member)| remove(members, seat, member, RemovalCause::DataLost))
}

/// Handles a voter whose etcd cannot run on its data, or found that it differs from a peer's. The
/// peer may be the corrupt one, so the voter is removed only if all others have equal hashes.
pub(crate) fn on_corrupt_data(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    let is_lost = |(seat, m): &(&Seat, &ListedMember)| {
        !is_healthy(m) && seat.ordered == Some(m.id) && has_corrupt_data(seat)
    };
    let (seat, member) = voters(o, members).find(is_lost)?;
    let removal = remove(members, seat, member, RemovalCause::DataLost);
    if !matches!(removal, Plan::Do(_)) {
        return Some(removal);
    }
    let others = || members.iter().filter(|m| !m.is_learner && m.id != member.id);
    let why = match &o.stores {
        // A comparison would block the members' writes without deciding anything.
        _ if !others().all(is_healthy) => {
            "not all other members respond, so their hashes cannot be compared"
        }
        Stores::NotCompared => return Some(Plan::Do(Step::CompareStores)),
        Stores::Unclear { why } => &format!("the other members' hashes cannot be compared: {why}"),
        Stores::Compared { same, other, .. }
            if other.is_empty() && others().all(|m| same.contains(&m.id)) =>
        {
            return Some(removal);
        }
        Stores::Compared { .. } => "the other members' hashes are not confirmed to be equal",
    };
    let message = format!(
        "etcd on {} cannot run on its data, and {why}; it is not replaced, because its data may be \
         the correct copy; {}",
        seat.node,
        remove_none_yet(HoldReason::HashMismatch)
    );
    Some(Plan::hold(HoldReason::HashMismatch, message))
}

fn voters<'a>(
    o: &'a Observed,
    members: &'a [ListedMember],
) -> impl Iterator<Item = (&'a Seat, &'a ListedMember)> {
    seated(o, members).filter(|(_, member)| !member.is_learner)
}

/// The one voter that another node should replace, because it and its node have been down for long
/// enough, or because it is silent and its Node was deleted.
pub(crate) fn lost<'a>(
    o: &'a Observed,
    members: &'a [ListedMember],
) -> Option<(&'a Seat, &'a ListedMember)> {
    let is_long =
        |since: Option<Timestamp>| since.is_some_and(|at| o.now.since(at) >= o.replace_after);
    let is_lost = |(seat, m): &(&Seat, &ListedMember)| {
        !is_healthy(m) && is_long(seat.down_since) && is_long(seat.away_since)
            || is_given_up(seat, m) && !may_be_back_soon(o, seat, m)
    };
    voters(o, members).filter(is_lost).min_by_key(|(seat, _)| &seat.node)
}

/// The member of a Node that was deleted by mistake still responds.
fn is_given_up(seat: &Seat, member: &ListedMember) -> bool {
    seat.is_node_deleted && member.health == EtcdHealth::Unknown && seat.down_since.is_some()
}

/// The voter for which a successor is prepared. That begins before a member whose Node was deleted
/// counts as lost, because a seat can be released again.
pub(crate) fn needs_successor<'a>(
    o: &'a Observed,
    members: &'a [ListedMember],
) -> Option<&'a Seat> {
    let given_up = || voters(o, members).find(|(seat, member)| is_given_up(seat, member));
    lost(o, members).or_else(given_up).map(|(seat, _)| seat)
}

/// The number of seats to have. It is one more than `spec.size` while a lost voter is replaced,
/// unless there are too many voters anyway.
pub(crate) fn wanted_seats(o: &Observed, members: &[ListedMember]) -> usize {
    let size = o.spec.size as usize;
    size + usize::from(voters(o, members).count() <= size && needs_successor(o, members).is_some())
}

/// Removes the lost voter, which precedes the promotion of a learner.
pub(crate) fn remove_lost(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    lost(o, members).map(|(seat, member)| remove(members, seat, member, RemovalCause::NodeLost))
}

/// The hold for a lost voter that no node can replace. The cluster works on with less fault
/// tolerance.
pub(crate) fn no_node(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    let (seat, member) = lost(o, members)?;
    let causes =
        super::placement::causes(o).map(|causes| format!("; {causes}")).unwrap_or_default();
    Some(Plan::hold(
        HoldReason::MemberDown,
        format!(
            "{} on {} is down along with its node, and no other node can take its place (it must \
             be Ready, not cordoned, match spec.pod.nodeSelector and have an address that no \
             member uses, including this one); bring the node back, or add a node (lowering \
             spec.size would not improve fault tolerance){causes}",
            member.id, seat.node
        ),
    ))
}

fn remove(
    members: &[ListedMember],
    seat: &Seat,
    member: &ListedMember,
    cause: RemovalCause,
) -> Plan {
    if !may_remove(members, member.id) {
        return Plan::hold(
            HoldReason::ToleranceTooLow,
            format!(
                "{} on {} is lost, and removing it would leave too few healthy voters; bring the \
                 other unhealthy members back first",
                member.id, seat.node
            ),
        );
    }
    // The silent member may have been the leader until just now.
    if !members.iter().any(leads) {
        return Plan::wait(WaitFor::VotersHealthy);
    }
    remove_member(seat, member, cause)
}
