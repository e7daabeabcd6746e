//! Chooses the snapshot from which a question about the past is answered.
//!
//! The last deletion is looked for in the segments, from the newest on. So only the snapshot before
//! it is unpacked, and no older segment is read.

use std::path::Path;

use etcd_operator_etcd::client::RecordHead;
use jiff::tz::TimeZone;
use prost::Message as _;

use super::catalog::Catalog;
use super::chain::{Chain, blocking};
use super::extract::despite_merges;
use super::fold::FoldError;
use super::moment::Moment;
use super::part::Part;
use super::past::{Answer, Keys, Question};
use crate::error::Error;
use crate::space::DiskReserve;
use crate::store::Store;

/// Writes the database `out` of an etcd that can answer the question.
///
/// A deletion is read from the newest snapshot that precedes both it and the revision `before`.
/// Without that revision it is read from the oldest, as the changes of an object always are.
///
/// # Errors
/// When the store does not have the answer or is damaged, or space runs out.
pub async fn write_past(
    store: &Store,
    question: &Question,
    before: Option<i64>,
    out: &Path,
    space: &DiskReserve,
) -> Result<Answer, Error> {
    let (moment, deletion) = match question {
        Question::At(moment) => (*moment, None),
        Question::Deletion(keys) if before.is_some() => {
            (Moment::Latest, last_deletion(store, keys).await?)
        }
        Question::Deletion(_) | Question::Changes(_) => (Moment::Latest, None),
    };
    despite_merges(|| async move {
        let all = Catalog::of(store).await?.chains(moment, &TimeZone::UTC)?;
        let candidates = match question {
            Question::At(_) => all.into_iter().map(|chain| (chain, None)).collect(),
            Question::Deletion(_) | Question::Changes(_) => for_search(all, deletion.zip(before)),
        };
        let mut failure = Error::Config("no snapshot leads to that moment".into());
        for (chain, before) in candidates {
            let written = async {
                let staged = chain.stage(store, out, space).await?;
                let question = match question {
                    Question::At(_) => Question::At(Moment::Revision(staged.revision())),
                    Question::Deletion(_) | Question::Changes(_) => question.clone(),
                };
                staged.write_past_before(question, before, out).await
            };
            match written.await {
                Ok(answer) => return Ok(answer),
                Err(error @ FoldError::Base(_)) => failure = error.into(),
                Err(FoldError::Other(error)) => return Err(error),
            }
        }
        Err(failure)
    })
    .await
}

/// The chains to try, of those that are given shortest first. Each but the longest has the revision
/// that its snapshot must precede. `found` is the deletion's revision, and the caller's bound.
fn for_search(mut all: Vec<Chain>, found: Option<(i64, i64)>) -> Vec<(Chain, Option<i64>)> {
    let Some((deletion, before)) = found else {
        return Vec::from_iter(all.pop().map(|oldest| (oldest, None)));
    };
    for chain in all.iter_mut().filter(|it| it.snapshot.manifest.revision < deletion) {
        chain.revision = chain.revision.min(deletion);
        chain.segments.retain(|segment| segment.after < deletion);
    }
    let (oldest, before) = (all.pop(), before.min(deletion));
    // A manifest has only a lower bound of the revision, so the newest may turn out to be too new.
    // What fails a second one is likely to fail all, and each would have to be unpacked.
    let newer = all.into_iter().filter(|it| it.snapshot.manifest.revision < before).take(2);
    newer.map(|chain| (chain, Some(before))).chain(oldest.map(|chain| (chain, None))).collect()
}

/// The revision of the last deletion of one of these keys, if the segments of a directory have one.
async fn last_deletion(store: &Store, keys: &Keys) -> Result<Option<i64>, Error> {
    let parts = despite_merges(|| async move {
        let longest = Catalog::of(store).await?.chains(Moment::Latest, &TimeZone::UTC)?.pop();
        let segments = longest.into_iter().flat_map(|chain| chain.segments).rev();
        Part::open(store, &Vec::from_iter(segments)).await
    });
    let (parts, keys, identities) = (parts.await?, keys.clone(), store.keys.clone());
    let found = blocking(move || {
        for part in parts {
            let mut found = None;
            part.read::<Error>(&identities, |entry| {
                let deletions = entry.events.iter().filter(|event| event.is_deletion);
                let mut heads = deletions.filter_map(|it| RecordHead::decode(&*it.record).ok());
                if heads.any(|head| keys.contains(&head.key)) {
                    found = Some(entry.revision);
                }
                Ok(())
            })?;
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    });
    Ok(found.await?)
}
