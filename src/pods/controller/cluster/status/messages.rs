//! The descriptions of steps and of unhealthy members, for the status and for Events.

use etcd_operator_plan::{
    Address, ClientCounts, Etcd, KeeperView, Observed, RemovalCause, Seat, Spec, Step,
};
use etcd_operator_types::{Bytes, MemberId, NodeName, Timestamp};

use super::restarts;
use crate::cluster::view::View;
use crate::state::Listed;

pub(super) fn step(observed: &Observed, step: &Step) -> String {
    let text = match step {
        Step::RunPreflight => "running the preflight checks on the nodes",
        Step::SnapshotBoot => "taking a snapshot of boot etcd",
        Step::AssignSeats { nodes } => &format!("preparing members on {}", names(nodes)),
        Step::Found { node } => &format!("bootstrapping the cluster on {node}"),
        Step::AddLearner { node } => &format!("adding a learner on {node}"),
        Step::StartMember { node, .. } => &format!("starting the member on {node}"),
        Step::CountClients => &count_clients(observed),
        Step::Promote { node, .. } => &format!("promoting the learner on {node}"),
        Step::CheckGate => {
            "comparing the members' hashes, and testing a write and a read through each member"
        }
        Step::MoveLeader { to, .. } => {
            &format!("transferring leadership to {}", member(observed, *to))
        }
        Step::RemoveBoot { .. } => "removing boot etcd",
        Step::WithdrawBootDrain => "cancelling the request to stop boot etcd",
        Step::TombstoneBoot => "archiving boot etcd's manifest and data",
        Step::RemoveMember { node, cause, .. } => &removal(observed, node, *cause),
        Step::Evict { node, .. } => &eviction(observed, node),
        Step::EvictKubeadmLearner { member } => &format!(
            "removing the learner {member}, which a failed `kubeadm join` has left; run `kubeadm \
             reset` on its node, and join that node again"
        ),
        Step::Unseat { node } | Step::LeaveToKubeadm { node } => &format!("releasing node {node}"),
        Step::Readdress { node, .. } => &readdress(observed, node),
        Step::CompareStores if observed.alarmed.is_empty() => "comparing the members' hashes",
        Step::CompareStores => COMPARING,
        Step::RemoveCorrupt { node, member } => &format!("removing {member} on {node}: {CORRUPT}"),
        Step::DisarmCorrupt { member } => {
            &format!("disarming the CORRUPT alarm of {member}: {HARMLESS}")
        }
        Step::Compact => {
            "compacting old revisions: a database has reached its quota, and etcd rejects writes"
        }
        Step::Defragment { member } => &defragmentation(observed, *member),
        Step::DisarmNoSpace { member } => &disarm_no_space(observed, *member),
        Step::PrepareRollOut => {
            "checking the image on all nodes, and taking a snapshot if the version changes"
        }
        Step::EnableDowngrade => "enabling etcd's downgrade to the version in the spec",
        Step::CancelDowngrade => "cancelling etcd's downgrade: spec.version has changed",
        Step::RollOut { node, .. } => &format!("restarting etcd on {node} to apply the spec"),
        Step::RollBack { node } => {
            &format!("rolling back etcd on {node}: it failed to start with the new pod")
        }
        Step::CancelRollOut { node } => {
            &format!("cancelling the restart of etcd on {node}: {UNHEALTHY}")
        }
        Step::SeatVoter { node, .. } => &format!("preparing the keeper and the relay on {node}"),
        Step::BackUp { node } => &format!("taking a backup on {node}"),
        Step::AdoptMember { node, .. } => {
            &format!("taking the member on {node} over from kubeadm's pod")
        }
        Step::ReleaseMember { node, .. } => {
            &format!("giving the member on {node} back to kubeadm's pod")
        }
        Step::UpgradeKeeper { node } => &format!("upgrading the keeper on {node}"),
        Step::CancelKeeperUpgrade { node } => {
            &format!("cancelling the keeper upgrade on {node}: {UNHEALTHY}")
        }
    };
    text.to_owned()
}

const COMPARING: &str =
    "comparing the members' hashes: etcd has raised a CORRUPT alarm and rejects all writes";
const CORRUPT: &str = "the CORRUPT alarm names it, and its hash differs from that of a quorum";
const HARMLESS: &str = "it has been removed, serves no clients, or has the same hash as the others";
const UNHEALTHY: &str = "not all members and nodes are healthy";

fn names(nodes: &[NodeName]) -> String {
    nodes.iter().map(NodeName::as_str).collect::<Vec<_>>().join(", ")
}

fn seat<'a>(observed: &'a Observed, node: &NodeName) -> Option<&'a Seat> {
    observed.seats.iter().find(|seat| seat.node == *node)
}

/// Messages give times and not durations, because each new text is a write.
fn time(time: Option<Timestamp>) -> String {
    time.map(|time| time.to_string()).unwrap_or_default()
}

/// Names a member by its node, if it has one.
fn member(observed: &Observed, id: MemberId) -> String {
    let Etcd::Known { members, .. } = &observed.etcd else { return id.to_string() };
    let is_its = |seat: &&Seat| {
        members.iter().any(|member| member.id == id && member.peer_urls.contains(&seat.peer_url))
    };
    observed
        .seats
        .iter()
        .find(is_its)
        .map_or_else(|| id.to_string(), |seat| format!("the member on {}", seat.node))
}

fn count_clients(observed: &Observed) -> String {
    let text = "counting the clients of boot etcd and of the new members";
    match &observed.clients {
        ClientCounts::Unknown { missing } => format!("{text}: {missing}"),
        ClientCounts::Known { .. } => text.into(),
    }
}

fn removal(observed: &Observed, node: &NodeName, cause: RemovalCause) -> String {
    let seat = seat(observed, node);
    let why = match (cause, seat.map(|seat| &seat.keeper)) {
        (RemovalCause::DataLost, Some(KeeperView::Refused { reason, message })) => {
            format!("its data is lost ({reason}: {message})")
        }
        (RemovalCause::DataLost, _) => "its data is lost".into(),
        (RemovalCause::NodeLost, _) => {
            let since = time(seat.and_then(|seat| seat.down_since));
            format!("it has been down since {since}, and its node is unavailable")
        }
        (RemovalCause::ScaleIn, _) => scale_in_cause(&observed.spec),
        (RemovalCause::RollBack, _) => "rolling back to boot etcd".into(),
    };
    format!("removing the member on {node}: {why}")
}

/// During a restore, the size is not the user's `spec.size`.
fn scale_in_cause(spec: &Spec) -> String {
    match &spec.keeps {
        Some(node) => format!("a restore starts with the member on {node} alone"),
        None => format!("spec.size is {}", spec.size),
    }
}

fn eviction(observed: &Observed, node: &NodeName) -> String {
    let seat = seat(observed, node);
    let why = match seat.map(|seat| &seat.keeper) {
        Some(KeeperView::Refused { reason, .. }) => format!("its keeper reports {reason}"),
        _ => format!(
            "it has made no progress since {}",
            time(seat.and_then(|seat| seat.no_progress_since))
        ),
    };
    format!(
        "evicting the learner on {node}: {why}; another node will be used, or the same node if \
         there is no other; check the node's power, its disk and its connectivity to port 2380 of \
         the other members"
    )
}

fn readdress(observed: &Observed, node: &NodeName) -> String {
    match seat(observed, node).map(|seat| &seat.address) {
        Some(Address::Moved { to }) => {
            format!("the address of {node} has changed: moving its member to {to}")
        }
        _ => format!(
            "updating the peer URL of the member on {node}: etcd lists a URL on which it does not \
             listen"
        ),
    }
}

fn defragmentation(observed: &Observed, id: MemberId) -> String {
    let database = observed.space.databases.iter().find(|database| database.member == id);
    let size = database
        .map(|db| format!(" ({}, {} in use)", Bytes(db.size), Bytes(db.in_use)))
        .unwrap_or_default();
    let member = member(observed, id);
    format!("defragmenting the database of {member}{size}; it serves no requests meanwhile")
}

fn disarm_no_space(observed: &Observed, id: MemberId) -> String {
    let member = member(observed, id);
    format!("disarming the NOSPACE alarm of {member}: all databases are below their quota")
}

/// A clause with the problem that a seat's agent reports, or nothing.
pub(super) fn agent_problem(seat: &Seat) -> String {
    seat.problem
        .as_ref()
        .map(|problem| format!(", and its agent reports {problem}"))
        .unwrap_or_default()
}

/// The voters that do not respond or that report an error.
pub(super) fn unhealthy_voters(view: &View, observed: &Observed) -> Vec<String> {
    view.listed().iter().filter_map(|member| unhealthy_voter(view, observed, member)).collect()
}

/// The same without those that the operator is restarting.
pub(super) fn failed_voters(view: &View, observed: &Observed) -> Vec<String> {
    let failed = view.listed().iter().filter(|it| restarts::deadline(view, observed, it).is_none());
    failed.filter_map(|member| unhealthy_voter(view, observed, member)).collect()
}

fn unhealthy_voter(view: &View, observed: &Observed, member: &Listed) -> Option<String> {
    let problem = match &member.status {
        _ if member.is_learner => return None,
        _ if restarts::deadline(view, observed, member).is_some() => "is restarting".into(),
        // It may still vote, as with a NOSPACE alarm or another member's, but it needs attention.
        Some(status) if !status.errors.is_empty() => {
            format!("reports: {}", status.errors.join(", "))
        }
        Some(status) if status.is_healthy() => return None,
        Some(_) => "has no leader".into(),
        None if observed.space.may_be_defragmenting(member.id, view.now) => {
            "does not respond: its database is being defragmented".into()
        }
        None => "does not respond".into(),
    };
    Some(format!("{} {problem}", member.display_name()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_does_not_blame_the_users_size_for_its_removals() {
        let restoring = Spec { keeps: Some("cp2".into()), ..Spec::of_size(1) };
        assert_eq!(scale_in_cause(&restoring), "a restore starts with the member on cp2 alone");
        assert_eq!(scale_in_cause(&Spec::of_size(3)), "spec.size is 3");
    }
}
