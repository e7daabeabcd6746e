//! Launches etcd once the table has allowed it: the last checks, and what must be on disk first.

use std::fs::File;
use std::path::{Path, PathBuf};

use etcd_operator_etcd::wal::Owner;
use etcd_operator_node::contract::{DrainStep, Identity, Order};
use etcd_operator_node::disk::{self, ArchiveError};
use etcd_operator_node::identity;
use etcd_operator_node::kubeadm::Listeners;
use etcd_operator_node::render::{self, InitialCheck, PeerUrlDiffers, Start};
use etcd_operator_node::state_file::insert_unique;
use etcd_operator_types::{EtcdVersion, KeeperPhase, KeeperReason};

use super::facts::Observation;
use super::orphaned_data;
use super::table::Decision;
use crate::error::{PathError, at};
use crate::keeper::Keeper;
use crate::process::child::{Child, Environment};
use crate::process::exit_log::CapturedOutput;
use crate::process::first_start::FirstStart;
use crate::process::running::{Running, comparable_flags};

/// The files that etcd and the keeper's own client need.
const CERTIFICATES: [&str; 7] =
    ["ca.crt", "peer.crt", "peer.key", "server.crt", "server.key", "client.crt", "client.key"];

/// The largest database, in bytes, that etcd compares with its peers' before it serves.
///
/// A peer accepts no writes while it computes its hash, which takes 14 s per GB if it has to read
/// from disk. After 7 s etcd also asks the next peer.
const MAX_SIZE_FOR_INITIAL_CHECK: u64 = 256 << 20;

/// Why etcd was not started although the table allowed it.
#[derive(Debug, thiserror::Error)]
pub enum LaunchError {
    #[error("{} in {dir}", missing.join(", "))]
    CertificatesMissing { missing: Vec<&'static str>, dir: PathBuf },
    #[error(transparent)]
    Lock(ArchiveError),
    #[error("no member ID yet")]
    NoIdentity,
    #[error("a new member starts only once the agent has put the stand-in in place")]
    NotCovered,
    #[error(transparent)]
    PeerUrl(#[from] PeerUrlDiffers),
    #[error(transparent)]
    StateUnwritable(PathError),
    #[error(transparent)]
    Spawn(PathError),
}

impl LaunchError {
    pub fn reason(&self) -> KeeperReason {
        match self {
            Self::CertificatesMissing { .. } => KeeperReason::CertificatesMissing,
            Self::Lock(ArchiveError::InUse(_)) => KeeperReason::DataInUse,
            Self::Lock(ArchiveError::Full { .. } | ArchiveError::Io { .. }) => {
                KeeperReason::DiskUnreadable
            }
            Self::NoIdentity | Self::NotCovered => KeeperReason::NotAddedYet,
            Self::PeerUrl(_) => KeeperReason::PeerUrlDiffers,
            Self::StateUnwritable(_) => KeeperReason::StateUnwritable,
            Self::Spawn(_) => KeeperReason::EtcdNotRunnable,
        }
    }
}

impl Keeper {
    /// Starts etcd as the table has decided.
    pub fn launch(
        &mut self,
        order: &Order,
        observed: &Observation,
        version: &EtcdVersion,
    ) -> Result<Running, LaunchError> {
        check_certificates(self.paths.pki())?;
        let data_dir = self.paths.member(&order.member_name);
        // etcd would wait for its locks silently. Testing them here puts the cause in the state.
        drop(disk::lock(&data_dir).map_err(LaunchError::Lock)?);
        let (owner, start) =
            start_mode(order, observed, &data_dir).ok_or(LaunchError::NoIdentity)?;
        let (flags, environment) = match &self.kubeadm {
            None => {
                (render::flags(order, &self.paths, version, &start)?, Environment::WithoutFlags)
            }
            Some(kubeadm) => {
                let failures = self.backoff.failures();
                let flags = kubeadm.flags(order, version, &start, Listeners::Public, failures)?;
                (flags, Environment::Inherited)
            }
        };
        let is_first = matches!(observed.decision, Decision::Join(_) | Decision::Bootstrap(_));
        // A power loss could leave the directory empty for kubeadm's pod.
        if is_first && self.kubeadm.as_ref().is_some_and(|kubeadm| !kubeadm.is_covered()) {
            return Err(LaunchError::NotCovered);
        }
        // This may take a moment, so it comes before the start is recorded.
        if let (Some(members), None) = (&observed.members, &self.kubeadm) {
            let (superseded, limit) =
                (&self.file.state.superseded_clusters, self.args.archive_limit);
            orphaned_data::archive(&self.paths, &order.member_name, members, superseded, limit);
        }
        self.record_before_start(order, observed, owner)?;
        if is_first && self.kubeadm.is_some() && self.paths.tombstone().is_file() {
            let tombstone = self.paths.tombstone();
            std::fs::remove_file(&tombstone).map_err(at(&tombstone)).map_err(LaunchError::Spawn)?;
        }
        let first_start = if is_first { FirstStart::watch(&data_dir) } else { None };
        let reason = observed.decision.reason();
        tracing::info!(?reason, member = %owner.member, ?flags, "starting etcd");
        let (output, output_file) = self.capture_output().unzip();
        let etcd = Child::spawn(&self.args.etcd, &flags, output_file, environment)
            .map_err(at(&self.args.etcd))
            .map_err(LaunchError::Spawn)?;
        self.record_after_start(order, &etcd, reason);
        Ok(Running {
            etcd,
            order: order.clone(),
            owner,
            flags: comparable_flags(order, &self.paths, version),
            first_start,
            output,
            was_ready: false,
        })
    }

    /// Records everything that must survive a power loss at the moment when etcd starts.
    fn record_before_start(
        &mut self,
        order: &Order,
        observed: &Observation,
        owner: Owner,
    ) -> Result<(), LaunchError> {
        let before = self.file.state.clone();
        let state = &mut self.file.state;
        insert_unique(&mut state.started_members, &owner.member.to_string());
        if let (None, Some(found)) = (&state.file_system, &observed.file_system) {
            state.file_system = Some(found.record());
        }
        if let (Decision::Bootstrap(_), Some(permission)) = (observed.decision, &order.permission) {
            insert_unique(&mut state.consumed, &permission.id);
            state.identity = Some(Identity {
                lineage: order.lineage,
                sequence: order.sequence,
                cluster_id: owner.cluster.to_string(),
                member_id: owner.member.to_string(),
                member_name: order.member_name.clone(),
            });
        }
        let is_essential =
            state.started_members != before.started_members || state.identity != before.identity;
        match self.file.save() {
            Err(error) if is_essential => {
                self.file.state = before;
                Err(LaunchError::StateUnwritable(at(&self.paths.state())(error)))
            }
            // A member that has run here before has nothing new to record, so it starts even if the
            // state's disk is full.
            Err(error) => {
                tracing::error!(%error, "cannot write the state file");
                Ok(())
            }
            Ok(()) => Ok(()),
        }
    }

    /// Captures etcd's output if an earlier start has failed, so that the cause can be reported.
    fn capture_output(&self) -> Option<(CapturedOutput, File)> {
        if self.backoff.has_failed() {
            match CapturedOutput::create(&self.paths) {
                Ok(captured) => return Some(captured),
                Err(error) => tracing::warn!(%error, "cannot capture etcd's output"),
            }
        }
        CapturedOutput::remove(&self.paths);
        None
    }

    fn record_after_start(&mut self, order: &Order, etcd: &Child, reason: KeeperReason) {
        let state = &mut self.file.state;
        state.etcd_pid = Some(etcd.pid());
        state.runs_with = Some(order.etcd.clone());
        // A start with a quorum does not clear the flag, because that quorum may consist of members
        // of a superseded lineage.
        state.peers_unconfirmed |= reason == KeeperReason::ColdStart;
        // The table only allows a start on a complete log, so the right disk is back.
        state.required_index = None;
        state.etcd_starts = state.etcd_starts.saturating_add(1);
        self.consume_restart(order);
        // This settles a drain that was in progress when the previous keeper exited.
        self.finish_drain(DrainStep::StartedAgain);
        self.publish(KeeperPhase::Running, reason, "");
    }
}

fn check_certificates(dir: PathBuf) -> Result<(), LaunchError> {
    let missing: Vec<_> = CERTIFICATES.into_iter().filter(|f| !dir.join(f).is_file()).collect();
    if missing.is_empty() { Ok(()) } else { Err(LaunchError::CertificatesMissing { missing, dir }) }
}

/// The member to start, and how. Returns `None` if the decision is not a start, or if an input for
/// it is missing.
fn start_mode<'a>(
    order: &'a Order,
    observed: &'a Observation,
    data_dir: &Path,
) -> Option<(Owner, Start<'a>)> {
    match observed.decision {
        Decision::Start(reason) => {
            let size = std::fs::metadata(data_dir.join("member/snap/db")).map_or(0, |db| db.len());
            let check = if reason == KeeperReason::Listed && size <= MAX_SIZE_FOR_INITIAL_CHECK {
                InitialCheck::On
            } else {
                InitialCheck::Off
            };
            Some((observed.identity?, Start::Data(check)))
        }
        Decision::Join(_) => {
            let owner = observed.identity?;
            Some((owner, Start::Join(observed.members.as_ref()?, owner.member)))
        }
        Decision::Bootstrap(_) => {
            let token = &order.permission.as_ref()?.id;
            Some((identity::of_new_cluster(&order.etcd.peer_url, token), Start::New(token)))
        }
        Decision::Archive(_)
        | Decision::Wait(_)
        | Decision::Refuse(_)
        | Decision::Stop(_)
        | Decision::RecordRemoval(_)
        | Decision::AwaitDisk(_) => None,
    }
}
