//! A node's files, and how far its release has come according to them.

use std::path::{Path, PathBuf};

use etcd_operator_node::contract::{Order, Paths, Run, StaticPod};
use etcd_operator_node::kubeadm::{MANIFEST, Manifest, Member};
use etcd_operator_node::{files, relay};
use serde_json::Value;

use crate::kubeadm::error::KubeadmError;

/// The annotation of `etcd.yaml` that makes each attempt a new pod. The kubelet would otherwise keep
/// the backoff of an earlier attempt, and the member would be down for up to 5 min.
pub(super) const RELEASED_AT: &str = "etcd.database.coreos.com/released-at";

/// Where a node has the files of one cluster.
pub(super) struct Node {
    pub(super) cluster: String,
    pub(super) paths: Paths,
    pub(super) static_pods: PathBuf,
    /// The operator's directory among kubeadm's keys.
    pub(super) keys: PathBuf,
}

/// Who runs the node's member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The keeper does. If kubeadm's manifest exists too, either pod may after a cold start.
    Keeper,
    /// Only kubeadm's pod can, and it reaches the data through a link.
    Linked,
    /// kubeadm's pod does, on its own directory.
    Kubeadm,
}

impl Node {
    /// Returns `None` if the node has no member.
    pub(super) fn stage(&self) -> Option<Stage> {
        let has_keeper = self.manifest_of(StaticPod::Member).exists();
        let Ok(member) = self.kubeadm_member() else { return has_keeper.then_some(Stage::Keeper) };
        let is_linked = member.data_dir.join("member").is_symlink();
        let is_stopped = self.order().is_ok_and(|order| order.run == Run::Stop);
        Some(match (has_keeper, is_linked) {
            (true, true) if is_stopped => Stage::Linked,
            (true, _) => Stage::Keeper,
            (false, true) => Stage::Linked,
            (false, false) => Stage::Kubeadm,
        })
    }

    /// The name of its Node. The relay's files are gone at the end, and kubeadm's are there by then.
    pub(super) fn name(&self) -> Option<String> {
        let relay = files::read::<Value>(&self.paths.dir.join(relay::CONFIG_FILE)).ok().flatten();
        let of_relay = relay.and_then(|config| Some(config.get("node")?.as_str()?.to_owned()));
        of_relay.or_else(|| Some(self.kubeadm_member().ok()?.name))
    }

    pub(super) fn order(&self) -> Result<Order, KubeadmError> {
        let file = self.paths.order();
        let order = files::read(&file).map_err(|error| unusable(&file, &error))?;
        order.ok_or_else(|| unusable(&file, &"does not exist"))
    }

    pub(super) fn manifest_of(&self, pod: StaticPod) -> PathBuf {
        self.static_pods.join(pod.file_name(&self.cluster))
    }

    pub(super) fn etcd_manifest(&self) -> PathBuf {
        self.static_pods.join(MANIFEST)
    }

    pub(super) fn api_server_manifest(&self) -> PathBuf {
        self.static_pods.join("kube-apiserver.yaml")
    }

    /// The API server's previous manifest, until the new one is known to work.
    pub(super) fn saved_api_server_manifest(&self) -> PathBuf {
        self.paths.dir.join("kube-apiserver.yaml")
    }

    /// The member as `etcd.yaml` describes it.
    pub(super) fn kubeadm_member(&self) -> Result<Member, KubeadmError> {
        let file = self.etcd_manifest();
        read_manifest(&file)?.member().map_err(|error| unusable(&file, &error))
    }

    /// The directory above those of the namespaces. It becomes kubeadm's `dataDir`.
    pub(super) fn data_root(&self) -> &Path {
        self.paths.data.ancestors().nth(2).unwrap_or(&self.paths.data)
    }

    /// The directories whose files the API server no longer needs afterwards.
    pub(super) fn own_dirs(&self) -> [&Path; 2] {
        [&self.paths.dir, &self.keys]
    }
}

pub(super) fn read_manifest(file: &Path) -> Result<Manifest, KubeadmError> {
    let manifest = Manifest::read(file).map_err(|error| unusable(file, &error))?;
    manifest.ok_or_else(|| unusable(file, &"does not exist"))
}

/// The value of [`RELEASED_AT`].
pub(super) fn released_at(manifest: &Manifest) -> Option<&str> {
    manifest.field("/metadata/annotations")?.get(RELEASED_AT)?.as_str()
}

pub(super) fn unusable(file: &Path, why: &impl std::fmt::Display) -> KubeadmError {
    KubeadmError::Step(format!("{}: {why}", file.display()))
}
