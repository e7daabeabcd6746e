//! Reads the objects that a query means from the past.
//!
//! The temporary pod that reads the backup has narrowed the deletions to candidates. It cannot read
//! objects that are encrypted at rest, so here its API server decrypts those. Then the final
//! selection is made, and the selected objects are read.

use std::collections::HashMap;

use etcd_operator_command::output::errln;
use etcd_operator_past::{Answer, Question, Span};
use etcd_operator_undo::object::is_terminating;
use etcd_operator_undo::{
    Deletion, Key, Kind, Meta, Object, Pattern, Query, Resource, Scope, Selector, classify,
    in_order, select,
};
use futures::StreamExt as _;

use super::CONCURRENT_READS;
use super::doubts::{Chosen, Doubts};
use super::left_out::LeftOut;
use crate::error::KubectlError;
use crate::past::resources::{Unreadable, discover, read_at};
use crate::past::{Churn, Consumer, Past, Place, failed, reaches, start_of};
use crate::session::Session;

/// What is looked for.
#[derive(Clone, Copy)]
pub(super) struct Search<'a> {
    pub(super) query: &'a Query,
    pub(super) span: Span,
    /// The patterns whose object is live, and so need not have been deleted.
    pub(super) existing: &'a [Pattern],
    /// Whether the names come from `-f` or `-k`. Files name every object of an application, also
    /// those that must not be created by hand, so their objects do not count as named by the user.
    pub(super) is_from_files: bool,
}

/// What the past has about a query.
pub(super) struct Found {
    /// In the order in which they must come back.
    pub(super) objects: Vec<Object>,
    pub(super) unavailable: Vec<Unavailable>,
    /// The deletions of the objects that the query names.
    pub(super) named: Vec<Deletion>,
    /// The deletions of the namespaces and CRDs that the chosen objects need.
    pub(super) needed: Vec<Deletion>,
    /// The other deletions of the named objects.
    pub(super) repeated: Vec<Deletion>,
    pub(super) left_out: LeftOut,
    pub(super) churn: Churn,
    /// The names that no deletion has.
    pub(super) unmatched: Vec<Pattern>,
    /// Where the history that was searched starts.
    pub(super) start: String,
    /// Whether the span begins before that start.
    pub(super) is_cut: bool,
    pub(super) doubts: Doubts,
    /// The answer from the window that has the named deletions.
    pub(super) answer: Answer,
}

impl Found {
    pub(super) fn is_in_doubt(&self) -> bool {
        self.doubts != Doubts::default()
    }

    /// Adds what an earlier window has of the deletions that were under way at its end. Its version
    /// of an object wins over one that is terminating.
    fn add_earlier(&mut self, earlier: Self) {
        let mut objects = std::mem::take(&mut self.objects);
        let indexes: HashMap<String, usize> = objects.iter().map(Object::path).zip(0..).collect();
        for object in earlier.objects {
            match indexes.get(&object.path()).and_then(|index| objects.get_mut(*index)) {
                Some(known) if is_terminating(&known.value) => {
                    *known = Object { is_named: known.is_named, ..object };
                }
                Some(_) => {}
                None => objects.push(Object { is_named: false, ..object }),
            }
        }
        self.objects = in_order(objects);
        self.unavailable.extend(earlier.unavailable);
    }
}

/// An object that the past does not yield.
pub(super) struct Unavailable {
    pub(super) name: String,
    pub(super) why: String,
}

impl Search<'_> {
    /// Reads from the snapshot before the last deletion. If that is not enough, it reads from the
    /// oldest snapshot, and then the windows before a gap.
    pub(super) async fn run(self, session: &Session, place: &Place) -> Result<Found, KubectlError> {
        let mut found = self.ask(session, place).await?;
        if !matches!(self.span, Span::Last { .. }) {
            return Ok(found);
        }
        let is_answered =
            !found.named.is_empty() && found.unmatched.is_empty() && !found.doubts.concern_start();
        if found.answer.has_older && !is_answered {
            errln!("The deletion began before that snapshot, so an older one is read.");
            found =
                Self { span: Span::Last { from_oldest: true }, ..self }.ask(session, place).await?;
        }
        self.add_earlier_windows(session, place, &mut found).await?;
        Ok(found)
    }

    /// Follows the deletions that began before a gap back to their beginning.
    async fn add_earlier_windows(
        self,
        session: &Session,
        place: &Place,
        found: &mut Found,
    ) -> Result<(), KubectlError> {
        let mut open = found.doubts.begun_earlier.clone();
        let mut earlier_end = found.answer.earlier_end;
        while let Some(end) = earlier_end.filter(|_| !open.is_empty()) {
            errln!("The deletion began before a gap, so the window up to revision {end} is read.");
            let query = &Query {
                prefix: self.query.prefix.clone(),
                patterns: open.iter().map(pattern_of).collect(),
                selector: Selector::default(),
            };
            let search =
                Search { query, span: Span::Window(end), existing: &[], is_from_files: false };
            let earlier = search.ask(session, place).await?;
            // A deletion that has ended there was of another object with that name. Without any
            // deletion, this one began in the gap.
            if earlier.named.iter().any(|deletion| deletion.ended.is_some()) {
                found.doubts.intact_at = Some(end);
                break;
            }
            open.clone_from(&earlier.doubts.begun_earlier);
            let beginning = earlier.named.iter().map(|deletion| deletion.began - 1).min();
            found.doubts.intact_at = open.is_empty().then_some(beginning.unwrap_or(end));
            earlier_end = earlier.answer.earlier_end;
            found.add_earlier(earlier);
        }
        Ok(())
    }

    async fn ask(self, session: &Session, place: &Place) -> Result<Found, KubectlError> {
        let question = Question::Undo(self.query.clone(), self.span);
        let read = async |past: &Past| {
            let resources = discover(&past.client).await;
            let resources =
                resources.map_err(|error| failed(format!("cannot read the past: {error}")))?;
            Ok(Reader { search: self, place, past, resources }.read().await)
        };
        Past::with(session, place, question, Consumer::Plugin, read).await
    }

    /// The names that belong neither to one of these deletions nor to a live object.
    fn unmatched(self, named: &[Deletion]) -> Vec<Pattern> {
        let is_unmatched = |pattern: &&Pattern| {
            pattern.name.is_some()
                && !self.existing.contains(pattern)
                && !named
                    .iter()
                    .any(|deletion| pattern.matches(&deletion.key, deletion.meta.as_ref()))
        };
        self.query.patterns.iter().filter(is_unmatched).cloned().collect()
    }

    /// Whether the user has typed the name of this very object.
    fn names(self, Deletion { key, meta, .. }: &Deletion) -> bool {
        let mut names = self.query.patterns.iter().filter(|pattern| pattern.names_one_object());
        !self.is_from_files && names.any(|pattern| pattern.matches(key, meta.as_ref()))
    }
}

/// A search with its temporary API server.
struct Reader<'a> {
    search: Search<'a>,
    place: &'a Place,
    past: &'a Past,
    resources: Vec<Resource>,
}

impl Reader<'_> {
    async fn read(&self) -> Found {
        let answer = &self.past.answer;
        let mut all = answer.deletions.clone();
        let encrypted =
            futures::stream::iter(all.iter_mut().filter(|deletion| deletion.meta.is_none()));
        encrypted.for_each_concurrent(CONCURRENT_READS, |deletion| self.decrypt(deletion)).await;
        classify(&mut all);

        let selection = select(&all, self.search.query, answer.scope);
        let Search { query, span, .. } = self.search;
        // At a moment, a dependent that was terminating then is simply what the user has asked for.
        let own = if matches!(span, Span::At(_)) { &selection.named } else { &selection.chosen };
        let own = own.iter().filter(|index| !selection.needed.contains(index));
        let deletions = &pick(&all, own.copied());
        let chosen = Chosen { query, span, deletions, has_copy_ended: self.place.has_ended };
        let doubts = Doubts::of(&chosen, answer);
        let (objects, unavailable) = self.objects(&pick(&all, selection.chosen)).await;
        let named = pick(&all, selection.named);
        Found {
            objects: in_order(objects),
            unavailable,
            unmatched: self.search.unmatched(&named),
            named,
            needed: pick(&all, selection.needed),
            repeated: pick(&all, selection.repeated),
            left_out: LeftOut {
                related: pick(&all, selection.related),
                earlier: pick(&all, selection.earlier),
                deleted_again: pick(&all, selection.deleted_again),
            },
            churn: answer.summary.churn.clone(),
            start: start_of(answer),
            is_cut: matches!(self.search.span, Span::Between(since, _) if !reaches(answer, since)),
            doubts,
            answer: answer.clone(),
        }
    }

    /// Fills in the metadata, and goes back to the last version that is not terminating. A deletion
    /// whose object cannot be read stays as it is.
    async fn decrypt(&self, deletion: &mut Deletion) {
        while let Ok(object) = self.last_version(deletion).await {
            deletion.meta = Meta::of_object(&object.value, &self.search.query.selector);
            let is_terminating = deletion.meta.as_ref().is_some_and(|meta| meta.is_terminating);
            if !is_terminating || deletion.versions.len() == 1 {
                return;
            }
            if let Some(revision) = deletion.versions.pop()
                && self.past.answer.scope != Scope::Objects
            {
                deletion.began_earlier(revision);
            }
        }
    }

    async fn objects(&self, chosen: &[Deletion]) -> (Vec<Object>, Vec<Unavailable>) {
        let reads =
            futures::stream::iter(chosen.iter().map(|deletion| self.last_version(deletion)));
        let results: Vec<_> = reads.buffered(CONCURRENT_READS).collect().await;
        let mut objects = Vec::new();
        let mut unavailable = Vec::new();
        for (Deletion { key, .. }, result) in chosen.iter().zip(results) {
            match result {
                Ok(object) => objects.push(object),
                Err(why) => {
                    unavailable.push(Unavailable { name: key.to_string(), why: why.to_string() })
                }
            }
        }
        (objects, unavailable)
    }

    async fn last_version(&self, deletion: &Deletion) -> Result<Object, Unreadable> {
        let written = *deletion.versions.last().ok_or(Unreadable::Missing)?;
        let resource = self.resources.iter().find(|resource| resource.has(&deletion.key));
        let resource = resource.ok_or(Unreadable::NotServed)?.clone();
        let value = read_at(&self.past.client, &resource, &deletion.key, written).await?;
        // Printed commands need a revision that the backup can restore. The object may have been
        // written before the backup starts, so take the revision just before its deletion.
        let revision = written.max(deletion.began - 1);
        Ok(Object { resource, value, is_named: self.search.names(deletion), revision })
    }
}

fn pattern_of(key: &Key) -> Pattern {
    Pattern {
        kind: Kind::Served(key.resource.clone(), key.group.clone()),
        namespace: Some(key.namespace.clone()),
        name: Some(key.name.clone()),
    }
}

fn pick(all: &[Deletion], indexes: impl IntoIterator<Item = usize>) -> Vec<Deletion> {
    indexes.into_iter().filter_map(|index| all.get(index)).cloned().collect()
}
