//! The checks before any node gets a pod or a file of the operator's.

use std::collections::BTreeSet;
use std::time::Duration;

use super::pause;
use crate::base::quorum::is_healthy;
use crate::{
    Custody, Etcd, Goal, HoldReason, Kubeadm, ListedMember, Observed, Plan, SLOW_REQUEUE, Seat,
    Step, Unreachable, WaitFor,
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
    if kubeadm.goal == Goal::Release && kubeadm.nodes.iter().all(|it| it.custody.is_kubeadms()) {
        return Some(o.seats.first().map_or_else(|| await_removal(kubeadm), leave_to_kubeadm));
    }
    let refusal = unsupported(kubeadm).filter(|_| o.seats.is_empty());
    refusal.or(match cause {
        Unreachable::Ca => Some(Plan::hold(HoldReason::AdoptionRefused, why)),
        Unreachable::Certificate => Some(Plan::wait(WaitFor::ClientCertificate)),
        Unreachable::Members | Unreachable::Boot | Unreachable::Distrust { .. } => None,
    })
}

/// Runs the checks while there is no seat, and then gives every member one.
pub(crate) fn plan(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    let kubeadm = o.kubeadm.as_ref().filter(|_| o.seats.is_empty())?;
    if kubeadm.nodes.iter().any(|node| node.custody == Custody::Unknown) {
        return Some(Plan::wait(WaitFor::Agents));
    }
    if kubeadm.goal == Goal::Release {
        let held = kubeadm.nodes.iter().find(|node| !node.custody.is_kubeadms());
        return seat_voters(o, members).or(Some(match held {
            None => await_removal(kubeadm),
            Some(node) => refuse(format!(
                "{} has the operator's pods, and no member that could be released; run `kubeadm \
                 reset` or `etcd-operator release --local` there",
                node.name
            )),
        }));
    }
    // The EtcdMembers of an adopted cluster may have been deleted, and its members need care.
    let is_first = kubeadm.nodes.iter().all(|node| !node.is_installed);
    let failure = unsupported(kubeadm)
        .or_else(|| mismatch(kubeadm, members))
        .or_else(|| unhealthy(members))
        .or_else(|| long_pause(o, kubeadm));
    failure.filter(|_| is_first).or(match kubeadm.goal {
        Goal::Check => Some(Plan::Done),
        Goal::Adopt | Goal::Release => None,
    })
}

pub(super) fn leave_to_kubeadm(seat: &Seat) -> Plan {
    Plan::Do(Step::LeaveToKubeadm { node: seat.node.clone() })
}

fn await_removal(kubeadm: &Kubeadm) -> Plan {
    if kubeadm.is_uninstalled() { Plan::Done } else { Plan::wait(WaitFor::MemberHandOver) }
}

/// Gives a seat to the voters that kubeadm has added. During a release, only a member that the
/// keeper still runs needs one.
pub(crate) fn seat_voters(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    let kubeadm = o.kubeadm.as_ref()?;
    let mut unseated = kubeadm.nodes.iter().filter(|node| {
        o.seats.iter().all(|seat| seat.node != node.name)
            && (kubeadm.goal != Goal::Release || node.custody.is_adopted())
    });
    unseated.find_map(|node| {
        let member = members.iter().find(|it| it.peer_urls == [node.peer_url.as_str()])?;
        let step = Step::SeatVoter { node: node.name.clone(), member: member.id };
        (!member.is_learner && member.name == node.name.as_str()).then_some(Plan::Do(step))
    })
}

fn unsupported(kubeadm: &Kubeadm) -> Option<Plan> {
    kubeadm.nodes.iter().find_map(|node| match &node.custody {
        Custody::Unsupported { why, .. } => Some(refuse(format!("on {}, {why}", node.name))),
        _ => None,
    })
}

fn mismatch(kubeadm: &Kubeadm, members: &[ListedMember]) -> Option<Plan> {
    let is_on = |member: &ListedMember, url: &String| member.peer_urls == [url.as_str()];
    let stray =
        members.iter().find(|it| kubeadm.nodes.iter().all(|node| !is_on(it, &node.peer_url)));
    if let Some(member) = stray {
        return Some(refuse(format!(
            "etcd lists {} ({}), which runs on no control-plane node; remove it with `etcdctl \
             member remove`",
            member.id,
            member.peer_urls.join(",")
        )));
    }
    let node =
        kubeadm.nodes.iter().find(|node| members.iter().all(|it| !is_on(it, &node.peer_url)));
    if let Some(node) = node {
        return Some(refuse(format!(
            "etcd does not list the member of {} ({}); join that node again, or delete its Node",
            node.name, node.peer_url
        )));
    }
    let images: BTreeSet<&str> = kubeadm.nodes.iter().map(|node| node.image.as_str()).collect();
    (images.len() > 1).then(|| {
        let images = Vec::from_iter(images).join(", ");
        refuse(format!("the nodes run different images ({images}); finish `kubeadm upgrade` first"))
    })
}

fn unhealthy(members: &[ListedMember]) -> Option<Plan> {
    let is_fit = members.iter().all(|member| is_healthy(member) && !member.is_learner);
    (!is_fit).then_some(Plan::Wait { what: WaitFor::VotersHealthy, requeue_after: SLOW_REQUEUE })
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
