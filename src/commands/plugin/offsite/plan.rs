//! The objects as `offsite` wants them, and the writes that lead there. What an object has beyond
//! that stays as it is.

use etcd_operator_api::backup::{Bucket, RestoreDrill, StorageType};
use etcd_operator_api::cluster::BackupEncryption;
use etcd_operator_api::{EtcdBackup, EtcdBackupSpec, EtcdCluster};
use etcd_operator_etcd::yaml;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Resource as _, ResourceExt as _};
use serde::Serialize;
use serde_json::{Value, json};

use super::destination::Destination;
use super::existing::Existing;
use super::keys::Keys;
use crate::error::KubectlError;
use crate::merge_patch::merge_patch;
use crate::session::Session;

const WEEK_IN_SECONDS: i64 = 7 * 86_400;

/// One write to the API. They are in the order in which each object needs the ones before it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Write {
    Secret,
    /// `spec.backupKeys` and `spec.backupKeyRecipients`.
    Cluster,
    Backup,
}

/// Whether the API server stores a write.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Stored,
    DryRun,
}

/// The wanted objects.
pub(super) struct Plan<'a> {
    existing: &'a Existing,
    pub(super) secret: Secret,
    pub(super) spec: EtcdBackupSpec,
    key_recipients: Vec<String>,
}

/// An object as it is kept in Git, with its fields in the usual order.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Manifest {
    api_version: String,
    kind: String,
    metadata: Value,
    spec: Value,
}

impl<'a> Plan<'a> {
    /// `window` is in seconds.
    pub(super) fn new(
        existing: &'a Existing,
        destination: &Destination,
        keys: &Keys,
        window: Option<u64>,
    ) -> Result<Self, KubectlError> {
        let mut spec: EtcdBackupSpec = match &existing.backup {
            Some(backup) => backup.spec.clone(),
            // All other fields have their defaults.
            None => serde_json::from_value(
                json!({"clusterName": existing.cluster.name_any(), "continuous": {}}),
            )?,
        };
        set_bucket(&mut spec, destination.spec.clone());
        spec.encryption = Some(keys.encryption.clone());
        spec.unencrypted = false;
        spec.restore_drill.get_or_insert(RestoreDrill { interval_in_second: WEEK_IN_SECONDS });
        if let Some((continuous, seconds)) = spec.continuous.as_mut().zip(window) {
            continuous.window_in_second = i64::try_from(seconds).unwrap_or(i64::MAX);
        }
        let secret = wanted_secret(existing, destination, keys);
        Ok(Self { existing, secret, spec, key_recipients: keys.of_control_plane.clone() })
    }

    /// The writes that would change something.
    pub(super) fn writes(&self) -> Vec<Write> {
        let Existing { cluster, backup, .. } = self.existing;
        let has_keys =
            cluster.spec.backup_keys && cluster.spec.backup_key_recipients == self.key_recipients;
        let needs_keys = self.existing.has_control_plane() && !has_keys;
        let is_current = backup.as_ref().is_some_and(|backup| backup.spec == self.spec);
        let writes = [
            (!self.changed_entries().is_empty()).then_some(Write::Secret),
            needs_keys.then_some(Write::Cluster),
            (!is_current).then_some(Write::Backup),
        ];
        writes.into_iter().flatten().collect()
    }

    /// Asks the API server whether it would accept a write.
    pub(super) async fn try_write(
        &self,
        session: &Session,
        write: Write,
    ) -> Result<(), KubectlError> {
        self.send(session, write, Effect::DryRun).await.map(drop)
    }

    /// Returns the EtcdBackup, if that is what was written.
    pub(super) async fn write(
        &self,
        session: &Session,
        write: Write,
    ) -> Result<Option<EtcdBackup>, KubectlError> {
        self.send(session, write, Effect::Stored).await
    }

    async fn send(
        &self,
        session: &Session,
        write: Write,
        effect: Effect,
    ) -> Result<Option<EtcdBackup>, KubectlError> {
        let dry_run = effect == Effect::DryRun;
        let post = PostParams { dry_run, ..PostParams::default() };
        let patch = PatchParams { dry_run, ..PatchParams::default() };
        let Existing { cluster, name, backup, secret_name, secret, .. } = self.existing;
        match write {
            Write::Secret => {
                // The resource version keeps a concurrent run from replacing the drills' key.
                let written = match secret {
                    Some(_) => session.api().replace(secret_name, &post, &self.secret).await,
                    None => session.api().create(&post, &self.secret).await,
                };
                written.map(|_| None).map_err(|error| session.explain("secrets", error))
            }
            Write::Cluster => {
                let change = Patch::Merge(json!({"spec": self.cluster_fields()}));
                let api = session.api::<EtcdCluster>();
                let written = api.patch(&cluster.name_any(), &patch, &change).await;
                written.map(|_| None).map_err(|error| session.explain("etcdclusters", error))
            }
            Write::Backup => {
                let api = session.api::<EtcdBackup>();
                let written = match backup {
                    Some(backup) => {
                        let spec = merge_patch(&json!(backup.spec), &json!(self.spec));
                        api.patch(name, &patch, &Patch::Merge(json!({"spec": spec}))).await
                    }
                    None => api.create(&post, &EtcdBackup::new(name, self.spec.clone())).await,
                };
                written.map(Some).map_err(|error| session.explain("etcdbackups", error))
            }
        }
    }

    /// The fields of the EtcdCluster's spec.
    fn cluster_fields(&self) -> Value {
        if self.key_recipients.is_empty() {
            return json!({"backupKeys": true});
        }
        json!({"backupKeys": true, "backupKeyRecipients": self.key_recipients})
    }

    /// What a write changes, for the user.
    pub(super) fn describe(&self, write: Write) -> String {
        let Existing { cluster, name, secret_name, .. } = self.existing;
        match write {
            Write::Secret => {
                format!("Secret {secret_name} ({})", self.changed_entries().join(", "))
            }
            Write::Cluster => {
                format!("spec.backupKeys and its recipients in EtcdCluster {}", cluster.name_any())
            }
            Write::Backup => format!("EtcdBackup {name}"),
        }
    }

    /// The keys of the Secret that are added, replaced or removed.
    fn changed_entries(&self) -> Vec<String> {
        let before = self.existing.secret.as_ref().and_then(|secret| secret.data.clone());
        let after = self.secret.data.clone();
        let changes =
            merge_patch(&json!(before.unwrap_or_default()), &json!(after.unwrap_or_default()));
        changes.as_object().into_iter().flat_map(|changes| changes.keys().cloned()).collect()
    }

    /// The EtcdBackup in YAML. The EtcdCluster is only named in a comment: a manifest with one of its
    /// fields would make a GitOps tool remove the others, or prune the cluster.
    pub(super) fn manifest(&self) -> Result<String, KubectlError> {
        let Existing { cluster, name, secret_name, .. } = self.existing;
        let mut spec = json!(self.spec);
        // A GitOps tool would otherwise resume the backup in a rehearsal's copy of the cluster.
        if let Some(fields) = spec.as_object_mut() {
            fields.remove("suspend");
        }
        let manifest = Manifest {
            api_version: EtcdBackup::api_version(&()).into_owned(),
            kind: EtcdBackup::kind(&()).into_owned(),
            metadata: json!({"name": name, "namespace": cluster.namespace()}),
            spec,
        };
        let mut text =
            format!("# Needs Secret {secret_name}, which must not be in Git in the clear.\n");
        if self.existing.has_control_plane() {
            text += &format!(
                "# If EtcdCluster {} is in Git too, add to its spec: {}\n",
                cluster.name_any(),
                self.cluster_fields()
            );
        }
        Ok(text + &yaml::encode(&manifest)?)
    }
}

fn set_bucket(spec: &mut EtcdBackupSpec, bucket: Bucket) {
    (spec.storage_type, spec.s3, spec.abs, spec.gcs) = match bucket {
        Bucket::S3(s3) => (StorageType::S3, Some(s3), None, None),
        Bucket::Abs(abs) => (StorageType::ABS, None, Some(abs), None),
        Bucket::Gcs(gcs) => (StorageType::GCS, None, None, Some(gcs)),
    };
}

fn wanted_secret(existing: &Existing, destination: &Destination, keys: &Keys) -> Secret {
    let mut secret = existing.secret.clone().unwrap_or_default();
    secret.metadata.name = Some(existing.secret_name.clone());
    let mut entries = destination.entries.clone();
    if let Some(key) = &keys.new_drill_key {
        entries.insert(BackupEncryption::SECRET_KEY, Some(key.to_key_file()));
    }
    let data = secret.data.get_or_insert_default();
    for (key, value) in entries {
        match value {
            Some(text) => data.insert(key.to_owned(), ByteString(text.into_bytes())),
            None => data.remove(key),
        };
    }
    secret
}
