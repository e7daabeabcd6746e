//! Rehearses a takeover while kubeadm's pod still runs the member: a client with the API server's
//! own credentials is served through the relay.
//!
//! That client runs in a static pod with the API server's volumes, so it sees the same files, and
//! the agent needs no access to them.

mod client;

use std::path::{Path, PathBuf};

pub use client::{RehearsalArgs, rehearse};
use etcd_operator_node::contract::Paths;
use k8s_openapi::api::core::v1::{Volume, VolumeMount};
use serde::{Deserialize, Serialize};

use super::Supported;
use super::api_server::{ApiServer, ApiServerError};
use crate::args::{AgentArgs, agent_dir};
use crate::host::{files, helper_pod, static_pods};
use crate::problem::{Problem, ProblemReason};

/// The API server's flags that the pod gets too.
const FILES: [&str; 3] = ["etcd-cafile", "etcd-certfile", "etcd-keyfile"];

/// `agent/rehearsal.json`, which the pod writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Report {
    /// What would make the takeover fail, each with the way out.
    pub(super) findings: Vec<String>,
    /// How long this machine needs to open all the API server's connections again.
    pub(super) reconnect_seconds: u64,
}

fn report_file(paths: &Paths) -> PathBuf {
    agent_dir(paths).join("rehearsal.json")
}

fn pod_name(cluster: &str) -> String {
    format!("rehearsal-etcd-{cluster}")
}

/// Starts the rehearsal for this member, or removes the pod and its report if there is none.
pub(super) fn apply(
    args: &AgentArgs,
    cluster: &str,
    found: Option<&Supported>,
) -> Result<(), Problem> {
    let manifest = args.static_pods().join(format!("{}.yaml", pod_name(cluster)));
    let report = report_file(&args.paths(cluster));
    let rendered = found.map(|found| render(args, cluster, found)).transpose();
    let text = rendered.as_ref().ok().and_then(Option::as_deref).map(str::as_bytes);
    // A report counts only for the pod that wrote it, which may have done so while it stopped.
    if text.is_none() || files::read(&manifest)?.as_deref() != text {
        files::remove(&report)?;
    }
    match text {
        Some(text) => files::write_if_changed(&manifest, text, files::SECRET)?,
        None => files::remove(&manifest)?,
    };
    rendered.map(drop)
}

/// The report, once the pod has written one.
pub(super) fn report(paths: &Paths) -> Option<Report> {
    files::read_json(&report_file(paths)).ok().flatten()
}

fn render(args: &AgentArgs, cluster: &str, found: &Supported) -> Result<String, Problem> {
    let problem = |error: ApiServerError| Problem::new(ProblemReason::NodeFiles, error.to_string());
    let server = ApiServer::read(args).map_err(problem)?;
    let mut flags = vec![
        "rehearse".to_owned(),
        format!("--dir={}", args.node_paths(cluster).dir.display()),
        format!("--member={}", found.member.client),
    ];
    let loopback = found.member.loopback;
    flags.extend(server.uses_only(loopback).then(|| format!("--loopback={loopback}")));
    let mut used = Vec::new();
    for flag in FILES {
        let file = server.file(flag).map_err(problem)?;
        flags.push(format!("--{flag}={}", file.display()));
        used.push(file);
    }
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    // The relay's binary is the agent's by the time of a takeover.
    let (name, image) = (pod_name(cluster), found.manifest.image());
    let mut pod = helper_pod::pod(args, cluster, &name, image, "bin/relay", &flags);
    let spec = pod.spec.get_or_insert_default();
    for (volume, mount) in volumes_with(&server, &used) {
        let mounts = spec.containers.iter_mut().map(|it| it.volume_mounts.get_or_insert_default());
        for mounts in mounts {
            // A path cannot be mounted twice, and the API server's view is the one to rehearse.
            mounts.retain(|other| Path::new(&other.mount_path) != Path::new(&mount.mount_path));
            mounts.push(mount.clone());
        }
        spec.volumes.get_or_insert_default().push(volume);
    }
    static_pods::encode(&pod)
}

/// The API server's volumes that hold these files, read-only and under names of their own.
fn volumes_with(server: &ApiServer, files: &[&Path]) -> Vec<(Volume, VolumeMount)> {
    let (volumes, mounts) =
        (server.manifest.field("/spec/volumes"), server.manifest.of_container("volumeMounts"));
    let volumes = volumes.and_then(|it| Vec::<Volume>::deserialize(it).ok()).unwrap_or_default();
    let mut mounts =
        mounts.and_then(|it| Vec::<VolumeMount>::deserialize(it).ok()).unwrap_or_default();
    mounts.retain(|mount| files.iter().any(|file| file.starts_with(&mount.mount_path)));
    let pair = |(number, mount): (usize, VolumeMount)| {
        let volume = volumes.iter().find(|volume| volume.name == mount.name)?.clone();
        let name = format!("api-server-{number}");
        let mount = VolumeMount { name: name.clone(), read_only: Some(true), ..mount };
        Some((Volume { name, ..volume }, mount))
    };
    mounts.into_iter().enumerate().filter_map(pair).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use etcd_operator_node::kubeadm::Manifest;

    use super::*;
    use crate::testing;

    const API_SERVER: &str = "
spec:
  containers:
  - command: [kube-apiserver, --etcd-servers=https://localhost:2379, --etcd-cafile=/pki/etcd/ca.crt,
      --etcd-certfile=/pki/client.crt, --etcd-keyfile=/pki/client.key]
    volumeMounts: [{name: operator, mountPath: /pki}, {name: audit, mountPath: /audit}]
  volumes: [{name: operator, hostPath: {path: /srv/pki}}, {name: audit, hostPath: {path: /log}}]
";

    #[test]
    fn the_pod_sees_the_api_servers_files_and_a_report_does_not_outlive_it() {
        let root = tempfile::tempdir().unwrap();
        let args = testing::node(root.path());
        let stock = include_str!("../../../../tests/fixtures/kubeadm/etcd.yaml");
        let manifest = Manifest::parse(stock.into()).unwrap();
        let found = Supported { member: manifest.member().unwrap(), manifest };
        let (paths, pods) = (args.paths("c"), args.static_pods());
        let rehearse_with = |api_server: &str| {
            fs::write(pods.join("kube-apiserver.yaml"), api_server).unwrap();
            apply(&args, "c", Some(&found))?;
            Ok::<_, Problem>(fs::read_to_string(pods.join("rehearsal-etcd-c.yaml")).unwrap())
        };

        let pod = rehearse_with(API_SERVER).unwrap();
        assert!(pod.contains("--etcd-certfile=/pki/client.crt") && pod.contains("--loopback="));
        assert!(pod.contains("/srv/pki") && !pod.contains("/audit"), "{pod}");

        fs::create_dir_all(agent_dir(&paths)).unwrap();
        fs::write(report_file(&paths), "{}").unwrap();
        rehearse_with(API_SERVER).unwrap();
        assert!(report(&paths).is_some());
        let bypassing = rehearse_with(&API_SERVER.replace("localhost", "10.0.0.1")).unwrap();
        assert!(!bypassing.contains("--loopback=") && report(&paths).is_none());

        let problem = rehearse_with(&API_SERVER.replace("--etcd-keyfile", "--other")).unwrap_err();
        assert!(problem.message.contains("--etcd-keyfile"), "{}", problem.message);
        assert!(!pods.join("rehearsal-etcd-c.yaml").exists());
    }
}
