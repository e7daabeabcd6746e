//! The descriptions of what the operator is waiting for.

use std::time::Duration;

use etcd_operator_etcd::error::ErrorKind;
use etcd_operator_plan::{
    AgentView, ClientCounts, Etcd, EtcdHealth, Gate, KeeperView, ListedMember, Node, Observed,
    Preflight, Preparation, Readiness, RunsWith, Seat, WaitFor, pivot,
};
use etcd_operator_types::{KeeperPhase, Ports};

use super::kubeadm;
use super::messages::{agent_problem, unhealthy_voters};
use crate::cluster::observe::kubeadm::is_cluster_api;
use crate::cluster::observe::{obstacles, rollout};
use crate::cluster::view::View;
use crate::objects::MemberExt as _;
use crate::state::Listed;

/// A stall is reported only after this time. Otherwise each bit of progress would be a write.
pub(super) const STALL_REPORTED_AFTER: Duration = Duration::from_secs(60);
/// A new learner is silent until it has the data. The growth of that data is measured from 10 s on,
/// so only a longer stall points to a fault.
const SILENCE_SUSPECT_AFTER: Duration = Duration::from_secs(20);

/// The message starts with "Waiting for", because a reason such as `VotersHealthy` reads as its
/// opposite.
pub(super) fn message(view: &View, observed: &Observed, what: WaitFor) -> String {
    let awaited = match (view.credentials_error(), what) {
        (Some(error), WaitFor::MembersPrepared | WaitFor::FirstMember) => {
            format!("a usable CA: {error}")
        }
        _ => awaited(view, observed, what),
    };
    format!("Waiting for {awaited}")
}

fn awaited(view: &View, observed: &Observed, what: WaitFor) -> String {
    match what {
        WaitFor::Unpause => "spec.paused to be set to false".into(),
        WaitFor::Agents => match kubeadm::nodes(observed, kubeadm::silent) {
            nodes if nodes.is_empty() => format!("the agents on {}", silent_agents(observed)),
            nodes => format!("the agent on {}", nodes.join("; on ")),
        },
        WaitFor::PreflightChecks => match &observed.preflight {
            Preflight::Pending { missing } => format!("the preflight checks of {missing}"),
            _ => "the preflight checks".into(),
        },
        WaitFor::BootSnapshot => with_boot_report(view, "the snapshot of boot etcd"),
        WaitFor::MembersPrepared => {
            with_detail("the members to be prepared", &unprepared(observed))
        }
        WaitFor::FirstMember => first_member(view),
        WaitFor::LearnerStarts => {
            with_detail("a learner to start and respond", &learners(view, observed))
        }
        WaitFor::LearnerCatchesUp => {
            with_detail("a learner to catch up", &learners(view, observed))
        }
        WaitFor::VotersHealthy => match unhealthy_voters(view, observed).as_slice() {
            [] => "all voters to be healthy and to have a leader".into(),
            voters => {
                let advice = deletion_advice(view, observed).unwrap_or_default();
                format!("all voters to be healthy: {}{advice}", voters.join("; "))
            }
        },
        WaitFor::ApiServersConnect => clients(observed),
        WaitFor::BootRemovalGate => match &observed.gate {
            Gate::NotYet { why, .. } => with_detail("the checks before boot etcd's removal", why),
            _ => "the checks before boot etcd's removal".into(),
        },
        WaitFor::BootDrain => with_boot_report(view, "boot etcd to stop"),
        WaitFor::BootTombstone => {
            with_boot_report(view, "boot etcd's manifest and data to be archived")
        }
        WaitFor::ApiServersReconnect => "the API servers to reconnect (up to 145 s after a member \
                                         started or this controller became the leader)"
            .into(),
        WaitFor::MemberDrain => "a member to stop".into(),
        WaitFor::RollOutPrepared => match &observed.roll_out {
            Preparation::Pending { missing, .. } => {
                with_detail("the rollout to be prepared", missing)
            }
            _ => "the rollout to be prepared".into(),
        },
        WaitFor::MemberRestart => restart(view, observed),
        WaitFor::ClientCertificate => "an agent to sign the controller's client certificate".into(),
        WaitFor::AdoptionBackup => "the backup before the adoption".into(),
        WaitFor::MemberHandOver => match kubeadm::nodes(observed, kubeadm::in_transition) {
            nodes if nodes.is_empty() => "the operator's pods to be removed from the nodes".into(),
            nodes => with_detail("a member to be handed over", &nodes.join("; ")),
        },
        WaitFor::MembersSettle => "the last member to stay healthy".into(),
        WaitFor::KubeadmChanges => "kubeadm to finish: all members must be voters on uncordoned \
                                    nodes with the same etcd image, and unchanged for 5 min; two \
                                    members are restarted only with spec.kubeadm.allowPause"
            .into(),
        WaitFor::KeeperHandOver => {
            let nodes = nodes_where(observed, |seat| seat.binary.is_changing());
            format!("the keeper upgrade on {nodes}; etcd keeps running")
        }
    }
}

/// How to end the wait for a member that is down along with its node. Cluster API deletes Nodes
/// itself.
fn deletion_advice(view: &View, observed: &Observed) -> Option<String> {
    let is_down = |seat: &&Seat| {
        seat.down_since.is_some() && !seat.is_node_deleted && view.is_away(seat.node.as_str())
    };
    let node = &observed.seats.iter().find(is_down).filter(|_| !is_cluster_api(view))?.node;
    Some(format!("; if {node} is gone for good, `kubectl delete node {node}` ends the wait"))
}

fn with_detail(text: &str, detail: &str) -> String {
    if detail.is_empty() { text.to_owned() } else { format!("{text}: {detail}") }
}

fn with_boot_report(view: &View, text: &str) -> String {
    let Some(member) = view.boot_member() else { return text.to_owned() };
    let report = member.boot_status().map_or("", |status| &status.message);
    format!("{text} ({})", with_detail(&member.spec.node_name, report))
}

fn nodes_where(observed: &Observed, is_meant: impl Fn(&Seat) -> bool) -> String {
    let seats = observed.seats.iter().filter(|seat| is_meant(seat));
    seats.map(|seat| format!("{}{}", seat.node, agent_problem(seat))).collect::<Vec<_>>().join(", ")
}

fn silent_agents(observed: &Observed) -> String {
    let is_silent =
        |node: &&Node| node.agent == AgentView::Silent || node.readiness == Readiness::NotReady;
    let silent = observed.nodes.iter().filter(is_silent).map(|node| node.name.to_string());
    let unselected = observed
        .seats
        .iter()
        .filter(|seat| observed.nodes.iter().all(|node| node.name != seat.node));
    let why = "whose Node is gone (restart its kubelet) or no longer matches spec.pod.nodeSelector \
               (restore its labels)";
    silent
        .chain(unselected.map(|seat| format!("{}, {why}", seat.node)))
        .collect::<Vec<_>>()
        .join(", ")
}

fn unprepared(observed: &Observed) -> String {
    let describe = |seat: &Seat| match &seat.keeper {
        KeeperView::NotPrepared { why } => Some(format!("{}: {why}", seat.node)),
        _ => None,
    };
    let mut all: Vec<String> = observed.seats.iter().filter_map(describe).collect();
    if all.is_empty() {
        all = kubeadm::nodes(observed, kubeadm::unprepared);
    }
    all.join("; ")
}

fn first_member(view: &View) -> String {
    let node = view.status.founding.as_ref().map_or("", |first| &first.node);
    let keeper =
        view.member_of(node).and_then(|member| member.keeper()).cloned().unwrap_or_default();
    let report = format!("{} {} {}", keeper.phase, keeper.reason, keeper.message);
    with_detail(&format!("the first member to start on {node}"), report.trim_end())
}

fn learners(view: &View, observed: &Observed) -> String {
    let Etcd::Known { members, .. } = &observed.etcd else { return String::new() };
    let describe = |seat: &Seat| {
        let member = members
            .iter()
            .find(|member| member.is_learner && member.peer_urls.contains(&seat.peer_url))?;
        Some(learner(view, observed, seat, member))
    };
    observed.seats.iter().filter_map(describe).collect::<Vec<_>>().join("; ")
}

fn learner(view: &View, observed: &Observed, seat: &Seat, member: &ListedMember) -> String {
    let mut text = seat.node.to_string();
    if let EtcdHealth::Healthy { lag: (entries, _), .. } = member.health
        && entries < u64::MAX
    {
        // With one significant digit the message rarely changes.
        let unit = 10_u64.pow(entries.checked_ilog10().unwrap_or(0));
        text += &format!(", about {} entries behind", entries / unit * unit);
    }
    let stall_of = |time| seat.no_progress_since.filter(|since| observed.now.since(*since) >= time);
    if let Some(since) = stall_of(STALL_REPORTED_AFTER) {
        text += &format!(", no progress since {since}");
    }
    if let Some(at) =
        observed.nodes.iter().find(|node| node.name == seat.node).and_then(|node| node.evicted_at)
    {
        text += &format!(", last evicted at {at}");
    }
    let object = view.member_of(seat.node.as_str());
    if member.health == EtcdHealth::Unknown
        && let Some(obstacle) = object.and_then(|object| obstacles::other_source(view, object))
    {
        return format!("{text}, which {obstacle}");
    }
    let keeper = object.and_then(|object| object.keeper());
    if let Some(keeper) = keeper.filter(|keeper| !keeper.message.is_empty()) {
        let reason = if keeper.reason.is_empty() { &keeper.phase } else { &keeper.reason };
        text += &format!(" ({reason}: {})", keeper.message);
    }
    let listed = view.listed().iter().find(|listed| listed.id == member.id);
    if keeper.is_some_and(|keeper| keeper.phase == <&str>::from(KeeperPhase::Running))
        && let Some(listed) = listed.filter(|listed| listed.status.is_none())
    {
        text += &match stall_of(SILENCE_SUSPECT_AFTER) {
            Some(_) => silence(listed, view.ports()),
            None => ", whose etcd runs, and responds once it has received the data".into(),
        };
    }
    text
}

/// Describes a learner whose etcd runs, does not respond and receives no data. A firewall is the
/// usual cause.
fn silence(learner: &Listed, ports: Ports) -> String {
    let symptom = match (learner.client_url(), learner.error) {
        (None, _) => format!("has not joined at {}", learner.peer_urls.join(",")),
        (Some(url), Some(ErrorKind::Timeout)) => format!("a call of {url} times out"),
        (Some(url), _) => format!("the connection to {url} fails"),
    };
    format!(
        ", whose etcd runs, but {symptom}; if this lasts, open the TCP ports {} and {} between the \
         control-plane nodes",
        ports.client, ports.peer
    )
}

/// Names the clients with fewer connections to a new member than to boot etcd, without the counts.
fn clients(observed: &Observed) -> String {
    if let Etcd::Known { members, .. } = &observed.etcd
        && let Some(node) = pivot::awaited_relays(observed, members).first()
    {
        return format!("the relay on {node} to reach a new member");
    }
    let remotes = match &observed.clients {
        ClientCounts::Known { remotes, .. } => remotes.as_slice(),
        ClientCounts::Unknown { .. } => &[],
    };
    let lacking = remotes
        .iter()
        .filter(|remote| remote.to_members.iter().any(|count| *count < remote.to_boot));
    match lacking.map(|remote| remote.ip.as_str()).collect::<Vec<_>>().as_slice() {
        [] => "the client counts of boot etcd and of the new members".into(),
        ips => format!(
            "clients to connect to the new members (for up to 145 s after all members listen): {}",
            ips.join(", ")
        ),
    }
}

fn restart(view: &View, observed: &Observed) -> String {
    let is_back = |seat: &Seat| {
        let health = view.member_of(seat.node.as_str()).map(|it| rollout::health(view, it));
        health.is_some_and(|it| {
            it.is_healthy && it.requested_at.is_some() && it.healthy_since > it.requested_at
        })
    };
    let settling = nodes_where(observed, is_back);
    let restarting = nodes_where(observed, |seat| seat.runs_with == RunsWith::UnderWay);
    let unknown = nodes_where(observed, |seat| seat.runs_with == RunsWith::Unknown);
    if !settling.is_empty() {
        format!("etcd to stay healthy with its new pod on {settling}")
    } else if !restarting.is_empty() {
        format!("etcd to restart on {restarting}")
    } else if !unknown.is_empty() {
        format!("a keeper upgrade, because the keeper does not report etcd's settings: {unknown}")
    } else {
        "the spec to be rolled out".into()
    }
}
