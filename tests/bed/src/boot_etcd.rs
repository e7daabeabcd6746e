//! Boot etcd as `etcd-operator boot` writes it.

use std::fs;
use std::process::Command;

use serde_json::Value;

use crate::error::{At, Error, Result};
use crate::family::Network;
use crate::layout::{ETCD_REPOSITORY, Layout, Node, Options, write};
use crate::{binaries, config};

/// Its manifest on a node's disk.
pub(crate) const MANIFEST: &str = "etc/kubernetes/manifests/boot-etcd.yaml";
const PAIR: [&str; 2] =
    ["etc/kubernetes/pki/etcd/boot-etcd.crt", "etc/kubernetes/pki/etcd/boot-etcd.key"];

/// Puts the manifest and the certificate on the disk of a node that is off. The command writes to
/// another directory, because a bed may have no relay, or that of an earlier release.
pub(crate) fn write_files(layout: &Layout, options: &Options, node: &Node) -> Result<()> {
    let root = layout.path("boot-files");
    let _ = fs::remove_dir_all(&root);
    let mut boot = Command::new(binaries::of_this_build("etcd-operator")?);
    boot.args(["boot", "--node", &node.name, "--apiserver-advertise-address", &node.ip()]);
    boot.args(["--service-cidr", &options.family.list(Network::services)]);
    boot.args(["--etcd-repository", ETCD_REPOSITORY, "--etcd-version", options.etcd_version()]);
    boot.arg("--ca-cert").arg(layout.path("pki/etcd-ca.crt"));
    boot.arg("--ca-key").arg(layout.path("pki/etcd-ca.key"));
    let output = boot.arg("--host-root").arg(&root).output().at(&root)?;
    if !output.status.success() {
        return Err(Error::State(String::from_utf8_lossy(&output.stderr).into_owned()));
    }

    let read = |file: &str| fs::read(root.join(file)).at(&root.join(file));
    for file in PAIR {
        write(&layout.disk(node, file), read(file)?, 0o600)?;
    }
    let mut pod: Value = serde_json::from_slice(&read(MANIFEST)?)
        .map_err(|source| Error::Json { what: MANIFEST.into(), source })?;
    let command = pod.pointer_mut("/spec/containers/0/command").and_then(Value::as_array_mut);
    if let Some(command) = command.filter(|_| options.one_learner) {
        command
            .retain(|flag| !flag.as_str().is_some_and(|flag| flag.starts_with("--max-learners")));
    }
    write(&layout.disk(node, MANIFEST), config::pretty(&pod), 0o600)?;
    let data_dir = layout.disk(node, "var/lib/etcd-boot");
    fs::create_dir_all(&data_dir).at(&data_dir)?;
    fs::remove_dir_all(&root).at(&root)
}
