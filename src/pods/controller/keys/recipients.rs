//! Chooses the public keys to which the nodes encrypt the control plane's keys.
//!
//! Only the EtcdCluster can allow a recipient, because the permission to write an EtcdBackup must not
//! give anybody the CAs. A node makes one ciphertext for all backups, so it has the allowed recipients
//! of them all. Each recipient whose private key is in an `identitySecret` is left out, because any
//! reader of that Secret would get the CAs' keys with it.

use std::collections::BTreeMap;

use etcd_operator_api::cluster::BackupEncryption;
use etcd_operator_api::{EtcdBackup, EtcdCluster};
use etcd_operator_backup::Identities;
use kube::ResourceExt as _;

use crate::context::Context;
use crate::stores::{self, IdentitySecret, StoreError};

/// The recipients, and the backups that get the keys.
#[derive(Default)]
pub(super) struct Choice<'a> {
    /// Sorted.
    pub(super) recipients: Vec<String>,
    pub(super) served: Vec<&'a EtcdBackup>,
    /// The others, each with the cause.
    pub(super) rejected: Vec<(&'a EtcdBackup, String)>,
}

/// The private keys that are in the namespace.
#[derive(Default)]
pub(super) struct Inside {
    keys: Identities,
    /// Why a Secret is missing, forbidden or invalid, by its name.
    unusable: BTreeMap<String, String>,
}

/// `all` are the Secrets that any object of the namespace names.
///
/// It is an error if the cluster's own Secret is unusable, or if the API fails to return one that may
/// have the key of an allowed recipient. No other Secret keeps the keys from all backups.
pub(super) async fn keys_inside(
    context: &Context,
    cluster: &EtcdCluster,
    backups: &[&EtcdBackup],
    all: &[IdentitySecret],
) -> Result<Inside, StoreError> {
    // This Secret keeps the key of `kubectl etcd offsite` even if no object names it any more.
    let default = IdentitySecret::of_default_name();
    let allowed = backups.iter().filter(|backup| !allowed(cluster, backup).is_empty());
    let mut relevant = Vec::from_iter(allowed.filter_map(|backup| backup.spec.identity_secret()));
    relevant.push(&default.name);

    let mut keys = BTreeMap::new();
    let mut unusable = BTreeMap::new();
    for secret in all.iter().chain([&default]) {
        let name = secret.name.as_str();
        if keys.contains_key(name) || unusable.contains_key(name) {
            continue;
        }
        match secret.read(context).await {
            Ok(read) => drop(keys.insert(name, read)),
            Err(error) if cluster.spec.identity_secret() == Some(name) => return Err(error),
            Err(error @ StoreError::SecretUnreadable { .. }) if relevant.contains(&name) => {
                return Err(error);
            }
            Err(error) => drop(unusable.insert(name.to_owned(), error.to_string())),
        }
    }
    Ok(Inside { keys: keys.into_values().collect(), unusable })
}

pub(super) fn choose<'a>(
    cluster: &EtcdCluster,
    backups: &[&'a EtcdBackup],
    inside: &Inside,
) -> Choice<'a> {
    // age cannot mix post-quantum and classic keys. A new EtcdBackup must not take the keys from the
    // others, so the cluster's recipients decide, or else those of the oldest EtcdBackup.
    let mut backups = backups.to_vec();
    backups.sort_by_key(|backup| (backup.spec.encryption.is_some(), backup.creation_timestamp()));
    let is_post_quantum = |keys: &[String]| keys.iter().any(|key| key.starts_with("age1pq1"));
    let mut choice = Choice::default();
    for backup in backups {
        match recipients_of(cluster, backup, inside) {
            Ok(own)
                if choice.recipients.is_empty()
                    || is_post_quantum(&own) == is_post_quantum(&choice.recipients) =>
            {
                choice.recipients.extend(own);
                choice.served.push(backup);
            }
            Ok(_) => {
                let why = "spec.encryption.recipients: the keys are encrypted once for all backups \
                           of the cluster, so all or none of their recipients must be post-quantum";
                choice.rejected.push((backup, why.to_owned()));
            }
            Err(why) => choice.rejected.push((backup, why)),
        }
    }
    choice.recipients.sort();
    choice.recipients.dedup();
    choice
}

/// The recipients that a backup adds, or why it gets no keys.
fn recipients_of(
    cluster: &EtcdCluster,
    backup: &EtcdBackup,
    inside: &Inside,
) -> Result<Vec<String>, String> {
    let recipients = allowed(cluster, backup);
    if recipients.is_empty() {
        return Err(format!(
            "EtcdCluster {} allows none of this backup's recipients to open the control plane's \
             keys; add your public key to its spec.backupKeyRecipients",
            cluster.name_any()
        ));
    }
    // That Secret may have, or be about to get, the key of one of these recipients.
    if let Some(why) = backup.spec.identity_secret().and_then(|name| inside.unusable.get(name)) {
        return Err(why.clone());
    }
    let encryption = BackupEncryption { recipients, identity_secret: None };
    stores::recipients_elsewhere(&encryption, &inside.keys).map_err(|error| error.to_string())
}

fn allowed(cluster: &EtcdCluster, backup: &EtcdBackup) -> Vec<String> {
    let all = cluster.spec.encryption_of(&backup.spec).into_iter().flat_map(|it| &it.recipients);
    all.filter(|key| cluster.spec.allows_keys_for(key)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_backup_with_unusable_recipients_does_not_take_the_keys_from_the_others() {
        let inside = Identities::generate();
        let drill = inside.recipients().concat();
        let spec = json!({"backupKeyRecipients": ["age1a", "age1b", "age1pq1c", &drill]});
        let cluster = serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();
        let backup = |day: u8, name: &str, recipients: &[&str]| -> EtcdBackup {
            let created = format!("2026-01-0{day}T00:00:00Z");
            let metadata = json!({"name": name, "creationTimestamp": created});
            let spec = json!({"encryption": {"recipients": recipients}});
            serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
        };
        let backups = [
            backup(4, "post-quantum", &["age1pq1c"]),
            backup(1, "only-inside", &[&drill]),
            backup(2, "first", &["age1b", &drill]),
            backup(3, "second", &["age1b", "age1a", "age1other"]),
            backup(5, "not-allowed", &["age1other"]),
        ];
        let inside = Inside { keys: inside, ..Inside::default() };
        let choice = choose(&cluster, &Vec::from_iter(&backups), &inside);
        assert_eq!(choice.recipients, ["age1a", "age1b"]);
        let served = Vec::from_iter(choice.served.iter().map(|backup| backup.name_any()));
        assert_eq!(served, ["first", "second"]);
        assert_eq!(choice.rejected.len(), 3);
    }
}
