//! Why kubeadm's manifest cannot be read, and why its member cannot be adopted.

use std::io;
use std::net::SocketAddr;

use etcd_operator_etcd::yaml::YamlError;

/// Why `etcd.yaml` cannot be read or replaced.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    /// The file system failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is neither YAML nor JSON.
    #[error(transparent)]
    Syntax(#[from] YamlError),
    /// The file is not a pod with a container.
    #[error("it is not a pod with a container")]
    NotAPod,
    /// Another program has written the file since it was read.
    #[error("it was changed by another program in the meantime")]
    Changed,
}

/// One obstacle to an adoption, with its remedy. The message follows the manifest's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Finding {
    #[error("was not written by kubeadm: {0}")]
    NotKubeadm(&'static str),
    #[error(
        "has an init container, for which the keeper would not wait; do its work in a systemd unit \
         that runs before the kubelet"
    )]
    InitContainer,
    #[error(
        "runs etcd as a user other than root, who could not open the files that the keeper's etcd \
         writes; remove runAsUser, and turn off kubeadm's RootlessControlPlane"
    )]
    Rootless,
    #[error("sets --{0}, {1}")]
    Flag(&'static str, &'static str),
    #[error("takes --{0} from a variable that only the kubelet knows; write its value instead")]
    Reference(&'static str),
    #[error(
        "sets ETCD_LISTEN_CLIENT_URLS, and the agent recognizes etcd by its command line; use \
         --listen-client-urls instead"
    )]
    ListenersInEnvironment,
    #[error("lacks {1} in --{0}; add it")]
    Lacks(&'static str, String),
    #[error("serves {0} without TLS, which the relay does not; use https in --listen-client-urls")]
    Plain(SocketAddr),
    #[error("uses port {1} in --{0}, which the operator needs; choose one outside of 2381 to 2385")]
    Port(&'static str, u16),
    #[error(
        "has no --data-dir in a hostPath volume, so etcd loses its data when its container \
         restarts; save a snapshot before you change the manifest, and restore it onto the node"
    )]
    DataNotOnNode,
    #[error("has no --{0} in a hostPath volume; put the file on the node, and mount its directory")]
    FileNotOnNode(&'static str),
}
