//! The adoption of a kubeadm cluster, its release, and what kubeadm does in between.

mod changed_nodes;
mod membership;
mod phase;
mod preflight;
mod takeover;

use super::*;
use crate::{AdoptionState, Backup, Database, Goal, Kubeadm, KubeadmNode, Stores};

const PREPARED: AdoptionState = AdoptionState::Kubeadm { missing: None };

/// All members are seated and healthy, `cp1` leads, and the last change was long ago.
fn cluster(states: &[AdoptionState]) -> Observed {
    let size = states.len();
    let mut o = removed(u32::try_from(size).expect("a size"));
    o.boot = Boot::None;
    o.nodes.truncate(size);
    o.stores = Stores::Compared {
        same: (1..=size).map(id).collect(),
        other: Vec::new(),
        down: Vec::new(),
    };
    let node = |(n, state): (usize, &AdoptionState)| KubeadmNode {
        name: name(n),
        peer_url: url(n),
        image: "etcd:3.5".into(),
        state: state.clone(),
        is_installed: true,
        findings: Vec::new(),
        failure: None,
        restart: secs(1),
    };
    o.step_rules = crate::StepRules::Kubeadm;
    o.kubeadm = Some(Kubeadm {
        goal: Goal::Adopt,
        allows_pause: false,
        was_adopted: false,
        was_checked: false,
        is_cluster_api: false,
        is_over_loopback: false,
        nodes: (1..).zip(states).map(node).collect(),
        backup: Backup::Taken,
        changed_at: EPOCH,
        requested_at: None,
        settle: secs(60),
    });
    (1..=size).for_each(|n| member(&mut o, n).name = name(n).to_string());
    o
}

fn adopted() -> Observed {
    let mut o = cluster(&[AdoptionState::Adopted, AdoptionState::Adopted, AdoptionState::Adopted]);
    kubeadm(&mut o).was_adopted = true;
    o
}

/// Nothing of the operator's is on the nodes.
fn untouched(size: usize) -> Observed {
    let mut o = cluster(&vec![PREPARED; size]);
    o.seats.clear();
    kubeadm(&mut o).nodes.iter_mut().for_each(|node| node.is_installed = false);
    o
}

fn kubeadm(o: &mut Observed) -> &mut Kubeadm {
    o.kubeadm.as_mut().expect("a kubeadm cluster")
}

fn adopt(n: usize) -> Step {
    Step::AdoptMember { node: name(n), restart: Restart::WhileQuorum }
}

fn release(n: usize) -> Step {
    Step::ReleaseMember { node: name(n), restart: Restart::WhileQuorum }
}

/// A database that etcd needs about `seconds` to open.
fn database_for(member: MemberId, seconds: u64) -> Database {
    let size = (seconds * 128) << 20;
    Database { member, size, in_use: size, quota: 8 << 30 }
}

fn unsupported(is_run_by_keeper: bool) -> AdoptionState {
    AdoptionState::Unsupported { why: "the manifest has two containers".into(), is_run_by_keeper }
}
