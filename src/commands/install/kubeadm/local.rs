//! `etcd-operator release --local`: gives one member back to kubeadm, without the API.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use etcd_operator_command::output::{errln, say};
use etcd_operator_node::contract::{Paths, State, StaticPod};
use etcd_operator_node::files;
use etcd_operator_node::kubeadm::{self, MANIFEST, Manifest, ManifestError};
use strum::VariantArray as _;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

/// How long the keeper may take to give the member up, which includes its longest backoff. After
/// that, removing its pod stops etcd.
const KEEPER_TIMEOUT: Duration = Duration::from_secs(40);
/// How long the kubelet may take to start kubeadm's pod. Its longest backoff is 5 min, and the
/// keeper may serve the API for all that time.
const START_TIMEOUT: Duration = Duration::from_secs(330);
/// How long the peer port must stay open. The keeper's etcd keeps it briefly while it drains, and
/// so does an etcd that fails to start.
const OPEN_FOR: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(250);
const DEFAULT_CLUSTER: &str = "kube-etcd";
const DEFAULT_NAMESPACE: &str = "kube-system";

/// Where the node has the cluster's files.
#[derive(Args, Debug)]
#[command(next_help_heading = "On a node")]
pub(super) struct LocalArgs {
    /// Name of the EtcdCluster
    #[arg(long, default_value = DEFAULT_CLUSTER, value_name = "NAME")]
    pub(super) cluster: String,
    /// Namespace of the EtcdCluster
    #[arg(short, long, default_value = DEFAULT_NAMESPACE)]
    namespace: String,
    /// The kubelet's static pod directory
    #[arg(long, default_value = "/etc/kubernetes/manifests", value_name = "DIR")]
    pub(super) static_pod_path: PathBuf,
    /// Directory for the operator's state
    #[arg(long, default_value = "/var/lib/etcd-operator", value_name = "DIR")]
    operator_root: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum LocalError {
    #[error("{0}: {1}")]
    Manifest(PathBuf, #[source] ManifestError),
    #[error("{0}: {1}; run this as root on the node")]
    File(PathBuf, #[source] io::Error),
    #[error("{0} does not exist; move it back, or write it with `kubeadm init phase etcd local`")]
    Missing(PathBuf),
    #[error(
        "{0} has no data, and kubeadm's pod would start an empty cluster there; mount its disk or \
         put its data back. If the data is lost, see docs/runbooks/README.md"
    )]
    NoData(PathBuf),
    #[error(
        "--data-dir in {0} is not in a hostPath volume, so kubeadm's pod would start an empty \
         cluster; make it match the volume's mountPath"
    )]
    NotOnNode(PathBuf),
    #[error(
        "{0} has changed during the release and no longer starts etcd, so the operator's pods were \
         kept; run this command again"
    )]
    Changed(PathBuf),
    #[error("--local is only for an adopted etcd; in a cluster of `boot`, leave it out")]
    Pivoted,
}

impl LocalArgs {
    /// Whether the flags have their defaults, or name this EtcdCluster.
    pub(super) fn may_mean(&self, namespace: &str, cluster: &str) -> bool {
        [DEFAULT_NAMESPACE, namespace].contains(&&*self.namespace)
            && [DEFAULT_CLUSTER, cluster].contains(&&*self.cluster)
    }

    /// The paths without the data directory. kubeadm's manifest names that.
    pub(super) fn paths(&self) -> Paths {
        Paths::of(self.operator_root.join(&self.namespace).join(&self.cluster), PathBuf::new())
    }

    pub(super) async fn release(&self) -> Result<(), LocalError> {
        let paths = self.paths();
        // The API server of such a node needs the relay.
        if paths.api_server_pki().exists() && !paths.kubeadm_flag().exists() {
            return Err(LocalError::Pivoted);
        }
        let file = self.static_pod_path.join(MANIFEST);
        let of_manifest = |error| LocalError::Manifest(file.clone(), error);
        let manifest = Manifest::read(&file).map_err(of_manifest)?;
        let manifest = manifest.ok_or_else(|| LocalError::Missing(file.clone()))?;
        let pods: Vec<PathBuf> = StaticPod::VARIANTS
            .iter()
            .map(|pod| self.static_pod_path.join(pod.file_name(&self.cluster)))
            .collect();
        if !manifest.is_stand_in() && !pods.iter().any(|pod| pod.exists()) {
            say!("kubeadm's own pod runs etcd on this node already.");
            return Ok(());
        }
        let data = manifest.data_dir().ok_or_else(|| LocalError::NotOnNode(file.clone()))?;
        if !data.join("member/wal").is_dir() {
            return Err(LocalError::NoData(data));
        }
        // The flag comes first, or the agent would undo the rest. A failure to write it is only a
        // warning, because a full disk must not block the release.
        let flag = paths.released_flag();
        if let Err(error) = files::write_text(&flag, b"") {
            errln!("Warning: {}: {error}; the agent may adopt this node again", flag.display());
        }
        if manifest.is_stand_in() {
            kubeadm::restore_original(&file, &manifest, &paths).map_err(of_manifest)?;
        }
        say!(
            "kubeadm's manifest is back. Waiting for its etcd, which takes up to 2 min without an \
             API. If you interrupt this command, run it again."
        );
        // The pods go last. Without an API, each attempt to delete their mirror pods blocks the
        // kubelet's main loop for 34 s, and it would not start kubeadm's pod for many minutes.
        let started = wait_for_kubeadms_etcd(&paths, &manifest).await;
        if Manifest::read(&file).map_err(of_manifest)?.is_none_or(|now| now.is_stand_in()) {
            return Err(LocalError::Changed(file));
        }
        for pod in pods {
            let removed = files::remove_if_there(&pod).and_then(|_| files::sync_parent(&pod));
            removed.map_err(|error| LocalError::File(pod, error))?;
        }
        match started {
            Ok(()) => say!("kubeadm's pod runs etcd."),
            Err(cause) => errln!(
                "Warning: kubeadm's etcd was not seen to start: {cause}. Without an API the \
                 kubelet may need several minutes; etcd's log is in /var/log/pods."
            ),
        }
        say!("Once the API is up, run `etcd-operator release` for the rest.");
        Ok(())
    }
}

/// Waits until the keeper has given the member up and another etcd has opened the peer port.
/// That etcd need not be ready, because the other members may be down.
async fn wait_for_kubeadms_etcd(paths: &Paths, manifest: &Manifest) -> Result<(), &'static str> {
    let peer = manifest.arguments().peer().ok_or("etcd.yaml has no peer URL with an IP address")?;
    timeout(KEEPER_TIMEOUT, until_keeper_is_idle(paths))
        .await
        .or(Err("the keeper did not respond"))?;
    timeout(START_TIMEOUT, until_open(peer)).await.or(Err("its peer port did not stay open"))
}

async fn until_keeper_is_idle(paths: &Paths) {
    let is_idle = |state: Option<State>| {
        state.and_then(|state| state.kubeadm).is_none_or(|kubeadm| !kubeadm.holds)
    };
    while !files::read(&paths.state()).is_ok_and(is_idle) {
        sleep(POLL).await;
    }
}

async fn until_open(address: SocketAddr) {
    let mut closed_at = Instant::now();
    while closed_at.elapsed() < OPEN_FOR {
        sleep(POLL).await;
        if TcpStream::connect(address).await.is_err() {
            closed_at = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn a_release_removes_the_temporary_pods_of_its_cluster_only() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        fs::create_dir_all(root.join("data/member/wal")).unwrap();
        fs::create_dir_all(root.join("namespace/own")).unwrap();
        // Without an IP address in the peer URL, the release does not wait for an etcd.
        let manifest = include_str!("../../../../tests/fixtures/kubeadm/etcd.yaml")
            .replace("10.0.0.1", "cp1")
            .replace("/var/lib/etcd", root.join("data").to_str().unwrap());
        fs::write(root.join(MANIFEST), manifest).unwrap();
        let pods = ["drill-etcd-own.yaml", "proof-etcd-own.yaml", "drill-etcd-other.yaml"];
        for pod in pods {
            fs::write(root.join(pod), "{}").unwrap();
        }
        let args = LocalArgs {
            cluster: "own".into(),
            namespace: "namespace".into(),
            static_pod_path: root.to_owned(),
            operator_root: root.to_owned(),
        };
        let of_boot = args.paths().api_server_pki();
        fs::create_dir(&of_boot).unwrap();
        assert!(matches!(args.release().await, Err(LocalError::Pivoted)));
        fs::remove_dir(of_boot).unwrap();
        args.release().await.unwrap();
        let left = Vec::from_iter(pods.into_iter().filter(|pod| root.join(pod).exists()));
        assert_eq!(left, ["drill-etcd-other.yaml"]);
        assert!(root.join(MANIFEST).exists());
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_wait_names_its_cause() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::of(dir.path().to_owned(), PathBuf::new());
        let cause = async |peer: &str| {
            let flag = "--initial-advertise-peer-urls=";
            let text = include_str!("../../../../tests/fixtures/kubeadm/etcd.yaml");
            let (_, old) = text.lines().find_map(|line| line.split_once(flag)).unwrap();
            let manifest = Manifest::parse(text.replace(old, &format!("https://{peer}"))).unwrap();
            wait_for_kubeadms_etcd(&paths, &manifest).await.unwrap_err()
        };
        // The port is bound and does not listen, so connections are refused.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let closed = socket.local_addr().unwrap().to_string();

        assert!(cause("cp1:2380").await.contains("no peer URL"));
        assert!(cause(&closed).await.contains("peer port"));
        let mut state = State::default();
        state.kubeadm.get_or_insert_default().holds = true;
        files::write(&paths.state(), &state).unwrap();
        assert!(cause(&closed).await.contains("keeper"));
    }
}
