//! Collects the changes of all objects, in one pass over etcd's records.
//!
//! The journal remembers each object that exists. A deletion begins with the first version that is
//! terminating, and ends when the key is deleted. Finalizers may take an object apart in between, so
//! the version to bring back is the one before the beginning.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};

use etcd_operator_types::Timestamp;

use crate::burst::classify;
use crate::change::{Changes, Deletion, Edit, Verb, is_derived};
use crate::churn::{self, Survivor};
use crate::key::Key;
use crate::meta::{Meta, is_finished_pod};
use crate::query::{Kind, Query};

/// The number of earlier versions that are kept of an encrypted object. Its `deletionTimestamp`
/// cannot be read here, so the plugin must search them for the last version that has none.
const STEPS_OF_A_DELETION: usize = 32;
/// Only the newest creations and updates are kept.
const MOST_EDITS: usize = 100_000;

/// Collects [`Changes`].
pub struct Journal<'a> {
    query: &'a Query,
    /// Up to this revision there is only the last record of each key.
    compacted: i64,
    live: BTreeMap<Key, LiveObject>,
    deletions: Vec<Deletion>,
    edits: VecDeque<Edit>,
    running_pods: HashSet<Key>,
    /// The times at which a pod finished or was deleted.
    pod_ends: Vec<Timestamp>,
}

/// When a record was written.
#[derive(Clone, Copy, Default)]
struct Written {
    revision: i64,
    time: Option<Timestamp>,
}

/// An object whose key exists.
#[derive(Default)]
struct LiveObject {
    created: Written,
    terminating_since: Option<Written>,
    versions: Vec<i64>,
    meta: Option<Meta>,
}

impl LiveObject {
    fn add_version(&mut self, revision: i64, meta: Option<Meta>) {
        let kept = if meta.is_some() { 0 } else { STEPS_OF_A_DELETION };
        self.versions.drain(..self.versions.len().saturating_sub(kept));
        self.versions.push(revision);
        self.meta = meta;
    }

    fn into_deletion(self, key: Key, began: Written) -> Deletion {
        Deletion {
            key,
            began: began.revision,
            time: began.time,
            created: self.created.revision,
            creation_time: self.created.time.or_else(|| self.meta.as_ref()?.creation_time),
            versions: self.versions,
            meta: self.meta,
            ..Deletion::default()
        }
    }
}

impl<'a> Journal<'a> {
    /// For the records of a database that was compacted at this revision, and those after them.
    #[must_use]
    pub fn new(query: &'a Query, compacted: i64) -> Self {
        Self {
            query,
            compacted,
            live: BTreeMap::new(),
            deletions: Vec::new(),
            edits: VecDeque::new(),
            running_pods: HashSet::new(),
            pod_ends: Vec::new(),
        }
    }

    /// Adds the next record. A deletion has no value.
    pub fn note(
        &mut self,
        key: &[u8],
        revision: i64,
        time: Option<Timestamp>,
        value: Option<&[u8]>,
    ) {
        let Some(key) = Key::parse(key, &self.query.prefix) else { return };
        if key.is("pods") {
            self.note_pod(&key, time, value);
        }
        if key.is_transient() && !self.is_kind_named(&key) {
            return;
        }
        let written = Written { revision, time };
        match value {
            Some(value) => self.note_version(key, written, value),
            None => self.note_removal(key, written),
        }
    }

    fn is_kind_named(&self, key: &Key) -> bool {
        let mut patterns = self.query.patterns.iter();
        patterns.any(|pattern| pattern.kind != Kind::Any && pattern.matches(key, None))
    }

    fn note_pod(&mut self, key: &Key, time: Option<Timestamp>, value: Option<&[u8]>) {
        if value.is_some_and(|pod| !is_finished_pod(pod)) {
            self.running_pods.insert(key.clone());
        } else if self.running_pods.remove(key) {
            self.pod_ends.extend(time);
        }
    }

    fn note_version(&mut self, key: Key, written: Written, value: &[u8]) {
        let meta = Meta::of_stored(&key, value, &self.query.selector);
        let is_in_history = written.revision > self.compacted;
        let object = self.live.entry(key.clone()).or_default();
        let verb = if object.versions.is_empty() { Verb::Created } else { Verb::Updated };
        if verb == Verb::Created && is_in_history {
            object.created = written;
        }

        if meta.as_ref().is_some_and(|meta| meta.is_terminating) {
            object.terminating_since.get_or_insert(written);
            // A terminating version is kept only if there is no other, as when the deletion began
            // before the snapshot.
            if object.versions.is_empty() {
                object.add_version(written.revision, meta);
            }
            return;
        }

        let versions = object.meta.as_ref().zip(meta.as_ref());
        let has_new_content = versions.is_none_or(|(old, new)| old.digest != new.digest);
        if is_in_history && has_new_content && !is_written_by_a_controller(&key, meta.as_ref()) {
            if self.edits.len() == MOST_EDITS {
                self.edits.pop_front();
            }
            self.edits.push_back(Edit {
                key,
                revision: written.revision,
                time: written.time,
                verb,
                created: object.created.revision,
                writer: meta.as_ref().map_or(0, |meta| meta.writer),
                is_churn: false,
            });
        }
        // The object is not terminating, even if it was before: Helm can roll back a release that
        // it has uninstalled.
        object.terminating_since = None;
        object.add_version(written.revision, meta);
    }

    fn note_removal(&mut self, key: Key, written: Written) {
        let Some(object) = self.live.remove(&key) else { return };
        let began = object.terminating_since.unwrap_or(written);
        self.deletions.push(Deletion {
            ended: Some(written.revision),
            is_superseded: self.has_later_release_record(&key),
            ..object.into_deletion(key, began)
        });
    }

    /// Whether the key is of a Secret in which Helm records a release's revision, and a later
    /// revision is still installed. Its deletion is then Helm's pruning, and no uninstallation.
    fn has_later_release_record(&self, record: &Key) -> bool {
        let Some(release) = record.release() else { return false };
        let start = Key { name: format!("sh.helm.release.v1.{release}.v"), ..record.clone() };
        self.live
            .range(&start..)
            .take_while(|(key, _)| {
                key.namespace == start.namespace && key.name.starts_with(&start.name)
            })
            .filter(|(_, object)| object.terminating_since.is_none())
            .any(|(key, _)| key.release_revision() > record.release_revision())
    }

    /// What has happened, with the deletions that have not ended.
    #[must_use]
    pub fn changes(self) -> Changes {
        let mut deletions = self.deletions;
        let gone = beginnings_by_uid(&deletions);
        let mut survivors = Vec::new();
        for (key, object) in self.live {
            let deletion_of_owner =
                object.meta.iter().flat_map(|meta| &meta.owners).find_map(|uid| gone.get(uid));
            if let Some(began) = object.terminating_since {
                deletions.push(object.into_deletion(key, began));
            } else if let Some(&began) = deletion_of_owner {
                deletions.push(Deletion { is_pending: true, ..object.into_deletion(key, began) });
            } else {
                survivors.push(Survivor { key, created: object.created.revision });
            }
        }
        deletions.sort_by_key(|deletion| deletion.began);

        churn::mark_deletions(&mut deletions, &survivors, &self.pod_ends);
        classify(&mut deletions);
        let mut edits = Vec::from(self.edits);
        churn::mark_edits(&mut edits, &deletions);
        Changes { deletions, edits }
    }

    /// The objects that exist, as if all were deleted at this revision.
    #[must_use]
    pub fn objects(self, revision: i64) -> Vec<Deletion> {
        let began = Written { revision, time: None };
        self.live.into_iter().map(|(key, object)| object.into_deletion(key, began)).collect()
    }
}

fn is_written_by_a_controller(key: &Key, meta: Option<&Meta>) -> bool {
    is_derived(key, meta)
        || meta.is_some_and(|meta| meta.has_controller || meta.is_maintained)
        || key.is_transient()
        || key.release().is_some()
}

fn beginnings_by_uid(deletions: &[Deletion]) -> HashMap<String, Written> {
    let beginning = |deletion: &Deletion| {
        let uid = deletion.meta.as_ref()?.uid.clone();
        Some((uid, Written { revision: deletion.began, time: deletion.time }))
    };
    deletions.iter().filter_map(beginning).collect()
}
