//! Moves the leadership to the node that an administrator names in an annotation. Otherwise the
//! leader is etcd's own choice.

use crate::base::{leads, listed, move_leader};
use crate::{ListedMember, Observed, Plan};

/// Does nothing if that node has no voter, or is about to be taken down.
pub(crate) fn plan(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    let seat = o
        .seats
        .iter()
        .find(|seat| Some(&seat.node) == o.spec.leader.as_ref() && !seat.is_leaving)?;
    let wanted = listed(seat, members).filter(|member| !member.is_learner && !leads(member))?;
    let from = members.iter().find(|member| leads(member))?.id;
    Some(move_leader(from, &[wanted]))
}
