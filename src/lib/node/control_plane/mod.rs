//! The control plane of this node, for the agent and for the commands that examine or replace
//! etcd's data.
//!
//! `processes` finds a node's programs in `/proc`, and `manifests` its static pods. `stop` ends
//! programs, and `api_server` restarts the API server and waits until it is ready. None of this needs
//! the Kubernetes API or the container runtime.
//!
//! `root` is always the directory at which the node's file system is mounted, usually `/`.

mod api_server;
pub mod manifests;
mod processes;
mod stop;

use std::path::{Path, PathBuf};

pub use api_server::{
    ApiServer, ApiServerError, START_TIMEOUT, end_api_servers, restart_api_servers,
};
pub use processes::{
    Process, Processes, command_line, network, parent_id, process_ids, runs_program,
};
pub use stop::{StillRunning, end_processes};

/// The kubelet's usual directory of static pod manifests.
pub const STATIC_PODS: &str = "/etc/kubernetes/manifests";

/// The file of this name in `dir` or below. The depth at which a dry run of kubeadm writes its files
/// depends on kubeadm's version.
#[must_use]
pub fn find_file(dir: &Path, name: &str) -> Option<PathBuf> {
    let file = Some(dir.join(name)).filter(|file| file.exists());
    file.or_else(|| children(dir).iter().find_map(|entry| find_file(entry, name)))
}

/// The entries of a directory, in order. There are none if it cannot be read.
#[must_use]
pub fn children(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut paths = Vec::from_iter(entries.map(|entry| entry.path()));
    paths.sort();
    paths
}
