//! The agent's settings, and the paths on the node that follow from them.

use std::path::{Path, PathBuf};

use etcd_operator_node::contract::Paths;

/// What `etcd-operator agent` is started with.
#[derive(Clone, Debug)]
pub struct AgentArgs {
    /// The node this agent runs on (`NODE_NAME`).
    pub node_name: String,
    /// The operator's namespace. EtcdMembers in other namespaces are ignored.
    pub namespace: String,
    /// URLs of the API servers, by IP. If empty, the in-cluster default is used.
    pub api_servers: Vec<String>,
    /// A kubeconfig instead of the service account.
    pub kubeconfig: Option<PathBuf>,
    /// The kubelet's static pod directory on the node.
    pub static_pod_path: PathBuf,
    /// The directory on the node for orders, state, keys and binaries.
    pub operator_root: PathBuf,
    /// The directory on the node for etcd's data.
    pub data_root: PathBuf,
    /// Where the node's file system is mounted in the agent's container. If empty, paths are the
    /// same in both.
    pub host_root: PathBuf,
    /// The controller's UID, which identifies its connections to etcd.
    pub controller_uid: u32,
    /// The allowed image repositories. `registry.example/etcd` allows that repository with any tag,
    /// and a value that ends in `/` allows all below it. An empty list allows none.
    pub allowed_image_prefixes: Vec<String>,
    /// The percentage of a file system that backups leave free.
    pub backup_reserve: u64,
    /// How long a forced rollout may leave the member down before the agent rolls it back. It
    /// equals the controller's timeout.
    pub roll_out_timeout: std::time::Duration,
    /// `/proc` of the node's PID and network namespace.
    pub proc: PathBuf,
    /// The binary that is installed as `bin/keeper`.
    pub keeper_binary: PathBuf,
}

impl Default for AgentArgs {
    fn default() -> Self {
        Self {
            node_name: String::new(),
            namespace: String::new(),
            api_servers: Vec::new(),
            kubeconfig: None,
            static_pod_path: "/etc/kubernetes/manifests".into(),
            operator_root: "/var/lib/etcd-operator".into(),
            data_root: "/var/lib/etcd".into(),
            host_root: PathBuf::new(),
            controller_uid: 23790,
            allowed_image_prefixes: Vec::new(),
            backup_reserve: etcd_operator_backup::DiskReserve::PERCENT,
            roll_out_timeout: etcd_operator_types::ROLL_OUT_TIMEOUT,
            proc: "/proc".into(),
            keeper_binary: "/proc/self/exe".into(),
        }
    }
}

impl AgentArgs {
    /// Translates a path on the node to the path in the agent's container.
    #[must_use]
    pub fn local_path(&self, path: &Path) -> PathBuf {
        match path.strip_prefix("/") {
            Ok(relative) if self.host_root != Path::new("") => self.host_root.join(relative),
            _ => path.to_owned(),
        }
    }

    /// A cluster's paths on the node, which the keeper uses too.
    #[must_use]
    pub fn node_paths(&self, cluster: &str) -> Paths {
        let local = self.paths(cluster);
        let on_node = |path: &Path| match path.strip_prefix(&self.host_root) {
            Ok(relative) => Path::new("/").join(relative),
            Err(_) => path.to_owned(),
        };
        Paths { dir: on_node(&local.dir), data: on_node(&local.data), ..local }
    }

    /// A cluster's paths in the agent's container.
    #[must_use]
    pub fn paths(&self, cluster: &str) -> Paths {
        Paths::find(
            &self.local_path(&self.operator_root),
            &self.local_path(&self.data_root),
            &self.namespace,
            cluster,
        )
    }

    /// The static pod directory in the agent's container.
    #[must_use]
    pub fn static_pods(&self) -> PathBuf {
        self.local_path(&self.static_pod_path)
    }

    /// The names of the clusters that have a directory on this node.
    pub(crate) fn clusters(&self) -> Vec<String> {
        let root = self.local_path(&self.operator_root).join(&self.namespace);
        let entries = std::fs::read_dir(root).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }
}

/// The directory for the agent's own files: the disk's identity, the seed of the pod's UID, and a
/// copy of the manifest.
pub(crate) fn agent_dir(paths: &Paths) -> PathBuf {
    paths.dir.join("agent")
}

/// The agent's copy of the member's manifest.
pub(crate) fn manifest_copy(paths: &Paths) -> PathBuf {
    agent_dir(paths).join("manifest.yaml")
}

/// The record of a forced rollout, which has the previous manifest.
pub(crate) fn forced_rollout_file(paths: &Paths) -> PathBuf {
    agent_dir(paths).join("trial.json")
}

/// The directory for the agent's files about boot etcd.
pub(crate) fn boot_dir(paths: &Paths) -> PathBuf {
    paths.dir.join("boot")
}

/// The directory of the agent's client certificate for boot etcd.
pub(crate) fn boot_pki(paths: &Paths) -> PathBuf {
    boot_dir(paths).join("pki")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_paths_are_below_the_host_root() {
        let mut args = AgentArgs { namespace: "ns".into(), ..AgentArgs::default() };
        assert_eq!(args.paths("c").dir, Path::new("/var/lib/etcd-operator/ns/c"));
        args.host_root = "/host".into();
        assert_eq!(args.paths("c").dir, Path::new("/host/var/lib/etcd-operator/ns/c"));
        assert_eq!(args.node_paths("c").dir, Path::new("/var/lib/etcd-operator/ns/c"));
        assert_eq!(args.static_pods(), Path::new("/host/etc/kubernetes/manifests"));
    }
}
