//! Which nodes get a seat.

use std::collections::BTreeMap;

use super::{evict, replace};
use crate::base::{is_prepared, listed};
use crate::{HoldReason, ListedMember, Node, NodeName, Observed, Plan, Readiness, Seat, Step};

/// How many nodes a message names. A standalone cluster may select hundreds.
const NODES_IN_MESSAGE: usize = 9;

/// Assigns the missing seats. A pivot gets all at once or none, so that it never starts what it
/// cannot finish. Returns `None` if there are enough seats or no free node.
pub(crate) fn assign(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    let wanted = replace::wanted_seats(o, members);
    let mut taken: Vec<NodeName> = o.seats.iter().map(|s| s.node.clone()).collect();
    let mut new = Vec::new();
    while taken.len() < wanted {
        let Some(node) = free(o, members, &taken) else { break };
        taken.push(node.name.clone());
        new.push(node.name.clone());
    }
    if taken.len() < o.spec.size as usize && o.boot.listed(members).is_some() {
        return Some(not_enough(o, taken.len()));
    }
    if new.is_empty() { None } else { Some(Plan::Do(Step::AssignSeats { nodes: new })) }
}

/// The hold for fewer seats than `spec.size`, when no node is free.
pub(crate) fn too_few(o: &Observed) -> Option<Plan> {
    (o.seats.len() < o.spec.size as usize).then(|| not_enough(o, o.seats.len()))
}

fn not_enough(o: &Observed, seats: usize) -> Plan {
    if o.nodes.is_empty() {
        return Plan::hold(
            HoldReason::NoControlNode,
            "no node matches spec.pod.nodeSelector; label the control-plane nodes \
             (node-role.kubernetes.io/control-plane) or change the selector",
        );
    }
    let causes = causes(o).map(|causes| format!(": {causes}; otherwise"));
    Plan::hold(
        HoldReason::NotEnoughNodes,
        format!(
            "spec.size is {}, but only {seats} of the {} nodes that match spec.pod.nodeSelector \
             can take a member{} add nodes or lower spec.size",
            o.spec.size,
            o.nodes.len(),
            causes.as_deref().unwrap_or(";")
        ),
    )
}

/// Names each node that has no seat and cannot get one, with its cause.
pub(crate) fn causes(o: &Observed) -> Option<String> {
    let eligible = o.nodes.iter().filter_map(|node| Some((&node.name, cause(o, node)?)));
    let ineligible = o.ineligible_nodes.iter().map(|(name, obstacle)| (name, obstacle.to_string()));
    let has_seat = |name: &NodeName| o.seats.iter().any(|seat| seat.node == *name);
    let unseated = eligible.chain(ineligible).filter(|(name, _)| !has_seat(name));
    let mut causes: Vec<String> = unseated.map(|(name, cause)| format!("{name} {cause}")).collect();
    if causes.len() > NODES_IN_MESSAGE {
        let others = causes.split_off(NODES_IN_MESSAGE - 1).len();
        causes.push(format!("{others} more nodes cannot take one either"));
    }
    (!causes.is_empty()).then(|| causes.join("; "))
}

/// The first reason why a node cannot get a seat, to follow its name in a sentence.
fn cause(o: &Observed, node: &Node) -> Option<String> {
    let cause = match (node.readiness, &node.obstacle) {
        (Readiness::NotReady, _) => "is not Ready",
        // During a pivot a node may lack its network add-on, which is installed later.
        (Readiness::NoNetworkYet, _) if !o.boot.is_pivot() => {
            "is not Ready, because it has no network add-on"
        }
        _ if node.cordoned => "is cordoned",
        (_, Some(obstacle)) => return Some(obstacle.to_string()),
        _ if !evict::may_return(o, node) => "is backing off after several evictions",
        (Readiness::Ready | Readiness::NoNetworkYet, None) => return None,
    };
    Some(cause.to_owned())
}

/// Releases one seat without a member. Those whose member was removed come first, because the next
/// member needs a new name and ID, and those whose member could not join or whose Node is deleted.
/// Then come those beyond `spec.size`, before they get a member.
pub(crate) fn release(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    let unlisted = || o.seats.iter().filter(|s| listed(s, members).is_none());
    let too_many = o.seats.len() > replace::wanted_seats(o, members);
    // A pivot that lacks a seat adds no member, and so could stay at two voters.
    let is_gone = |s: &Seat| s.is_node_deleted && o.boot.listed(members).is_none();
    let used_up =
        unlisted().find(|s| s.ordered.is_some() || is_gone(s) || evict::cannot_join(o, s));
    let released = used_up.or_else(|| unlisted().filter(|_| too_many).max_by_key(|s| &s.node))?;
    Some(Plan::Do(Step::Unseat { node: released.node.clone() }))
}

/// After the pivot, releases a seat that has been unprepared for the learner timeout, if another
/// node is free.
pub(crate) fn relocate(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    let is_late = |s: &&Seat| {
        let is_long =
            s.no_progress_since.is_some_and(|since| o.now.since(since) >= o.learner_timeout);
        listed(s, members).is_none() && s.ordered.is_none() && !is_prepared(o, s) && is_long
    };
    let late = o.seats.iter().find(is_late).filter(|_| o.boot.listed(members).is_none())?;
    let taken: Vec<NodeName> = o.seats.iter().map(|s| s.node.clone()).collect();
    free(o, members, &taken).map(|_| Plan::Do(Step::Unseat { node: late.node.clone() }))
}

/// The free node in the least crowded zone, then by name. Workers come after the others, and nodes
/// with a recent eviction last. A lost voter does not count for its zone.
fn free<'a>(o: &'a Observed, members: &[ListedMember], taken: &[NodeName]) -> Option<&'a Node> {
    let lost = replace::needs_successor(o, members).map(|seat| &seat.node);
    let mut crowd: BTreeMap<&str, usize> = BTreeMap::new();
    for node in o.nodes.iter().filter(|n| taken.contains(&n.name) && Some(&n.name) != lost) {
        *crowd.entry(&node.zone).or_default() += 1;
    }
    o.nodes.iter().filter(|n| !taken.contains(&n.name) && cause(o, n).is_none()).min_by_key(|n| {
        let crowd = crowd.get(n.zone.as_str()).copied().unwrap_or(0);
        (evict::recent_eviction(o, n), n.is_worker, crowd, &n.name)
    })
}
