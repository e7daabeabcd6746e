//! Chooses the deletions that `undelete` undoes, and those that it only mentions.
//!
//! What comes back with a named object is decided by cause, never by time: a namespace brings what
//! its deletion took, and not what was deleted a second earlier. That earlier deletion may be part of
//! the same mistaken `kubectl delete -f`. It may also be deliberate, as when a RoleBinding is
//! deleted to revoke someone's access. Only the user knows, so it is mentioned and not undone.
//!
//! For example, `undelete deployment/web -n shop` takes three steps:
//!
//! 1. It chooses the *named* deletion, the last one of `web`.
//! 2. It adds the *consequences*, such as the ReplicaSets that `web` owned.
//! 3. It adds the *containers* (namespaces and CRDs) that these need: `shop`, if that is gone too.
//!
//! A Service that was deleted in the same *burst*, which is a series of deletions without a long
//! pause, is only mentioned.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::cause::{Indexed, causes};
use crate::change::{Burst, Deletion, elapsed};
use crate::key::Key;
use crate::query::{Kind, Pattern, Query};

/// A deletion in a namespace is mentioned if it precedes the namespace's own by at most this time.
const SHORTLY_BEFORE: Duration = Duration::from_secs(600);
/// The most earlier deletions that are mentioned, because the answer of the pod that reads the
/// backup is limited in size.
const MOST_EARLIER: usize = 1000;

/// Which deletions count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Scope {
    /// The last deletion of each object that is named. Without a name, the last burst with a match.
    #[default]
    Last,
    /// Each object's first deletion that began between these two revisions, inclusive.
    Between(i64, i64),
    /// The user asks for objects as they were at one moment (`--to`). Each object that existed then
    /// is represented by a made-up [`Deletion`], so that the same code can select among them.
    Objects,
}

impl Scope {
    pub(crate) fn contains(self, deletion: &Deletion) -> bool {
        match self {
            Self::Between(first, last) => (first..=last).contains(&deletion.listed_at()),
            Self::Last | Self::Objects => true,
        }
    }
}

/// The result of [`select`], as indexes of deletions.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// The deletions that the query names.
    pub named: BTreeSet<usize>,
    /// The deletions to undo: the named ones, what they have caused, and the needed ones.
    pub chosen: BTreeSet<usize>,
    /// The namespaces and CRDs that are chosen only because other objects need them.
    pub needed: Vec<usize>,
    /// Not chosen: the other objects of the same bursts.
    pub related: Vec<usize>,
    /// Not chosen: what earlier bursts took from a named namespace, shortly before it was deleted.
    pub earlier: Vec<usize>,
    /// Not chosen: the last deletions of objects that went with a named one, came back, and were
    /// deleted again.
    pub deleted_again: Vec<usize>,
    /// Not chosen: the other deletions of the named objects.
    pub repeated: Vec<usize>,
}

/// The deletions must be [classified](crate::classify).
#[must_use]
pub fn select(all: &[Deletion], query: &Query, scope: Scope) -> Selection {
    let mut choice = Choice { all, query, scope, chosen: BTreeMap::new() };
    let named = choice.add_named();
    let deleted_again = choice.add_consequences(&named);
    let needed = choice.add_namespaces_and_crds();
    let related = choice.related(&named, &deleted_again);
    Selection {
        named: named.iter().map(|(index, _)| *index).collect(),
        chosen: choice.chosen.values().map(|(index, _)| *index).collect(),
        earlier: choice.earlier(&named, &related),
        repeated: choice.repeated(&named),
        deleted_again: deleted_again.into_values().collect(),
        needed,
        related,
    }
}

/// A selection while it is made.
struct Choice<'a> {
    all: &'a [Deletion],
    query: &'a Query,
    scope: Scope,
    /// An object can come back only once, so each key has one deletion.
    chosen: BTreeMap<&'a Key, Indexed<'a>>,
}

impl<'a> Choice<'a> {
    /// Chooses a deletion, unless another of its key is chosen. Returns whether it did.
    fn choose(&mut self, (index, deletion): Indexed<'a>) -> bool {
        let is_new = !self.is_chosen(deletion);
        if is_new {
            self.chosen.insert(&deletion.key, (index, deletion));
        }
        is_new
    }

    fn is_chosen(&self, deletion: &Deletion) -> bool {
        self.chosen.contains_key(&deletion.key)
    }

    fn find(&self, is_wanted: impl Fn(&Deletion) -> bool) -> Vec<Indexed<'a>> {
        self.all.iter().enumerate().filter(|(_, deletion)| is_wanted(deletion)).collect()
    }

    /// Step 1: chooses and returns the deletions that the query names.
    fn add_named(&mut self) -> Vec<Indexed<'a>> {
        let mut named: Vec<_> =
            self.query.patterns.iter().flat_map(|pattern| self.named_by(pattern)).collect();
        // Choose the first deletion of each key, and drop the others from the list.
        named.retain(|deletion| self.choose(*deletion));
        named
    }

    /// The deletions that a pattern means. If a key has several, the one to undo comes first.
    fn named_by(&self, pattern: &Pattern) -> Vec<Indexed<'a>> {
        let mut found = self.find(|deletion| self.is_meant(pattern, deletion));
        if self.scope != Scope::Last {
            return found;
        }
        if pattern.names_one_object() {
            found.reverse();
        } else if let Some(&(_, last)) = found.last() {
            found.retain(|(_, deletion)| match last.burst {
                Some(burst) => deletion.burst == Some(burst),
                None => deletion.began == last.began,
            });
        }
        found
    }

    fn is_meant(&self, pattern: &Pattern, deletion: &Deletion) -> bool {
        // A routine deletion must be asked for by its name, and a transient object at least by its kind.
        let is_specific_enough = if pattern.names_one_object() {
            true
        } else if deletion.key.is_transient() {
            pattern.kind != Kind::Any
        } else {
            // A deletion without a burst is routine.
            deletion.burst.is_some() || self.scope == Scope::Objects
        };
        // `is_selected` says whether the object's labels match the query's label selector (`-l`).
        // Without metadata the labels are unknown, so only a query without a selector matches.
        let has_labels = match &deletion.meta {
            Some(meta) => meta.is_selected,
            None => self.query.selector.is_empty(),
        };
        is_specific_enough
            && has_labels
            && !deletion.is_pending
            && self.scope.contains(deletion)
            && pattern.matches(&deletion.key, deletion.meta.as_ref())
    }

    /// Step 2: chooses what the named deletions have caused, what that has caused, and so on.
    ///
    /// An object that has come back since and was deleted again may have been removed on purpose. It is
    /// left out, unless the user has given a span. Returns the last deletion of each such object.
    fn add_consequences(&mut self, named: &[Indexed<'a>]) -> BTreeMap<&'a Key, usize> {
        let mut consequences = self.direct_consequences(named);
        let real = self.find(|deletion| !deletion.is_pending && !deletion.is_derived());
        let last_deletions: HashMap<&Key, Indexed<'_>> =
            real.into_iter().map(|(index, deletion)| (&deletion.key, (index, deletion))).collect();

        let mut deleted_again = BTreeMap::new();
        let mut open: VecDeque<usize> = named.iter().map(|(index, _)| *index).collect();
        while let Some(cause) = open.pop_front() {
            for (index, deletion) in consequences.remove(&cause).unwrap_or_default() {
                // The object was deleted again if its key has a later deletion that is a separate
                // event: one that nothing caused, or that has another root cause. With the same
                // root cause, the object was only recreated during the accident, for example by a
                // controller.
                if self.scope == Scope::Last
                    && let Some(&(last_index, last)) = last_deletions.get(&deletion.key)
                    && last_index > index
                    && (last.root.is_none() || last.root != deletion.root)
                {
                    deleted_again.insert(&deletion.key, last_index);
                } else if self.choose((index, deletion)) {
                    open.push_back(index);
                }
            }
        }
        deleted_again.retain(|key, _| !self.chosen.contains_key(key));
        deleted_again
    }

    /// The deletions that follow directly from the deletion with each index.
    fn direct_consequences(&self, named: &[Indexed<'a>]) -> HashMap<usize, Vec<Indexed<'a>>> {
        let mut consequences = HashMap::<usize, Vec<Indexed<'_>>>::new();
        for (deletion, causes) in self.all.iter().enumerate().zip(causes(self.all)) {
            for cause in causes {
                consequences.entry(cause).or_default().push(deletion);
            }
        }
        if self.query.patterns.iter().any(|pattern| pattern.kind == Kind::Release) {
            for (index, record) in named {
                consequences.entry(*index).or_default().extend(self.uninstalled_with(record));
            }
        }
        for deletions in consequences.values_mut() {
            deletions.retain(|(_, deletion)| !deletion.key.is_transient());
        }
        consequences
    }

    /// The objects that were deleted when a Helm release was uninstalled, and not in an upgrade.
    /// `record` is the deletion of a Secret in which Helm stored that release.
    fn uninstalled_with(&self, record: &Deletion) -> Vec<Indexed<'a>> {
        let Some(release) = record.stored_helm_release() else { return Vec::new() };
        // Deleting a namespace removes Helm's Secrets and the release's objects in any order. So if
        // the Secret's deletion has a cause, the span of that cause counts.
        let removal = record.root.and_then(|root| self.all.get(root)).unwrap_or(record);
        self.find(|deletion| {
            let is_asked_for = self.scope != Scope::Last && self.scope.contains(deletion);
            deletion.installed_by() == Some(release)
                && (removal.was_under_way_at(deletion.began) || is_asked_for)
        })
    }

    /// Step 3: chooses and returns the namespaces and CRDs without which the chosen objects cannot
    /// exist. The other objects that were deleted with them are not chosen.
    fn add_namespaces_and_crds(&mut self) -> Vec<usize> {
        let mut needed_at = HashMap::<Key, i64>::new();
        for (_, deletion) in self.chosen.values() {
            needed_at
                .extend(deletion.key.containers().into_iter().map(|key| (key, deletion.began)));
        }
        let mut needed = self.find(|container| {
            needed_at.get(&container.key).is_some_and(|revision| !container.ended_before(*revision))
        });
        needed.retain(|container| self.choose(*container));
        indexes(needed)
    }

    /// The objects that are not chosen, although the same command may have deleted them.
    fn related(&self, named: &[Indexed<'a>], deleted_again: &BTreeMap<&Key, usize>) -> Vec<usize> {
        let went_together = |one: &Deletion, other: &Deletion| {
            // One command does not delete two objects that never existed at the same time.
            one.burst == other.burst && one.created <= other.began && other.created <= one.began
        };
        indexes(self.find(|deletion| {
            deletion.is_loss()
                && deletion.burst.is_some_and(|burst| !self.is_narrowed_on_purpose(burst))
                && !self.is_chosen(deletion)
                && !deleted_again.contains_key(&deletion.key)
                && named.iter().any(|(_, named)| went_together(named, deletion))
        }))
    }

    /// Whether the user has seen the whole burst, and has picked some kinds from it.
    fn is_narrowed_on_purpose(&self, burst: Burst) -> bool {
        match self.scope {
            Scope::Last => false,
            Scope::Objects => true,
            Scope::Between(first, last) => {
                let has_kind = self.query.patterns.iter().any(|pattern| pattern.kind != Kind::Any);
                has_kind && first <= burst.first && burst.last <= last
            }
        }
    }

    /// What a named namespace lost shortly before its deletion, for example to `helm uninstall`.
    fn earlier(&self, named: &[Indexed<'a>], related: &[usize]) -> Vec<usize> {
        let namespaces: HashMap<&String, &Deletion> = named
            .iter()
            .filter(|(_, deletion)| deletion.key.is("namespaces"))
            .map(|(_, namespace)| (&namespace.key.name, *namespace))
            .collect();
        let mut earlier = indexes(self.find(|deletion| {
            let Some(namespace) = namespaces.get(&deletion.key.namespace) else { return false };
            (namespace.created..namespace.began).contains(&deletion.began)
                && elapsed(deletion.time, namespace.time) <= SHORTLY_BEFORE
                && deletion.is_loss()
                && !self.is_chosen(deletion)
        }));
        earlier.retain(|index| related.binary_search(index).is_err());
        earlier.split_off(earlier.len().saturating_sub(MOST_EARLIER))
    }

    fn repeated(&self, named: &[Indexed<'a>]) -> Vec<usize> {
        let keys: HashSet<&Key> = named.iter().map(|(_, deletion)| &deletion.key).collect();
        let named: HashSet<usize> = named.iter().map(|(index, _)| *index).collect();
        let mut repeated =
            indexes(self.find(|deletion| keys.contains(&deletion.key) && !deletion.is_pending));
        repeated.retain(|index| !named.contains(index));
        repeated
    }
}

fn indexes(deletions: Vec<Indexed<'_>>) -> Vec<usize> {
    deletions.into_iter().map(|(index, _)| index).collect()
}
