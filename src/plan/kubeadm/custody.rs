//! Takes the members over from kubeadm's pods and gives them back, one at a time. A changed
//! manifest is rolled out the same way: kubeadm's pod runs it first, and is then taken over again.

use std::time::Duration;

use super::findings;
use super::preflight::{leave_to_kubeadm, long_pause, refuse, refuse_all};
use crate::base::quorum::{may_be_down, voluntary};
use crate::base::{is_agent_available, is_caught_up, leads, listed, move_leader, remove_none_yet};
use crate::rollout::keeper_upgrade;
use crate::{
    Backup, Custody, Goal, HoldReason, KeeperBinary, Kubeadm, KubeadmNode, ListedMember, Observed,
    Plan, Restart, SLOW_REQUEUE, Seat, Step, Stores, WaitFor,
};

/// How long a takeover or a release takes, after which the member's time to settle begins.
const HAND_OVER: Duration = Duration::from_secs(10);
/// So many settling times after its last change, kubeadm is taken to have finished.
const QUIET: u32 = 5;

/// A member with its seat and its node.
#[derive(Clone, Copy)]
struct Own<'a> {
    seat: &'a Seat,
    node: &'a KubeadmNode,
    member: &'a ListedMember,
}

/// No other member is taken down while one changes hands.
pub(crate) fn in_progress(o: &Observed, _: &[ListedMember]) -> Option<Plan> {
    let kubeadm = o.kubeadm.as_ref()?;
    let mut nodes = o.seats.iter().filter_map(|seat| kubeadm.node(&seat.node));
    let is_busy = nodes.any(|node| matches!(node.custody, Custody::Adopting | Custody::Releasing));
    is_busy.then_some(Plan::wait(WaitFor::MemberHandOver))
}

/// The next change of who runs a member. All members are healthy.
pub(crate) fn plan(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    let kubeadm = o.kubeadm.as_ref()?;
    let own =
        |seat| Some(Own { seat, node: kubeadm.node(&seat.node)?, member: listed(seat, members)? });
    let mut all: Vec<Own<'_>> = o.seats.iter().filter_map(own).collect();
    // The leader is last. Its loss fails writes of any API server that has no relay yet.
    all.sort_by_key(|own| (leads(own.member), &own.seat.node));
    let first = |is_meant: fn(&Custody) -> bool| all.iter().find(|own| is_meant(&own.node.custody));
    if all.len() < o.seats.len() || first(|it| *it == Custody::Unknown).is_some() {
        return Some(Plan::wait(WaitFor::Agents));
    }
    let is_release = kubeadm.goal == Goal::Release;
    let findings = concerned(o, kubeadm).flat_map(findings::of_node).collect();
    if let Some(hold) = failed(o, members).or_else(|| refuse_all(findings)) {
        return Some(hold);
    }
    if is_release {
        // The relays keep their API servers' connections until the seats go, so the leadership may
        // move until then.
        return match first(Custody::is_adopted) {
            Some(own) => Some(release(o, kubeadm, members, *own)),
            None => all.first().map(|own| leave_to_kubeadm(own.seat)),
        };
    }
    if let Some(own) = first(|it| matches!(it, Custody::Kubeadm { .. })) {
        let gate = if kubeadm.was_adopted {
            kubeadm_is_busy(o, kubeadm, members)
        } else {
            first_gate(o, kubeadm, &all)
        };
        return Some(gate.unwrap_or_else(|| adopt(o, kubeadm, members, *own)));
    }
    let own = first(|it| *it == Custody::Outdated)?;
    let has_one_image = all.iter().all(|other| other.node.image == own.node.image);
    let busy = kubeadm_is_busy(o, kubeadm, members).or((!has_one_image).then(await_kubeadm));
    Some(busy.unwrap_or_else(|| release(o, kubeadm, members, *own)))
}

/// The nodes with a seat. What is wrong with a member that kubeadm's pod runs does not stand in the
/// way of a release.
fn concerned<'a>(o: &'a Observed, kubeadm: &'a Kubeadm) -> impl Iterator<Item = &'a KubeadmNode> {
    let seated = o.seats.iter().filter_map(|seat| kubeadm.node(&seat.node));
    seated.filter(|node| kubeadm.goal != Goal::Release || !node.custody.is_kubeadms())
}

/// What failed on one node is tried on no other, and not again until the administrator asks.
pub(crate) fn failed(o: &Observed, _: &[ListedMember]) -> Option<Plan> {
    let kubeadm = o.kubeadm.as_ref()?;
    let (node, why) =
        concerned(o, kubeadm).find_map(|node| Some((node, node.failure.as_ref()?)))?;
    let runner = if node.custody.is_kubeadms() { "kubeadm's pod" } else { "the keeper" };
    let command = if kubeadm.goal == Goal::Release { "release" } else { "adopt" };
    let message = format!(
        "on {}, {why}; the member stays with {runner}, and no other member changes hands until you \
         run `etcd-operator {command} --retry`",
        node.name
    );
    Some(Plan::hold(HoldReason::AdoptionFailed, message))
}

fn await_kubeadm() -> Plan {
    Plan::Wait { what: WaitFor::KubeadmChanges, requeue_after: SLOW_REQUEUE }
}

/// Two voters are usually a step on the way to one or three.
fn kubeadm_is_busy(o: &Observed, kubeadm: &Kubeadm, members: &[ListedMember]) -> Option<Plan> {
    let is_quiet = o.now.since(kubeadm.changed_at) >= kubeadm.settle * QUIET
        && o.seats.iter().all(|seat| !seat.is_leaving);
    (!is_quiet || members.len() == 2 && !kubeadm.allows_pause).then(await_kubeadm)
}

/// Before the first member is taken over, all nodes are prepared, there is a backup, and the
/// members have the same data.
fn first_gate(o: &Observed, kubeadm: &Kubeadm, all: &[Own<'_>]) -> Option<Plan> {
    if all.iter().any(|own| own.node.custody.is_adopted()) {
        return None;
    }
    if all.iter().any(|own| own.node.custody != Custody::Kubeadm { missing: None }) {
        return Some(Plan::wait(WaitFor::MembersPrepared));
    }
    match &kubeadm.backup {
        Backup::None => {
            return all.first().map(|own| Plan::Do(Step::BackUp { node: own.seat.node.clone() }));
        }
        Backup::Pending => return Some(Plan::wait(WaitFor::AdoptionBackup)),
        Backup::Failed { why } => {
            return Some(refuse(format!("the backup before the adoption failed: {why}")));
        }
        Backup::Taken => {}
    }
    let why = match &o.stores {
        _ if all.len() == 1 => return None,
        Stores::NotCompared => return Some(Plan::Do(Step::CompareStores)),
        Stores::Compared { same, .. } if same.len() == all.len() => return None,
        Stores::Compared { .. } => "differ",
        Stores::Unclear { why } => &format!("cannot be compared: {why}"),
    };
    Some(Plan::hold(
        HoldReason::HashMismatch,
        format!(
            "the members' hashes {why}; compare them with `etcdctl endpoint hashkv --cluster`, and {}",
            remove_none_yet(HoldReason::HashMismatch)
        ),
    ))
}

fn adopt(o: &Observed, kubeadm: &Kubeadm, members: &[ListedMember], own: Own<'_>) -> Plan {
    if own.node.custody != (Custody::Kubeadm { missing: None }) {
        return Plan::wait(WaitFor::MembersPrepared);
    }
    // A keeper of an earlier release would not verify the takeover.
    if !matches!(own.seat.binary, KeeperBinary::Current | KeeperBinary::Unknown) {
        return keeper_upgrade::plan(o, members).unwrap_or_else(|| {
            refuse(format!(
                "the keeper on {} must be upgraded first, which needs all control-plane nodes to be \
                 ready and not cordoned",
                own.seat.node
            ))
        });
    }
    let node = own.seat.node.clone();
    obstacle(o, kubeadm, members, own)
        .unwrap_or(Plan::Do(Step::AdoptMember { node, restart: restart(members) }))
}

fn release(o: &Observed, kubeadm: &Kubeadm, members: &[ListedMember], own: Own<'_>) -> Plan {
    let others: Vec<&ListedMember> = members.iter().filter(|it| it.id != own.member.id).collect();
    obstacle(o, kubeadm, members, own).unwrap_or_else(|| {
        if leads(own.member) && !others.is_empty() {
            return move_leader(own.member.id, &others);
        }
        Plan::Do(Step::ReleaseMember { node: own.seat.node.clone(), restart: restart(members) })
    })
}

/// With one or two voters there is no quorum without the member. The pause was judged before.
fn restart(members: &[ListedMember]) -> Restart {
    if members.len() > 2 { Restart::WhileQuorum } else { Restart::Overruled }
}

/// Why this member may not be restarted now.
fn obstacle(
    o: &Observed,
    kubeadm: &Kubeadm,
    members: &[ListedMember],
    own: Own<'_>,
) -> Option<Plan> {
    if kubeadm.requested_at.is_some_and(|at| o.now.since(at) < HAND_OVER + kubeadm.settle) {
        return Some(Plan::Wait { what: WaitFor::MembersSettle, requeue_after: SLOW_REQUEUE / 5 });
    }
    if !is_agent_available(o, own.seat) {
        return Some(Plan::wait(WaitFor::Agents));
    }
    if members.iter().any(|member| member.is_learner || !is_caught_up(member)) {
        return Some(Plan::wait(WaitFor::VotersHealthy));
    }
    if members.len() > 2 && !may_be_down(&voluntary(o, members), own.member.id) {
        let message = format!(
            "etcd on {} must be restarted, but the other members would not form a quorum \
             meanwhile (a member whose node is cordoned or NotReady counts as down); bring the \
             nodes back",
            own.seat.node
        );
        return Some(Plan::hold(HoldReason::ToleranceTooLow, message));
    }
    long_pause(o, kubeadm)
}
