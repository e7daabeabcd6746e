//! The changes as the command `history` lists them. The cluster's routine changes are left out, and
//! each *burst* (deletions without a long pause between them) is one event.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;

use etcd_operator_types::Timestamp;
use serde::{Deserialize, Serialize};

use crate::change::{Burst, Changes, Deletion, Verb, are_close};
use crate::key::Key;
use crate::query::Query;
use crate::select::Scope;

/// The most events that are listed. The newest are kept.
const MOST_EVENTS: usize = 500;
/// The most objects that an event names, and the most simultaneous creations that are listed one by
/// one.
const FEW: usize = 5;

/// A change, or a burst of changes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Event {
    /// What has happened.
    pub change: Verb,
    /// The revision of its first change.
    pub first_revision: i64,
    /// The revision of its last change.
    pub last_revision: i64,
    /// The revision of its last change that no other has caused. An undo needs no later one, and
    /// a longer span could hold unrelated deletions.
    pub last_cause_revision: Option<i64>,
    /// When it began, unless that was before the history.
    pub time: Option<Timestamp>,
    /// How long it took.
    pub seconds: u64,
    /// The number of objects of each resource.
    pub resources: BTreeMap<String, usize>,
    /// The first few objects, with the namespaces first.
    pub objects: Vec<Key>,
}

/// The answer of `history`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Summary {
    /// The events that match the query, newest first.
    pub events: Vec<Event>,
    /// The number of older events that are left out.
    pub omitted: usize,
    /// The number of changes that do not match the query.
    pub others: usize,
    /// For each resource, the number of matching changes that are left out as churn.
    pub churn: BTreeMap<String, usize>,
}

/// A creation, an update or a deletion.
#[derive(Clone, Copy)]
struct Entry<'a> {
    key: &'a Key,
    verb: Verb,
    revision: i64,
    time: Option<Timestamp>,
    burst: Option<Burst>,
    is_churn: bool,
    /// Whether it follows from another deletion that is listed.
    is_consequence: bool,
}

/// Lists the changes in these revisions. `only` leaves out those of another kind.
#[must_use]
pub fn summarize(
    changes: &Changes,
    query: &Query,
    revisions: RangeInclusive<i64>,
    only: Option<Verb>,
) -> Summary {
    let mut summary = Summary::default();
    let mut listed = BTreeMap::<Verb, Vec<Entry<'_>>>::new();
    for entry in entries(changes, query, &revisions) {
        if !revisions.contains(&entry.revision) || only.is_some_and(|verb| verb != entry.verb) {
            continue;
        }
        if !query.may_match(entry.key) {
            summary.others += usize::from(!entry.is_churn);
        } else if entry.is_churn {
            *summary.churn.entry(entry.key.qualified()).or_default() += 1;
        } else {
            listed.entry(entry.verb).or_default().push(entry);
        }
    }

    let groups = listed.into_iter().flat_map(|(verb, entries)| group(verb, &entries));
    summary.events = groups.filter_map(|entries| Event::of(&entries)).collect();
    summary.events.sort_by_key(|event| Reverse(event.first_revision));
    summary.omitted = summary.events.len().saturating_sub(MOST_EVENTS);
    summary.events.truncate(MOST_EVENTS);
    summary
}

/// For each resource, the number of deletions that an `undelete` without names passes over as churn.
#[must_use]
pub fn churn_among(all: &[Deletion], query: &Query, scope: Scope) -> BTreeMap<String, usize> {
    let is_meant = |Deletion { key, meta, .. }: &Deletion| {
        let mut patterns = query.patterns.iter().filter(|pattern| pattern.name.is_none());
        meta.as_ref().is_none_or(|meta| meta.is_selected)
            && patterns.any(|pattern| pattern.matches(key, meta.as_ref()))
    };
    let mut counts = BTreeMap::new();
    for deletion in all.iter().filter(|deletion| deletion.is_left_out_as_churn(all)) {
        if scope.contains(deletion) && !deletion.is_derived() && is_meant(deletion) {
            *counts.entry(deletion.key.qualified()).or_default() += 1;
        }
    }
    counts
}

/// The changes that are either listed, or counted as churn.
fn entries<'a>(
    Changes { deletions, edits }: &'a Changes,
    query: &Query,
    revisions: &RangeInclusive<i64>,
) -> Vec<Entry<'a>> {
    let is_listed = |root: &Deletion| {
        root.is_loss() && revisions.contains(&root.began) && query.may_match(&root.key)
    };
    let deleted = deletions
        .iter()
        .filter(|deletion| !deletion.is_derived() && !deletion.is_pending)
        .map(|deletion| Entry {
            key: &deletion.key,
            verb: Verb::Deleted,
            revision: deletion.began,
            time: deletion.time,
            burst: deletion.burst,
            is_churn: deletion.is_left_out_as_churn(deletions),
            is_consequence: deletion
                .root
                .and_then(|root| deletions.get(root))
                .is_some_and(is_listed),
        })
        .filter(|entry| entry.burst.is_some() || entry.is_churn);
    let edited = edits.iter().map(|edit| Entry {
        key: &edit.key,
        verb: edit.verb,
        revision: edit.revision,
        time: edit.time,
        burst: None,
        is_churn: edit.is_churn,
        is_consequence: false,
    });
    deleted.chain(edited).collect()
}

/// Splits the entries with one verb into those of each event.
fn group<'a>(verb: Verb, entries: &[Entry<'a>]) -> Vec<Vec<Entry<'a>>> {
    if verb == Verb::Deleted {
        return group_by(entries, |entry| entry.burst);
    }
    let mut groups = Vec::new();
    for series in entries.chunk_by(|one, next| are_close(one.time, next.time)) {
        let by_object = group_by(series, |entry| entry.key);
        // Updates of several objects are never one event, because each is reverted by itself.
        if verb == Verb::Created && by_object.len() > FEW {
            groups.push(series.to_vec());
        } else {
            groups.extend(by_object);
        }
    }
    groups
}

fn group_by<'a, K: Ord>(
    entries: &[Entry<'a>],
    key: impl Fn(&Entry<'a>) -> K,
) -> Vec<Vec<Entry<'a>>> {
    let mut groups = BTreeMap::<K, Vec<Entry<'a>>>::new();
    for entry in entries {
        groups.entry(key(entry)).or_default().push(*entry);
    }
    groups.into_values().collect()
}

impl Event {
    fn of(entries: &[Entry<'_>]) -> Option<Self> {
        let first = entries.first()?;
        let last = entries.last()?;
        let last_cause = entries.iter().rfind(|entry| !entry.is_consequence);
        let keys: BTreeSet<&Key> = entries.iter().map(|entry| entry.key).collect();
        let mut resources = BTreeMap::new();
        for key in &keys {
            *resources.entry(key.qualified()).or_default() += 1;
        }
        let mut objects = Vec::from_iter(keys);
        objects.sort_by_key(|key| !key.is("namespaces"));
        Some(Self {
            change: first.verb,
            first_revision: first.revision,
            last_revision: last.revision,
            last_cause_revision: last_cause.map(|entry| entry.revision),
            time: first.time,
            seconds: first.time.zip(last.time).map_or(0, |(start, end)| end.since(start).as_secs()),
            resources,
            objects: objects.into_iter().take(FEW).cloned().collect(),
        })
    }

    /// The number of its objects.
    #[must_use]
    pub fn count(&self) -> usize {
        self.resources.values().sum()
    }

    /// The objects that are shown by name: all if they are few, or else the namespaces if those are.
    fn named_objects(&self) -> Vec<&Key> {
        let has_few_namespaces =
            self.resources.get("namespaces").is_some_and(|count| *count <= FEW);
        let is_named =
            |key: &&Key| self.count() <= FEW || has_few_namespaces && key.is("namespaces");
        self.objects.iter().filter(is_named).collect()
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = match self.change {
            Verb::Created => "created",
            Verb::Updated => "updated",
            Verb::Deleted => "deleted",
        };
        if let [object] = &*self.objects {
            return write!(f, "{object} {verb}");
        }
        let named = self.named_objects();
        let mut counted = Vec::from_iter(&self.resources);
        counted.retain(|(resource, _)| named.iter().all(|key| key.qualified() != **resource));
        counted.sort_by_key(|(_, count)| Reverse(**count));

        let mut parts: Vec<String> = named.iter().map(ToString::to_string).collect();
        parts.extend(
            counted.iter().take(FEW).map(|(resource, count)| format!("{count} {resource}")),
        );
        if counted.len() > FEW {
            parts.push("...".into());
        }
        write!(
            f,
            "{} objects {verb} within {} s: {}",
            self.count(),
            self.seconds + 1,
            parts.join(", ")
        )
    }
}
