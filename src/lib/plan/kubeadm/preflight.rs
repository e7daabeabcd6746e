//! The steps before the first takeover. `adopt --check` takes the same steps, and then stops.

use std::time::Duration;

use super::{findings, is_untouched, membership, pause, takeover};
use crate::{
    AdoptionState, Etcd, Goal, HoldReason, Kubeadm, ListedMember, Observed, Plan, Seat, Step,
    Unreachable, WaitFor,
};

/// Beyond this pause, the control plane's components begin to lose their leases.
const LONGEST_PAUSE: Duration = Duration::from_secs(4);

/// Reports what keeps the controller from reaching etcd at first.
pub(crate) fn before_etcd(o: &Observed, _: &[ListedMember]) -> Option<Plan> {
    let (kubeadm, Etcd::Unknown { cause, why }) = (o.kubeadm.as_ref()?, &o.etcd) else {
        return None;
    };
    // After a restore by hand and `release --local`, etcd is no longer the cluster that was
    // adopted.
    if kubeadm.was_checked
        || kubeadm.goal == Goal::Release
            && kubeadm.nodes.iter().all(|it| it.state.is_run_by_kubeadm())
    {
        return Some(withdraw(o, kubeadm));
    }
    let refusal = refuse_all(findings::of_nodes(kubeadm)).filter(|_| o.seats.is_empty());
    refusal.or(match cause {
        Unreachable::Ca => Some(Plan::hold(HoldReason::AdoptionRefused, why)),
        Unreachable::Certificate => Some(Plan::wait(WaitFor::ClientCertificate)),
        Unreachable::Members | Unreachable::Boot | Unreachable::Distrust { .. } => None,
    })
}

/// Always has a plan until a takeover has been requested, so that no later rule repairs anything.
pub(crate) fn plan(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    let kubeadm = o.kubeadm.as_ref()?;
    match kubeadm.goal {
        Goal::Release if o.seats.is_empty() => Some(finish_release(o, kubeadm, members)),
        // What a check has installed goes even if etcd is unhealthy, and nothing is repaired.
        Goal::Release if is_untouched(o) => Some(withdraw(o, kubeadm)),
        Goal::Release => None,
        // If the EtcdMembers were deleted, the later rules re-create the seats once the agents
        // report.
        Goal::Adopt | Goal::Check if kubeadm.has_begun() => (o.seats.is_empty()
            && findings::awaits_agent(o, kubeadm))
        .then_some(Plan::wait(WaitFor::Agents)),
        Goal::Check if kubeadm.was_checked => Some(withdraw(o, kubeadm)),
        Goal::Check => Some(match prepare(o, kubeadm, members)? {
            Plan::Do(Step::AdoptMember { .. }) => withdraw(o, kubeadm),
            earlier => earlier,
        }),
        Goal::Adopt => prepare(o, kubeadm, members),
    }
}

/// The next step towards the first takeover, or that takeover.
fn prepare(o: &Observed, kubeadm: &Kubeadm, members: &[ListedMember]) -> Option<Plan> {
    if let Some(plan) = membership::unseat_removed(o, members) {
        return Some(plan);
    }
    if findings::awaits_agent(o, kubeadm) {
        return Some(Plan::wait(WaitFor::Agents));
    }
    let (mut all, pause) = (findings::all(o, kubeadm, members), long_pause(o, kubeadm));
    if let (Some(Plan::Hold { next_step, .. }), false) = (&pause, all.is_empty()) {
        all.push(next_step.clone());
    }
    refuse_all(all)
        .or(pause)
        .or_else(|| seat_voters(o, members))
        .or_else(|| membership::await_join(o, members))
        .or_else(|| takeover::plan(o, members))
}

fn finish_release(o: &Observed, kubeadm: &Kubeadm, members: &[ListedMember]) -> Plan {
    if kubeadm.nodes.iter().any(|node| node.state == AdoptionState::Unknown) {
        return Plan::wait(WaitFor::Agents);
    }
    let held = kubeadm.nodes.iter().find(|node| !node.state.is_run_by_kubeadm());
    seat_voters(o, members).unwrap_or_else(|| match held {
        None => withdraw(o, kubeadm),
        Some(node) => refuse(format!(
            "{} has the operator's pods, and no member that could be released; run `etcd-operator \
             release --local` there",
            node.name
        )),
    })
}

/// Gives up the seats, and waits until the operator's pods and files have left the nodes.
fn withdraw(o: &Observed, kubeadm: &Kubeadm) -> Plan {
    match o.seats.first() {
        Some(seat) => leave_to_kubeadm(seat),
        None if kubeadm.is_uninstalled() => Plan::Done,
        None => Plan::wait(WaitFor::MemberHandOver),
    }
}

pub(super) fn leave_to_kubeadm(seat: &Seat) -> Plan {
    Plan::Do(Step::LeaveToKubeadm { node: seat.node.clone() })
}

/// Gives a seat to the voters that kubeadm has added. During a release, only a member that the
/// keeper still runs needs one. A renamed node gets its member's seat once its old Node is deleted.
pub(crate) fn seat_voters(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    let kubeadm = o.kubeadm.as_ref()?;
    let mut unseated = kubeadm.nodes.iter().filter(|node| {
        o.seats.iter().all(|seat| seat.node != node.name)
            && (kubeadm.goal != Goal::Release || node.state.is_adopted())
    });
    unseated.find_map(|node| {
        let member = members.iter().find(|it| it.peer_urls.contains(&node.peer_url))?;
        let is_of_other_node =
            |seat: &Seat| seat.ordered == Some(member.id) && !seat.is_node_deleted;
        if o.seats.iter().any(is_of_other_node) {
            return None;
        }
        let step = Step::SeatVoter { node: node.name.clone(), member: member.id };
        (!member.is_learner && !member.name.is_empty()).then_some(Plan::Do(step))
    })
}

/// The hold for a restart that would pause the API for too long.
pub(super) fn long_pause(o: &Observed, kubeadm: &Kubeadm) -> Option<Plan> {
    let seconds = pause(o).as_secs();
    (pause(o) > LONGEST_PAUSE && !kubeadm.allows_pause).then(|| {
        let message = format!(
            "the API would pause: no quorum remains while a member restarts, for about {seconds} \
             s; accept that with --allow-pause (spec.kubeadm.allowPause), or use three \
             control-plane nodes"
        );
        Plan::hold(HoldReason::PauseTooLong, message)
    })
}

pub(super) fn refuse(why: String) -> Plan {
    Plan::hold(HoldReason::AdoptionRefused, why)
}

/// The hold for these findings, if there are any.
pub(super) fn refuse_all(findings: Vec<String>) -> Option<Plan> {
    (!findings.is_empty()).then(|| refuse(findings.join(".\n")))
}
