//! Finds the puts of a member's log that a backup still has, without replaying the log.
//!
//! A member may have been down while the others wrote, compacted and took a backup. Its log cannot
//! be replayed on that backup. If its database is damaged too, only the values that were not
//! overwritten show that the two belong together:
//!
//! ```text
//! log       40: a=1   41: b=1   42: c=1
//! backup    11: a=1             13: c=1   20: b=2
//! ```
//!
//! Entries 40 and 42 wrote revisions 11 and 13, so the log ends at 13 and the backup is ahead of it.
//!
//! The salvage then returns the backup's keys. Without such evidence it keeps the member's older
//! data, and reports a partial result with the doubt that the backup may be newer.

use std::io;

use crate::log::{Log, Position};
use crate::record::Record;

/// A put that is in exactly one entry of the log, and in one revision of the backup or database.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Put {
    revision: i64,
    position: Position,
}

#[derive(Clone, Copy)]
pub(super) struct SharedPuts {
    /// The revision of the last put that both the log and the backup have.
    pub(super) last: i64,
    /// Whether that put is certainly the log's last write.
    pub(super) ends_log: bool,
    /// Whether the backup has a later put that the log lacks.
    pub(super) has_later_put: bool,
}

impl SharedPuts {
    /// Returns `None` unless at least two revisions are shared, and all fit the order of the log. A
    /// single one shows nothing, because a client may repeat a write after a restore.
    pub(super) fn find(backup: &[Record], log: &Log<'_>) -> io::Result<Option<Self>> {
        let puts = || backup.iter().filter(|record| !record.is_deletion());
        let mut shared = Vec::from_iter(puts().filter_map(|record| Put::of(record, log)));
        shared.dedup();
        let [.., _second_last, last] = *shared.as_slice() else { return Ok(None) };
        // Each put must fit the next one.
        if !shared.is_sorted_by(|earlier, later| earlier.can_precede(*later)) {
            return Ok(None);
        }
        Ok(Some(Self {
            last: last.revision,
            ends_log: last.is_last_write(log)?,
            has_later_put: puts().any(|record| record.revision > last.revision && !log.has(record)),
        }))
    }
}

impl Put {
    fn of(record: &Record, log: &Log<'_>) -> Option<Self> {
        Some(Self { revision: record.revision, position: log.writer_of(record)? })
    }

    /// Whether the log has enough entries between two puts for the revisions between them. Each
    /// revision needs an entry of its own.
    fn can_precede(self, later: Self) -> bool {
        let entries = later.position.saturating_sub(self.position) as i64;
        (1..=entries).contains(&(later.revision - self.revision))
    }

    fn is_last_write(self, log: &Log<'_>) -> io::Result<bool> {
        for position in self.position + 1..log.end() {
            let request = log.request(position)?;
            let may_write = request.revoke.is_some() || !request.op().possible_writes().is_empty();
            if may_write || log.has_gap_before(position) {
                return Ok(false);
            }
        }
        Ok(log.entries.damaged_end.is_none())
    }
}
