//! The work that the controller requests in an EtcdMember's spec, each time under a new ID.
//!
//! Each kind has a function `reconcile`, which runs a [`Task`] and returns a part of the status.

pub(crate) mod backup;
pub(crate) mod copies;
pub(crate) mod drill;
mod error;
pub(crate) mod former;
mod handover;
pub(crate) mod preflight;
pub(crate) mod recording;
pub(crate) mod restore;
pub(crate) mod snapshot;
mod unpack;
pub(crate) mod wal_check;

use etcd_operator_api::member::{BackupReport, PreflightStatus, SnapshotStatus};

use crate::task::Task;

/// The tasks of one EtcdMember.
#[derive(Clone, Default)]
pub(crate) struct Tasks {
    pub(crate) preflight: Task<PreflightStatus>,
    pub(crate) snapshot: Task<SnapshotStatus>,
    pub(crate) backup: Task<BackupReport>,
    pub(crate) restore: Task<()>,
    pub(crate) drill: Task<Option<i64>>,
    pub(crate) wal_check: Task<wal_check::Verdict>,
}
