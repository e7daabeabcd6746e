//! What `kubeadm reset` leaves on a node's disk.

use std::process::Command;

use etcd_operator_bed::layout::Node;

use super::page::Admin;
use crate::support::on_node::OPERATOR;
use crate::support::text_of;

/// A key in PEM format, also within a database or a line of JSON. Programs have only its first line.
const PRIVATE_KEY: &str = r"-----BEGIN [A-Z ]*PRIVATE KEY-----(\s|\\n)+[A-Za-z0-9+/]{40}";
/// The kubelet's keys are from Kubernetes' CA.
const OF_KUBELET: &str = "/var/lib/kubelet/pki/";

/// Searches the disk of a node that was reset, except for its container images. A key without its
/// certificate does not show who accepts it, so each key but the kubelet's counts as one for etcd.
#[track_caller]
pub fn assert_no_key_for_etcd(admin: &Admin, node: &Node) {
    let disk = admin.fixture.bed.layout.disk(node, "");
    assert!(disk.join(OPERATOR).is_dir(), "the operator has never been on {}", node.name);
    let mut grep = Command::new("grep");
    grep.args(["--recursive", "--files-with-matches", "--text", "--null-data", "--perl-regexp"]);
    grep.args(["--exclude-dir=containerd", "--exclude=*.img", "--regexp", PRIVATE_KEY]).arg(&disk);
    // With loop disks these are links, which grep follows only on its command line.
    let mounts = ["var/lib", "etc/kubernetes"].map(|dir| disk.join(dir));
    grep.args(mounts.iter().filter(|dir| dir.is_symlink()));
    let output = grep.env("LC_ALL", "C").output().unwrap();
    assert!(matches!(output.status.code(), Some(0 | 1)), "{}", text_of(&output));
    let files = String::from_utf8(output.stdout).unwrap();
    let keys = Vec::from_iter(files.lines().filter(|file| !file.contains(OF_KUBELET)));
    assert!(keys.is_empty(), "the reset of {} has left private keys: {keys:#?}", node.name);
}
