//! A node whose etcd was set up by kubeadm. See `docs/design/kubeadm.md`.
//!
//! The member's flags, image and certificates come from the node and never through the API.

mod api_server;
mod archive;
mod install;
pub(crate) mod rehearsal;
mod sign;
pub(crate) mod takeover;

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

pub(crate) use archive::ArchiveJob;
use etcd_operator_api::member::{
    EtcdMember, KubeadmSpec, KubeadmStatus, ManifestStatus, Role, Seat,
};
use etcd_operator_client::clock;
use etcd_operator_node::contract::{KubeadmState, Paths, State};
use etcd_operator_node::kubeadm::{self, MANIFEST, Manifest, ManifestError, Member, StandIn};
use etcd_operator_types::{KeeperReason, Timestamp};

use self::rehearsal::Report;
use crate::agent::Agent;
use crate::args::AgentArgs;
use crate::host::{files, static_pods};
use crate::member::manifest::{self, KubeadmPod};
use crate::member::seat::QuorumCheck;
use crate::member::{keeper_binary, order};
use crate::problem::{Problem, ProblemReason};

/// How long the keeper's etcd must have been ready, and kubeadm's manifest unchanged, before that
/// is covered. A stand-in over a dead member would keep kubeadm's pod from running it.
const COVER_AFTER: Duration = Duration::from_secs(10);

/// etcd's default `--election-timeout`, in milliseconds.
const ELECTION_TIMEOUT: u64 = 1000;

/// A manifest whose member the keeper can run.
pub(crate) struct Supported {
    pub(crate) manifest: Manifest,
    pub(crate) member: Member,
}

/// Why the node's member cannot be adopted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("{0} does not exist")]
    Missing(PathBuf),
    #[error("{0} cannot be read: {1}")]
    Unreadable(PathBuf, #[source] ManifestError),
    #[error("{0} {1}")]
    Unsupported(PathBuf, #[source] kubeadm::Unsupported),
    #[error(transparent)]
    Directory(#[from] install::DirectoryError),
    #[error("`release --local` was run on this node; delete {0} there to adopt it again")]
    Released(PathBuf),
}

fn file(args: &AgentArgs) -> PathBuf {
    args.static_pods().join(MANIFEST)
}

/// Fails if another file defines kubeadm's pod too. The kubelet would run either, so the copy could
/// start etcd beside the keeper's, or idle in the place of kubeadm's.
pub(crate) fn check_no_copy(args: &AgentArgs) -> Result<(), Problem> {
    static_pods::check_no_copy(&file(args), Some("kube-system"), "etcd")
}

pub(crate) fn inspect(args: &AgentArgs) -> Result<Supported, Refusal> {
    let shown = || args.static_pod_path.join(MANIFEST);
    let manifest = Manifest::read(&file(args)).map_err(|why| Refusal::Unreadable(shown(), why))?;
    let manifest = manifest.ok_or_else(|| Refusal::Missing(shown()))?;
    let member = manifest.member().map_err(|why| Refusal::Unsupported(shown(), why))?;
    install::check(args, &member)?;
    Ok(Supported { manifest, member })
}

/// One reconcile of the node's files.
pub(crate) struct Node<'a> {
    agent: &'a Agent,
    object: &'a EtcdMember,
    spec: &'a KubeadmSpec,
    /// The cluster's paths in the agent's container.
    paths: Paths,
    found: Result<Supported, Refusal>,
    /// The last status, which has the certificates that were signed before.
    last: Option<KubeadmStatus>,
}

impl<'a> Node<'a> {
    pub(crate) fn new(
        agent: &'a Agent,
        object: &'a EtcdMember,
        spec: &'a KubeadmSpec,
        last: Option<KubeadmStatus>,
    ) -> Self {
        let found = inspect(&agent.args);
        let paths = install::paths(&agent.args, &object.spec.cluster_name, found.as_ref().ok());
        Self { agent, object, spec, paths, found, last }
    }

    /// The manifest, if the node is to have a relay.
    pub(crate) fn for_relay(&self) -> Option<&Supported> {
        let is_wanted = self.paths.order().exists() && self.object.spec.role == Role::Member;
        self.found.as_ref().ok().filter(|_| is_wanted && !self.paths.released_flag().exists())
    }

    /// Runs the rehearsal for as long as the member waits to be taken over.
    pub(crate) fn rehearse(&self) -> Result<(), Problem> {
        let relay = etcd_operator_relay::files::Paths { dir: self.paths.dir.clone() };
        let is_wanted =
            self.spec.rehearse && relay.binary().exists() && self.is_left_to_kubeadm()?;
        rehearsal::apply(&self.agent.args, self.cluster(), self.for_relay().filter(|_| is_wanted))
    }

    /// Applies the spec. `quorum` is the check for a pending release.
    pub(crate) fn apply(&self, quorum: Option<&QuorumCheck>) -> Result<(), Problem> {
        if self.spec.uninstall && self.is_left_to_kubeadm()? || self.was_reset() {
            return self.uninstall();
        }
        if self.paths.released_flag().exists() {
            // An earlier reconcile may have written them again while `release --local` ran.
            return if self.is_covered() { Ok(()) } else { self.remove_pods() };
        }
        let Some(seat) = &self.object.spec.seat else { return Ok(()) };
        let is_installed = self.paths.kubeadm_flag().exists();
        let is_member = self.object.spec.role == Role::Member;
        let found = self.found.as_ref().ok();
        if !is_installed && !is_member {
            return Ok(());
        }
        match found.filter(|_| is_member) {
            Some(found) => self.install(found, seat)?,
            None if is_installed => {}
            None => return Ok(()),
        }
        order::write(&self.paths, self.object.spec.lineage, seat)?;
        let Some(found) = found else { return Ok(()) };
        let state = self.state()?;
        if is_member {
            // Only then is it known that etcd runs with what the manifest says.
            let is_proven = !found.manifest.is_stand_in() && self.is_left_to_kubeadm()?;
            let (args, pod) = (&self.agent.args, KubeadmPod::of(&found.manifest));
            manifest::apply_kubeadm(args, self.cluster(), seat, &pod, is_proven)?;
        }
        self.swap(&found.manifest, seat, &state, quorum)?;
        keeper_binary::stage_upgrade(&self.agent.args, &self.agent.hashes, &self.paths, seat)
    }

    /// Puts the stand-in in place, or kubeadm's manifest for a release.
    fn swap(
        &self,
        manifest: &Manifest,
        seat: &Seat,
        state: &State,
        quorum: Option<&QuorumCheck>,
    ) -> Result<(), Problem> {
        let (args, file) = (&self.agent.args, file(&self.agent.args));
        let is_released = seat.order.release.as_ref().is_some_and(|it| !state.has_consumed(&it.id));
        let result = match (manifest.is_stand_in(), is_released) {
            // On an empty directory, kubeadm's flags would bootstrap an empty cluster.
            (true, true)
                if quorum.is_some_and(QuorumCheck::allows_restart) && self.has_data(seat)? =>
            {
                tracing::info!("putting kubeadm's manifest back");
                kubeadm::restore_original(&file, manifest, &self.paths)
            }
            (false, false) if self.may_cover(state.kubeadm.as_ref()) => {
                tracing::info!("replacing kubeadm's manifest with the stand-in");
                let keeper = args.node_paths(self.cluster()).keeper();
                let stand_in = StandIn { keeper: &keeper, probe_port: seat.probe_port };
                kubeadm::install_stand_in(&file, manifest, &self.paths, stand_in)
            }
            _ => Ok(()),
        };
        match result {
            Ok(()) | Err(ManifestError::Changed) => Ok(()),
            Err(error) => {
                let message = format!("cannot replace {}: {error}", file.display());
                Err(Problem::new(ProblemReason::NodeFiles, message))
            }
        }
    }

    fn may_cover(&self, keeper: Option<&KubeadmState>) -> bool {
        let is_old = |ms: u64| clock::now().since(Timestamp::from_millis(ms)) >= COVER_AFTER;
        // A rename changes this time too.
        let changed = std::fs::metadata(file(&self.agent.args)).map(|file| file.ctime());
        let is_unchanged =
            changed.is_ok_and(|seconds| is_old(u64::try_from(seconds).unwrap_or(0) * 1000));
        let is_stable = |keeper: &KubeadmState| {
            keeper.is_serving && !keeper.is_on_trial && is_old(keeper.since_ms)
        };
        // The state outlives a power cut, and the keeper's process does not.
        let has_etcd =
            || self.found.as_ref().is_ok_and(|found| takeover::is_ours(self.agent, found));
        is_unchanged
            && keeper.is_some_and(|keeper| {
                keeper.holds
                    && (is_stable(keeper) && has_etcd() || self.paths.tombstone().is_file())
            })
    }

    /// Whether kubeadm's manifest is in place, and the keeper neither runs the member nor is about
    /// to take it back.
    fn is_left_to_kubeadm(&self) -> Result<bool, Problem> {
        let state = self.state()?;
        let is_busy = state.reason() == Some(KeeperReason::Releasing)
            || state.kubeadm.is_some_and(|keeper| keeper.holds);
        Ok((!is_busy || self.paths.released_flag().exists()) && !self.is_covered())
    }

    /// A file that cannot be read or parsed may be the stand-in, which needs the keeper.
    fn is_covered(&self) -> bool {
        Manifest::read(&file(&self.agent.args))
            .map_or(true, |manifest| manifest.is_some_and(|manifest| manifest.is_stand_in()))
    }

    fn state(&self) -> Result<State, Problem> {
        Ok(files::read_json(&self.paths.state())?.unwrap_or_default())
    }

    fn cluster(&self) -> &str {
        &self.object.spec.cluster_name
    }

    pub(crate) fn status(&self) -> KubeadmStatus {
        let args = &self.agent.args;
        let keeper = self.state().unwrap_or_default().kubeadm.unwrap_or_default();
        let released = self.paths.released_flag().exists().then(|| {
            Refusal::Released(args.node_paths(self.cluster()).released_flag()).to_string()
        });
        let report = rehearsal::report(&self.paths);
        let rehearsed = report.is_some();
        let Report { findings, reconnect_seconds } = report.unwrap_or_default();
        let mut status = KubeadmStatus {
            findings: [keeper.findings, findings].concat(),
            rehearsed,
            refusal: released
                .or(self.found.as_ref().err().map(Refusal::to_string))
                .unwrap_or_default(),
            installed: self.paths.kubeadm_flag().exists(),
            held: keeper.holds && !self.paths.released_flag().exists(),
            failure: keeper.failure.unwrap_or_default(),
            ..KubeadmStatus::default()
        };
        let Ok(Supported { manifest, member }) = &self.found else { return status };
        let pod = KubeadmPod::of(manifest);
        status.outdated = self.object.spec.seat.as_ref().is_some_and(|seat| {
            !manifest::runs_kubeadm(args, self.cluster(), seat, &pod).unwrap_or(false)
        });
        let election = manifest.value("election-timeout").and_then(|ms| ms.parse().ok());
        let restart = election.unwrap_or(ELECTION_TIMEOUT).div_ceil(1000) + reconnect_seconds;
        status.restart_seconds = u32::try_from(restart).unwrap_or(u32::MAX);
        status.manifest = Some(ManifestStatus {
            stand_in: manifest.is_stand_in(),
            image: manifest.image().to_owned(),
            digest: pod.digest(),
            address: member.peer.ip().to_string(),
            quota_backend_bytes: member.quota,
        });
        sign::sign(
            &args.local_path(&member.certificates.ca),
            self.spec,
            self.last.as_ref(),
            &mut status,
        );
        status
    }
}

#[cfg(test)]
mod tests;
