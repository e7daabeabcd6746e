//! The Kubernetes objects in the snapshot, decrypted with the cluster's keys.

use std::collections::BTreeMap;
use std::path::Path;

use etcd_operator_backup::datastore::current_values;
use etcd_operator_backup::keys::Bundle;
use etcd_operator_command::mode::Mode;
use etcd_operator_types::json::text;
use serde_json::Value;

use super::error::{Result, failed};
use super::stored::{self, Stored};

pub(super) const GROUP: &str = "etcd.database.coreos.com";

/// Reads objects by their paths, which are their keys without the API servers' prefix.
pub(super) struct Objects<'a> {
    snapshot: &'a Path,
    keys: &'a Bundle,
    prefix: String,
}

/// The EtcdCluster that describes the etcd from which the backup was taken.
pub(super) struct Datastore {
    pub(super) key: String,
    pub(super) object: Value,
}

impl<'a> Objects<'a> {
    pub(super) fn new(snapshot: &'a Path, keys: &'a Bundle) -> Self {
        let prefix = keys.api_server.flag("etcd-prefix").unwrap_or("registry").trim_matches('/');
        let prefix = if prefix.is_empty() { "/".to_owned() } else { format!("/{prefix}/") };
        Self { snapshot, keys, prefix }
    }

    pub(super) fn key(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
    }

    /// The objects whose paths start like this, by their keys.
    pub(super) fn list(&self, start: &str) -> Result<BTreeMap<String, Stored>> {
        let start = self.key(start);
        let mut objects = BTreeMap::new();
        for (key, value) in current_values(self.snapshot, |key| key.starts_with(&start))? {
            let unreadable = |why: String| {
                failed(format!(
                    "cannot read {key} in the backup: {why}; see the row about a KMS in \
                     docs/runbooks/all-machines-lost.md"
                ))
            };
            let plain = self.keys.decrypt(key.as_bytes(), &value);
            let plain = plain.map_err(|error| unreadable(error.to_string()))?;
            let object =
                Stored::parse(&plain).ok_or_else(|| unreadable("unknown format".into()))?;
            objects.insert(key, object);
        }
        Ok(objects)
    }

    pub(super) fn get(&self, path: &str) -> Result<Option<Stored>> {
        Ok(self.list(path)?.remove(&self.key(path)))
    }

    /// One entry of the ConfigMap `NAMESPACE/NAME`.
    pub(super) fn config(&self, config_map: &str, entry: &str) -> Result<Option<String>> {
        let object = self.get(&format!("configmaps/{config_map}"))?;
        Ok(object.and_then(|object| object.entry(stored::CONFIG_MAP_DATA, entry)))
    }

    /// The entries of the Secret `NAMESPACE/NAME`, if it can be read.
    pub(super) fn secret(&self, secret: &str) -> Option<BTreeMap<String, String>> {
        let key = self.key(&format!("secrets/{secret}"));
        let stored = current_values(self.snapshot, |found| found == key).ok()?.remove(&key)?;
        crate::secret::decode(&self.keys.decrypt(key.as_bytes(), &stored).ok()?).ok()
    }

    /// The objects of one of the operator's resources, by their keys.
    pub(super) fn custom(&self, resource: &str) -> Result<BTreeMap<String, Value>> {
        let as_json = |(key, object)| match object {
            Stored::Json(json) => Some((key, json)),
            Stored::Protobuf(_) => None,
        };
        Ok(self.list(&format!("{GROUP}/{resource}/"))?.into_iter().filter_map(as_json).collect())
    }

    /// `uid` is from the backup's manifest. It is empty if `snapshot save` took the backup. Returns
    /// `None` for a cluster whose etcd the operator did not run.
    pub(super) fn datastore(&self, uid: &str) -> Result<Option<Datastore>> {
        let mut clusters = self.custom("etcdclusters")?;
        clusters.retain(|_, object| Mode::of_object(object).is_datastore);
        // A duplicate that the controller ignores has no cluster ID.
        let likeliest = clusters.into_iter().max_by_key(|(_, object)| {
            (text(object, "/metadata/uid") == uid, object.pointer("/status/clusterID").is_some())
        });
        Ok(likeliest.map(|(key, object)| Datastore { key, object }))
    }
}

impl Datastore {
    pub(super) fn name(&self) -> &str {
        text(&self.object, "/metadata/name")
    }

    pub(super) fn namespace(&self) -> &str {
        text(&self.object, "/metadata/namespace")
    }

    pub(super) fn lineage(&self) -> i64 {
        self.object.pointer("/status/lineage").and_then(Value::as_i64).unwrap_or(1)
    }
}
