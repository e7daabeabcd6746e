//! Finds the chain of a moment, and writes its plain snapshot.

use std::path::Path;

use etcd_operator_types::Timestamp;
use jiff::tz::TimeZone;

use super::catalog::{Catalog, Window};
use super::chain::{Chain, Cut, Extracted};
use super::fold::FoldError;
use super::moment::Moment;
use super::segment::{Segment, tag_of};
use super::timeline::timed_runs;
use crate::error::{Error, FailureReason};
use crate::manifest::Manifest;
use crate::plain::UnpackError;
use crate::space::DiskReserve;
use crate::store::{Backup, Store};

/// How often the store is listed, if a recorder merges the segments that are being read.
const ATTEMPTS: u32 = 3;

/// Writes the snapshot of a moment to the new file `out`. `zone` is for the times in errors.
///
/// # Errors
/// When the moment is in no window, a segment is damaged, no snapshot is usable, or space runs out.
pub async fn extract(
    store: &Store,
    moment: Moment,
    zone: &TimeZone,
    out: &Path,
    space: &DiskReserve,
) -> Result<Extracted, Error> {
    if out.exists() {
        return Err(Error::Config(UnpackError::OutputExists(out.to_owned()).to_string()));
    }
    despite_merges(|| async move {
        let mut skipped = Vec::new();
        for chain in Catalog::of(store).await?.chains(moment, zone)? {
            match async { chain.stage(store, out, space).await?.write(out).await }.await {
                Ok(extracted) => return Ok(Extracted { skipped, ..extracted }),
                Err(FoldError::Base(why)) => {
                    skipped.push(format!("{} {why}", chain.snapshot.name.data()))
                }
                Err(FoldError::Other(error)) => return Err(error),
            }
        }
        Err(Error::Damaged(format!("no snapshot leads to that moment: {}", skipped.join("; "))))
    })
    .await
}

/// Repeats work that starts with a listing, if an object has disappeared since.
///
/// # Errors
/// Those of the last attempt.
pub async fn despite_merges<T, F: Future<Output = Result<T, Error>>>(
    work: impl Fn() -> F,
) -> Result<T, Error> {
    for _ in 1..ATTEMPTS {
        match work().await {
            Err(Error::Store { reason: FailureReason::StoreMissing, .. }) => {}
            result => return result,
        }
    }
    work().await
}

impl Catalog {
    /// The chains that lead to a moment, the shortest first.
    ///
    /// # Errors
    /// When the moment is in no window.
    pub fn chains(&self, moment: Moment, zone: &TimeZone) -> Result<Vec<Chain>, Error> {
        let window = self.window_of(moment, zone)?;
        let to = |revision| {
            let newest_first = self.backups_of(&window.tag).rev();
            Vec::from_iter(newest_first.filter_map(|snapshot| self.chain(snapshot, revision)))
        };
        let time = match moment {
            Moment::Latest => return Ok(to(window.last)),
            Moment::Revision(revision) => return Ok(to(revision)),
            Moment::Time(time) => time,
        };
        let (least, open) = self.known_at(&window, time);
        let most = open.iter().map(|it| it.last).fold(least, i64::max).min(window.last);
        let mut chains = to(most);
        chains.retain(|chain| chain.snapshot.manifest.revision <= least);
        for chain in &mut chains {
            // Another recorder may have received a revision earlier.
            let others = open.iter().filter(|it| !chain.segments.contains(it));
            chain.segments.extend(Vec::from_iter(others.map(|it| (*it).clone())));
            chain.cut = Some(Cut { time, least });
        }
        Ok(chains)
    }

    /// The chain from the previous snapshot to this one, unless there is a gap.
    #[must_use]
    pub fn chain_to(&self, later: &Manifest) -> Option<Chain> {
        let tag = tag_of(later);
        let previous = self.backups_of(&tag).rfind(|it| it.manifest.revision < later.revision)?;
        self.chain(previous, later.revision)
    }

    fn chain(&self, snapshot: &Backup, revision: i64) -> Option<Chain> {
        let first = Some(snapshot.manifest.revision).filter(|first| *first <= revision)?;
        let segments = self.cover(&tag_of(&snapshot.manifest), first, revision)?;
        let segments = segments.into_iter().cloned().collect();
        Some(Chain { snapshot: snapshot.clone(), segments, revision, cut: None })
    }

    /// A revision that had been reached by this time, and the segments that were open then.
    fn known_at(&self, window: &Window, time: Timestamp) -> (i64, Vec<&Segment>) {
        let overlaps = |it: &&Segment| it.last >= window.first && it.after <= window.last;
        // The segments of another timed run may have the same times, by another clock.
        let runs = timed_runs(self.segments_of(&window.tag)).into_iter();
        let own = runs.filter(|it| (it.whole.last, it.whole.until) == (window.last, window.until));
        let started = own.flat_map(|it| it.parts).filter(overlaps).filter(|it| it.from <= time);
        let (closed, open): (Vec<_>, Vec<_>) = started.partition(|it| it.until <= time);
        (closed.iter().map(|it| it.last).fold(window.first, i64::max).min(window.last), open)
    }
}
