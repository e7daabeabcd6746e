//! The nodes and the seats, as the planner's input.

use std::collections::BTreeMap;
use std::time::Duration;

use std::net::SocketAddr;

use etcd_operator_api::cluster::CONTROL_PLANE_LABEL;
use etcd_operator_api::member::{EtcdMember, KeeperHandOverStep, KeeperStatus, RunSpec};
use etcd_operator_backup::history::Copies;
use etcd_operator_plan::mode::CaSource;

use etcd_operator_plan::membership::address::{AddressFacts, Listing};
use etcd_operator_plan::rollout::release;
use etcd_operator_plan::{
    self as plan, Address, AgentView, HoldReason, KeeperBinary, KeeperView, RunsWith, SeatSeen,
    StallTimer,
};
use etcd_operator_types::{
    KeeperPhase, KeeperReason, MemberId, MinorVersion, NodeName, Timestamp, url,
};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt as _;

use super::{kubeadm, obstacles, rollout};
use crate::cluster::desired;
use crate::cluster::view::View;
use crate::nodes;
use crate::objects::MemberExt as _;
use crate::state::{Health, Listed, Membership};

pub(super) fn node(view: &View, node: &Node) -> plan::Node {
    let name = node.name_any();
    let member = view.member_of(&name);
    // A new address may well be the cure for what has caused the evictions.
    let at_same_address = member.filter(|member| !has_new_address(view, node, member));
    plan::Node {
        zone: node.labels().get("topology.kubernetes.io/zone").cloned().unwrap_or_default(),
        cordoned: nodes::is_cordoned(node),
        is_worker: view.mode.serves_api && !node.labels().contains_key(CONTROL_PLANE_LABEL),
        readiness: nodes::readiness(node),
        agent: if member.is_some_and(|member| member.is_fresh()) {
            AgentView::Fresh
        } else {
            AgentView::Silent
        },
        evicted_at: at_same_address.and_then(|member| evicted_at(member, view.now)),
        evictions: at_same_address.map_or(0, |member| member.spec.evictions),
        obstacle: obstacles::of(view, node),
        name: NodeName(name),
    }
}

/// A time in the future is ignored, because a wrong clock has written it.
pub(crate) fn evicted_at(member: &EtcdMember, now: Timestamp) -> Option<Timestamp> {
    Timestamp::parse(member.spec.evicted.as_deref()?).filter(|at| *at <= now)
}

/// Whether the node no longer has the address of its last seat.
fn has_new_address(view: &View, node: &Node, member: &EtcdMember) -> bool {
    let ordered = member.order().and_then(|order| url::address(&order.peer_url));
    let is_lost = |ordered: SocketAddr| !nodes::ips(node).contains(&ordered.ip());
    view.mode.uses_node_addresses && ordered.is_some_and(is_lost)
}

pub(crate) fn down_voters(view: &View) -> Vec<MemberId> {
    let down = view.listed().iter().filter(|member| !member.is_learner && !member.is_healthy());
    down.map(|member| member.id).collect()
}

pub(crate) fn seen(view: &View) -> Vec<SeatSeen<NodeName>> {
    let seen = |seat: &EtcdMember| SeatSeen {
        node: seat.node(),
        is_away: view.is_away(&seat.spec.node_name),
        member: seat.member_id(),
    };
    view.seats().into_iter().map(seen).collect()
}

pub(super) fn seat(
    view: &View,
    health: &Health,
    state: &Membership,
    member: &EtcdMember,
    own_binary: Option<&str>,
) -> plan::Seat {
    let (node, order) = (member.node(), member.order());
    // An order for another lineage says nothing about the cluster that responds.
    let id = if view.etcd.is_ok() { view.ordered_id(member) } else { member.member_id() };
    let binary = match (keeper_binary(member, own_binary), too_old_release(view, member)) {
        (KeeperBinary::Outdated, Some(release)) => KeeperBinary::TooOld(release),
        (binary, _) => binary,
    };
    let progress =
        id.and_then(|id| state.learners.get(&id)).or_else(|| state.unprepared.get(&node));
    let settings = rollout::settings(member, &binary).runs_with(&desired::settings(view));
    plan::Seat {
        member_name: order.map(|order| order.member_name.clone()).unwrap_or_default(),
        peer_url: listed_url(view, member)
            .or(order.map(|order| &order.peer_url))
            .cloned()
            .unwrap_or_default(),
        address: address(view, state, member),
        url_of: view.url_owner(member),
        ordered: id,
        keeper: keeper(view, state, member),
        runs_with: if kubeadm::ignores_order(member) {
            RunsWith::Current
        } else {
            settings.and(rollout::pod_runs_with(view, member))
        },
        binary,
        restart_ordered_at: rollout::restart_ordered_at(view, member),
        replaced_at: rollout::replaced_at(view, member),
        may_roll_back: rollout::may_roll_back(view, member),
        problem: member.problem(),
        no_progress_since: progress.map(StallTimer::since),
        down_since: id.and_then(|id| health.absences.down_since(id)),
        unsettled_since: id.and_then(|id| health.unsettled_since(id)),
        // The status cannot tell this, because it misses an outage in which no controller ran.
        up_since: id.filter(|_| view.is_healthy(member)).and_then(|id| health.responding_since(id)),
        away_since: health.absences.away_since(&node),
        is_leaving: view.is_leaving(node.as_str()),
        is_node_deleted: view.node(node.as_str()).is_none(),
        failed_drains: id.map_or(0, |id| state.failed_drains.count(id, view.now)),
        recorded_revisions: recorded_revisions(view, &member.spec.node_name),
        node,
    }
}

/// How many revisions the copies of all continuous backups on a node have.
fn recorded_revisions(view: &View, node: &str) -> u64 {
    let requests = view.members.iter().flat_map(|member| &member.spec.recordings);
    let windows =
        BTreeMap::from_iter(requests.map(|request| (&request.name, request.window_seconds)));
    let of_backup = |(backup, seconds): (&String, i64)| {
        let statuses = view.members.iter().flat_map(|member| &member.status);
        let all = statuses.flat_map(|status| &status.recordings);
        let reports = Vec::from_iter(all.filter(|report| report.name == *backup).cloned());
        let window = Duration::from_secs(seconds.unsigned_abs());
        Copies { reports: &reports, window, now: view.now }.revisions_on(node)
    };
    windows.into_iter().map(of_backup).sum()
}

/// The peer URL that etcd lists for the member in a seat's order.
pub(crate) fn listed_url<'a>(view: &'a View, member: &EtcdMember) -> Option<&'a String> {
    // An adopted member may have several.
    let ordered = &member.order()?.peer_url;
    view.ordered_member(member)?.peer_urls.iter().min_by_key(|url| *url != ordered)
}

pub(crate) fn address(view: &View, state: &Membership, member: &EtcdMember) -> Address {
    let judge = || {
        let (ordered, node) = (&member.order()?.peer_url, view.node(&member.spec.node_name)?);
        let is_answered = state.address_loss.is_answered(&member.node(), member.nonce());
        // Nothing runs yet that a wrong Node object could harm.
        let is_unstarted = |listed: &Listed| listed.is_learner && listed.name.is_empty();
        let follows_node =
            view.mode.uses_node_addresses && view.ordered_member(member).is_some_and(is_unstarted);
        let facts = AddressFacts {
            ordered: url::address(ordered)?,
            listing: match listed_url(view, member) {
                None => Listing::Unlisted,
                Some(listed) if listed == ordered => Listing::AsOrdered,
                Some(listed) => {
                    Listing::Elsewhere(url::address(listed).map(|address| address.ip()))
                }
            },
            of_node: &view.own_ips(node),
            is_gone: if follows_node || kubeadm::serves_at_manifest_address(view, member) {
                // If the order has another address than the Node or the manifest, it is outdated.
                Some(true)
            } else {
                is_answered.then(|| member.is_address_gone())
            },
        };
        Some(facts.judge())
    };
    judge().unwrap_or(Address::Right)
}

/// Whether a seat's voter is silent, and its Node no longer has its address.
pub(crate) fn may_have_moved(view: &View, member: &EtcdMember) -> bool {
    let of_node = view.node(&member.spec.node_name).map(nodes::ips).unwrap_or_default();
    let ordered = member.order().and_then(|order| url::address(&order.peer_url));
    let is_elsewhere =
        ordered.is_some_and(|address| !of_node.is_empty() && !of_node.contains(&address.ip()));
    is_elsewhere
        && view
            .ordered_member(member)
            .is_some_and(|listed| !listed.is_learner && !listed.responds())
}

/// Whether the keeper refuses to start because the member's data is lost or corrupt.
pub(crate) fn reports_loss(member: &EtcdMember) -> bool {
    refusal(member)
        .is_some_and(|reason| plan::is_data_lost(reason) || reason == KeeperReason::DataCorrupt)
}

fn refusal(member: &EtcdMember) -> Option<KeeperReason> {
    member.keeper().filter(|keeper| keeper.phase() == Some(KeeperPhase::Refused))?.reason()
}

pub(super) fn keeper(view: &View, state: &Membership, member: &EtcdMember) -> KeeperView {
    let known = member.known_order();
    let is_running = member.order().is_some_and(|order| order.run == RunSpec::Run);
    // Only `recover retire` raises a node's lineage without an order.
    if is_running && known.lineage > member.spec.lineage && known.sequence == 0 {
        let message =
            "`recover retire` was run on this node, so etcd will not start on this data again";
        return KeeperView::Refused {
            reason: KeeperReason::DataLost.to_string(),
            message: message.into(),
        };
    }
    if let Some(why) = unprepared(view, state, member) {
        return KeeperView::NotPrepared { why };
    }
    let KeeperStatus { reason, message, .. } = member.keeper().cloned().unwrap_or_default();
    let is_confirmed = member.member_id().is_some_and(|id| state.data_loss.was_answered(&id));
    match member.keeper_phase() {
        Some(KeeperPhase::Running) => KeeperView::Running,
        Some(KeeperPhase::Refused) if is_confirmed || !reports_loss(member) => {
            KeeperView::Refused { reason, message }
        }
        Some(KeeperPhase::Stopped | KeeperPhase::Draining) => KeeperView::Stopped,
        Some(KeeperPhase::Refused | KeeperPhase::Deciding | KeeperPhase::Waiting) | None => {
            KeeperView::Waiting { reason }
        }
    }
}

/// What is missing before the keeper's report can be used.
fn unprepared(view: &View, state: &Membership, member: &EtcdMember) -> Option<String> {
    // A loss of data counts whatever else is wrong on the node.
    if let Some(problem) =
        member.problem().filter(|_| !refusal(member).is_some_and(plan::is_data_lost))
    {
        return Some(problem);
    }
    if let Some(why) = state.unsigned.get(&member.name_any()) {
        return Some(format!("its certificate requests cannot be signed: {why}"));
    }
    let is_running = member.keeper_phase() == Some(KeeperPhase::Running);
    let why = match (member.keeper(), &member.spec.seat) {
        _ if member.spec.certificates.is_none() && view.mode.ca != CaSource::Nodes => {
            "its certificates are not signed yet: the agent has not sent its requests"
        }
        (None, _) => {
            "its keeper has not reported yet; if this persists, see the events and the log of its pod"
        }
        _ if !is_running && !member.is_fresh() => "its agent has not responded",
        (_, None) => "it has no member assigned",
        (Some(keeper), Some(seat))
            if !is_running && keeper.order_sequence < seat.order.sequence =>
        {
            "its keeper has not read the desired state yet"
        }
        (Some(KeeperStatus { etcd_version: None, .. }), _) => {
            "its keeper has not run etcd from the image yet"
        }
        (Some(KeeperStatus { etcd_version: Some(version), .. }), Some(seat)) => {
            // The spec may have changed since the seat was made, and a running pod may be about to
            // be replaced.
            let wanted = seat.pod.image.rsplit_once(":v").map_or("", |(_, version)| version);
            return (version != wanted && !is_running && view.mode.owns_pod)
                .then(|| format!("its image contains etcd {version}, not {wanted}"));
        }
    };
    Some(why.into())
}

/// The release of a keeper that is too old for an upgrade, unless the administrator allows that.
pub(super) fn too_old_release(view: &View, member: &EtcdMember) -> Option<MinorVersion> {
    let is_allowed = view.overruled() == Some(HoldReason::ReleaseSkipped);
    release::too_old(&member.keeper()?.version).filter(|_| !is_allowed)
}

/// The controller knows only its own binary, and does nothing where an agent offers another one. So
/// of two controllers of different versions, at most one acts.
fn keeper_binary(member: &EtcdMember, own: Option<&str>) -> KeeperBinary {
    let keeper = member.keeper();
    let (Some(own), Some(running)) = (own, keeper.and_then(|keeper| keeper.binary.as_deref()))
    else {
        return KeeperBinary::Unknown;
    };
    if let Some(upgrade) = keeper.and_then(|keeper| keeper.hand_over.as_ref()) {
        match upgrade.step {
            KeeperHandOverStep::Begun | KeeperHandOverStep::Proving => {
                return KeeperBinary::Upgrading;
            }
            KeeperHandOverStep::Refused if upgrade.to == own => {
                return KeeperBinary::Refused { message: upgrade.message.clone() };
            }
            KeeperHandOverStep::Refused | KeeperHandOverStep::Done => {}
        }
    }
    if running == own {
        KeeperBinary::Current
    } else if member.spec.seat.as_ref().is_some_and(|seat| seat.keeper.as_deref() == Some(own)) {
        // The keeper may take a staged binary at any time, even if the agent has changed since.
        KeeperBinary::Ordered
    } else if member.agent_binary() == Some(own) {
        KeeperBinary::Outdated
    } else {
        KeeperBinary::Unknown
    }
}

#[cfg(test)]
mod tests;
