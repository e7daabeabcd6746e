//! Rehearses a takeover while kubeadm's pod still runs the member: a client with the API server's
//! own credentials is served through the relay.
//!
//! That client runs in a static pod with the API server's volumes, so it sees the same files, and
//! the agent needs no access to them.

mod client;

use std::path::{Path, PathBuf};

pub use client::{RehearsalArgs, rehearse};
use etcd_operator_node::contract::{Paths, StaticPod};
use etcd_operator_node::kubeadm::Member;
use k8s_openapi::api::core::v1::{Pod, Volume, VolumeMount};
use serde::{Deserialize, Serialize};

use super::KubeadmEtcd;
use super::api_server::{ApiServer, ApiServerError};
use crate::agent::Agent;
use crate::args::{AgentArgs, agent_dir};
use crate::host::kubeadm::parse_or_default;
use crate::host::{files, helper_pod, processes};
use crate::problem::Problem;

/// The API server's flags that the pod gets too.
const TLS_FLAGS: [&str; 3] = ["etcd-cafile", "etcd-certfile", "etcd-keyfile"];

/// `agent/rehearsal.json`, which the pod writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Report {
    /// What would make the takeover fail, each with its remedy.
    pub(super) findings: Vec<String>,
    /// How long this machine needs to open all the API server's connections again.
    pub(super) reconnect_seconds: u64,
}

fn report_file(paths: &Paths) -> PathBuf {
    agent_dir(paths).join("rehearsal.json")
}

/// Starts the rehearsal for this member, or removes the pod and its report if there is none.
pub(super) fn apply(
    args: &AgentArgs,
    cluster: &str,
    found: Option<&KubeadmEtcd>,
) -> Result<(), Problem> {
    let manifest = args.static_pods().join(StaticPod::Rehearsal.file_name(cluster));
    let report = report_file(&args.paths(cluster));
    // If the pod cannot be built, the previous one is removed.
    let pod = found.map(|found| pod(args, cluster, found)).transpose();
    helper_pod::apply(&manifest, &report, pod.as_ref().ok().and_then(Option::as_ref))?;
    pod.map(drop).map_err(|error| Problem::node_files(error.to_string()))
}

/// The report, once the pod has written one.
pub(super) fn report(paths: &Paths) -> Option<Report> {
    files::read_json(&report_file(paths)).ok().flatten()
}

/// The finding if the agent could not stop kubeadm's etcd. The agent tries this itself, because the
/// answer depends on its own security profile.
pub(super) fn denied_signal(agent: &Agent, member: &Member) -> Option<String> {
    let pids = processes::boot_etcds(&agent.args.proc, member.client);
    let error = pids.into_iter().find_map(|pid| agent.host.may_signal(pid).err())?;
    Some(format!(
        "the agent may not signal kubeadm's etcd, and so could not stop it: {error}. AppArmor and \
         SELinux deny that if etcd's container is privileged; give the agent the AppArmor profile \
         Unconfined or the SELinux type spc_t (see AdoptionRefused in docs/runbooks/reasons.md)"
    ))
}

fn pod(args: &AgentArgs, cluster: &str, found: &KubeadmEtcd) -> Result<Pod, ApiServerError> {
    let server = ApiServer::read(args)?;
    let mut flags = vec![
        "rehearse".to_owned(),
        format!("--dir={}", args.node_paths(cluster).dir.display()),
        format!("--member={}", found.member.client),
    ];
    let loopback = found.member.loopback;
    flags.extend(server.uses_only(loopback).then(|| format!("--loopback={loopback}")));
    let mut used = Vec::new();
    for flag in TLS_FLAGS {
        let file = server.file(flag)?;
        flags.push(format!("--{flag}={}", file.display()));
        used.push(file);
    }
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    // The pod runs the relay's binary, which is upgraded to the agent's before any takeover.
    let name = StaticPod::Rehearsal.name(cluster);
    let image = found.manifest.image();
    let mut pod = helper_pod::pod(args, cluster, &name, image, "bin/relay", &flags);
    let spec = pod.spec.get_or_insert_default();
    for (volume, mount) in volumes_with(&server, &used) {
        for container in &mut spec.containers {
            let mounts = container.volume_mounts.get_or_insert_default();
            // A path cannot be mounted twice, and the API server's view is the one to rehearse.
            mounts.retain(|other| Path::new(&other.mount_path) != Path::new(&mount.mount_path));
            mounts.push(mount.clone());
        }
        spec.volumes.get_or_insert_default().push(volume);
    }
    Ok(pod)
}

/// The API server's volumes that hold these files, read-only and under names of their own.
fn volumes_with(server: &ApiServer, files: &[&Path]) -> Vec<(Volume, VolumeMount)> {
    let volumes: Vec<Volume> = parse_or_default(server.manifest.field("/spec/volumes"));
    let mut mounts: Vec<VolumeMount> =
        parse_or_default(server.manifest.of_container("volumeMounts"));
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
        let original = include_str!("../../../../../tests/fixtures/kubeadm/etcd.yaml");
        let manifest = Manifest::parse(original.into()).unwrap();
        let found = KubeadmEtcd { member: manifest.member().unwrap(), manifest };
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
