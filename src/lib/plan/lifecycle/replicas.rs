//! When the leading controller evicts a standby replica, so that the replicas run on two nodes.
//!
//! A cluster that starts with one node has both replicas there, and Kubernetes never moves a running
//! pod. After the eviction, the preferred anti-affinity leads the new pod to another node. A required
//! anti-affinity would leave a pod Pending on a single node, and no rollout would complete.

use std::collections::BTreeMap;
use std::time::Duration;

use etcd_operator_types::{NodeName, Timestamp};

/// How many evictions one node can cause. The scheduler may have a reason against the node that is
/// not observed here, such as a taint or a lack of memory.
const MAX_ATTEMPTS: u32 = 3;
/// The time between two evictions.
const PAUSE: Duration = Duration::from_secs(30);
/// How long the replicas must stay apart until the attempts are forgotten. A pod that is thrown off
/// its new node soon would otherwise be evicted for ever.
const SETTLE_TIME: Duration = Duration::from_secs(600);

/// The controller's pods, without those that are terminating or have ended.
#[derive(Clone, Debug)]
pub struct Replicas {
    /// The node of the replica that holds the Lease.
    pub leader_node: NodeName,
    /// The other replicas.
    pub standbys: Vec<Standby>,
}

/// A replica that does not hold the Lease.
#[derive(Clone, Debug)]
pub struct Standby {
    /// The name of its pod.
    pub pod: String,
    /// Its node, once it is scheduled.
    pub node: Option<NodeName>,
    /// Whether its pod has the leader's template. Otherwise a rollout is under way.
    pub has_leaders_template: bool,
}

impl Replicas {
    /// Whether a replica is on another node than the leader.
    #[must_use]
    pub fn are_apart(&self) -> bool {
        let mut nodes = self.standbys.iter().filter_map(|standby| standby.node.as_ref());
        nodes.any(|node| *node != self.leader_node)
    }

    /// A standby, if all replicas are on the leader's node and no rollout is under way.
    #[must_use]
    pub fn misplaced(&self) -> Option<&Standby> {
        let is_beside_leader = |standby: &Standby| {
            standby.has_leaders_template && standby.node.as_ref() == Some(&self.leader_node)
        };
        self.standbys.first().filter(|_| self.standbys.iter().all(is_beside_leader))
    }
}

/// The evictions that this process has made.
#[derive(Clone, Debug, Default)]
pub struct Attempts {
    /// How many evictions were made while each node could have run the replica.
    by_node: BTreeMap<NodeName, u32>,
    last_tried: Option<Timestamp>,
    apart_since: Option<Timestamp>,
}

impl Attempts {
    /// Records where the replicas are.
    pub fn observe(&mut self, replicas: &Replicas, now: Timestamp) {
        self.apart_since = replicas.are_apart().then(|| self.apart_since.unwrap_or(now));
        if self.apart_since.is_some_and(|since| now.since(since) >= SETTLE_TIME) {
            self.by_node.clear();
        }
    }

    /// Whether to evict a misplaced standby, which each of `free_nodes` could run.
    #[must_use]
    pub fn allow_eviction(&self, free_nodes: &[NodeName], now: Timestamp) -> bool {
        let has_attempts_left =
            |node: &NodeName| self.by_node.get(node).is_none_or(|count| *count < MAX_ATTEMPTS);
        let has_paused = self.last_tried.is_none_or(|tried| now.since(tried) >= PAUSE);
        has_paused && free_nodes.iter().any(has_attempts_left)
    }

    /// Starts the pause, which also follows an eviction that fails.
    pub fn record_request(&mut self, now: Timestamp) {
        self.last_tried = Some(now);
    }

    /// Counts an eviction against each of the nodes for which it was made.
    pub fn record_eviction(&mut self, free_nodes: &[NodeName]) {
        for node in free_nodes {
            *self.by_node.entry(node.clone()).or_default() += 1;
        }
    }
}

#[cfg(test)]
mod tests;
