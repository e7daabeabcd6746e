//! Reads the objects that `offsite` builds on, and refuses an EtcdBackup that it must not take over.

use std::collections::BTreeSet;

use etcd_operator_api::backup::Bucket;
use etcd_operator_api::cluster::BackupEncryption;
use etcd_operator_api::{EtcdBackup, EtcdCluster};
use etcd_operator_backup::Identities;
use etcd_operator_client::stores::text;
use etcd_operator_command::mode::Mode;
use etcd_operator_types::names::DEFAULT_BACKUP_SECRET;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;
use kube::api::ListParams;

use super::refusal::Refusal;
use crate::error::KubectlError;
use crate::session::Session;

/// The objects before any change.
pub(super) struct Existing {
    pub(super) cluster: EtcdCluster,
    /// The name of the command's EtcdBackup.
    pub(super) name: String,
    pub(super) backup: Option<EtcdBackup>,
    /// The other EtcdBackups of the namespace.
    pub(super) others: Vec<EtcdBackup>,
    pub(super) secret_name: String,
    pub(super) secret: Option<Secret>,
    /// The private keys in each Secret that is some `identitySecret` of this cluster, with its name.
    pub(super) identities: Vec<(String, Identities)>,
}

impl Existing {
    pub(super) async fn read(
        session: &Session,
        name: &str,
        secret_name: Option<&str>,
    ) -> Result<Self, KubectlError> {
        let cluster = session.cluster().await?;
        let mut others: Vec<EtcdBackup> = session.list(&ListParams::default()).await?;
        let backup = others.extract_if(.., |backup| backup.name_any() == name).next();
        if let Some(backup) = &backup {
            check_usable(backup, &cluster)?;
        }
        let bucket = backup.as_ref().and_then(|backup| backup.spec.bucket());
        let in_use = bucket.as_ref().map(credentials_secret).filter(|name| !name.is_empty());
        let secret_name = secret_name.or(in_use).unwrap_or(DEFAULT_BACKUP_SECRET).to_owned();
        let secret = get_secret(session, &secret_name).await?;

        let backups = backup.iter().chain(&others);
        let own = backups.filter(|backup| backup.spec.cluster_name == cluster.name_any());
        let encryptions = own.filter_map(|backup| backup.spec.encryption.as_ref());
        let encryptions = encryptions.chain(&cluster.spec.backup_encryption);
        let names = encryptions.filter_map(|encryption| encryption.identity_secret.clone());
        let mut identities = Vec::new();
        for name in BTreeSet::from_iter(names) {
            let keys = identities_in(get_secret(session, &name).await?.as_ref(), &name)?;
            identities.push((name, keys));
        }
        Ok(Self { cluster, name: name.to_owned(), backup, others, secret_name, secret, identities })
    }

    /// The encryption that applies to the EtcdBackup now, or would apply to a new one.
    pub(super) fn encryption(&self) -> Option<&BackupEncryption> {
        match &self.backup {
            Some(backup) => self.cluster.spec.encryption_of(&backup.spec),
            None => self.cluster.spec.backup_encryption.as_ref(),
        }
    }

    /// The recipients of the cluster's other EtcdBackups.
    pub(super) fn other_recipients(&self) -> Vec<String> {
        let cluster = self.cluster.name_any();
        let own = self.others.iter().filter(|other| other.spec.cluster_name == cluster);
        let encryptions = own.filter_map(|other| self.cluster.spec.encryption_of(&other.spec));
        encryptions.flat_map(|encryption| encryption.recipients.clone()).collect()
    }

    pub(super) fn bucket(&self) -> Option<Bucket> {
        self.backup.as_ref()?.spec.bucket()
    }

    /// An entry of the command's Secret.
    pub(super) fn entry(&self, key: &str) -> Option<String> {
        text(self.secret.as_ref()?, key)
    }

    /// Whether the cluster has a control plane, whose keys a rebuild needs.
    pub(super) fn has_control_plane(&self) -> bool {
        Mode::of_spec(&self.cluster.spec).is_datastore
    }
}

/// The private keys in a Secret. Without them, nothing tells which recipient was the drills', and the
/// control plane's keys would be encrypted to that recipient too.
pub(super) fn identities_in(secret: Option<&Secret>, name: &str) -> Result<Identities, Refusal> {
    let lost = |why: String| Refusal::DrillKeyLost { secret: name.to_owned(), why };
    let secret = secret.ok_or_else(|| lost("there is no such Secret".into()))?;
    let keys = text(secret, BackupEncryption::SECRET_KEY).unwrap_or_default().parse();
    keys.map_err(|error| lost(format!("key `{}`: {error}", BackupEncryption::SECRET_KEY)))
}

/// The name of the Secret with a bucket's credentials, or an empty text.
pub(super) fn credentials_secret(bucket: &Bucket) -> &str {
    match bucket {
        Bucket::S3(s3) => &s3.aws_secret,
        Bucket::Abs(abs) => &abs.abs_secret,
        Bucket::Gcs(gcs) => &gcs.gcp_secret,
    }
}

/// The name of the Secret with a bucket's CA, or an empty text.
pub(super) fn ca_secret(bucket: &Bucket) -> &str {
    match bucket {
        Bucket::S3(s3) => &s3.ca_secret,
        Bucket::Abs(abs) => &abs.ca_secret,
        Bucket::Gcs(gcs) => &gcs.ca_secret,
    }
}

fn check_usable(backup: &EtcdBackup, cluster: &EtcdCluster) -> Result<(), Refusal> {
    let spec = &backup.spec;
    let name = backup.name_any();
    if spec.cluster_name != cluster.name_any()
        || spec.continuous.is_none()
        || spec.bucket().is_none()
    {
        return Err(Refusal::NameTaken(name));
    }
    if spec.suspend {
        return Err(Refusal::Suspended { name, namespace: backup.namespace().unwrap_or_default() });
    }
    Ok(())
}

async fn get_secret(session: &Session, name: &str) -> Result<Option<Secret>, KubectlError> {
    session.api().get_opt(name).await.map_err(|error| session.explain("secrets", error))
}
