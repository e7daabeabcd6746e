//! The little that the database of the past must know of Kubernetes's objects.
//!
//! A snapshot has no times, so [`renewal`] reads them from the Leases in it.
//!
//! Two kinds of objects would keep a temporary API server from showing the past. It would finish
//! the deletion of a terminating CustomResourceDefinition (a *definition*), and an aggregated API,
//! which it cannot use, would fail the discovery of clients. The first pass over the records notes
//! their versions in [`Fixups`], which chooses the [`Fixes`]. The second pass gives those their
//! records, and writes them as the database's last revision.

use std::collections::{BTreeMap, BTreeSet};

use etcd_operator_types::Timestamp;
use prost::Message;

const DEFINITIONS: &[u8] = b"/apiextensions.k8s.io/customresourcedefinitions/";
const API_SERVICES: &[u8] = b"/apiregistration.k8s.io/apiservices/";
/// A key that is always written, so that the database has a revision after all of the past.
const MARKER: &[u8] = b"etcd-operator/past";

/// The path from a stored Lease to its `spec.renewTime`.
#[derive(Clone, PartialEq, Message)]
struct Envelope {
    #[prost(message, optional, tag = "2")]
    lease: Option<Lease>,
}

#[derive(Clone, PartialEq, Message)]
struct Lease {
    #[prost(message, optional, tag = "2")]
    spec: Option<LeaseSpec>,
}

#[derive(Clone, PartialEq, Message)]
struct LeaseSpec {
    #[prost(message, optional, tag = "4")]
    renew_time: Option<Time>,
}

#[derive(Clone, PartialEq, Message)]
struct Time {
    #[prost(uint64, tag = "1")]
    seconds: u64,
    #[prost(uint32, tag = "2")]
    nanos: u32,
}

fn has(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len()).any(|window| window == part)
}

/// When a Lease of the control plane was renewed. Those of others may have any time.
pub(crate) fn renewal(key: &[u8], value: &[u8]) -> Option<Timestamp> {
    let stored = value.strip_prefix(b"k8s\0").filter(|_| has(key, b"/leases/kube-system/"))?;
    let Time { seconds, nanos } = Envelope::decode(stored).ok()?.lease?.spec?.renew_time?;
    Some(Timestamp::from_millis(
        seconds.checked_mul(1000)?.checked_add((nanos / 1_000_000).into())?,
    ))
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    Present,
    Terminating,
    Deleted,
}

/// One write or deletion of an object.
#[derive(Clone, Copy)]
struct Version {
    revision: i64,
    state: State,
}

/// The versions of each definition and APIService by its key, oldest first.
#[derive(Default)]
pub(crate) struct Fixups(BTreeMap<Vec<u8>, Vec<Version>>);

/// The writes of the database's last revision, by key.
pub(crate) struct Fixes(BTreeMap<Vec<u8>, Fix>);

enum Fix {
    /// Writes an earlier version again. `record` is empty until [`Fixes::offer`] has seen it.
    PutBack {
        revision: i64,
        record: Vec<u8>,
    },
    Delete,
}

impl Fix {
    fn put_back(version: &Version) -> Self {
        Self::PutBack { revision: version.revision, record: Vec::new() }
    }
}

impl Fixups {
    /// Notes a record of any key. A deletion has no value.
    pub(crate) fn note(&mut self, key: &[u8], revision: i64, value: Option<&[u8]>) {
        if has(key, DEFINITIONS) || has(key, API_SERVICES) {
            let state = match value {
                None => State::Deleted,
                Some(json) if has(json, br#""deletionTimestamp":""#) => State::Terminating,
                Some(_) => State::Present,
            };
            self.0.entry(key.to_owned()).or_default().push(Version { revision, state });
        }
    }

    /// Each definition in its last version from before a deletion, or else in its first.
    pub(crate) fn definitions(&self) -> Fixes {
        let mut fixes = BTreeMap::new();
        for (key, versions) in self.0.iter().filter(|(key, _)| has(key, DEFINITIONS)) {
            let first = versions.first().filter(|version| version.state != State::Deleted);
            if let Some(version) = last_present(versions).or(first) {
                fixes.insert(key.clone(), Fix::put_back(version));
            }
        }
        Fixes(fixes)
    }

    /// The fixes for a database that has all keys as they were at this revision.
    pub(crate) fn at(&self, revision: i64) -> Fixes {
        let mut fixes = BTreeMap::new();
        for (key, versions) in &self.0 {
            let mut versions = versions.clone();
            versions.retain(|version| version.revision <= revision);
            if let Some(fix) = fix_of(key, &versions) {
                fixes.insert(key.clone(), fix);
            }
        }
        Fixes(fixes)
    }
}

/// An APIService is deleted, and a terminating definition goes back to its version from before that.
fn fix_of(key: &[u8], versions: &[Version]) -> Option<Fix> {
    let state = versions.last()?.state;
    if has(key, API_SERVICES) {
        return (state != State::Deleted).then_some(Fix::Delete);
    }
    match state {
        State::Present | State::Deleted => None,
        State::Terminating => last_present(versions).map(Fix::put_back),
    }
}

fn last_present(versions: &[Version]) -> Option<&Version> {
    versions.iter().rfind(|version| version.state == State::Present)
}

impl Fixes {
    /// Takes a record if it is one to put back.
    pub(crate) fn offer(&mut self, key: &[u8], revision: i64, record: &[u8]) {
        if let Some(Fix::PutBack { revision: wanted, record: kept }) = self.0.get_mut(key)
            && *wanted == revision
        {
            record.clone_into(kept);
        }
    }

    /// Keeps only the definitions that these keys need, and deletes the keys. A key that is itself
    /// such a definition is not deleted.
    pub(crate) fn only_for(mut self, keys: BTreeSet<Vec<u8>>) -> Self {
        self.0.retain(|definition, _| {
            directory_of_objects(definition)
                .is_some_and(|dir| keys.iter().any(|key| has(key, dir.as_bytes())))
        });
        for key in keys {
            self.0.entry(key).or_insert(Fix::Delete);
        }
        self
    }

    /// Each key with its record, or with none if it is deleted.
    pub(crate) fn into_writes(self) -> impl Iterator<Item = (Vec<u8>, Option<Vec<u8>>)> {
        let fixes = self.0.into_iter().map(|(key, fix)| match fix {
            Fix::PutBack { record, .. } => (key, Some(record)),
            Fix::Delete => (key, None),
        });
        fixes.chain([(MARKER.to_owned(), Some(Vec::new()))])
    }
}

/// Turns a definition's key, which ends in `PLURAL.GROUP`, into the `/GROUP/PLURAL/` of its objects.
fn directory_of_objects(definition: &[u8]) -> Option<String> {
    let name = definition.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    let name = String::from_utf8_lossy(name);
    let (plural, group) = name.split_once('.')?;
    Some(format!("/{group}/{plural}/"))
}
