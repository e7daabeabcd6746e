//! `support-bundle`: collects diagnostics. No Secret is read, and fields that might hold one are omitted.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use etcd_operator_api::{EtcdBackup, EtcdCluster, EtcdMember, EtcdRestore};
use k8s_openapi::api::core::v1::{ConfigMap, Event, Pod};
use kube::ResourceExt;
use kube::api::{ListParams, LogParams};
use serde::Serialize;

use super::api::{Failure, Here, of_cluster};
use super::{Verdict, screen, status, tar};
use crate::clock;
use crate::output::{errln, outln};

/// Of each log, from its end.
const LINES: i64 = 20_000;
/// One log.
const LOG_LIMIT: Duration = Duration::from_secs(120);
/// Tools keep in others all that was once applied.
const OWN_ANNOTATIONS: &str = "etcd.database.coreos.com/";
/// What the pods of controller, agents and guards have in common.
const OPERATOR: &str = "app.kubernetes.io/name=etcd-operator";

#[derive(Args)]
pub(super) struct Bundle {
    /// The file to create. It must not exist.
    #[arg(value_name = "FILE.tar")]
    file: PathBuf,
}

impl Bundle {
    pub(super) async fn run(self, here: &Here) -> Result<Verdict, Failure> {
        // With no API there is nothing to collect, and no file.
        let clusters: Vec<EtcdCluster> = here.list(&ListParams::default()).await?;
        let names: Vec<String> = clusters.iter().map(ResourceExt::name_any).collect();
        let mut archive = Archive::create(self.file)?;
        archive.yaml(
            "etcdclusters.yaml",
            Ok(clusters.into_iter().map(without_environment).collect()),
        )?;
        let members = here.list::<EtcdMember>(&ListParams::default()).await;
        archive.yaml(
            "etcdmembers.yaml",
            members.map(|all| all.into_iter().map(without_urls).collect()),
        )?;
        archive.yaml("etcdbackups.yaml", here.list::<EtcdBackup>(&ListParams::default()).await)?;
        archive
            .yaml("etcdrestores.yaml", here.list::<EtcdRestore>(&ListParams::default()).await)?;
        archive.add("versions.txt", versions(here).await)?;
        archive.add(
            "status.txt",
            status::look(here).await.map(|(seen, now_ms)| screen::screen(&seen, now_ms)),
        )?;

        let mut pods: Vec<Pod> = here
            .list(&ListParams::default().labels(OPERATOR))
            .await
            .or_else(|why| archive.lacks("pods", &why))?;
        if let Ok(cluster) = here.cluster().await.map(|cluster| cluster.name_any()) {
            let others: Vec<&str> =
                names.iter().map(String::as_str).filter(|name| *name != cluster).collect();
            if !others.is_empty() {
                let why = format!(
                    "those of {} need a bundle of their own (--cluster)",
                    others.join(", ")
                );
                archive.lacks::<()>("pods and logs", &Failure::Local(why))?;
            }
            let members = here
                .list::<Pod>(&of_cluster(&cluster))
                .await
                .or_else(|why| archive.lacks("members' pods", &why))?;
            // Its guards are the operator's, too.
            pods.extend(members.into_iter().filter(|pod| !is_operators(pod)));
            let name = format!("{cluster}-endpoints");
            let endpoints = here.api::<ConfigMap>().get(&name).await;
            archive.yaml(
                "endpoints.yaml",
                endpoints.map(|map| vec![map]).map_err(|error| here.failure("configmaps", error)),
            )?;
        }
        let names: Vec<String> = pods.iter().map(ResourceExt::name_any).collect();
        let events = here.list::<Event>(&ListParams::default()).await;
        archive.yaml(
            "events.yaml",
            events
                .map(|events| events.into_iter().filter(|event| is_ours(event, &names)).collect()),
        )?;
        for pod in &pods {
            logs(here, pod, &mut archive).await?;
        }
        archive.yaml("pods.yaml", Ok(pods.into_iter().map(without_variables).collect()))?;
        archive.finish()?;
        Ok(Verdict::Well)
    }
}

/// Of each container, and of the one before it where it was restarted.
async fn logs(here: &Here, pod: &Pod, archive: &mut Archive) -> Result<(), Failure> {
    let name = pod.name_any();
    let containers = pod
        .status
        .as_ref()
        .and_then(|status| status.container_statuses.clone())
        .unwrap_or_default();
    for container in containers {
        let which = if container.restart_count > 0 { &[false, true][..] } else { &[false][..] };
        for previous in which.iter().copied() {
            let params = LogParams {
                container: Some(container.name.clone()),
                tail_lines: Some(LINES),
                previous,
                timestamps: true,
                ..LogParams::default()
            };
            let text = match clock::within(LOG_LIMIT, here.api::<Pod>().logs(&name, &params)).await
            {
                Some(text) => text.map_err(|error| here.failure("pods", error)),
                None => Err(Failure::Local(format!("timed out after {}s", LOG_LIMIT.as_secs()))),
            };
            let before = if previous { ".previous" } else { "" };
            archive.add(&format!("logs/{name}.{}{before}.log", container.name), text)?;
        }
    }
    Ok(())
}

async fn versions(here: &Here) -> Result<String, Failure> {
    let api =
        here.client().apiserver_version().await.map_err(|error| here.failure("version", error))?;
    Ok(format!("kubectl etcd {}\nKubernetes {}\n", env!("CARGO_PKG_VERSION"), api.git_version))
}

fn is_operators(pod: &Pod) -> bool {
    pod.labels().get("app.kubernetes.io/name").is_some_and(|name| name == "etcd-operator")
}

/// Of our kinds, or of these pods: the namespace has others', too.
fn is_ours(event: &Event, pods: &[String]) -> bool {
    let about = &event.involved_object;
    about.kind.as_deref().is_some_and(|kind| kind.starts_with("Etcd"))
        || about.name.as_ref().is_some_and(|name| pods.contains(name))
}

/// v1beta2 took environment variables for etcd, which may be anything.
fn without_environment(mut cluster: EtcdCluster) -> EtcdCluster {
    if let Some(pod) = &mut cluster.spec.pod {
        pod.etcd_env = None;
    }
    cluster
}

/// One of a backup in a bucket opens it.
fn without_urls(mut member: EtcdMember) -> EtcdMember {
    let spec = &mut member.spec;
    let remotes = [
        spec.restore.as_mut().and_then(|r| r.remote.as_mut()),
        spec.drill.as_mut().and_then(|d| d.remote.as_mut()),
    ];
    remotes.into_iter().flatten().for_each(|remote| remote.url = "left out".into());
    member
}

fn without_variables(mut pod: Pod) -> Pod {
    if let Some(spec) = &mut pod.spec {
        spec.containers
            .iter_mut()
            .chain(spec.init_containers.iter_mut().flatten())
            .for_each(|container| container.env = None);
        spec.ephemeral_containers = None;
    }
    pod
}

struct Archive {
    path: PathBuf,
    file: File,
    seconds: u64,
    lacking: String,
}

impl Archive {
    fn create(path: PathBuf) -> Result<Self, Failure> {
        let file = File::options().write(true).create_new(true).mode(0o600).open(&path);
        let file = file.map_err(|error| Failure::Local(format!("{}: {error}", path.display())))?;
        Ok(Self { path, file, seconds: clock::now_ms() / 1000, lacking: String::new() })
    }

    /// Notes what could not be read: the rest is worth having.
    fn lacks<T: Default>(&mut self, what: &str, why: &Failure) -> Result<T, Failure> {
        errln!("skipped {what}: {why}");
        self.lacking.push_str(&format!("{what}: {why}\n"));
        Ok(T::default())
    }

    fn add(&mut self, name: &str, text: Result<String, Failure>) -> Result<(), Failure> {
        match text {
            Ok(text) => self.write(&tar::entry(name, text.as_bytes(), self.seconds)),
            Err(why) => self.lacks(name, &why),
        }
    }

    fn yaml<K: ResourceExt + Serialize>(
        &mut self,
        name: &str,
        objects: Result<Vec<K>, Failure>,
    ) -> Result<(), Failure> {
        let text = objects.and_then(|mut objects| {
            for object in &mut objects {
                object.managed_fields_mut().clear();
                object.annotations_mut().retain(|key, _| key.starts_with(OWN_ANNOTATIONS));
            }
            serde_saphyr::to_string(&objects).map_err(|error| Failure::Local(error.to_string()))
        });
        self.add(name, text)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.file
            .write_all(bytes)
            .map_err(|error| Failure::Local(format!("{}: {error}", self.path.display())))
    }

    fn finish(mut self) -> Result<(), Failure> {
        if !self.lacking.is_empty() {
            let lacking = std::mem::take(&mut self.lacking);
            self.add("left-out.txt", Ok(lacking))?;
        }
        self.write(&tar::end())?;
        outln!(
            "Wrote {}. Review it before you share it: it contains node names, addresses and object names.",
            self.path.display()
        );
        Ok(())
    }
}
