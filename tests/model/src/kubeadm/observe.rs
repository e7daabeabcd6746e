//! What the controller sees of a kubeadm cluster that has a quorum.

use std::time::Duration;

use etcd_operator_keeper::kubeadm_table::Request;
use etcd_operator_plan as plan;
use etcd_operator_plan::{AdoptionState, EtcdHealth, KeeperView, Observed};
use etcd_operator_types::{ClusterId, NodeName, Timestamp};

use super::Cluster;
use super::node::{Manifest, Node, Runner};
use crate::time;

const TIMEOUT: Duration = Duration::from_secs(300);

fn name(index: usize) -> NodeName {
    NodeName(index.to_string())
}

pub(super) fn index(name: &NodeName) -> usize {
    name.as_str().parse().unwrap_or_default()
}

fn url(index: usize) -> String {
    format!("https://10.0.0.{index}:2380")
}

pub(super) fn observe(cluster: &Cluster) -> Observed {
    let nodes = || cluster.nodes.iter().enumerate();
    let listed = || nodes().filter(|(_, node)| node.is_listed);
    let members = listed().map(|(index, node)| member(cluster, index, node)).collect();
    let seats: Vec<plan::Seat> = nodes().filter_map(|(index, node)| seat(index, node)).collect();
    let same = listed().map(|(_, node)| node.id).collect();
    Observed {
        now: time(10_000_000),
        spec: plan::Spec::of_size(u32::try_from(seats.len()).unwrap_or_default()),
        step_rules: etcd_operator_plan::Mode::ADOPTED.step_rules,
        kubeadm: Some(kubeadm(cluster)),
        nodes: nodes().map(|(index, _)| ready_node(index)).collect(),
        seats,
        boot: plan::Boot::None,
        founding: plan::Founding::Over,
        etcd: plan::Etcd::Known { cluster: ClusterId(1), members },
        clients: plan::ClientCounts::Unknown { missing: String::new() },
        gate: plan::Gate::NotChecked,
        preflight: plan::Preflight::Passed,
        learner_timeout: TIMEOUT,
        replace_after: TIMEOUT,
        roll_out_timeout: TIMEOUT,
        adds_while_voter_down: true,
        roll_out_refused: None,
        rolled_back: None,
        roll_out: plan::Preparation::Ready,
        downgrade: plan::Downgrade::None,
        api_servers: Vec::new(),
        all_relayed: false,
        learners_at_once: 1,
        alarmed: Vec::new(),
        stores: plan::Stores::Compared { same, other: Vec::new(), down: Vec::new() },
        leader_moved_at: None,
        leader_returned_at: None,
        ineligible_nodes: Vec::new(),
        space: plan::Space::default(),
    }
}

fn kubeadm(cluster: &Cluster) -> plan::Kubeadm {
    let node = |(index, node): (usize, &Node)| plan::KubeadmNode {
        name: name(index),
        peer_url: url(index),
        image: format!("{:?}", node.version()),
        state: state(node),
        is_installed: node.pod.is_some(),
        findings: Vec::new(),
        failure: node.has_failed.then(String::new),
        restart: Duration::ZERO,
    };
    plan::Kubeadm {
        goal: cluster.goal,
        allows_pause: true,
        was_adopted: cluster.was_adopted,
        was_checked: cluster.was_checked,
        is_cluster_api: false,
        is_over_loopback: false,
        nodes: cluster.nodes.iter().enumerate().map(node).collect(),
        backup: plan::Backup::Taken,
        changed_at: Timestamp::EPOCH,
        requested_at: None,
        settle: Duration::ZERO,
    }
}

fn state(node: &Node) -> AdoptionState {
    match (node.manifest, node.holds, node.request) {
        (Manifest::Absent, is_held, _) => {
            AdoptionState::Unsupported { why: String::new(), is_run_by_keeper: is_held }
        }
        (_, _, Request::Release) => AdoptionState::Releasing,
        (Manifest::StandIn(version), true, _) if node.pod == Some(version) => {
            AdoptionState::Adopted
        }
        (Manifest::StandIn(_), true, _) => AdoptionState::Outdated,
        (Manifest::Stock(version), false, Request::None) => {
            AdoptionState::Kubeadm { missing: (node.pod != Some(version)).then(String::new) }
        }
        _ => AdoptionState::Adopting,
    }
}

fn member(cluster: &Cluster, index: usize, node: &Node) -> plan::ListedMember {
    let healthy = EtcdHealth::Healthy { is_leader: cluster.leader == index, lag: (0, Some(0)) };
    plan::ListedMember {
        id: node.id,
        is_slow: false,
        has_api_server: false,
        name: name(index).to_string(),
        peer_urls: vec![url(index)],
        is_learner: false,
        health: if node.serves() { healthy } else { EtcdHealth::Unknown },
    }
}

fn ready_node(index: usize) -> plan::Node {
    plan::Node {
        name: name(index),
        zone: String::new(),
        is_worker: false,
        readiness: plan::Readiness::Ready,
        cordoned: false,
        agent: plan::AgentView::Fresh,
        evicted_at: None,
        evictions: 0,
        obstacle: None,
    }
}

fn seat(index: usize, node: &Node) -> Option<plan::Seat> {
    Some(plan::Seat {
        node: name(index),
        member_name: name(index).to_string(),
        peer_url: url(index),
        address: plan::Address::Right,
        url_of: None,
        ordered: Some(node.seat?),
        keeper: match node.runner {
            Runner::Keeper => KeeperView::Running,
            Runner::Kubeadm | Runner::Nobody => KeeperView::Waiting { reason: String::new() },
        },
        binary: plan::KeeperBinary::Unknown,
        runs_with: plan::RunsWith::Current,
        restart_ordered_at: None,
        replaced_at: None,
        may_roll_back: false,
        problem: None,
        no_progress_since: None,
        down_since: (!node.serves()).then_some(Timestamp::EPOCH),
        unsettled_since: None,
        away_since: None,
        up_since: node.serves().then_some(Timestamp::EPOCH),
        is_leaving: false,
        is_node_deleted: false,
        failed_drains: 0,
        recorded_revisions: 0,
    })
}
