//! What an installation for a kubeadm cluster adds: the agent mounts the directories of kubeadm's
//! members. The nodes may differ, as after a restore on one of them. All agents belong to one
//! DaemonSet, so each mounts the directories of all nodes.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use etcd_operator_command::mode::Mode;
use etcd_operator_node::kubeadm::Member;
use etcd_operator_types::json::{items, optional_text, set, text};
use serde_json::{Value, json};

use super::names::{MOUNTS, VOLUMES};

/// The names of the agent's volumes start with these.
const KUBEADM_PKI: &str = "kubeadm-pki";
const KUBEADM_DATA: &str = "kubeadm-data";

/// The directories with the certificates and the data of kubeadm's members.
#[derive(Clone, Debug, Default)]
pub(crate) struct KubeadmDirs {
    pki: BTreeSet<PathBuf>,
    data: BTreeSet<PathBuf>,
}

impl KubeadmDirs {
    pub(crate) fn of(members: &[Member]) -> Self {
        Self {
            pki: members
                .iter()
                .flat_map(|member| member.certificates.dirs())
                .map(Path::to_owned)
                .collect(),
            data: members.iter().map(|member| member.data_dir.clone()).collect(),
        }
    }

    /// The mode of the cluster that an installation with these directories is for.
    pub(crate) fn mode(&self) -> Mode {
        if self.pki.is_empty() { Mode::PIVOTED } else { Mode::ADOPTED }
    }

    /// Adds the directories that the installed agent mounts.
    pub(crate) fn with_mounts_of(&self, agent: Option<&Value>) -> Self {
        let mut all = self.clone();
        for (prefix, dirs) in [(KUBEADM_PKI, &mut all.pki), (KUBEADM_DATA, &mut all.data)] {
            let volumes = agent.iter().flat_map(|agent| items(agent, VOLUMES));
            let own = volumes.filter(|volume| text(volume, "/name").starts_with(prefix));
            dirs.extend(
                own.filter_map(|volume| optional_text(volume, "/hostPath/path")).map(PathBuf::from),
            );
        }
        all
    }

    /// Mounts the directories that the agent does not see yet.
    pub(crate) fn mount(&self, agent: &mut Value) {
        let mut volumes = items(agent, VOLUMES).to_vec();
        let mut mounts = items(agent, MOUNTS).to_vec();
        for (prefix, dirs) in [(KUBEADM_DATA, &self.data), (KUBEADM_PKI, &self.pki)] {
            let mut name = prefix.to_owned();
            for dir in dirs {
                let contains_dir = |mount: &Value| {
                    optional_text(mount, "/mountPath").is_some_and(|path| dir.starts_with(path))
                };
                // The first volume of certificates also marks the installation as one for kubeadm.
                if name != KUBEADM_PKI && mounts.iter().any(contains_dir) {
                    continue;
                }
                let host = json!({"path": dir, "type": "DirectoryOrCreate"});
                volumes.push(json!({"name": name, "hostPath": host}));
                mounts.push(match prefix {
                    KUBEADM_PKI => json!({"name": name, "mountPath": dir, "readOnly": true}),
                    _ => json!({"name": name, "mountPath": dir, "mountPropagation": "HostToContainer"}),
                });
                name = format!("{prefix}-{}", volumes.len());
            }
        }
        set(agent, VOLUMES, volumes);
        set(agent, MOUNTS, mounts);
    }
}

/// Whether a keeper with this command may keep its data below the data root.
pub(crate) fn uses_data_root(command: &[&str]) -> bool {
    !command.iter().any(|word| word.split('=').next() == Some("--kubeadm-manifest"))
}

#[cfg(test)]
mod tests {
    use etcd_operator_node::kubeadm::Manifest;

    use super::*;
    use crate::manifests;

    const MANIFEST: &str = include_str!("../../../tests/fixtures/kubeadm/etcd.yaml");

    #[test]
    fn every_nodes_directories_are_mounted_once_and_stay_through_an_upgrade() {
        let member =
            |(from, to)| Manifest::parse(MANIFEST.replace(from, to)).unwrap().member().unwrap();
        let members = [
            ("path: /var/lib/etcd", "path: /restored"),
            ("path: /var/lib/etcd", "path: /var/lib/etcd/new"),
            ("path: /etc/kubernetes/pki/etcd", "path: /srv/pki"),
        ];
        let plain = manifests::workloads("kube-system").unwrap().pop().unwrap();
        let mut adopted = plain.clone();
        let mut upgraded = plain.clone();
        KubeadmDirs::of(&members.map(member)).mount(&mut adopted);
        let added = items(&adopted, MOUNTS).iter().skip(items(&plain, MOUNTS).len());
        let added = Vec::from_iter(
            added.map(|mount| (text(mount, "/mountPath"), mount["readOnly"] == true)),
        );
        assert_eq!(
            added,
            [("/restored", false), ("/etc/kubernetes/pki/etcd", true), ("/srv/pki", true)]
        );
        KubeadmDirs::default().with_mounts_of(Some(&adopted)).mount(&mut upgraded);
        assert_eq!(upgraded, adopted);
    }
}
