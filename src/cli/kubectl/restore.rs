//! `restore`: an EtcdRestore, and what becomes of it while the API that holds it is replaced.

use clap::Args;
use etcd_operator_api::backup::Bucket;
use etcd_operator_api::restore::{ClusterRef, EtcdRestoreSpec, NodeBackup};
use etcd_operator_api::{EtcdBackup, EtcdCluster, EtcdRestore};
use etcd_operator_client::process::told_to_stop;
use etcd_operator_controller::restore_id;
use kube::ResourceExt;
use kube::api::{ListParams, PostParams};

use super::api::{Failure, Here};
use super::{Progress, Verdict, ago, follow, stamp};
use crate::clock;
use crate::links::RESTORE;
use crate::output::errln;

/// A restore raises the store's revision by a billion (`keeper/rebuild.rs`); nothing else does by half of that within a day.
const RAISED: u64 = 500_000_000;

#[derive(Args)]
pub(super) struct Restore {
    /// The EtcdBackup whose latest backup is restored.
    #[arg(required_unless_present = "node")]
    backup: Option<String>,
    /// Restore this backup instead of the latest, by its path on a node (see `snapshot list`) or in the bucket.
    #[arg(long)]
    path: Option<String>,
    /// The node that stores --path, unless it is in a bucket.
    #[arg(long, requires = "path")]
    node: Option<String>,
    /// Confirm that all writes since the backup will be lost, in every namespace.
    #[arg(long)]
    may_lose_writes: bool,
    /// How long to wait. The restore continues after a timeout.
    #[arg(long, default_value_t = 3600, value_name = "SECONDS")]
    timeout: u64,
}

impl Restore {
    pub(super) async fn run(self, here: &Here) -> Result<Verdict, Failure> {
        let object = here.cluster().await?;
        let cluster = object.name_any();
        let backup = match &self.backup {
            Some(name) => Some(
                here.api::<EtcdBackup>()
                    .get(name)
                    .await
                    .map_err(|error| here.failure("etcdbackups", error))?,
            ),
            None => None,
        };
        // Where several are in a namespace.
        if let Some(backup) = backup.as_ref().filter(|backup| backup.spec.cluster_name != cluster) {
            let (name, of) = (backup.name_any(), &backup.spec.cluster_name);
            return Err(Failure::Local(format!(
                "nothing was changed: EtcdBackup {name} belongs to {of}, not {cluster}. Use --cluster {of}, or create an \
                 EtcdRestore to start another cluster from it (see {RESTORE})"
            )));
        }
        let (spec, what) = wanted(
            &cluster,
            backup.as_ref(),
            self.path.as_deref(),
            self.node.as_deref(),
            clock::now_ms(),
        )?;
        if !self.may_lose_writes {
            return Err(Failure::Local(format!(
                "nothing was changed. This would replace the data of {cluster} with {what}, and all later writes would be \
                 lost, in every namespace. To confirm, add --may-lose-writes"
            )));
        }
        // It would begin whenever that is mended, with nobody watching.
        let status = object.status.unwrap_or_default();
        if let Some(under_way) = &status.restore {
            return Err(Failure::NotThere(format!(
                "nothing was changed: another restore is in progress ({}), and this one would undo it. See `kubectl -n {} \
                 get etcdrestores`",
                under_way.id, here.namespace
            )));
        }
        if !status
            .conditions
            .iter()
            .any(|condition| condition.type_ == "Ready" && condition.status == "True")
        {
            return Err(Failure::NotThere(format!(
                "nothing was changed: {cluster} is not Ready ({} {}), which a restore requires. See `kubectl etcd status`",
                status.reason, status.message
            )));
        }
        let name = format!("restore-{}", stamp(clock::now_ms()));
        let call_off = format!("kubectl -n {} delete etcdrestore {name}", here.namespace);
        let api = here.api::<EtcdRestore>();
        let made = api
            .create(&PostParams::default(), &EtcdRestore::new(&name, spec))
            .await
            .map_err(|error| {
                errln!(
                    "if the EtcdRestore was created despite this error, cancel it with: {call_off}"
                );
                here.failure("etcdrestores", error)
            })?;
        let id = restore_id(&made);
        let began: u64 =
            made.resource_version().and_then(|version| version.parse().ok()).unwrap_or(0);
        errln!(
            "{name}: restoring {what}. Until the data is replaced, you can cancel with: {call_off}"
        );
        let look = async || {
            let restore = api.get_opt(&name).await;
            // It is gone with what was written since the backup, where that is this API's own.
            let cluster = here.api::<EtcdCluster>().get_opt(&cluster).await;
            Ok(match (restore, cluster) {
                (Ok(None), Ok(cluster)) => {
                    let list = api.list(&ListParams::default().limit(1)).await.ok();
                    let now = list.and_then(|list| list.metadata.resource_version?.parse::<u64>().ok());
                    progress(&id, None, cluster.as_ref(), now.is_some_and(|now| now < began + RAISED))
                }
                (Ok(restore), Ok(cluster)) => progress(&id, restore.as_ref(), cluster.as_ref(), true),
                (Err(error), _) | (_, Err(error)) => Progress::UnderWay(match here.failure("etcdrestores", error) {
                    Failure::Silent { .. } => {
                        "the Kubernetes API is unreachable, which is expected while its data is replaced".into()
                    }
                    failure => failure.to_string(),
                }),
            })
        };
        let followed = tokio::select! {
            followed = follow(self.timeout, look) => followed?,
            () = told_to_stop() => None,
        };
        match followed {
            Some(Ok(())) => {
                errln!(
                    "{cluster} is restored. The other members rejoin automatically; see `kubectl etcd status`"
                );
                Ok(Verdict::Well)
            }
            Some(Err(why)) => {
                errln!("{why}");
                Ok(Verdict::Unwell)
            }
            None => {
                errln!("{name} continues without this command. To cancel it: {call_off}");
                Ok(Verdict::UnderWay)
            }
        }
    }
}

/// The spec of the EtcdRestore, and a description of the backup.
fn wanted(
    cluster: &str,
    backup: Option<&EtcdBackup>,
    path: Option<&str>,
    node: Option<&str>,
    now_ms: u64,
) -> Result<(EtcdRestoreSpec, String), Failure> {
    let name = backup.map(ResourceExt::name_any).unwrap_or_default();
    let newest =
        backup.and_then(|backup| backup.status.as_ref()?.newest.first()).map(|copy| &copy.taken);
    let what = match (path, newest) {
        (Some(path), _) => path.to_owned(),
        (None, Some(taken)) => {
            format!(
                "the latest backup of {name} (revision {}, {} old)",
                taken.revision,
                ago(&taken.time, now_ms)
            )
        }
        (None, None) => {
            return Err(Failure::NotThere(format!(
                "EtcdBackup {name} has no backup yet: see `kubectl etcd backups`"
            )));
        }
    };
    let mut spec = EtcdRestoreSpec {
        etcd_cluster: ClusterRef { name: cluster.to_owned() },
        backup_storage_type: backup.map(|backup| backup.spec.storage_type).unwrap_or_default(),
        node: None,
        s3: None,
        abs: None,
        gcs: None,
    };
    let at = path.or(newest.map(|taken| taken.path.as_str())).unwrap_or_default();
    match (backup.and_then(|backup| backup.spec.bucket()).map(|bucket| bucket.at(at)), path, node) {
        (Some(_), _, Some(_)) => {
            return Err(Failure::Local(format!(
                "--node: the backups of {name} are stored in a bucket"
            )));
        }
        (Some(Bucket::S3(s3)), ..) => spec.s3 = Some(s3),
        (Some(Bucket::Abs(abs)), ..) => spec.abs = Some(abs),
        (Some(Bucket::Gcs(gcs)), ..) => spec.gcs = Some(gcs),
        (None, Some(_), None) => {
            return Err(Failure::Local(format!(
                "--path: the backups of {name} are stored on nodes; select one with --node"
            )));
        }
        (None, Some(path), Some(node)) => {
            spec.node = Some(NodeBackup {
                node_name: node.to_owned(),
                path: path.to_owned(),
                ..NodeBackup::default()
            });
        }
        (None, None, _) => {
            spec.node = Some(NodeBackup { backup_name: name, ..NodeBackup::default() })
        }
    }
    Ok((spec, what))
}

/// How far it is; `Err` = it was given up, and why. `is_of_before`: the API has not the data of a backup, whose revisions are far higher.
fn progress(
    id: &str,
    restore: Option<&EtcdRestore>,
    cluster: Option<&EtcdCluster>,
    is_of_before: bool,
) -> Progress<Result<(), String>> {
    let is_restored = cluster
        .and_then(|cluster| cluster.status.as_ref())
        .is_some_and(|status| status.restored.iter().any(|one| one == id));
    let status = restore.map(|restore| restore.status.clone().unwrap_or_default());
    match status {
        _ if is_restored => Progress::Over(Ok(())),
        Some(status) if status.phase == "Failed" => {
            Progress::Over(Err(format!("{}: {}", status.reason, status.message)))
        }
        Some(status) if status.reason.is_empty() => Progress::UnderWay(
            "waiting for the controller (`kubectl etcd status` shows whether one is running)"
                .into(),
        ),
        Some(status) => Progress::UnderWay(format!("{}: {}", status.reason, status.message)),
        None if is_of_before => {
            Progress::Over(Err("the restore was cancelled; nothing was changed".into()))
        }
        None => Progress::UnderWay(
            "the API has the data of the backup; waiting for the controller to adopt the cluster"
                .into(),
        ),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const NOW: u64 = 1_767_225_600_000;

    fn backup(spec: Value, path: &str) -> EtcdBackup {
        let taken = json!({"node": "cp2", "path": path, "time": "2025-12-31T19:00:00Z", "etcdVersion": "3.6.16", "clusterID": "1", "revision": 4711,
                           "bytes": 1, "dbBytes": 1, "sha256": "0"});
        let newest = if path.is_empty() { json!([]) } else { json!([taken]) };
        let mut all = json!({"clusterName": "kube-etcd"});
        all.as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
        serde_json::from_value(
            json!({"apiVersion": "etcd.database.coreos.com/v1beta2", "kind": "EtcdBackup", "metadata": {"name": "nightly"},
                                      "spec": all, "status": {"newest": newest}}),
        )
        .unwrap()
    }

    #[test]
    fn the_newest_backup_or_another_one_is_named_where_it_lies() {
        let on_nodes = backup(json!({}), "/b/x.db.zst");
        let in_a_bucket = backup(
            json!({"storageType": "S3", "s3": {"path": "bucket/some", "awsSecret": "aws"}}),
            "s3://bucket/some/x.db.zst",
        );
        let at_google = backup(
            json!({"storageType": "GCS", "gcs": {"path": "bucket", "gcpSecret": "g"}}),
            "gs://bucket/x.db.zst",
        );
        let of = |backup: &EtcdBackup, path: Option<&str>, node: Option<&str>| {
            let (spec, what) =
                wanted("c", Some(backup), path, node, NOW).map_err(|why| why.to_string())?;
            Ok::<_, String>((serde_json::to_value(&spec).unwrap(), what))
        };
        let (spec, what) = of(&on_nodes, None, None).unwrap();
        assert_eq!(
            (&spec["backupStorageType"], &spec["node"]["backupName"]),
            (&json!("Node"), &json!("nightly"))
        );
        assert_eq!(what, "the latest backup of nightly (revision 4711, 5h old)");
        let (spec, what) = of(&on_nodes, Some("/b/y.db.zst"), Some("cp3")).unwrap();
        assert_eq!(
            (&spec["node"]["nodeName"], &spec["node"]["path"], what.as_str()),
            (&json!("cp3"), &json!("/b/y.db.zst"), "/b/y.db.zst")
        );
        let (spec, _) = of(&in_a_bucket, None, None).unwrap();
        assert_eq!(
            (&spec["backupStorageType"], &spec["s3"]),
            (
                &json!("S3"),
                &json!({"path": "bucket/some/x.db.zst", "forcePathStyle": false, "awsSecret": "aws"})
            )
        );
        let (spec, _) = of(&at_google, Some("gs://bucket/y.db.zst"), None).unwrap();
        assert_eq!(spec["gcs"], json!({"path": "bucket/y.db.zst", "gcpSecret": "g"}));

        // What no EtcdBackup has taken.
        let (spec, _) = wanted("c", None, Some("/b/y.db.zst"), Some("cp3"), NOW)
            .map_err(|why| why.to_string())
            .unwrap();
        assert_eq!(spec.node.unwrap().path, "/b/y.db.zst");

        assert!(of(&backup(json!({}), ""), None, None).unwrap_err().contains("has no backup yet"));
        assert!(of(&on_nodes, Some("/b/y.db.zst"), None).unwrap_err().starts_with("--path"));
        assert!(
            of(&in_a_bucket, Some("s3://bucket/y"), Some("cp3")).unwrap_err().starts_with("--node")
        );
    }

    #[test]
    fn it_is_over_once_the_cluster_says_so_also_where_the_object_is_gone_with_the_data() {
        let restore = |status: Value| -> EtcdRestore {
            serde_json::from_value(json!({"apiVersion": "etcd.database.coreos.com/v1beta2", "kind": "EtcdRestore", "metadata": {"name": "r"},
                                          "spec": {"etcdCluster": {"name": "c"}, "node": {"backupName": "nightly"}}, "status": status}))
            .unwrap()
        };
        let cluster = |restored: &[&str]| -> EtcdCluster {
            serde_json::from_value(json!({"apiVersion": "etcd.database.coreos.com/v1beta2", "kind": "EtcdCluster", "metadata": {"name": "c"}, "spec": {},
                                          "status": {"restored": restored}}))
            .unwrap()
        };
        let failed =
            restore(json!({"phase": "Failed", "reason": "RestoreFailed", "message": "no room"}));
        let under_way = restore(
            json!({"phase": "Running", "reason": "Restoring", "message": "the data is replaced"}),
        );
        assert_eq!(
            progress("r-1", None, Some(&cluster(&["r-0", "r-1"])), false),
            Progress::Over(Ok(()))
        );
        assert_eq!(
            progress("r-1", Some(&failed), Some(&cluster(&[])), true),
            Progress::Over(Err("RestoreFailed: no room".into()))
        );
        let waits = |restore: Option<&EtcdRestore>| match progress(
            "r-1",
            restore,
            Some(&cluster(&["r-0"])),
            restore.is_some(),
        ) {
            Progress::UnderWay(text) => text,
            over => panic!("{over:?}"),
        };
        assert_eq!(waits(Some(&under_way)), "Restoring: the data is replaced");
        assert!(waits(Some(&restore(json!(null)))).starts_with("waiting for the controller"));
        assert!(waits(None).starts_with("the API has the data of the backup"));
        let called_off = progress("r-1", None, Some(&cluster(&["r-0"])), true);
        assert!(matches!(called_off, Progress::Over(Err(why)) if why.contains("was cancelled")));
    }
}
