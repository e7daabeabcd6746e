//! Merges small segments, so that a store has few objects.
//!
//! On a disk, the segments of a minute are merged once that minute has passed, and again once the
//! hour has passed. In a bucket they are merged only by the hour. The merged segment is stored,
//! read back and verified before its parts are removed, so an interruption loses nothing.
//!
//! A *segment* is a file of consecutive revisions. Only those with one *tag* are merged, which
//! means that they are of one backup, and that no restore lies between them.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use etcd_operator_etcd::overlap::Relation;
use etcd_operator_types::Timestamp;

use super::catalog::Catalog;
use super::joints::Joints;
use super::recorder::Recorder;
use super::segment::{self, Encoder, Reader, Segment};
use super::state::StoredCopy;
use super::timeline::timed_runs;
use crate::encryption::{Identities, note_of};
use crate::error::{Error, FailureReason, from_io};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(86_400);
/// The most bytes of the segments that are merged into one, in memory.
const MERGED_BYTES: u64 = 8 << 20;
/// A merged segment briefly exists beside its parts, so its size is at most the budget's limit
/// divided by this.
const SHARE_OF_LIMIT: u64 = 16;
/// In a bucket, only segments up to this size, times the days of the window, are worth a second
/// upload. The bound grows with the window because a longer window has more objects.
const SMALL_BYTES: u64 = 64 << 10;

/// Which segments are merged.
struct Rule {
    /// The lengths of the periods, longest first. A segment is merged with the others of the
    /// longest period that is already over.
    periods: &'static [Duration],
    largest_part: u64,
    largest_sum: u64,
}

/// A minute or an hour of the recorder's clock.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Period {
    /// The number of such periods since 1970.
    number: u64,
    length: Duration,
}

/// Segments of one period that are small enough together to be merged.
struct Group<'a> {
    bytes: u64,
    segments: Vec<&'a Segment>,
}

/// A segment to write, and the segments that it replaces.
struct Merge {
    merged: Segment,
    parts: Vec<Segment>,
}

impl Rule {
    /// The longest period around `time` that is over. A period after `now` counts as over too,
    /// because the clock was set back since.
    fn finished_period(&self, time: Timestamp, now: Timestamp) -> Option<Period> {
        self.periods.iter().find_map(|&length| {
            let number_at = |at: Timestamp| at.as_millis() / 1000 / length.as_secs();
            let number = number_at(time);
            (number != number_at(now)).then_some(Period { number, length })
        })
    }
}

impl Recorder<'_> {
    /// Merges the tag's segments that are due. Stops when the store refuses a deletion, because
    /// merges would then only add objects.
    pub(super) async fn merge(&self, tag: &str) -> Result<(), Error> {
        let largest_sum = MERGED_BYTES.min(self.state.room()?.limit / SHARE_OF_LIMIT);
        let days = self.window.as_secs().div_ceil(DAY.as_secs());
        let rule = match self.state.is_on_disk() {
            true => Rule { periods: &[HOUR, MINUTE], largest_part: largest_sum, largest_sum },
            false => Rule { periods: &[HOUR], largest_part: SMALL_BYTES * days, largest_sum },
        };
        let all = self.state.with_copy(|copy| {
            let StoredCopy { catalog, damaged, .. } = &*copy;
            let readable = catalog
                .segments_of(tag)
                .filter(|segment| copy.can_read(segment) && !damaged.contains(segment));
            let mut all = merges(catalog, tag, readable, &rule, (self.clock)());
            // A damaged result is removed from the store. It stays in `damaged` for as long as its
            // merge is planned, so that the merge is not tried again.
            let is_planned = |segment: &Segment| all.iter().any(|merge| merge.merged == *segment);
            copy.damaged.retain(|segment| {
                copy.catalog.segments.contains_key(segment) || is_planned(segment)
            });
            all.retain(|merge| !copy.damaged.contains(&merge.merged));
            all
        });
        let mut result = Ok(());
        for Merge { merged, parts } in all {
            if self.state.refuses_deletions() {
                break;
            }
            match self.merge_one(&merged, parts).await {
                // `StoreMissing` means that the parts were pruned meanwhile.
                Err(Error::Store { reason: FailureReason::StoreMissing, .. }) | Ok(()) => {}
                // The next round shows the gap, and asks for a snapshot after it.
                Err(error @ Error::Damaged(_)) => {
                    self.state.due.notify_one();
                    result = Err(error);
                }
                Err(error) => return Err(error),
            }
        }
        result
    }

    async fn merge_one(&self, merged: &Segment, mut parts: Vec<Segment>) -> Result<(), Error> {
        // An earlier attempt may have stored the merged segment, and failed to remove its parts.
        if !self.state.with_copy(|copy| copy.catalog.segments.contains_key(merged)) {
            let bytes = self.content_of(merged, &parts).await?;
            if !self.state.room()?.fits_briefly(bytes.len() as u64) {
                return Ok(());
            }
            self.put(merged, bytes).await?;
        }
        let stored = self.store.get(&merged.name()).await?;
        let verified = segment::verify(merged, stored, &self.cipher().own);
        if let Err(Error::Damaged(_)) = verified {
            self.state.with_copy(|copy| copy.damaged.insert(merged.clone()));
            // Remove the damaged result, because a reader would prefer it to its intact parts.
            self.remove(std::slice::from_ref(merged), None).await;
        }
        verified?;
        // A result that an earlier attempt has stored is listed among its own parts, and must stay.
        parts.retain(|part| part != merged);
        self.remove(&parts, None).await;
        Ok(())
    }

    /// The content of a merged segment, as it is stored. Damaged parts are noted, and fail it.
    async fn content_of(&self, merged: &Segment, parts: &[Segment]) -> Result<Vec<u8>, Error> {
        let mut stored = Vec::new();
        // The last part's note is kept: the unencrypted digests of its last revisions, which a
        // restarted recorder compares with etcd.
        let mut note = Vec::new();
        for part in parts {
            let bytes = self.store.get(&part.name()).await?;
            if part.is_encrypted && part.last == merged.last {
                note = note_of(&bytes);
            }
            stored.push((part.clone(), bytes));
        }
        let merged = merged.clone();
        let keys = self.cipher().own.clone();
        let done = tokio::task::spawn_blocking(move || concatenate(&merged, stored, &keys)).await;
        let Concatenated { bytes, damaged } =
            done.map_err(|error| cannot_compress(error.into()))??;
        self.state.with_copy(|copy| copy.damaged.extend(damaged.keys().cloned()));
        match damaged.into_values().next() {
            Some(damage) => Err(damage),
            None => self.cipher().encrypt_bytes(bytes, &note),
        }
    }
}

/// A merged segment, which is of use only if no part is damaged.
struct Concatenated {
    bytes: Vec<u8>,
    damaged: BTreeMap<Segment, Error>,
}

/// Writes each revision of the parts once into one segment. Checks that each part continues the
/// previous one, because the merge drops the headers with which a reader would check that.
fn concatenate(
    merged: &Segment,
    parts: Vec<(Segment, Bytes)>,
    keys: &Identities,
) -> Result<Concatenated, Error> {
    // If the first part is damaged, the loop below says so.
    let follows = parts.first().and_then(|(first, stored)| {
        let plain = first.decrypt(stored.clone(), keys).ok()?;
        Some(Reader::open(first, &plain).ok()?.follows)
    });
    let mut encoder =
        Encoder::new(merged, &follows.unwrap_or_default(), None).map_err(cannot_compress)?;
    let mut joints = Joints::default();
    let mut reached = merged.after;
    let mut damaged = BTreeMap::new();
    for (part, stored) in parts {
        let relation = part.decrypt(stored, keys).and_then(|plain| {
            joints.read(&part, &plain, |_, entry| {
                if entry.revision <= reached {
                    return Ok(());
                }
                reached = entry.revision;
                encoder.add(&entry).map_err(cannot_compress)
            })
        });
        let damage = match relation {
            Ok(Relation::Continues | Relation::Unknown) => continue,
            Ok(Relation::Diverged { revision }) => {
                part.damaged(&format!("is of another history at revision {revision}"))
            }
            Err(damage @ Error::Damaged(_)) => damage,
            Err(error) => return Err(error),
        };
        damaged.insert(part, damage);
        joints = Joints::default();
    }
    Ok(Concatenated { bytes: encoder.finish().map_err(cannot_compress)?, damaged })
}

fn cannot_compress(error: std::io::Error) -> Error {
    from_io("cannot compress a segment", &error)
}

/// The merges that are due among these segments, oldest first.
fn merges<'a>(
    catalog: &'a Catalog,
    tag: &str,
    segments: impl Iterator<Item = &'a Segment>,
    rule: &Rule,
    now: Timestamp,
) -> Vec<Merge> {
    let mut snapshots =
        Vec::from_iter(catalog.backups_of(tag).map(|backup| backup.manifest.revision));
    snapshots.sort_unstable();
    let mut periods = BTreeMap::<_, Vec<Group<'_>>>::new();
    for segment in segments {
        let size = catalog.segments.get(segment).copied().unwrap_or_default();
        if size > rule.largest_part {
            continue;
        }
        let Some(period) = rule.finished_period(segment.until, now) else { continue };
        // No merge spans a snapshot, because the segments before a snapshot are pruned earlier than
        // the segments after it.
        let snapshot = snapshots.partition_point(|revision| *revision < segment.last);
        let groups = periods.entry((snapshot, period)).or_default();
        match groups.last_mut().filter(|group| group.bytes + size <= rule.largest_sum) {
            Some(group) => {
                group.bytes += size;
                group.segments.push(segment);
            }
            None => groups.push(Group { bytes: size, segments: vec![segment] }),
        }
    }
    let runs = periods.into_values().flatten().flat_map(|group| timed_runs(group.segments));
    let runs = runs.filter(|run| run.parts.len() > 1);
    runs.map(|run| Merge { merged: run.whole, parts: run.parts.into_iter().cloned().collect() })
        .collect()
}
