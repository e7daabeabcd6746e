//! What an administrator does for Kubernetes when a node gets another address or another name.
//! Nothing here touches etcd's files or the operator's.

use std::fs;

use crate::bed::Bed;
use crate::cmd::run;
use crate::error::{At, Result};
use crate::layout::{Installer, Node, write};
use crate::pki::{self, Authority, Subject};
use crate::{lb, node};

/// The file on a renamed node's disk that has its host name.
pub(crate) const HOST_NAME: &str = "etc/kubernetes/host-name";

/// The files that may have a node's address. On a kubeadm node, kind rewrites these and `etcd.yaml`.
const WITH_ADDRESS: [&str; 10] = [
    "etc/kubernetes/manifests/boot-kube-apiserver.yaml",
    "etc/kubernetes/manifests/kube-apiserver.yaml",
    "etc/kubernetes/manifests/kube-controller-manager.yaml",
    "etc/kubernetes/manifests/kube-scheduler.yaml",
    "etc/kubernetes/controller-manager.conf",
    "etc/kubernetes/scheduler.conf",
    "etc/kubernetes/kubelet.conf",
    "etc/kubernetes/kube-proxy.yaml",
    "etc/kubernetes/kubeadm.yaml",
    "var/lib/kubelet/kubeadm-flags.env",
];

impl Bed {
    /// Replaces a node's old address in the configuration of Kubernetes on all nodes, and in the load
    /// balancer. Kubelets that are running read it at their next start.
    pub fn replace_address(&self, old: &Node, moved: &Node) -> Result<()> {
        for node in self.options().all() {
            for file in WITH_ADDRESS {
                self.replace_word(&node, file, &old.ip(), &moved.ip())?;
            }
        }
        lb::follow(self.options(), moved)
    }

    /// Issues the certificates of Kubernetes for a running node's current address.
    pub fn renew_api_certificates(&self, node: &Node) -> Result<()> {
        if self.options().installer == Installer::Boot {
            return pki::create_for_node(&self.layout, self.options(), node);
        }
        for file in ["apiserver.crt", "apiserver.key"] {
            let path = self.layout.disk(node, "etc/kubernetes/pki").join(file);
            fs::remove_file(&path).at(&path)?;
        }
        let config = "--config=/etc/kubernetes/kubeadm.yaml";
        self.kubeadm(node, &["init", "phase", "certs", "apiserver", config]).map(drop)
    }

    /// Restarts a node, whose kubelet then registers a Node of this name. The bed goes on calling it
    /// by its first name.
    pub fn rename(&self, node: &Node, name: &str) -> Result<()> {
        self.issue_kubelet_credentials(node, name)?;
        node::power_cut(node)?;
        let file = self.layout.disk(node, HOST_NAME);
        let former = fs::read_to_string(&file).unwrap_or_else(|_| node.name.clone());
        self.replace_word(node, "etc/kubernetes/kube-proxy.yaml", &former, name)?;
        write(&file, name, 0o644)?;
        self.start(std::slice::from_ref(node))
    }

    fn issue_kubelet_credentials(&self, node: &Node, name: &str) -> Result<()> {
        let user = format!("system:node:{name}");
        if self.options().installer == Installer::Boot {
            let subject = Subject { name: &user, group: Some("system:nodes"), sans: &[] };
            let pki = self.layout.disk(node, "etc/kubernetes/pki");
            let authority = Authority::load(&self.layout.path("pki"), "ca")?;
            return authority.issue(&pki, "kubelet-client", &subject);
        }
        let script = format!(
            "cd /etc/kubernetes && rm -r kubelet.conf /var/lib/kubelet/pki && kubeadm init phase \
             kubeconfig kubelet --config=kubeadm.yaml --node-name={name}"
        );
        node::exec(node, &["bash", "-c", &script]).map(drop)
    }

    /// Replaces a word in a file on a node's disk, if that exists.
    pub fn replace_word(&self, node: &Node, file: &str, old: &str, new: &str) -> Result<()> {
        let path = self.layout.disk(node, file);
        if !path.exists() {
            return Ok(());
        }
        run(&["sed", "-i", &format!(r"s/\b{old}\b/{new}/g"), &path.to_string_lossy()]).map(drop)
    }
}
