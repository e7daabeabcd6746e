//! Reads the objects that a query means from the past.

use etcd_operator_backup::history::{Question, Span};
use etcd_operator_command::output::errln;
use etcd_operator_undo::{
    Deletion, Kind, Meta, Object, Pattern, Query, Resource, Scope, Selection, classify, in_order,
    select,
};
use futures::StreamExt as _;

use super::CONCURRENT_READS;
use crate::error::KubectlError;
use crate::past::resources::{Unreadable, discover, read_at};
use crate::past::{Interrupt, Past, Place, failed, reaches, start_of};
use crate::session::Session;

/// What the past has about a query.
#[derive(Default)]
pub(super) struct Found {
    /// In the order in which they must come back.
    pub(super) objects: Vec<Object>,
    /// The objects that could not be read, each with the cause.
    pub(super) unreadable: Vec<(String, String)>,
    /// The deletions of the objects that the query names.
    pub(super) named: Vec<Deletion>,
    /// Those of the namespaces and definitions that they need.
    pub(super) needed: Vec<Deletion>,
    /// Those of other objects in the same accident.
    pub(super) related: Vec<Deletion>,
    /// The other deletions of the named objects.
    pub(super) repeated: Vec<Deletion>,
    /// The names that no deletion has.
    pub(super) unmatched: Vec<Pattern>,
    /// Where the history that was searched starts.
    pub(super) start: String,
    /// Whether the span begins before that.
    pub(super) is_cut: bool,
    /// Whether an older snapshot would know more.
    needs_older: bool,
}

/// What is known of the names in a query.
pub(super) struct Names<'a> {
    /// Those whose object is live, and so need not have been deleted.
    pub(super) exists: &'a [Pattern],
    /// Files name every object of an application, also those that must not be created by hand.
    pub(super) are_in_files: bool,
}

pub(super) async fn find(
    session: &Session,
    place: &Place,
    query: &Query,
    mut span: Span,
    given: &Names<'_>,
) -> Result<Found, KubectlError> {
    loop {
        let (question, options) =
            (Question::Undo(query.clone(), span), ("default", Interrupt::Ends));
        let read = async |past: &Past| read(past, query, span, given).await;
        let found = Past::with(session, place, question, options, read).await?;
        if !found.needs_older || span != (Span::Last { from_oldest: false }) {
            return Ok(found);
        }
        errln!("The deletion began before that snapshot, so an older one is read.");
        span = Span::Last { from_oldest: true };
    }
}

async fn read(
    past: &Past,
    query: &Query,
    span: Span,
    given: &Names<'_>,
) -> Result<Found, KubectlError> {
    let (mut all, scope) = (past.answer.deletions.clone(), past.answer.scope);
    let resources = discover(&past.client).await;
    let resources = resources.map_err(|it| failed(format!("cannot read the past: {it}")))?;
    // Only the API server can tell the owners of an encrypted object, and when its deletion began.
    let hidden = futures::stream::iter(all.iter_mut().filter(|it| it.meta.is_none()));
    hidden
        .for_each_concurrent(CONCURRENT_READS, |it| reveal(past, &resources, query, scope, it))
        .await;
    classify(&mut all);

    let Selection { named, chosen, needed, related, repeated } = select(&all, query, scope);
    let of = |indexes: Vec<usize>| {
        Vec::from_iter(indexes.into_iter().filter_map(|it| all.get(it)).cloned())
    };
    let mut found = Found {
        named: of(named.into_iter().collect()),
        needed: of(needed),
        related: of(related),
        repeated: of(repeated),
        start: start_of(&past.answer),
        is_cut: matches!(span, Span::Between(since, _) if !reaches(&past.answer, since)),
        ..Found::default()
    };
    let has = |pattern: &Pattern, it: &Deletion| pattern.matches(&it.key, it.meta.as_ref());
    let names = Vec::from_iter(query.patterns.iter().filter(|it| it.name.is_some()));
    let unmatched = names.iter().filter(|pattern| !found.named.iter().any(|it| has(pattern, it)));
    found.unmatched =
        unmatched.filter(|it| !given.exists.contains(it)).map(|it| (*it).clone()).collect();

    let chosen = of(chosen.into_iter().collect());
    let objects = chosen.iter().map(async |it| {
        let is_named = !given.are_in_files
            && names.iter().any(|one| one.kind != Kind::Release && has(one, it));
        let object = version(past, &resources, it, it.versions.last().copied().unwrap_or(0)).await;
        object
            .map(|it| Object { is_named, ..it })
            .map_err(|why| (it.key.to_string(), why.to_string()))
    });
    let objects =
        futures::stream::iter(objects).buffered(CONCURRENT_READS).collect::<Vec<_>>().await;
    for object in objects {
        object.map_or_else(|it| found.unreadable.push(it), |it| found.objects.push(it));
    }
    found.objects = in_order(found.objects);
    let is_late = found
        .objects
        .iter()
        .any(|it| Meta::of_object(&it.value, &query.selector).is_some_and(|it| it.is_terminating));
    let is_lacking = is_late || found.named.is_empty() || !found.unmatched.is_empty();
    found.needs_older = past.answer.has_older && is_lacking;
    Ok(found)
}

async fn version(
    past: &Past,
    resources: &[Resource],
    of: &Deletion,
    revision: i64,
) -> Result<Object, Unreadable> {
    let resource = resources.iter().find(|it| it.has(&of.key));
    let resource = resource.ok_or(Unreadable::NotServed)?.clone();
    let value = read_at(&past.client, &resource, &of.key, revision).await?;
    Ok(Object {
        resource,
        value,
        is_named: false,
        revision: of.began - i64::from(revision < of.began),
    })
}

/// Goes back to the last version from before the deletion. What cannot be read stays as it is.
async fn reveal(
    past: &Past,
    resources: &[Resource],
    query: &Query,
    scope: Scope,
    it: &mut Deletion,
) {
    while let Some(&revision) = it.versions.last() {
        let Ok(object) = version(past, resources, it, revision).await else { return };
        it.meta = Meta::of_object(&object.value, &query.selector);
        if it.meta.as_ref().is_none_or(|it| !it.is_terminating) || it.versions.len() == 1 {
            return;
        }
        // A span was chosen by the revisions that `history` knows.
        it.began = if scope == Scope::Last { revision } else { it.began };
        it.versions.pop();
    }
}
