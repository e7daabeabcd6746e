//! A bed whose cluster is made by the real `kubeadm init` and `kubeadm join`.

mod config;
pub(crate) mod release;

use std::fs;
use std::path::Path;
use std::time::Duration;

use crate::bed::Bed;
use crate::cmd::{progress, wait_for};
use crate::error::{At, Result};
use crate::layout::{Node, Secrets, write};
use crate::{binaries, images, node};

/// The scripts that stand in for systemd, by their paths on a node.
pub(crate) const SCRIPTS: [(&str, &str); 2] = [
    ("usr/bin/systemctl", include_str!("systemctl.sh")),
    ("usr/bin/kubelet-service", include_str!("kubelet.sh")),
];
/// kubeadm's configuration on a node's disk. `kubeadm reset` leaves it there.
const CONFIG: &str = "etc/kubernetes/kubeadm.yaml";
const KUBEADM: &str = "/usr/local/bin/kubeadm";
/// Calls the CRI with an empty gRPC message. containerd opens its socket before that service is
/// initialized, and until then responds without a body.
const CRI_SERVES: &str = "head -c 5 /dev/zero | curl -sS --noproxy '*' --max-time 30 \
    --http2-prior-knowledge --unix-socket /run/containerd/containerd.sock \
    -H content-type:application/grpc --data-binary @- \
    http://localhost/runtime.v1.RuntimeService/Version | grep -qa containerd";
const BOOT_LIMIT: Duration = Duration::from_secs(600);

impl Bed {
    /// Switches the blank machines on, and runs `kubeadm init` on the first, and `kubeadm join` on the others.
    pub fn create_with_kubeadm(&self) -> Result<()> {
        if self.options().secrets == Secrets::Encrypted {
            self.write_encryption_keys(1)?;
        }
        let nodes = self.options().machines();
        self.start(&nodes)?;
        let Some((first, others)) = nodes.split_first() else { return Ok(()) };
        self.kubeadm_init(first)?;
        others.iter().try_for_each(|node| self.kubeadm_join(node))
    }

    /// Switches all machines on. Each has the whole configuration of `kubeadm init`.
    pub(crate) fn start_all_blank(&self) -> Result<()> {
        let nodes = self.options().machines();
        self.start(&nodes)?;
        nodes.iter().try_for_each(|node| {
            self.write_cluster_config(node)?;
            self.wait_for_images(node)
        })
    }

    /// After `etcd-operator boot` and `kubeadm init` on this node, copies the credentials to the host
    /// and to each node's kube-proxy.
    pub fn take_credentials_of_boot(&self, first: &Node) -> Result<()> {
        let of_api_server = "var/lib/etcd-operator/kube-system/kube-etcd/api-server";
        copy(&self.layout.disk(first, "etc/kubernetes/admin.conf"), &self.layout.kubeconfig())?;
        copy(
            &self.layout.disk(first, "etc/kubernetes/pki/ca.crt"),
            &self.layout.path("pki/ca.crt"),
        )?;
        for (from, to) in [
            ("ca.crt", "pki/etcd-ca.crt"),
            ("client.crt", "pki/etcd-client.crt"),
            ("client.key", "pki/etcd-client.key"),
        ] {
            copy(&self.layout.disk(first, of_api_server).join(from), &self.layout.path(to))?;
        }
        self.options().machines().iter().try_for_each(|node| self.authorize_kube_proxy(node))
    }

    /// Runs kubeadm on a node and returns its standard output.
    pub fn kubeadm(&self, node: &Node, args: &[&str]) -> Result<String> {
        wait_for_runtime(node)?;
        node::exec(node, &[&[KUBEADM], args].concat())
    }

    /// Creates a cluster on this node, and copies its credentials to the host.
    pub fn kubeadm_init(&self, node: &Node) -> Result<()> {
        progress(format!("kubeadm init on {} ...", node.name));
        self.write_cluster_config(node)?;
        self.kubeadm(node, &["init", "--upload-certs", &format!("--config=/{CONFIG}")])?;
        copy(&self.layout.disk(node, "etc/kubernetes/admin.conf"), &self.layout.kubeconfig())?;
        let certificates = self.layout.disk(node, config::certificates_dir(self.options()));
        for (from, to) in [
            ("ca.crt", "pki/ca.crt"),
            ("etcd/ca.crt", "pki/etcd-ca.crt"),
            ("etcd/healthcheck-client.crt", "pki/etcd-client.crt"),
            ("etcd/healthcheck-client.key", "pki/etcd-client.key"),
        ] {
            copy(&certificates.join(from), &self.layout.path(to))?;
        }
        self.authorize_kube_proxy(node)
    }

    /// Writes the whole configuration of `kubeadm init` to a node's `kubeadm.yaml`.
    pub fn write_cluster_config(&self, node: &Node) -> Result<()> {
        let version = release::version(&self.layout.bin("kubeadm"))?;
        write(&self.layout.disk(node, CONFIG), config::init(node, self.options(), &version), 0o600)
    }

    /// Switches a blank machine on, and waits until it has its container runtime and its images.
    /// Its `kubeadm.yaml` describes only the node.
    pub fn start_blank(&self, node: &Node) -> Result<()> {
        write(&self.layout.disk(node, CONFIG), config::node_settings(node, self.options()), 0o600)?;
        self.authorize_kube_proxy(node)?;
        self.start(std::slice::from_ref(node))?;
        self.wait_for_images(node)
    }

    fn wait_for_images(&self, node: &Node) -> Result<()> {
        wait_for_runtime(node)?;
        // The node's init creates this log after it has imported the images.
        let log = self.layout.disk(node, "var/log/kubelet.log");
        wait_for("the node's images", BOOT_LIMIT, "its var/log/init.log", || {
            fs::metadata(&log).map(drop).map_err(|error| error.to_string())
        })
    }

    /// Runs a `kubeadm join …` that a command has printed, without the checks that no bed passes.
    pub fn run_join_command(&self, node: &Node, command: &str) -> Result<()> {
        progress(format!("{command} on {} ...", node.name));
        let ignored = config::IGNORED_CHECKS.join(",");
        let line = format!("{command} --ignore-preflight-errors={ignored}");
        node::exec(node, &["sh", "-c", &line]).map(drop)
    }

    /// Joins this node to the cluster, and unless it is the worker, to the control plane.
    pub fn kubeadm_join(&self, node: &Node) -> Result<()> {
        progress(format!("kubeadm join on {} ...", node.name));
        write(&self.layout.disk(node, CONFIG), config::join(node, self.options()), 0o600)?;
        self.kubeadm(node, &["join", &format!("--config=/{CONFIG}")])?;
        self.authorize_kube_proxy(node)
    }

    /// Installs the packages of another Kubernetes version, and its images on the nodes that are
    /// on. Each kubelet keeps its version until it restarts. Returns the version, such as
    /// `v1.34.3`.
    pub fn install_packages(&self, kubernetes: &str) -> Result<String> {
        let options = crate::Options { kubernetes: kubernetes.into(), ..self.options().clone() };
        let programs = binaries::build(&self.layout, &options)?;
        for archive in images::base_archives(&self.layout, &programs)? {
            self.import(&archive)?;
        }
        release::version(&self.layout.bin("kubeadm"))
    }

    /// The bed's kube-proxy is a service of the node, so it has no service account.
    fn authorize_kube_proxy(&self, node: &Node) -> Result<()> {
        copy(&self.layout.kubeconfig(), &self.layout.disk(node, "etc/kubernetes/kube-proxy.conf"))
    }

    /// Empties etcd's data directory. The rest of the disk stays, because it holds the kubelet's
    /// credentials.
    pub(crate) fn wipe_etcd_data(&self, node: &Node) -> Result<()> {
        node::power_cut(node)?;
        let data = self.layout.disk(node, "var/lib/etcd");
        fs::remove_dir_all(&data).and_then(|()| fs::create_dir(&data)).at(&data)
    }
}

/// A node may have just been switched on, and kubeadm does not wait for its container runtime.
fn wait_for_runtime(node: &Node) -> Result<()> {
    wait_for("the node's containerd", BOOT_LIMIT, "its var/log/containerd.log", || {
        node::exec(node, &["sh", "-c", &format!("test -x {KUBEADM} && {CRI_SERVES}")])
            .map(drop)
            .map_err(|error| error.to_string())
    })
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    write(to, fs::read(from).at(from)?, 0o600)
}
