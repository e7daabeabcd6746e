//! Chooses the snapshot from which a question about the past is answered.
//!
//! The last deletion is looked for in the segments, from the newest on. So only the snapshot before
//! it is unpacked, and no older segment is read.
//!
//! An answer comes from one window, and so from one history. A history that a restore has abandoned
//! is read only if the question names a moment in it, and the answer then says so.

use std::path::Path;

use etcd_operator_backup::history::{
    Catalog, Chain, End, FoldError, Moment, TimeZone, check_late_snapshot, despite_merges, reached,
};
use etcd_operator_backup::{DiskReserve, Error, Store};
use etcd_operator_undo::{Key, Query};

use crate::database::write_database;
use crate::question::{Answer, FormerHistory, Question, Span};

/// Writes the database `out` of an etcd that can answer the question.
///
/// # Errors
/// When the store does not have the answer or is damaged, or space runs out.
pub async fn write_past(
    store: &Store,
    question: &Question,
    out: &Path,
    space: &DiskReserve,
) -> Result<Answer, Error> {
    despite_merges(|| list_and_write(store, question, out, space)).await
}

/// One attempt, with its own listing of the store. If a file is damaged, another may cover it.
async fn list_and_write(
    store: &Store,
    question: &Question,
    out: &Path,
    space: &DiskReserve,
) -> Result<Answer, Error> {
    let mut catalog = Catalog::of(store).await?;
    let asked = end_of_window_with(&catalog, question.moment())?;
    if let Question::Undo(_, Span::Between(since, _))
    | Question::Summary(_, Span::Between(since, _), _) = question
    {
        catalog.check_meant(*since, &asked.window, &TimeZone::UTC)?;
    }
    let mut first_start = None;
    let from_listing = async {
        let location = locate(store, &catalog, question, asked.clone()).await?;
        first_start = location.start();
        write_first(store, &catalog, location, question, out, space).await
    };
    let damage = match from_listing.await {
        Err(damage @ Error::Damaged(_)) => damage,
        result => return result,
    };
    catalog.drop_damaged(store).await?;
    let location = match single_moment(question) {
        Some(moment) => {
            Location { chains: catalog.chains_around_damage(&asked.window, moment), end: asked }
        }
        None => match end_of_window_with(&catalog, question.moment()) {
            // Another history may have the same revision, and is no substitute.
            Ok(end) if end.window.tag == asked.window.tag => {
                let detour = locate(store, &catalog, question, end).await?;
                // A later start would silently leave changes out.
                if first_start.is_some_and(|first| detour.start() > Some(first)) {
                    return Err(damage);
                }
                detour
            }
            Ok(_) | Err(_) => return Err(damage),
        },
    };
    if location.chains.is_empty() {
        return Err(damage);
    }
    write_first(store, &catalog, location, question, out, space).await
}

/// Answers from the first chain whose snapshot is usable.
async fn write_first(
    store: &Store,
    catalog: &Catalog,
    Location { end, chains }: Location,
    question: &Question,
    out: &Path,
    space: &DiskReserve,
) -> Result<Answer, Error> {
    let former_history = former_history(catalog, &end);
    if question.moment() == Moment::Latest && former_history.is_none() {
        check_late_snapshot(store, catalog, &end.window, out, space).await?;
    }
    let mut failure = Error::Config("no snapshot leads to that moment".into());
    let mut chains = chains.into_iter().peekable();
    while let Some(chain) = chains.next() {
        let written = async {
            let staged = chain.stage(store, out, space).await?;
            let question = question.clone().at(Moment::Revision(staged.revision()));
            write_database(staged, question, out).await
        };
        match written.await {
            Ok(answer) => {
                return Ok(Answer {
                    has_older: chains.peek().is_some(),
                    former_history,
                    earlier_end: earlier_end(store, catalog, &end),
                    history: catalog.shares_revisions(&end.window).then(|| end.history_name()),
                    ..answer
                });
            }
            Err(error @ FoldError::Base(_)) => failure = error.into(),
            Err(FoldError::Other(error)) => return Err(error),
        }
    }
    Err(failure)
}

/// Where a backup has the answer to a question.
struct Location {
    /// The end of the window that has the answer.
    end: End,
    /// The chains from which the answer can be read, shortest first.
    chains: Vec<Chain>,
}

impl Location {
    /// The revision of the first snapshot.
    fn start(&self) -> Option<i64> {
        self.chains.first().map(|chain| chain.snapshot.manifest.revision)
    }
}

/// The moment of a question that needs no earlier revision.
fn single_moment(question: &Question) -> Option<Moment> {
    match question {
        Question::At(moment)
        | Question::Undo(_, Span::At(moment))
        | Question::Summary(_, Span::At(moment), _) => Some(*moment),
        Question::Changes(_)
        | Question::Undo(_, Span::Between(..) | Span::Last { .. } | Span::Window(_))
        | Question::Summary(_, Span::Between(..) | Span::Last { .. } | Span::Window(_), _) => None,
    }
}

/// `end` is that of the window with the question's moment.
async fn locate(
    store: &Store,
    catalog: &Catalog,
    question: &Question,
    mut end: End,
) -> Result<Location, Error> {
    let oldest = Moment::Revision(0);
    let since = match question {
        Question::At(moment)
        | Question::Undo(_, Span::At(moment))
        | Question::Summary(_, Span::At(moment), _) => {
            let chains = catalog.chains_in(&end.window, *moment);
            return Ok(Location { end, chains });
        }
        Question::Changes(_) | Question::Summary(_, Span::Last { .. }, _) => oldest,
        Question::Undo(_, Span::Between(since, _))
        | Question::Summary(_, Span::Between(since, _), _) => *since,
        Question::Undo(_, Span::Window(last)) | Question::Summary(_, Span::Window(last), _) => {
            let history = end.history_name();
            let is_meant = |other: &End| other.history_name() == history && other.revision == *last;
            let gone = || Error::Config(format!("the window up to revision {last} has expired"));
            end = catalog.ends().into_iter().find(is_meant).ok_or_else(gone)?;
            oldest
        }
        Question::Undo(query, Span::Last { from_oldest }) => {
            match find_last_deletion(store, catalog, query).await? {
                Some(LastDeletion { window_end, revision }) => {
                    end = window_end;
                    if *from_oldest { oldest } else { Moment::Revision(revision) }
                }
                None => oldest,
            }
        }
    };
    // A deletion that begins in a span may end after it, so the window is read to its end.
    let chains = reaching_back_to(since, catalog.chains_to_end(&end));
    Ok(Location { end, chains })
}

fn end_of_window_with(catalog: &Catalog, moment: Moment) -> Result<End, Error> {
    let mut ends = catalog.ends().into_iter();
    let no_backup = || Error::Config("there is no backup".into());
    if moment != Moment::Latest {
        let window = catalog.window_of(moment, &TimeZone::UTC)?;
        return ends.find(|end| end.window == window).ok_or_else(no_backup);
    }
    catalog.check_latest(&TimeZone::UTC)?;
    let newest = ends.next().ok_or_else(no_backup)?;
    match catalog.lost_end() {
        None => Ok(newest),
        Some(why) => Err(Error::Config(format!(
            "{why}. To read what came before, name revision {} with --to or --until",
            newest.revision
        ))),
    }
}

/// The chains whose snapshot is from before a moment, or else the longest.
fn reaching_back_to(since: Moment, mut chains: Vec<Chain>) -> Vec<Chain> {
    let is_too_new = |chain: &&Chain| match since {
        Moment::Revision(since) => chain.snapshot.manifest.revision >= since,
        Moment::Time(since) => reached(&chain.snapshot) > since,
        Moment::Latest => false,
    };
    let skipped = chains.iter().take_while(is_too_new).count();
    chains.split_off(skipped.min(chains.len().saturating_sub(1)))
}

/// Returns `None` if the recording leads from this end to the newest moment without a break.
fn former_history(catalog: &Catalog, end: &End) -> Option<FormerHistory> {
    let mut later = catalog.ends().into_iter().take_while(|later| later.window != end.window);
    let reuses_revisions = |later: End| {
        let is_other_history = later.history_name() != end.history_name();
        is_other_history && later.window.first <= end.revision
    };
    (end.is_abandoned || end.precedes_gap).then(|| FormerHistory {
        revision: end.revision,
        time: end.time,
        is_abandoned: end.is_abandoned,
        are_revisions_reused: later.any(reuses_revisions),
    })
}

/// The end of the last readable window of the same history that no chain to `end` covers.
fn earlier_end(store: &Store, catalog: &Catalog, end: &End) -> Option<i64> {
    let start = catalog.chains_to_end(end).pop()?.snapshot.manifest.revision;
    let precedes =
        |other: &End| other.history_name() == end.history_name() && other.revision < start;
    let earlier = catalog.ends().into_iter().find(precedes)?;
    catalog.chains_to_end(&earlier).pop()?.can_be_decrypted(store).then_some(earlier.revision)
}

struct LastDeletion {
    /// The end of the window that has the deletion.
    window_end: End,
    revision: i64,
}

/// Finds the last deletion that may match the query. The search crosses gaps, but no restore.
async fn find_last_deletion(
    store: &Store,
    catalog: &Catalog,
    query: &Query,
) -> Result<Option<LastDeletion>, Error> {
    let mut searched_from = i64::MAX;
    for end in catalog.ends() {
        // A chain covers several windows if only a pause or a step of the clock separates them.
        if end.is_abandoned || end.revision >= searched_from {
            continue;
        }
        let Some(longest) = catalog.chains_to_end(&end).pop() else { break };
        // An older window may be encrypted to other keys.
        if !longest.can_be_decrypted(store) {
            break;
        }
        if let Some(revision) = last_deletion(store, &longest, query).await? {
            return Ok(Some(LastDeletion { window_end: end, revision }));
        }
        searched_from = longest.snapshot.manifest.revision;
    }
    Ok(None)
}

async fn last_deletion(store: &Store, chain: &Chain, query: &Query) -> Result<Option<i64>, Error> {
    let query = query.clone();
    let may_match =
        move |key: &[u8]| Key::parse(key, &query.prefix).is_some_and(|key| query.may_match(&key));
    chain.last_deletion(store, may_match).await
}
