//! What the status says about the members: their transitions, and what an administrator can act on.

use etcd_operator_api::EtcdClusterStatus;
use etcd_operator_api::cluster::{MemberRole, MemberState, Members};
use etcd_operator_plan::Observed;

use super::{kubeadm, restarts};
use crate::cluster::view::View;
use crate::objects::MemberExt as _;
use crate::state::Listed;

pub(super) fn record(view: &View, observed: &Observed, status: &mut EtcdClusterStatus) {
    let mut members = Members { ready: Vec::new(), unready: Vec::new() };
    for member in view.listed() {
        let names = if !member.is_learner && member.is_healthy() {
            &mut members.ready
        } else {
            &mut members.unready
        };
        names.push(member.display_name());
    }
    members.ready.sort();
    members.unready.sort();
    status.size = i32::try_from(members.ready.len()).unwrap_or(i32::MAX);
    status.members = members;
    status.current_version =
        view.statuses().map(|status| &status.version).min().cloned().unwrap_or_default();

    let mut states: Vec<MemberState> =
        view.listed().iter().map(|member| state(view, observed, member)).collect();
    states.sort_by(|a, b| (&a.node, &a.id).cmp(&(&b.node, &b.id)));
    // A database's size changes all the time, so it is updated only along with something else.
    let is_same = |(new, old): (&MemberState, &MemberState)| {
        MemberState { db_size_mib: old.db_size_mib, ..new.clone() } == *old
    };
    if states.len() != status.member_states.len()
        || !states.iter().zip(&status.member_states).all(is_same)
    {
        status.member_states = states;
    }
}

fn state(view: &View, observed: &Observed, member: &Listed) -> MemberState {
    let seat = view
        .seats()
        .into_iter()
        .find(|seat| view.listed_member(seat).is_some_and(|listed| listed.id == member.id));
    let own_node =
        seat.map(|seat| &seat.spec.node_name).or_else(|| kubeadm::unadopted_node(observed, member));
    let role = match own_node {
        _ if view.boot_id() == Some(member.id) => MemberRole::Boot,
        None => MemberRole::Foreign,
        Some(_) if member.is_learner => MemberRole::Learner,
        Some(_) => MemberRole::Voter,
    };
    let boot_node = view.boot_node.as_ref().filter(|_| role == MemberRole::Boot);
    let node = own_node.or(boot_node).cloned().unwrap_or_default();
    let (id, healthy) = (member.id.to_string(), member.is_healthy());
    let unchanged = view
        .status
        .member_states
        .iter()
        .find(|before| before.id == id && before.role == role && before.healthy == healthy);
    let defragmented = observed.space.defragmented.iter().find(|(id, _)| *id == member.id);
    MemberState {
        name: member.name.clone(),
        message: why_unhealthy(view, &node, member),
        restart_deadline: restarts::deadline(view, observed, member).map(|at| at.to_string()),
        leader: member.is_leader(),
        version: member.status.as_ref().map(|status| status.version.clone()).unwrap_or_default(),
        db_size_mib: member.status.as_ref().map(|status| status.db_size >> 20),
        last_defragmentation_time: defragmented.map(|(_, at)| at.to_string()),
        last_transition_time: unchanged
            .map_or_else(|| view.now.to_string(), |before| before.last_transition_time.clone()),
        id,
        healthy,
        role,
        node,
    }
}

fn why_unhealthy(view: &View, node: &str, member: &Listed) -> String {
    let stopped = view.member_of(node).and_then(|member| member.why_stopped());
    match (&member.status, stopped) {
        (None, Some(report)) => format!("does not respond; its keeper reports {report}"),
        (None, None) => "does not respond".into(),
        (Some(status), _) if status.is_healthy() => String::new(),
        (Some(status), _) if status.leader.is_none() => "has no leader".into(),
        (Some(status), _) => status.errors.join("; "),
    }
}
