//! One run of an EtcdBackup: which members are backed up, and when the run is over.
//!
//! Nodes are asked one at a time, so that the members are not all busy at once. Followers come
//! first, and the leader only if there are too few of them.

#[cfg(test)]
mod tests;

use std::time::Duration;

use etcd_operator_types::{NodeName, Timestamp};

use super::schedule::CLOCK_SKEW;

/// How many backups a node keeps by default. It is limited, because etcd uses the same disk.
pub const KEEP_ON_NODES: u32 = 10;
/// How many requests a node has at a time; further ones wait. An agent accepts at most 64.
pub const MAX_REQUESTS: usize = 32;
/// How long an upload waits for the first reconcile of its cluster, which loads the credentials.
pub const CREDENTIALS_TIMEOUT: Duration = Duration::from_secs(120);
/// The time for an agent to see a request, and to report that it has timed out.
const GRACE: Duration = Duration::from_secs(60);

/// A run that stores its backups on nodes.
#[derive(Clone, Debug)]
pub struct Run {
    /// The time of the observation.
    pub now: Timestamp,
    /// Its ID.
    pub id: String,
    /// The node that the status names.
    pub selected: Option<NodeName>,
    /// When that node was selected.
    pub selected_at: Option<Timestamp>,
    /// How many nodes should have a backup.
    pub copies: usize,
    /// How long one backup may take.
    pub timeout: Duration,
    /// The nodes that have a member.
    pub sources: Vec<Source>,
}

/// A node that has a member.
#[derive(Clone, Debug)]
pub struct Source {
    /// Its name.
    pub node: NodeName,
    /// Whether its member is a healthy voter.
    pub is_eligible: bool,
    /// Whether its member is the leader.
    pub is_leader: bool,
    /// As [`super::continuous::Voter::has_api_server`].
    pub has_api_server: bool,
    /// The ID of the run in its request from this EtcdBackup.
    pub requested: Option<String>,
    /// Its agent's last report for this EtcdBackup.
    pub report: Option<Report>,
}

/// An agent's report on a request.
#[derive(Clone, Debug)]
pub struct Report {
    /// The ID of the run.
    pub id: String,
    /// Whether the backup was taken.
    pub has_succeeded: bool,
}

/// What happens next in a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Record in the status that this node is next.
    Select(NodeName),
    /// Request a backup from the selected node.
    Request(NodeName),
    /// An agent is taking the backup, and has until this time.
    Wait(Timestamp),
    /// The run is over.
    Finish(Results),
}

/// The nodes that a run has asked, by their result.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Results {
    /// They have taken a backup.
    pub succeeded: Vec<NodeName>,
    /// They have reported a failure.
    pub failed: Vec<NodeName>,
    /// They have not reported.
    pub silent: Vec<NodeName>,
}

impl Run {
    /// Decides what happens next.
    #[must_use]
    pub fn decide(&self) -> Action {
        let mut results = self.reported();
        let has_reported =
            |node: &NodeName| results.succeeded.contains(node) || results.failed.contains(node);
        let pending = self.selected.as_ref().filter(|node| !has_reported(node));
        if let Some(action) = pending.and_then(|node| self.wait_for(node)) {
            return action;
        }
        if results.succeeded.len() >= self.copies {
            return Action::Finish(results);
        }
        let (tried, untried): (Vec<&Source>, Vec<&Source>) =
            self.sources.iter().partition(|source| {
                self.is_requested(source) || Some(&source.node) == self.selected.as_ref()
            });
        if let Some(source) = best(untried, 0) {
            return Action::Select(source.node.clone());
        }
        let tried = tried.into_iter().map(|source| &source.node).chain(&self.selected);
        let mut silent: Vec<NodeName> = tried.filter(|node| !has_reported(node)).cloned().collect();
        silent.sort();
        silent.dedup();
        results.silent = silent;
        Action::Finish(results)
    }

    fn is_requested(&self, source: &Source) -> bool {
        source.requested.as_ref() == Some(&self.id)
    }

    fn reported(&self) -> Results {
        let mut results = Results::default();
        for source in self.sources.iter().filter(|source| self.is_requested(source)) {
            match source.report.as_ref().filter(|report| report.id == self.id) {
                Some(report) if report.has_succeeded => results.succeeded.push(source.node.clone()),
                Some(_) => results.failed.push(source.node.clone()),
                None => {}
            }
        }
        results
    }

    /// Returns `None` if the node has timed out, or no longer has a member.
    fn wait_for(&self, node: &NodeName) -> Option<Action> {
        // A time in the future is from a clock that was ahead, so the real one is unknown.
        let selected_at = self.selected_at.filter(|at| *at <= self.now + CLOCK_SKEW);
        let deadline = selected_at.unwrap_or(Timestamp::EPOCH) + self.timeout + GRACE;
        let source = self.sources.iter().find(|source| source.node == *node);
        let source = source.filter(|_| self.now < deadline)?;
        Some(if self.is_requested(source) {
            Action::Wait(deadline)
        } else {
            Action::Request(node.clone())
        })
    }
}

/// The member to back up: beside an API server if possible, and there a follower. Each consecutive
/// failure moves on to the next member.
pub fn best<'a>(
    sources: impl IntoIterator<Item = &'a Source>,
    failures: i64,
) -> Option<&'a Source> {
    let mut eligible: Vec<&Source> =
        sources.into_iter().filter(|source| source.is_eligible).collect();
    eligible.sort_by_key(|source| (!source.has_api_server, source.is_leader, &source.node));
    let index = usize::try_from(failures).unwrap_or(0).checked_rem(eligible.len())?;
    eligible.get(index).copied()
}
