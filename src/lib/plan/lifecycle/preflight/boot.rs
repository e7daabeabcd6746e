//! The preflight checks of boot etcd and of its clients.

use etcd_operator_types::{Bytes, EtcdVersion, MinorVersion, url};

use super::{failure, permanent_failure};
use crate::lifecycle::member_sync::Listed;
use crate::rollout::version::OLDEST;
use crate::{HoldReason, Preflight, overrule};

/// The share of the quota that boot etcd's database may have, because writes go on during the
/// pivot.
const QUOTA_PERCENT: u64 = 80;
/// The first minor version of Kubernetes with etcd's 3.6 client.
const CLIENT_3_6_SINCE: u32 = 34;

/// Boot etcd's cluster.
#[derive(Clone, Debug)]
pub struct BootEtcd<'a> {
    /// Its members.
    pub members: Vec<Listed<'a>>,
    /// What the first of them reports.
    pub status: Option<BootStatus>,
    /// The quota of the new members, in bytes.
    pub quota: u64,
    /// `spec.version`.
    pub wanted: Option<EtcdVersion>,
    /// The API server's client, unless relays keep it away from learners or the check is
    /// overridden.
    pub client: Option<ApiServerClient>,
    /// Whether the data comes from a backup, which then dictates the version.
    pub is_restored: bool,
}

/// What boot etcd reports.
#[derive(Clone, Debug)]
pub struct BootStatus {
    /// Its version.
    pub version: Option<EtcdVersion>,
    /// The size of its database, in bytes.
    pub database: u64,
}

/// The etcd client of an API server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ApiServerClient {
    /// The minor version of Kubernetes.
    pub minor: u32,
    /// Whether it retries on another member when a learner rejects a request.
    pub retries: bool,
}

/// What the agent on boot etcd's node has found.
#[derive(Clone, Copy, Debug)]
pub struct BootProcess<'a> {
    /// Boot etcd's client URL.
    pub endpoint: &'a str,
    /// The node.
    pub node: &'a str,
    /// Whether the agent has found the process.
    pub has_process: bool,
    /// Whether it has found the static pod's manifest.
    pub has_manifest: bool,
    /// What else it reports.
    pub message: &'a str,
}

impl BootEtcd<'_> {
    pub(super) fn failure(&self) -> Option<Preflight> {
        self.other_members()
            .or_else(|| unusable_peer_url(self.members.first()?))
            .or_else(|| self.too_large())
            .or_else(|| self.wrong_version())
    }

    fn other_members(&self) -> Option<Preflight> {
        let names: Vec<String> = self
            .members
            .iter()
            .map(|member| format!("{} ({})", member.name, member.peer_urls.join(",")))
            .collect();
        let message = format!(
            "boot etcd must be the only member of its cluster, but the member list has {}; a pivot \
             starts from a single boot etcd",
            names.join(", ")
        );
        (names.len() > 1).then(|| failure(HoldReason::BootNotAlone, message))
    }

    fn too_large(&self) -> Option<Preflight> {
        let database = self.status.as_ref()?.database;
        let message = format!(
            "boot etcd's database is {}, more than {QUOTA_PERCENT} % of the members' quota of \
             {}, at which etcd rejects all writes; compact and defragment boot etcd first",
            Bytes(database),
            Bytes(self.quota)
        );
        (database > self.quota / 100 * QUOTA_PERCENT)
            .then(|| permanent_failure(HoldReason::PreflightFailed, message))
    }

    fn wrong_version(&self) -> Option<Preflight> {
        let version = self.status.as_ref()?.version.as_ref()?;
        if *version < OLDEST {
            let message =
                format!("boot etcd runs version {version}; upgrade it to {OLDEST} or newer first");
            return Some(failure(HoldReason::BootTooOld, message));
        }
        let (wanted, minor) = (self.wanted.as_ref()?, version.minor());
        if wanted.minor() != minor {
            let message = format!(
                "spec.version is {wanted}, but boot etcd runs {version}: they must have the same \
                 minor version during the pivot; set spec.version to {minor}.x"
            );
            return Some(failure(HoldReason::InvalidSpec, message));
        }
        let client = self.client?;
        let why = client
            .without_retries()
            .or_else(|| client.mismatch(version).filter(|_| !self.is_restored))?;
        Some(failure(HoldReason::ClientVersionMix, why + &overrule(HoldReason::ClientVersionMix)))
    }
}

fn unusable_peer_url(member: &Listed<'_>) -> Option<Preflight> {
    let remedy = format!(
        "run `etcdctl member update {} --peer-urls=https://<boot node IP>:<peer port>`",
        member.id
    );
    if let Some(peer) = member.peer_urls.iter().find(|peer| url::is_loopback(peer)) {
        let message =
            format!("boot etcd's peer URL is {peer}, which other nodes cannot reach; {remedy}");
        return Some(failure(HoldReason::BootPeerUrlLoopback, message));
    }
    let peer = member.peer_urls.iter().find(|peer| url::address(peer).is_none())?;
    let message = format!(
        "boot etcd's peer URL is {peer}; it must be https://<IP>:<port>, because DNS may depend on \
         this etcd; {remedy}"
    );
    Some(permanent_failure(HoldReason::PreflightFailed, message))
}

impl ApiServerClient {
    /// The controller's own requests would fail too, so the learner might never be promoted.
    fn without_retries(self) -> Option<String> {
        (!self.retries).then(|| {
            format!(
                "the API server of Kubernetes 1.{} has the feature gate APIServerTracing on (or \
                 the controller lacks the permission to get the non-resource URL /metrics): its \
                 etcd client does not retry, and the API would fail while a member joins; restart \
                 every API server with --feature-gates=APIServerTracing=false, or put a relay in \
                 front of each (etcd-operator relay install)",
                self.minor
            )
        })
    }

    /// A learner rejects requests as `Unavailable` up to etcd 3.5, and as `FailedPrecondition`
    /// since 3.6. The client retries only on the code of its own version.
    fn mismatch(self, etcd: &EtcdVersion) -> Option<String> {
        let (old, new) = (MinorVersion(3, 5), MinorVersion(3, 6));
        let client = if self.minor < CLIENT_3_6_SINCE { old } else { new };
        (etcd.minor().clamp(old, new) != client).then(|| {
            format!(
                "the API servers of Kubernetes 1.{} use etcd client {client}, but boot etcd runs \
                 {etcd}: requests that reach a joining member would fail; use a boot etcd of \
                 version {client} (Kubernetes 1.33 and older: 3.5, newer: 3.6 and newer)",
                self.minor
            )
        })
    }
}

impl BootProcess<'_> {
    pub(super) fn failure(&self) -> Option<Preflight> {
        let Self { endpoint, node, has_process, has_manifest, message } = *self;
        let missing = if has_process { "no static pod manifest" } else { "no etcd process" };
        let message = format!(
            "boot etcd responds at {endpoint}, but the agent on {node} finds {missing} for it; \
             boot etcd must be a static pod on that node, or be stopped by a command (pivot \
             --boot-command): {message}"
        );
        if has_process && !has_manifest {
            return Some(permanent_failure(HoldReason::BootProcessNotFound, message));
        }
        // The agent may have looked while boot etcd was restarting.
        (!has_process).then(|| failure(HoldReason::BootProcessNotFound, message))
    }
}
