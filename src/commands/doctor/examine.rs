//! Gathers the facts for a diagnosis: first from the members, then from their data, and then from this
//! machine if it belongs to the cluster.
//!
//! [`Doctor`] is the entry point of this crate. It inspects the machine and chooses the credentials
//! once, and can then observe the cluster any number of times, as a repair does between its steps.

use std::path::{Path, PathBuf};
use std::time::Duration;

use etcd_operator_etcd::client::EtcdClient;
use etcd_operator_etcd::usage::Share;
use etcd_operator_plan::diagnosis::{Facts, Node, Problem, diagnose};
use etcd_operator_types::MemberId;

use crate::access::{Access, AccessError, Given};
use crate::cluster::Cluster;
use crate::local::{Local, Machine};
use crate::salvage::{self, Console, SalvageError};
use crate::{data, disks, node};

/// How long the members are watched, at the least and if they sync rarely.
const WINDOW: std::ops::RangeInclusive<Duration> = Duration::from_secs(2)..=Duration::from_secs(5);

/// One etcd cluster, as seen from one machine.
pub struct Doctor {
    machine: Machine,
    cluster: Cluster,
    /// Where snapshots are saved.
    snapshots: PathBuf,
}

impl Doctor {
    /// `root` is where the machine's file system is mounted. This may move the calling thread into
    /// the network namespace of a container.
    ///
    /// # Errors
    /// When the given credentials cannot be used.
    pub async fn new(root: &Path, given: &Given, snapshots: &Path) -> Result<Self, AccessError> {
        let machine = Machine::inspect(root, given.port());
        let access = Access::on(&machine, given).await?;
        Ok(Self { snapshots: machine.path(snapshots), cluster: Cluster::new(access), machine })
    }

    /// Where the endpoints come from.
    #[must_use]
    pub fn source(&self) -> &str {
        &self.cluster.access.source
    }

    /// The directory for snapshots, as this process reaches it.
    #[must_use]
    pub fn snapshots(&self) -> &Path {
        &self.snapshots
    }

    /// Why the last observation could not tell whether the operator runs the cluster.
    #[must_use]
    pub fn unknown_owner(&self) -> Option<&str> {
        self.cluster.unknown_owner.as_deref()
    }

    /// The client of a member that has responded.
    #[must_use]
    pub fn client_of(&self, member: MemberId) -> Option<EtcdClient> {
        self.cluster.client_of(member)
    }

    /// Everything that the diagnosis needs.
    pub async fn examine(&mut self) -> Facts {
        let mut facts = self.cluster.observe(WINDOW, &self.machine).await;
        data::compare(&self.cluster, &mut facts).await;
        if self.cluster.access.is_local || self.local().is_some() {
            node::examine(&self.machine, &self.cluster, &self.snapshots, &mut facts).await;
        }
        // Measuring the usage reads the whole database, so it is done only if space is short.
        let is_full = |problem| matches!(problem, Problem::NoSpace | Problem::NearQuota);
        if diagnose(&facts).iter().any(|finding| is_full(finding.problem)) {
            self.add_usage(&mut facts).await;
        }
        facts
    }

    /// Adds what takes the most space, and whether a compaction would free much.
    async fn add_usage(&self, facts: &mut Facts) {
        match self.local().and_then(node::usage) {
            Some(usage) => {
                facts.space.top_consumer =
                    usage.top_consumer(Share::bytes).map(|top| top.to_string());
                facts.has_history = Some(usage.total.old_bytes > usage.total.bytes() / 10);
            }
            None => facts.has_history = data::has_history(&self.cluster, facts).await,
        }
    }

    /// Observes the members for `time`, between two steps of a repair. That is too short to judge
    /// the disks, so `is_slow` is carried over from `before`.
    pub async fn observe_again(&mut self, before: Facts, time: Duration) -> Facts {
        let mut now = self.cluster.observe(time..=time, &self.machine).await;
        for member in &mut now.members {
            let mut earlier = before.members.iter().map(|old| &old.listed);
            member.listed.is_slow = earlier.any(|old| old.id == member.listed.id && old.is_slow);
        }
        let databases = now.space.databases;
        let full = now.space.full;
        now.space = etcd_operator_plan::Space { databases, full, ..before.space };
        let disk = self.local().and_then(|local| disks::of_data(&self.machine, local));
        now.node = before.node.map(|node| Node { disk, ..node });
        now
    }

    /// What has the most live data, if this machine has the database.
    #[must_use]
    pub fn top_consumer(&self) -> Option<String> {
        Some(node::usage(self.local()?)?.top_consumer(|share| share.live_bytes)?.to_string())
    }

    /// Carries out the planner's `Repair::Salvage`. The cluster has a new ID afterwards.
    ///
    /// # Errors
    /// When a step fails, or a partial result is not accepted. It can be run again.
    pub async fn salvage(&self, node: &Node, console: &dyn Console) -> Result<(), SalvageError> {
        salvage::run(&self.machine, &self.cluster.access, node, console).await
    }

    /// The etcd on this machine, if it belongs to the cluster.
    fn local(&self) -> Option<&Local> {
        self.machine.etcd.as_ref().filter(|_| self.cluster.has_local)
    }
}
