//! Keeps a node's private keys where `kubeadm reset` erases them.
//!
//! The directories of keys in the operator's directory are links into [`names::keys_dir`], which
//! each pod of the cluster mounts. The links are relative, so that they also lead to the keys where
//! the node's disk is mounted below another root.
//!
//! A node whose pods lack that mount keeps plain directories: a link would dangle in those pods,
//! and a new manifest would restart them.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use etcd_operator_node::contract::StaticPod;
use etcd_operator_node::files::sync_parent;
use etcd_operator_types::names;
use k8s_openapi::api::core::v1::PodSpec;

use super::files;
use super::static_pods::{self, Access};
use crate::args::{AgentArgs, forced_rollout_file, manifest_copy};
use crate::problem::Problem;

/// kubeadm's directory. A node with its static pods elsewhere was set up by another installer.
const KUBERNETES_DIR: &str = "/etc/kubernetes";

/// The directories of one cluster's keys on this node. Each is named by its path in the operator's
/// directory, such as `Paths::pki`.
pub struct KeyDirs<'a> {
    args: &'a AgentArgs,
    cluster: &'a str,
}

impl<'a> KeyDirs<'a> {
    /// The directories need not exist.
    #[must_use]
    pub fn new(args: &'a AgentArgs, cluster: &'a str) -> Self {
        Self { args, cluster }
    }

    /// The directory into which the links lead, as this process reaches it.
    #[must_use]
    pub fn parent(&self) -> PathBuf {
        self.args.local_path(&self.on_node())
    }

    /// Makes a missing or empty directory a link, on a node that may have had no agent yet.
    ///
    /// # Errors
    /// If a directory or the link cannot be created.
    pub fn create(&self, dir: &Path) -> Result<(), Problem> {
        if self.may_link()? {
            files::make_dir(&self.root(), 0o700)?;
        }
        self.link(dir)
    }

    /// Like [`Self::create`], and takes along the files of a plain directory, which no running pod
    /// may depend on. After an interruption, the next call finishes the move.
    ///
    /// # Errors
    /// If a file cannot be read or written.
    pub fn move_in(&self, dir: &Path) -> Result<(), Problem> {
        if !dir.is_symlink() && dir.is_dir() && self.may_link()? {
            let entries = fs::read_dir(dir).and_then(Iterator::collect::<std::io::Result<Vec<_>>>);
            let entries = entries.map_err(|error| Problem::file("read", dir, &error))?;
            // The keys are being replaced, and the agent needs the subdirectories to finish that.
            if entries.iter().any(|entry| !entry.path().is_file()) {
                return Ok(());
            }
            let target = self.make_target(dir)?;
            for entry in entries {
                copy(&entry.path(), &target.join(entry.file_name()))?;
            }
            files::remove_dir(dir)?;
        }
        self.create(dir)
    }

    /// Makes a missing or empty directory a link, and creates the target of a link that a reset has
    /// left. A plain directory with files stays as it is.
    pub(crate) fn link(&self, dir: &Path) -> Result<(), Problem> {
        if self.is_linked(dir) {
            return self.make_target(dir).map(drop);
        }
        let is_empty = || fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_none());
        let is_unused = !dir.is_symlink() && (!dir.exists() || is_empty());
        // The root is missing in an agent's pod that does not mount it.
        if !is_unused || !self.root().is_dir() || !self.may_link()? {
            return Ok(());
        }
        self.make_target(dir)?;
        let parent = dir.parent().unwrap_or(dir);
        files::make_dir(parent, 0o755)?;
        let target = self.way_to_root(parent).join(self.target_below_root(dir));
        // This fails on a directory that has got a file since, and on a mount point.
        if dir.exists() && fs::remove_dir(dir).is_err() {
            return Ok(());
        }
        symlink(target, dir)
            .and_then(|()| sync_parent(dir))
            .map_err(|error| Problem::file("link", dir, &error))
    }

    /// Gives a new pod the directory to which the links lead.
    pub(crate) fn extend_pod(&self, spec: &mut PodSpec) {
        let paths = self.args.paths(self.cluster);
        if [paths.pki(), paths.api_server_pki()].iter().any(|dir| self.is_linked(dir)) {
            static_pods::mount(spec, "keys", &self.on_node(), Access::Write);
        }
    }

    /// Whether each pod that runs, or whose manifest the agent may put back, could follow a link.
    fn may_link(&self) -> Result<bool, Problem> {
        if !self.args.static_pod_path.starts_with(KUBERNETES_DIR) {
            return Ok(false);
        }
        let paths = self.args.paths(self.cluster);
        let current = [StaticPod::Member, StaticPod::Relay]
            .map(|pod| self.args.static_pods().join(pod.file_name(self.cluster)));
        let saved = [manifest_copy(&paths), forced_rollout_file(&paths)];
        let mount = self.on_node().to_string_lossy().into_owned();
        for file in current.iter().chain(&saved) {
            let text = files::read(file)?;
            if text.is_some_and(|text| !String::from_utf8_lossy(&text).contains(&mount)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn is_linked(&self, dir: &Path) -> bool {
        dir.read_link().is_ok_and(|target| target.ends_with(self.target_below_root(dir)))
    }

    fn make_target(&self, dir: &Path) -> Result<PathBuf, Problem> {
        let target = self.args.local_path(&Path::new("/").join(self.target_below_root(dir)));
        for private in [&self.root(), &self.parent(), &target] {
            files::make_dir(private, 0o700)?;
        }
        Ok(target)
    }

    /// Where the link `dir` leads, from the root of the node's file system.
    fn target_below_root(&self, dir: &Path) -> PathBuf {
        let name = dir.strip_prefix(self.args.paths(self.cluster).dir).unwrap_or(dir);
        self.on_node().join(name).components().skip(1).collect()
    }

    /// Enough `..` to get from `dir` to the root of the node's file system. If the operator's
    /// directory is itself behind a link, the node may need more than a pod. In the root, a further
    /// `..` has no effect.
    fn way_to_root(&self, dir: &Path) -> PathBuf {
        let depth = |dir: &Path, root: &Path| Some(dir.strip_prefix(root).ok()?.iter().count());
        let root = self.args.local_path(Path::new("/"));
        let resolved = dir.canonicalize().ok().zip(root.canonicalize().ok());
        let on_node = resolved.and_then(|(dir, root)| depth(&dir, &root));
        std::iter::repeat_n("..", depth(dir, &root).max(on_node).unwrap_or_default()).collect()
    }

    fn root(&self) -> PathBuf {
        self.args.local_path(Path::new(names::KEYS_ROOT))
    }

    fn on_node(&self) -> PathBuf {
        names::keys_dir(&self.args.namespace, self.cluster).into()
    }
}

fn copy(from: &Path, to: &Path) -> Result<(), Problem> {
    let unreadable = |error| Problem::file("read", from, &error);
    let mode = fs::metadata(from).map_err(unreadable)?.permissions().mode();
    files::write(to, &fs::read(from).map_err(unreadable)?, mode & files::PUBLIC)
}

#[cfg(test)]
mod tests;
