//! The changes of objects, as far as their keys and metadata tell them.
//!
//! `history` lists them, and `undelete` chooses among the deletions. Both pass over routine
//! changes, so the predicates here decide what a user is shown as a loss, and gets back.

use std::time::Duration;

use etcd_operator_types::Timestamp;
use serde::{Deserialize, Serialize};

use crate::key::Key;
use crate::meta::Meta;

/// Changes that are further apart do not count as simultaneous.
pub(crate) const LONGEST_PAUSE: Duration = Duration::from_secs(10);

/// Whether two changes are at most [`LONGEST_PAUSE`] apart, or both from before the first known time.
pub(crate) fn are_close(one: Option<Timestamp>, other: Option<Timestamp>) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => one.since(other).max(other.since(one)) <= LONGEST_PAUSE,
        _ => one == other,
    }
}

/// The time between two changes. If a time is unknown, it is longer than any limit.
pub(crate) fn elapsed(from: Option<Timestamp>, until: Option<Timestamp>) -> Duration {
    from.zip(until).map_or(Duration::MAX, |(from, until)| until.since(from))
}

/// All changes in a part of the history.
pub struct Changes {
    /// In the order in which they began.
    pub deletions: Vec<Deletion>,
    pub(crate) edits: Vec<Edit>,
}

/// The deletion of an object, which may not have ended.
///
/// The pod that reads the backup sends this to the plugin, which may be of another version. So a
/// new field needs a default, and no field may be renamed or removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Deletion {
    /// The object.
    pub key: Key,
    /// The revision at which the deletion began. Without metadata, only its end can be seen.
    pub began: i64,
    /// The time of that revision. `None` if it is known only from a snapshot, which has no times.
    pub time: Option<Timestamp>,
    /// The revision at which the key was deleted.
    pub ended: Option<i64>,
    /// The revisions of the object's last versions, oldest first. The version to bring back is the
    /// newest that is not terminating. With metadata, only that one is listed.
    pub versions: Vec<i64>,
    /// Absent if only an API server can read the object.
    pub meta: Option<Meta>,
    /// Whether the object stores a revision of a Helm release that has a later one.
    pub(crate) is_superseded: bool,
    /// Whether only its owner is gone so far, and the garbage collector has yet to delete it.
    pub(crate) is_pending: bool,
    /// The revision at which the object was created, or 0 if that is unknown.
    pub(crate) created: i64,
    /// Whether clients delete such objects all the time, which is called *churn*. Churn is one
    /// reason for a deletion to count as *routine*: part of the cluster's normal work, and no
    /// accident. `burst` holds that verdict, whatever its reason.
    pub(crate) is_churn: bool,
    #[serde(skip)]
    pub(crate) creation_time: Option<Timestamp>,
    /// What `began` was before [`Self::began_earlier`].
    #[serde(skip)]
    pub(crate) seemed_to_begin: Option<i64>,
    /// The group of nearly simultaneous deletions that this one belongs to, or `None` if it is
    /// routine. [`classify`](crate::classify) sets this and `root`.
    #[serde(skip)]
    pub burst: Option<Burst>,
    /// The index of the deletion that has caused this one, directly or through others.
    #[serde(skip)]
    pub(crate) root: Option<usize>,
}

impl Deletion {
    /// Moves `began` back to `revision`, at which the object was already terminating.
    ///
    /// Encryption hides an object's `deletionTimestamp`, so its deletion first seems to begin when
    /// its key is removed. The plugin calls this once an API server has decrypted an earlier
    /// version. [`Self::listed_at`] keeps returning the revision that `history` shows.
    pub fn began_earlier(&mut self, revision: i64) {
        self.seemed_to_begin.get_or_insert(self.began);
        self.began = revision;
    }

    /// The revision under which `history` lists it, and by which `--since` and `--until` find it.
    #[must_use]
    pub fn listed_at(&self) -> i64 {
        self.seemed_to_begin.unwrap_or(self.began)
    }

    /// Whether it had begun and not ended before this revision.
    pub(crate) fn was_under_way_at(&self, revision: i64) -> bool {
        self.began <= revision && !self.ended_before(revision)
    }

    pub(crate) fn ended_before(&self, revision: i64) -> bool {
        self.ended.is_some_and(|ended| ended < revision)
    }

    /// Whether a user would miss the object: neither is its deletion routine, nor does it return by itself.
    pub(crate) fn is_loss(&self) -> bool {
        self.burst.is_some() && !self.is_derived()
    }

    /// Whether the deletion is hidden as churn (what clients delete all the time). If another
    /// deletion among `all` has caused it, that one decides.
    pub(crate) fn is_left_out_as_churn(&self, all: &[Self]) -> bool {
        let root = self.root.and_then(|root| all.get(root)).unwrap_or(self);
        self.burst.is_none() && root.is_churn
    }

    pub(crate) fn is_derived(&self) -> bool {
        is_derived(&self.key, self.meta.as_ref())
    }

    /// The UIDs of the object's owners.
    pub(crate) fn owners(&self) -> &[String] {
        self.meta.as_ref().map_or(&[], |meta| &meta.owners)
    }

    /// The namespace and the name of the Helm release that has installed the object.
    pub(crate) fn installed_by(&self) -> Option<(&str, &str)> {
        let (namespace, name) = self.meta.as_ref()?.release.as_ref()?;
        Some((namespace, name))
    }

    /// If the object is a Secret in which Helm records a revision of a release: the namespace and
    /// the name of that release.
    pub(crate) fn stored_helm_release(&self) -> Option<(&str, &str)> {
        Some((&self.key.namespace, self.key.release()?))
    }

    pub(crate) fn lifetime(&self) -> Duration {
        elapsed(self.creation_time, self.time)
    }
}

/// Whether Kubernetes creates the object by itself, once its owner or its namespace exists.
pub(crate) fn is_derived(key: &Key, meta: Option<&Meta>) -> bool {
    meta.is_some_and(|meta| meta.has_controller) && key.is_replaceable()
        || key.is("endpoints")
        // The EndpointSlice of the API servers has no owner.
        || key.is("endpointslices") && key.namespace == "default" && key.name == "kubernetes"
        || key.is("configmaps") && key.name == "kube-root-ca.crt"
        || key.is("serviceaccounts") && key.name == "default"
}

/// Deletions that closely follow each other, and so may be one accident. The deletions that they
/// cause may come after `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Burst {
    /// The revision of the first deletion.
    pub first: i64,
    /// The revision of the last deletion that no other has caused.
    pub last: i64,
}

/// The creation or an update of an object that has no controller.
pub(crate) struct Edit {
    pub(crate) key: Key,
    pub(crate) revision: i64,
    pub(crate) time: Option<Timestamp>,
    pub(crate) verb: Verb,
    /// The revision at which the object was created, which tells it from others of its name.
    pub(crate) created: i64,
    /// A digest of the name of the field manager that has made the edit.
    pub(crate) writer: u64,
    /// Whether clients make such edits all the time.
    pub(crate) is_churn: bool,
}

/// What has happened to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs, reason = "the names say it")]
pub enum Verb {
    Created,
    Updated,
    Deleted,
}
