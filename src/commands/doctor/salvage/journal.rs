//! The files from which an interrupted salvage continues. They lie beside the manifests of the stopped
//! pods, and each is written before the step that it describes.

use std::fs;
use std::path::PathBuf;

use etcd_operator_client::{clock, unique_id};
use etcd_operator_node::files::{self, PathError, at};
use etcd_operator_types::ClusterId;
use serde::{Deserialize, Serialize};

use crate::local::{Machine, STOPPED_PODS};

/// Holds the name under which the damaged data is kept.
const ARCHIVE: &str = "archive";
/// Exists from the consent to a partial result until the API serves that result. It keeps
/// kube-controller-manager stopped, which would delete the objects whose owner is lost.
const PARTIAL: &str = "partial";
/// Holds the cluster ID of the new data, until the repair is recorded in etcd.
const NEW_CLUSTER: &str = "new-cluster";
/// Holds an [`Attempt`]. Release 0.4.0 does not write it.
const ATTEMPT: &str = "attempt.json";

/// What a run must undo if it fails.
#[derive(Serialize, Deserialize)]
pub(super) struct Attempt {
    /// The random part of its work directory's name.
    pub(super) id: String,
    pub(super) served: Option<Served>,
}

impl Attempt {
    pub(super) fn new(served: Option<Served>) -> Self {
        Self { id: unique_id("doctor"), served }
    }
}

/// The control plane before it was stopped.
#[derive(Serialize, Deserialize)]
pub(super) struct Served {
    pub(super) service: Service,
    /// The pods whose manifests the kubelet had.
    pub(super) pods: Vec<String>,
}

/// How much of the control plane serves.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Service {
    Etcd,
    /// The API server, and so etcd too.
    Api,
}

impl std::fmt::Display for Service {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Etcd => "etcd",
            Self::Api => "The API",
        })
    }
}

pub(super) struct Journal {
    dir: PathBuf,
}

impl Journal {
    pub(super) fn of(machine: &Machine) -> Self {
        Self { dir: machine.path(STOPPED_PODS) }
    }

    pub(super) fn archive(&self) -> Option<String> {
        fs::read_to_string(self.dir.join(ARCHIVE)).ok()
    }

    /// Chooses and records the name under which the damaged data is kept.
    pub(super) fn new_archive(&self) -> Result<String, PathError> {
        let name = format!("member.damaged-{}", time_for_file_name());
        self.write(ARCHIVE, name.as_bytes())?;
        Ok(name)
    }

    pub(super) fn attempt(&self) -> Option<Attempt> {
        files::read(&self.dir.join(ATTEMPT)).ok()?
    }

    pub(super) fn write_attempt(&self, attempt: &Attempt) -> Result<(), PathError> {
        let json = serde_json::to_vec(attempt).map_err(std::io::Error::other);
        self.write(ATTEMPT, &json.map_err(at(&self.dir))?)
    }

    pub(super) fn clear_attempt(&self) -> Result<(), PathError> {
        self.clear(ATTEMPT)
    }

    pub(super) fn is_new_cluster(&self, cluster: ClusterId) -> bool {
        fs::read_to_string(self.dir.join(NEW_CLUSTER)).is_ok_and(|id| id == cluster.to_string())
    }

    pub(super) fn write_new_cluster(&self, cluster: ClusterId) -> Result<(), PathError> {
        self.write(NEW_CLUSTER, cluster.to_string().as_bytes())
    }

    pub(super) fn clear_new_cluster(&self) -> Result<(), PathError> {
        self.clear(NEW_CLUSTER)
    }

    pub(super) fn is_partial(&self) -> bool {
        self.dir.join(PARTIAL).exists()
    }

    pub(super) fn mark_partial(&self) -> Result<(), PathError> {
        self.write(PARTIAL, b"")
    }

    pub(super) fn clear_partial(&self) -> Result<(), PathError> {
        self.clear(PARTIAL)
    }

    /// Removes its files, and its directory if that is then empty. They mean nothing while no pod is
    /// stopped, so a failure does no harm.
    pub(super) fn remove(&self) {
        for name in [ATTEMPT, NEW_CLUSTER, PARTIAL, ARCHIVE] {
            let _ = self.clear(name);
        }
        let _ = fs::remove_dir(&self.dir);
    }

    fn write(&self, name: &str, content: &[u8]) -> Result<(), PathError> {
        fs::create_dir_all(&self.dir).map_err(at(&self.dir))?;
        files::sync_parent(&self.dir).map_err(at(&self.dir))?;
        let file = self.dir.join(name);
        files::write_text(&file, content).map_err(at(&file))
    }

    fn clear(&self, name: &str) -> Result<(), PathError> {
        let file = self.dir.join(name);
        files::remove_if_there(&file).map(drop).map_err(at(&file))
    }
}

/// The current time, as in `2026-12-31T214035`.
pub(super) fn time_for_file_name() -> String {
    let up_to_seconds = String::from_iter(clock::now().to_string().chars().take(19));
    up_to_seconds.replace(':', "")
}
