//! `state.json`: what the keeper has observed and done.

use etcd_operator_types::{KeeperPhase, KeeperReason};
use serde::{Deserialize, Serialize};

use super::order::{EtcdSettings, Order};
use super::recovery::{RecoveryState, StartedLineage};
use etcd_operator_etcd::lineage::Record;

/// The prefix of [`State::message`] while a drain is postponed. Agents and keepers of other
/// releases match it, so do not reword it.
pub const NOT_DRAINED: &str = "not drained yet";

/// The environment variable with the digest of the inputs of the pod's manifest. The keeper copies
/// it to [`State::pod`].
pub const KEEPER_POD: &str = "KEEPER_POD";

/// The keeper's persistent state. Only the keeper writes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct State {
    /// The format of this file.
    pub format: u32,
    /// The formats of [`Order`] that this keeper reads.
    pub reads_orders: Vec<u32>,
    /// The keeper's version.
    pub keeper_version: String,
    /// The output of `etcd --version`, which shows that the image is present and runs.
    pub etcd_version: Option<String>,
    /// The lineage of the last accepted order.
    pub order_lineage: u64,
    /// The sequence of the last accepted order.
    pub order_sequence: u64,
    /// A copy of the last accepted order, used when the order file is missing or truncated.
    pub last_order: Option<Box<Order>>,
    /// Why the order file is ignored, if it is.
    pub order_refused: Option<String>,
    /// What the keeper is doing.
    pub phase: KeeperPhase,
    /// A [`KeeperReason`]. It is a string so that a reason from a newer release can be read.
    pub reason: String,
    /// The explanation for an administrator, with the next step.
    pub message: String,
    /// etcd's PID in the keeper's PID namespace.
    pub etcd_pid: Option<u32>,
    /// The settings with which that etcd was started.
    pub runs_with: Option<EtcdSettings>,
    /// The content of the CA file when that etcd was started. etcd never reads it again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loaded_ca: Option<String>,
    /// This etcd or an earlier one had a cold start, and not all peers have confirmed since then
    /// that they still belong to this lineage.
    #[serde(rename = "unheard")]
    pub peers_unconfirmed: bool,
    /// How often this keeper process has started etcd.
    pub etcd_starts: u32,
    /// Says how often the container was killed while earlier etcds ran, and what to do. It is written
    /// before etcd starts, because a keeper that is killed too can report nothing afterwards.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub earlier_kills: Option<String>,
    /// The identity that was recorded before a bootstrap, a restore or a recovery. The newer of
    /// this and the order's identity applies.
    pub identity: Option<Identity>,
    /// The IDs (hex) of the members that were started on this node. Each is synced to disk before
    /// the member's first start.
    #[serde(rename = "ranHere")]
    pub started_members: Vec<String>,
    /// The IDs (hex) of members that are known to have been removed. They never run again.
    pub removed: Vec<String>,
    /// The IDs of the permissions and one-shot requests that have been carried out.
    pub consumed: Vec<String>,
    /// Set when the member's log was found to be shorter than it had been. It prevents a cold start
    /// on that log, when no peer can be asked for the high-water mark.
    #[serde(rename = "held")]
    pub required_index: Option<RequiredIndex>,
    /// The peer URL under which the last high-water mark was stored in etcd. The node's address may
    /// have changed since then.
    #[serde(rename = "markedAs")]
    pub watermark_peer_url: Option<String>,
    /// The client URLs in the last member list that the keeper saw.
    pub known_endpoints: Vec<String>,
    /// The file system of the data directory ([`crate::disk::FileSystem::record`]), recorded before
    /// the first start.
    pub file_system: Option<String>,
    /// The current or last drain.
    pub drain: Option<DrainState>,
    /// The record of a recovery that has superseded this node's cluster. It is kept so that it
    /// still applies when no member responds.
    #[serde(rename = "endedBy")]
    pub superseded_by: Option<Record>,
    /// The last recovery on this node.
    pub recovery: Option<RecoveryState>,
    /// The last lineage that was started on this node.
    #[serde(rename = "began")]
    pub started_lineage: Option<StartedLineage>,
    /// The IDs (hex) of the clusters that this node knows to be superseded.
    #[serde(rename = "ended")]
    pub superseded_clusters: Vec<String>,
    /// The owner of the data on a node that was fenced ([`super::Source::Retire`]), until an order
    /// of the new lineage arrives.
    pub retired: Option<Identity>,
    /// The value of [`KEEPER_POD`] in the pod's environment.
    pub pod: Option<String>,
    /// The SHA-256 (hex) of the running keeper. It is `None` until the keeper has hashed itself.
    pub keeper_binary: Option<String>,
    /// The current or last in-place upgrade of the keeper.
    #[serde(rename = "handOver")]
    pub upgrade: Option<Upgrade>,
    /// Who runs the member on a kubeadm node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kubeadm: Option<KubeadmState>,
}

/// Who runs the member on a kubeadm node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KubeadmState {
    /// Whether the keeper runs it. After a reboot this is outdated until the keeper has decided.
    pub holds: bool,
    /// When this or [`Self::is_serving`] last changed, in milliseconds since 1970.
    pub since_ms: u64,
    /// Whether the keeper's etcd is ready.
    pub is_serving: bool,
    /// Why the last adoption or release was undone.
    pub failure: Option<String>,
    /// Whether the keeper has taken the member over, and has not seen the API server served yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_on_trial: bool,
    /// What would keep the keeper from taking the member over.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<String>,
}

impl State {
    /// The reason, unless it is empty or unknown to this release.
    #[must_use]
    pub fn reason(&self) -> Option<KeeperReason> {
        self.reason.parse().ok()
    }

    /// Whether the permission or one-shot request with this ID has been carried out.
    #[must_use]
    pub fn has_consumed(&self, id: &str) -> bool {
        self.consumed.iter().any(|consumed| consumed == id)
    }
}

/// An index that a member's log must reach, because it has reached it before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequiredIndex {
    /// The member's ID, in hex.
    pub member: String,
    /// An index that its log had on disk.
    pub index: u64,
}

impl RequiredIndex {
    /// Stands for the unknown end of a log that was deleted. No copy of that log reaches it.
    pub const OF_DELETED_LOG: u64 = u64::MAX;
}

/// An in-place upgrade of the keeper.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Upgrade {
    /// The SHA-256 (hex) of the new keeper.
    pub to: String,
    /// The current step.
    pub step: UpgradeStep,
    /// Why the upgrade failed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// The running etcd, from the execve until a keeper has inherited it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd: Option<InheritedEtcd>,
    /// The kernel's boot ID when the upgrade started. A reboot is not the new keeper's fault.
    #[serde(default)]
    pub boot_id: String,
}

/// The steps of an [`Upgrade`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradeStep {
    /// The old keeper is about to call execve.
    #[serde(rename = "Begun")]
    Started,
    /// The new keeper runs on probation. `bin/keeper` is still the old one.
    #[serde(rename = "Proving")]
    Probation,
    /// The new keeper is installed as `bin/keeper`.
    Done,
    /// The new keeper failed its self-check, could not take over, or exited during its probation.
    /// The upgrade is not retried until an order has stopped requesting it.
    Refused,
}

/// A running etcd that the next keeper must inherit. Its order and version are in the [`State`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct InheritedEtcd {
    /// Its PID.
    pub pid: u32,
    /// Its cluster ID, in hex.
    pub cluster_id: String,
    /// Its member ID, in hex.
    pub member_id: String,
    /// Its uptime, in seconds.
    pub ran_seconds: u64,
}

/// The member whose data this node should serve.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Identity {
    /// The member's lineage.
    pub lineage: u64,
    /// The sequence of the order that led to this identity.
    pub sequence: u64,
    /// The cluster ID, in hex.
    pub cluster_id: String,
    /// The member ID, in hex.
    pub member_id: String,
    /// The member's name. The identity only applies to orders with this name, so that it does not
    /// outlive the member.
    #[serde(default)]
    pub member_name: String,
}

/// The drain of a member that is being removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainState {
    /// The ID of [`Order::drain`].
    pub id: String,
    /// The current step.
    pub step: DrainStep,
}

/// The steps of a drain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrainStep {
    /// etcd has received SIGTERM, and the keeper polls the other members' member list.
    Signalled,
    /// The other members have confirmed the removal, and etcd has exited.
    Gone,
    /// The removal was not confirmed within 10 s of the signal, so etcd was restarted.
    StartedAgain,
}
