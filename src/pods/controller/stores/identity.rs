//! Passes the private key of a cluster's backups to an agent, which reads no Secrets.

use etcd_operator_api::cluster::BackupEncryption;
use etcd_operator_api::{EtcdBackup, EtcdCluster, EtcdMember};
use etcd_operator_backup::{Error, Identities};
use etcd_operator_client::stores::{StoreError, read_secret, text};
use etcd_operator_types::names::DEFAULT_BACKUP_SECRET;
use kube::ResourceExt as _;

use crate::context::Context;
use crate::objects::list_readable;

/// A Secret with private keys.
pub(crate) struct IdentitySecret {
    pub(crate) name: String,
    /// The field that names it, for messages.
    field: String,
}

impl IdentitySecret {
    pub(crate) fn of_cluster(cluster: &EtcdCluster) -> Option<Self> {
        let field =
            format!("spec.backupEncryption.identitySecret of EtcdCluster {}", cluster.name_any());
        Some(Self { name: cluster.spec.identity_secret()?.to_owned(), field })
    }

    pub(crate) fn of_backup(backup: &EtcdBackup) -> Option<Self> {
        let field = format!("spec.encryption.identitySecret of EtcdBackup {}", backup.name_any());
        Some(Self { name: backup.spec.identity_secret()?.to_owned(), field })
    }

    /// The Secret of `kubectl etcd offsite`, which keeps its key even if no object names it any more.
    pub(crate) fn of_default_name() -> Self {
        Self { name: DEFAULT_BACKUP_SECRET.into(), field: "the default Secret of backups".into() }
    }

    pub(crate) async fn read(&self, context: &Context) -> Result<Identities, StoreError> {
        let Self { name, field } = self;
        let secret = read_secret(&context.api(), field, name).await?;
        let key = BackupEncryption::SECRET_KEY;
        let keys = text(&secret, key).unwrap_or_default().parse();
        Ok(keys.map_err(|why| Error::Key(format!("{field}: key {key} of Secret {name}: {why}")))?)
    }
}

/// The keys in the Secrets of a cluster and of all its EtcdBackups, because a restore may name a
/// location instead of an EtcdBackup. It fails only if none of these Secrets is usable.
pub(crate) async fn identities(
    context: &Context,
    cluster: &EtcdCluster,
) -> Result<Identities, StoreError> {
    let listed = list_readable(&context.api::<EtcdBackup>(), "listing EtcdBackups").await;
    let listed = listed.inspect_err(|error| tracing::warn!(%error, "some keys may be missing"));
    let mut backups = listed.unwrap_or_default();
    backups.retain(|backup| backup.spec.cluster_name == cluster.name_any());
    let mut secrets = Vec::from_iter(IdentitySecret::of_cluster(cluster));
    secrets.extend(backups.iter().filter_map(IdentitySecret::of_backup));
    let mut usable = Vec::new();
    let mut failure = None;
    for secret in secrets {
        match secret.read(context).await {
            Ok(keys) => usable.push(keys),
            Err(error) => failure = Some(error),
        }
    }
    match failure {
        Some(error) if usable.is_empty() => Err(error),
        Some(_) | None => Ok(usable.into_iter().collect()),
    }
}

/// The recipients whose private keys are not among those `inside` the cluster. Fails if there is
/// none, because the backups could then not be decrypted after a loss of the cluster.
pub(crate) fn recipients_elsewhere(
    encryption: &BackupEncryption,
    inside: &Identities,
) -> Result<Vec<String>, Error> {
    let inside = inside.recipients();
    let mut elsewhere = encryption.recipients.clone();
    elsewhere.retain(|key| !inside.contains(key));
    if elsewhere.is_empty() {
        let why = "identitySecret has the keys of all recipients, and is itself inside the backups; \
                   add a recipient whose private key you keep elsewhere";
        return Err(Error::Key(why.into()));
    }
    Ok(elsewhere)
}

/// Encrypts the keys for a member's agent. The result is empty if there are none.
pub(crate) fn seal_for(keys: &Identities, member: &EtcdMember) -> Result<String, Error> {
    let recipient = member.status.as_ref().and_then(|status| status.agent_recipient.clone());
    recipient.filter(|_| !keys.is_empty()).map_or(Ok(String::new()), |it| keys.seal(&[it]))
}
