//! `support-bundle`: collects diagnostics. No Secret is read, and fields that might hold one are
//! omitted.
//!
//! Each kind of object and each log becomes a file of a tar archive. Whatever cannot be read is listed
//! in `left-out.txt`, because a bundle is needed most when parts of the cluster are down.

use std::fmt::Display;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use etcd_operator_api::{EtcdBackup, EtcdCluster, EtcdMember, EtcdRestore};
use etcd_operator_client::clock;
use etcd_operator_command::output::{errln, say};
use etcd_operator_etcd::yaml;
use etcd_operator_types::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Event, Pod};
use kube::ResourceExt;
use kube::api::{ListParams, LogParams};
use serde::Serialize;

use super::error::KubectlError;
use super::session::{Session, cluster_selector};
use super::status;
use super::verdict::Verdict;

/// How many of the last lines of each log are collected.
const LOG_TAIL_LINES: i64 = 20_000;
/// The timeout for reading one log.
const LOG_TIMEOUT: Duration = Duration::from_secs(120);
/// Only annotations with this prefix are kept. Tools store whole applied objects in others.
const OWN_ANNOTATIONS: &str = "etcd.database.coreos.com/";
/// Selects the pods of the controller, the agents and the quorum guards.
const OPERATOR_SELECTOR: &str = "app.kubernetes.io/name=etcd-operator";

#[derive(Args)]
pub(crate) struct SupportBundle {
    /// The file to create. It must not exist.
    #[arg(value_name = "FILE.tar")]
    file: PathBuf,
}

impl SupportBundle {
    pub(crate) async fn run(self, session: &Session) -> Result<Verdict, KubectlError> {
        let all = ListParams::default();
        // This comes first, so that no file is created if the API is unreachable.
        let clusters: Vec<EtcdCluster> = session.list(&all).await?;
        let cluster_names: Vec<String> = clusters.iter().map(ResourceExt::name_any).collect();
        let mut archive = Archive::create(self.file)?;
        archive.add_redacted(
            "etcdclusters.yaml",
            Ok(clusters.into_iter().map(without_etcd_env).collect()),
        )?;
        let members = session.list::<EtcdMember>(&all).await;
        archive.add_redacted(
            "etcdmembers.yaml",
            members.map(|members| members.into_iter().map(without_backup_access).collect()),
        )?;
        archive.add_redacted("etcdbackups.yaml", session.list::<EtcdBackup>(&all).await)?;
        archive.add_redacted("etcdrestores.yaml", session.list::<EtcdRestore>(&all).await)?;
        archive.add("versions.txt", versions(session).await)?;
        archive.add("status.txt", status::text(session).await)?;

        let mut pods =
            list_pods(session, &all.clone().labels(OPERATOR_SELECTOR), "pods", &mut archive).await;
        if let Ok(cluster) = session.cluster().await.map(|cluster| cluster.name_any()) {
            note_other_clusters(&cluster_names, &cluster, &mut archive);
            let members =
                list_pods(session, &cluster_selector(&cluster), "members' pods", &mut archive)
                    .await;
            // The quorum guards match both selectors.
            pods.extend(members.into_iter().filter(|pod| !is_operator_pod(pod)));
            archive.add_redacted("endpoints.yaml", endpoints(session, &cluster).await)?;
        }
        archive.add_redacted("events.yaml", events(session, &pods).await)?;
        for pod in &pods {
            logs(session, pod, &mut archive).await?;
        }
        archive
            .add_redacted("pods.yaml", Ok(pods.into_iter().map(without_container_env).collect()))?;
        archive.finish()?;
        Ok(Verdict::Healthy)
    }
}

/// Only the selected cluster's pods and logs are collected.
fn note_other_clusters(all: &[String], selected: &str, archive: &mut Archive) {
    let others: Vec<&str> =
        all.iter().map(String::as_str).filter(|name| *name != selected).collect();
    if !others.is_empty() {
        let why = format!("those of {} need a bundle of their own (--cluster)", others.join(", "));
        archive.skip("pods and logs", &why);
    }
}

/// Lists pods. A failure is recorded in the archive under the name `what`.
async fn list_pods(
    session: &Session,
    selector: &ListParams,
    what: &str,
    archive: &mut Archive,
) -> Vec<Pod> {
    session.list(selector).await.inspect_err(|error| archive.skip(what, error)).unwrap_or_default()
}

async fn endpoints(session: &Session, cluster: &str) -> Result<Vec<ConfigMap>, KubectlError> {
    let map = session.api().get(&format!("{cluster}-endpoints")).await;
    Ok(vec![map.map_err(|error| session.explain("configmaps", error))?])
}

async fn events(session: &Session, pods: &[Pod]) -> Result<Vec<Event>, KubectlError> {
    let names: Vec<String> = pods.iter().map(ResourceExt::name_any).collect();
    let events: Vec<Event> = session.list(&ListParams::default()).await?;
    Ok(events.into_iter().filter(|event| is_relevant(event, &names)).collect())
}

/// Adds each container's log, and the previous one if the container was restarted.
async fn logs(session: &Session, pod: &Pod, archive: &mut Archive) -> Result<(), KubectlError> {
    let name = pod.name_any();
    for container in pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten())
    {
        let previous_flags =
            if container.restart_count > 0 { &[false, true][..] } else { &[false][..] };
        for previous in previous_flags.iter().copied() {
            let params = LogParams {
                container: Some(container.name.clone()),
                tail_lines: Some(LOG_TAIL_LINES),
                previous,
                timestamps: true,
                ..LogParams::default()
            };
            let text =
                match clock::within(LOG_TIMEOUT, session.api::<Pod>().logs(&name, &params)).await {
                    Some(text) => text.map_err(|error| session.explain("pods", error)),
                    None => Err(KubectlError::TimedOut(LOG_TIMEOUT)),
                };
            let suffix = if previous { ".previous" } else { "" };
            archive.add(&format!("logs/{name}.{}{suffix}.log", container.name), text)?;
        }
    }
    Ok(())
}

async fn versions(session: &Session) -> Result<String, KubectlError> {
    let api = session.client().apiserver_version().await;
    let api = api.map_err(|error| session.explain("version", error))?;
    Ok(format!("kubectl etcd {}\nKubernetes {}\n", env!("CARGO_PKG_VERSION"), api.git_version))
}

fn is_operator_pod(pod: &Pod) -> bool {
    pod.labels().get("app.kubernetes.io/name").is_some_and(|name| name == "etcd-operator")
}

/// Whether an Event is about one of the operator's kinds or of these pods. The namespace is shared
/// with other workloads.
fn is_relevant(event: &Event, pods: &[String]) -> bool {
    let about = &event.involved_object;
    about.kind.as_deref().is_some_and(|kind| kind.starts_with("Etcd"))
        || about.name.as_ref().is_some_and(|name| pods.contains(name))
}

/// Removes `spec.pod.etcdEnv`, which may hold credentials.
fn without_etcd_env(mut cluster: EtcdCluster) -> EtcdCluster {
    if let Some(pod) = &mut cluster.spec.pod {
        pod.etcd_env = None;
    }
    cluster
}

/// Removes the presigned URLs, which grant access to a backup, and the control plane's encrypted
/// keys.
fn without_backup_access(mut member: EtcdMember) -> EtcdMember {
    let spec = &mut member.spec;
    let remotes = [
        spec.restore.as_mut().and_then(|restore| restore.remote.as_mut()),
        spec.drill.as_mut().and_then(|drill| drill.remote.as_mut()),
    ];
    for remote in remotes.into_iter().flatten() {
        remote.url = "left out".into();
        remote.chain = None;
    }
    if let Some(keys) = member.status.as_mut().and_then(|status| status.keys.as_mut()) {
        keys.ciphertext.clear();
    }
    member
}

/// Removes the containers' environment variables, which may hold credentials.
fn without_container_env(mut pod: Pod) -> Pod {
    if let Some(spec) = &mut pod.spec {
        spec.containers
            .iter_mut()
            .chain(spec.init_containers.iter_mut().flatten())
            .for_each(|container| container.env = None);
        spec.ephemeral_containers = None;
    }
    pod
}

/// The tar file that is being written.
struct Archive {
    path: PathBuf,
    tar: tar::Builder<File>,
    created: Timestamp,
    /// The content of `left-out.txt`.
    skipped: String,
}

impl Archive {
    fn create(path: PathBuf) -> Result<Self, KubectlError> {
        let file = File::options().write(true).create_new(true).mode(0o600).open(&path);
        let file = file.map_err(|source| KubectlError::File { path: path.clone(), source })?;
        Ok(Self {
            path,
            tar: tar::Builder::new(file),
            created: clock::now(),
            skipped: String::new(),
        })
    }

    /// Records what could not be read. The rest of the bundle is still useful.
    fn skip(&mut self, what: &str, why: &impl Display) {
        errln!("skipped {what}: {why}");
        self.skipped.push_str(&format!("{what}: {why}\n"));
    }

    fn add(&mut self, name: &str, text: Result<String, KubectlError>) -> Result<(), KubectlError> {
        let Ok(text) = text.inspect_err(|error| self.skip(name, error)) else { return Ok(()) };
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Regular);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(text.len() as u64);
        header.set_mtime(self.created.since(Timestamp::EPOCH).as_secs());
        self.tar
            .append_data(&mut header, name, text.as_bytes())
            .map_err(|source| KubectlError::File { path: self.path.clone(), source })
    }

    /// Adds objects as YAML, without their field managers and the annotations of other tools.
    fn add_redacted<K: ResourceExt + Serialize>(
        &mut self,
        name: &str,
        objects: Result<Vec<K>, KubectlError>,
    ) -> Result<(), KubectlError> {
        let text = objects.and_then(|mut objects| {
            for object in &mut objects {
                object.managed_fields_mut().clear();
                object.annotations_mut().retain(|key, _| key.starts_with(OWN_ANNOTATIONS));
            }
            Ok(yaml::encode(&objects)?)
        });
        self.add(name, text)
    }

    fn finish(mut self) -> Result<(), KubectlError> {
        if !self.skipped.is_empty() {
            let skipped = std::mem::take(&mut self.skipped);
            self.add("left-out.txt", Ok(skipped))?;
        }
        self.tar
            .finish()
            .map_err(|source| KubectlError::File { path: self.path.clone(), source })?;
        say!(
            "Wrote {}. Review it before you share it: it contains node names, addresses and object \
             names.",
            self.path.display()
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn signed_urls_and_encrypted_keys_are_left_out() {
        let chain = json!({"snapshot": "PRIVATE", "changes": "PRIVATE"});
        let remote = json!({"url": "PRIVATE", "dbBytes": 1, "dbSha256": "0", "chain": chain});
        let request = json!({"id": "1", "path": "s3://b/p", "remote": remote});
        let spec = json!({
            "clusterName": "c", "nodeName": "cp1", "role": "Member",
            "restore": request, "drill": request,
        });
        let mut member = EtcdMember::new("c-cp1", serde_json::from_value(spec).unwrap());
        member.status.get_or_insert_default().keys.get_or_insert_default().ciphertext =
            "PRIVATE".into();
        assert_eq!(json!(member).to_string().matches("PRIVATE").count(), 7);

        let cleaned = json!(without_backup_access(member)).to_string();
        assert!(!cleaned.contains("PRIVATE") && cleaned.contains("s3://b/p"), "{cleaned}");
    }

    #[test]
    fn tar_reads_what_was_written() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("x.tar");
        // These exceed one block and the name field of a header.
        let long_text = "x".repeat(513);
        let long_name = format!("logs/{}.log", "n".repeat(120));
        let texts = [
            ("a.txt", "one\n"),
            ("logs/empty.log", ""),
            ("logs/long.log", &long_text),
            (&long_name, "two\n"),
        ];
        let mut archive = Archive::create(file.clone()).unwrap();
        for (name, text) in texts {
            archive.add(name, Ok(text.to_owned())).unwrap();
        }
        archive.finish().unwrap();
        let mut tar = std::process::Command::new("tar");
        let out = tar.arg("-xf").arg(&file).arg("-C").arg(dir.path()).output().unwrap();
        assert_eq!(
            (out.status.success(), String::from_utf8_lossy(&out.stderr).as_ref()),
            (true, "")
        );
        for (name, text) in texts {
            assert_eq!(std::fs::read_to_string(dir.path().join(name)).unwrap(), *text, "{name}");
        }
    }
}
