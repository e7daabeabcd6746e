//! Keeps a clone's snapshot from becoming the end of its original's recording.
//!
//! A *clone* is an etcd that was restored from the original's snapshot, with the same cluster ID.
//! Before `snapshot save` stores a snapshot, it compares etcd with the end of each recording.

use std::collections::BTreeSet;

use etcd_operator_etcd::client::CALL_TIMEOUT;
use etcd_operator_etcd::overlap::Relation;
use etcd_operator_types::Timestamp;
use tokio::time::{Instant, sleep};

use super::newest::{NewestHistory, Wanted, ends_after};
use super::origin::is_restored;
use super::recorder::{Position, RECORDING_DELAY};
use super::resume::{BRIEF_WAIT, replay};
use super::segment::Segment;
use super::source::Source;
use super::timeline::is_step;
use crate::error::Error;
use crate::request::Request;
use crate::store::Store;

/// What etcd has at the end of a recording.
enum Finding {
    /// etcd lacks the last recorded revision, or has other writes up to that revision.
    Differs,
    /// etcd has the same writes, or too few writes could be compared.
    ShowsNoDifference,
    /// etcd has compacted the last recorded revision, or has not sent that revision in time.
    NotSent,
}

/// Finds the recordings that have etcd's cluster ID, and are of another etcd. A clone has the same ID,
/// and its snapshot would otherwise become the end of such a recording. The result is for
/// [`Request::other_recordings`].
///
/// # Errors
/// When etcd or the store fails.
pub async fn other_recordings(
    etcd: &dyn Source,
    store: &Store,
    request: &Request,
    now: Timestamp,
) -> Result<Vec<String>, Error> {
    let (cluster_id, _) = etcd.revision(CALL_TIMEOUT).await?;
    let mut stored = NewestHistory::find(store, request, cluster_id, Wanted::NewestFrom(0)).await?;
    stored.add_ends(store).await?;
    let catalog = &stored.catalog;
    let mut others = Vec::new();
    for tag in BTreeSet::from_iter(catalog.segments.keys().map(|segment| &segment.tag)) {
        let series = catalog.series_of_tag(tag);
        let series = series.filter(|id| id.cluster.cluster_id == stored.id.cluster.cluster_id);
        let longest = catalog.segments_of(tag).max_by_key(|segment| (segment.last, -segment.after));
        if let Some((series, segment)) = series.zip(longest)
            && contradicts(etcd, store, segment, now).await?
        {
            others.push(series.long_name());
        }
    }
    Ok(others)
}

/// Whether a recording, which ends with the revision of this segment, is shown to be of another etcd.
async fn contradicts(
    etcd: &dyn Source,
    store: &Store,
    segment: &Segment,
    now: Timestamp,
) -> Result<bool, Error> {
    let (_, revision_at_start) = etcd.revision(CALL_TIMEOUT).await?;
    let mut compared = segment.clone();
    loop {
        let awaited = match compare_with_end(etcd, store, &compared).await? {
            Finding::Differs => return Ok(true),
            _ if compared.last >= revision_at_start => return Ok(false),
            // A clone of the last recorded revision has the same tail. Only a later write differs.
            Finding::ShowsNoDifference => compared.last + 1,
            // A bump compacts all earlier revisions, but so does any compaction.
            Finding::NotSent => revision_at_start,
        };
        // A clone starts from a restore, so only an etcd that shows a restore waits for the recorder.
        if !is_restored(&etcd.status(CALL_TIMEOUT).await?) {
            return Ok(false);
        }
        if stays_behind(store, &compared, awaited, now).await? {
            return Ok(true);
        }
        let ends = ends_after(store, &compared.tag, compared.after).await?;
        let Some(later) = ends.into_iter().rfind(|end| end.last > compared.last) else {
            return Ok(false);
        };
        compared = later;
    }
}

/// Compares etcd with the last revisions up to the end of a segment.
async fn compare_with_end(
    etcd: &dyn Source,
    store: &Store,
    segment: &Segment,
) -> Result<Finding, Error> {
    let mut end = Position::at_end_of(segment);
    // A segment that is damaged, or was just merged, has no tail to compare.
    if let Ok(bytes) = store.get(&segment.name()).await {
        let _ = end.read_tail(segment, &bytes);
    }
    let (_, current) = etcd.revision(CALL_TIMEOUT).await?;
    if current < end.revision {
        return Ok(Finding::Differs);
    }
    let replayed = replay(etcd, end.revision, BRIEF_WAIT).await?;
    Ok(match replayed.map(|replayed| replayed.relation_to(&end)) {
        Some(Relation::Diverged { .. }) => Finding::Differs,
        Some(Relation::Continues | Relation::Unknown) => Finding::ShowsNoDifference,
        None => Finding::NotSent,
    })
}

/// Whether a running recorder goes on storing segments that lack a revision that etcd has. The recorder
/// reads its own etcd's revision for each segment, so it then records another etcd.
async fn stays_behind(
    store: &Store,
    segment: &Segment,
    revision: i64,
    now: Timestamp,
) -> Result<bool, Error> {
    let last_stored = async || ends_after(store, &segment.tag, segment.after).await;
    let first = last_stored().await?.pop().filter(|stored| !is_step(stored.until, now));
    let Some(first) = first else { return Ok(false) };
    let mut newest = first.clone();
    let mut stored_at = Instant::now();
    while newest.last < revision && stored_at.elapsed() < RECORDING_DELAY {
        // A segment that began earlier may have been closed before etcd had that revision, and may
        // have waited for a slow store.
        if newest.from > first.until.max(now) {
            return Ok(true);
        }
        sleep(BRIEF_WAIT).await;
        if let Some(next) = last_stored().await?.pop().filter(|next| *next != newest) {
            newest = next;
            stored_at = Instant::now();
        }
    }
    Ok(false)
}
