//! Reads every current value of a snapshot as the API server would, and gathers what bears on the keys.
//!
//! A sample would not do, because a key's name can be reused for another secret. Superseded revisions
//! are skipped: after a rotation they still have the old key, and nothing needs them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use etcd_operator_etcd::db::{Db, DbError, Field, bytes_of};
use etcd_operator_types::json::optional_text;

use super::at_rest::{EncryptionConfig, Unreadable, key_label};
use super::objects::{Data, Resource, data_of};

/// The ConfigMap in which the API server publishes the CAs of its clients.
pub(super) const AUTHENTICATION: &str = "extension-apiserver-authentication";
/// The ConfigMap in which the controller manager publishes the CA that pods trust.
pub(super) const ROOT_CA: &str = "kube-root-ca.crt";
/// The length of a record's name, unless the record is a deletion.
const REVISION_BYTES: usize = 17;

/// What a snapshot shows about a bundle.
#[derive(Default)]
pub(super) struct Evidence {
    /// The values, grouped by what came of reading them.
    pub(super) values: BTreeMap<Outcome, Tally>,
    /// [`AUTHENTICATION`] and [`ROOT_CA`] of `kube-system`, by name.
    pub(super) config_maps: BTreeMap<String, Data>,
    /// The IDs of the keys that signed the tokens in Secrets.
    pub(super) token_key_ids: BTreeSet<String>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Outcome {
    /// The key with which the values are encrypted, if they are.
    pub(super) key_label: Option<String>,
    pub(super) read: Result<(), Unreadable>,
}

pub(super) struct Tally {
    pub(super) count: u64,
    /// One value's key in etcd.
    pub(super) example: String,
}

/// Reads the values under the API server's `prefix`.
pub(super) fn scan(
    snapshot: &Path,
    prefix: &str,
    config: &EncryptionConfig,
) -> Result<Evidence, DbError> {
    let mut evidence = Evidence::default();
    for_each_current(&Db::open(snapshot)?, |etcd_key, stored| {
        let key = String::from_utf8_lossy(etcd_key);
        let Some(path) = key.strip_prefix(prefix) else { return };
        let read = config.open(etcd_key, stored).and_then(|opened| {
            evidence.note_object(path, &opened.object);
            let resource = Resource::of(path, &opened.object);
            let is_allowed = resource.is_none_or(|known| config.allows(&known, opened.provider));
            if is_allowed { Ok(()) } else { Err(Unreadable::NotAllowed) }
        });
        let tally = evidence.values.entry(Outcome { key_label: key_label(stored), read });
        let first = || Tally { count: 0, example: etcd_key.escape_ascii().to_string() };
        tally.or_insert_with(first).count += 1;
    })?;
    Ok(evidence)
}

impl Evidence {
    fn note_object(&mut self, path: &str, object: &[u8]) {
        if let Some(name @ (AUTHENTICATION | ROOT_CA)) =
            path.strip_prefix("configmaps/kube-system/")
        {
            self.config_maps.insert(name.to_owned(), data_of(object).unwrap_or_default());
        } else if path.starts_with("secrets/") {
            self.token_key_ids.extend(token_key_id(object));
        }
    }
}

/// The `kid` in the header of the JSON Web Token that a Secret has as `token`.
fn token_key_id(secret: &[u8]) -> Option<String> {
    let token = data_of(secret)?.remove("token")?;
    let header = URL_SAFE_NO_PAD.decode(token.split(|byte| *byte == b'.').next()?).ok()?;
    optional_text(&serde_json::from_slice(&header).ok()?, "/kid").map(str::to_owned)
}

/// Visits the key and the newest value of everything that is not deleted.
fn for_each_current(db: &Db, mut visit: impl FnMut(&[u8], &[u8])) -> Result<(), DbError> {
    let mut newest = HashMap::new();
    db.records::<DbError>(b"key", |revision, record| {
        newest.insert(bytes_of(record, Field::Key).to_vec(), revision.to_vec());
        Ok(())
    })?;
    db.records(b"key", |revision, record| {
        let key = bytes_of(record, Field::Key);
        if revision.len() == REVISION_BYTES && newest.get(key).is_some_and(|last| last == revision)
        {
            visit(key, bytes_of(record, Field::Value));
        }
        Ok(())
    })
}
