//! Prints backups as a table or as JSON.

use std::collections::BTreeMap;

use etcd_operator_backup::history::Damage;
use etcd_operator_backup::{Address, Backup, Listing, Manifest, Store, Verified};
use etcd_operator_command::output::{self, Format, Output, errln, say, table};
use etcd_operator_types::Bytes;
use serde_json::{Value, json};

/// A backup or snapshot.
pub(super) struct Row {
    pub(super) file: String,
    pub(super) verified: Verified,
    pub(super) manifest: Option<Manifest>,
    /// The name of its history among the other backups of its directory, if that was listed.
    pub(super) history: Option<String>,
    /// How the saved keys fit it, if they were compared.
    pub(super) keys: Option<Value>,
}

impl Row {
    /// A backup in `dir`, as its manifest describes it.
    pub(super) fn of_backup(dir: &Address, backup: &Backup) -> Self {
        Self::of_manifest(&dir.join(&backup.name.data()), &backup.manifest)
    }

    pub(super) fn of_manifest(file: &Address, manifest: &Manifest) -> Self {
        let verified = Verified {
            bytes: manifest.bytes,
            sha256: manifest.sha256.clone(),
            db_bytes: manifest.db_bytes,
            db_sha256: manifest.db_sha256.clone(),
        };
        let manifest = Some(manifest.clone());
        Self { file: file.to_string(), verified, manifest, history: None, keys: None }
    }

    /// Adds the name of its history, from `Catalog::history_names`.
    pub(super) fn named(self, names: &BTreeMap<String, String>) -> Self {
        let history = self.manifest.as_ref().and_then(|manifest| names.get(&manifest.object));
        Self { history: history.cloned(), ..self }
    }

    fn history(&self) -> Option<String> {
        self.history.clone().or_else(|| self.manifest.as_ref().map(Manifest::history_name))
    }
}

pub(super) fn print(format: Format, rows: &[Row]) {
    match format.output {
        Output::Json => {
            let json = |row: &Row| -> Value {
                let mut object = json!({
                    "file": row.file,
                    "bytes": row.verified.bytes,
                    "sha256": row.verified.sha256,
                    "dbBytes": row.verified.db_bytes,
                    "dbSha256": row.verified.db_sha256,
                    "history": row.history(),
                    "manifest": row.manifest,
                });
                if let (Some(fields), Some(keys)) = (object.as_object_mut(), &row.keys) {
                    fields.insert("keys".to_owned(), keys.clone());
                }
                object
            };
            say!("{}", Value::Array(rows.iter().map(json).collect()));
        }
        Output::Table => {
            let mut cells = vec![
                ["TAKEN", "REVISION", "ETCD", "CLUSTER ID", "SIZE", "DATABASE", "HISTORY", "FILE"]
                    .map(str::to_owned),
            ];
            cells.extend(rows.iter().map(|row| {
                let cell = |field: fn(&Manifest) -> String| {
                    row.manifest.as_ref().map_or_else(|| "?".to_owned(), field)
                };
                [
                    cell(|manifest| manifest.taken.to_string()),
                    cell(|manifest| manifest.revision.to_string()),
                    cell(|manifest| manifest.etcd_version.clone()),
                    cell(|manifest| manifest.cluster_id.clone()),
                    Bytes(row.verified.bytes).to_string(),
                    Bytes(row.verified.db_bytes).to_string(),
                    row.history().unwrap_or_else(|| "?".to_owned()),
                    row.file.clone(),
                ]
            }));
            output::print(&table(&cells));
        }
    }
}

/// Names the damaged files of a continuous backup, and counts those that could not be read.
pub(super) fn print_damage(damage: &Damage) {
    damage.files.iter().for_each(|why| errln!("{why}"));
    if damage.locked > 0 {
        errln!("{} encrypted segments were not verified; pass --identity FILE", damage.locked);
    }
}

/// Says so if a directory has no backups, not even damaged ones.
pub(super) fn print_if_empty(listing: &Listing, store: &Store, dir: &Address) {
    if listing.backups.is_empty() && listing.damaged.is_empty() {
        errln!("{dir}: no backups found; {}", store.advice_without_backups());
    }
}
