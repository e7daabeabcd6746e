//! An index of the log, which tells the entry that wrote a record.
//!
//! The log holds requests, failed ones too, and no revisions. So entries and records are matched by
//! their content. If only entry 40 puts `a=1`, and only the record of revision 17 is `a=1`, then entry
//! 40 wrote revision 17. The index also has what else decides whether a request succeeded:
//! [`alarms`], [`leases`] and authentication.
//!
//! The matches tell the replay at which entry to start, and vouch for values that may be damaged. A
//! wrong match skips or repeats writes, and a missing one can make the salvage partial.

mod alarms;
mod leases;

use std::collections::HashMap;
use std::io;

use etcd_operator_etcd::wal::Entries;
use prost::Message as _;
use prost::bytes::Bytes;

pub(crate) use self::alarms::Admission;
use self::alarms::Alarms;
use self::leases::Leases;
use crate::buckets::Buckets;
use crate::record::{Digest, Origin, Record, Revisions};
use crate::request::{AlarmRequest, Auth, Request};
use crate::scan::Pages;

/// The place of an entry among the readable ones, from 0. An *index* is Raft's number for it.
pub(crate) type Position = usize;

pub(crate) struct Log<'a> {
    pub(crate) entries: &'a Entries,
    pub(crate) start: Start,
    /// The revision of each compaction that was requested.
    pub(crate) compactions: Vec<i64>,
    pub(crate) alarms: Alarms,
    pub(crate) leases: Leases,
    pub(crate) auth: AuthUse,
    /// From the first to the last revision whose put is matched with an entry.
    pub(crate) matched_revisions: Option<Revisions>,
    /// The first revision that a record shows to be later than the log's last entry.
    first_revision_after_end: Option<i64>,
    writes: HashMap<Digest, Write>,
    /// Whether every put names its value.
    has_all_values: bool,
}

/// What came before the first entry of a log.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    /// Nothing: the cluster was new and empty.
    Bootstrap,
    /// A restore, which keeps the keys and resets the index.
    Restore,
    /// Entries that are purged or lost, or that the member got as a snapshot.
    Truncated,
}

impl Start {
    pub(crate) fn of(entries: &Entries) -> Self {
        match entries.all.first() {
            _ if entries.is_from_bootstrap => Self::Bootstrap,
            Some(first) if first.index == 1 => Self::Restore,
            Some(_) | None => Self::Truncated,
        }
    }
}

/// What the log shows of etcd's own authentication.
#[derive(Default)]
pub(crate) struct AuthUse {
    /// Whether it was enabled at the end.
    pub(crate) is_enabled: bool,
    pub(crate) has_users: bool,
    /// The index of the last change to users or roles, or 0.
    pub(crate) last_change: u64,
}

/// A put or a deletion that is in the log.
struct Write {
    /// The entry that has this write, or `None` if several entries do.
    only_entry: Option<Position>,
    /// From the first to the last revision with a record that equals it.
    equal_records: Option<Revisions>,
}

impl Write {
    /// Its revision, if no other entry and no other revision has the same write.
    fn only_revision(&self) -> Option<i64> {
        let revisions = self.equal_records.filter(|revisions| revisions.count() == 1)?;
        self.only_entry.map(|_| revisions.first)
    }
}

impl<'a> Log<'a> {
    /// Reads all entries, and matches them with the records of the `sources`.
    pub(crate) fn index(
        entries: &'a Entries,
        buckets: &Buckets,
        sources: &[&Pages],
    ) -> io::Result<Self> {
        let mut log = Self {
            entries,
            start: Start::of(entries),
            compactions: Vec::new(),
            alarms: Alarms::default(),
            leases: Leases::default(),
            auth: AuthUse::default(),
            matched_revisions: None,
            first_revision_after_end: None,
            writes: HashMap::new(),
            has_all_values: true,
        };
        let mut alarm_requests = Vec::new();
        for (position, entry) in entries.all.iter().enumerate() {
            let request = log.request(position)?;
            log.add_writes(position, &request);
            log.leases.add(position, &request);
            log.auth.add(entry.index, &request);
            log.compactions.extend(request.compaction.map(|compaction| compaction.revision));
            alarm_requests.extend(request.alarm.map(|alarm| (position, alarm)));
        }
        log.add_alarms(&alarm_requests, buckets);
        log.leases.ttls.extend(sources.iter().flat_map(|pages| &pages.lease_ttls));
        log.match_records(sources);
        log.first_revision_after_end = log.find_revision_after_end(sources);
        Ok(log)
    }

    fn add_writes(&mut self, position: Position, request: &Request) {
        self.has_all_values &= !request.op().may_keep_value();
        for digest in request.op().possible_writes() {
            let new = Write { only_entry: Some(position), equal_records: None };
            let write = self.writes.entry(digest).or_insert(new);
            if write.only_entry != Some(position) {
                write.only_entry = None;
            }
        }
    }

    fn add_alarms(&mut self, requests: &[(Position, AlarmRequest)], buckets: &Buckets) {
        let stored = buckets.get(b"alarm");
        self.alarms = match self.position_after(buckets.applied_index()) {
            _ if self.start == Start::Bootstrap => Alarms::of(requests, None, 0),
            // The bucket is lost or older than the log, so it counts only for alarms without a request.
            0 => Alarms::of(requests, stored, self.end()),
            stored_at => Alarms::of(requests, stored, stored_at),
        };
    }

    fn match_records(&mut self, sources: &[&Pages]) {
        for record in sources.iter().flat_map(|pages| &pages.records) {
            if let Some(write) = self.writes.get_mut(&record.digest) {
                let own = Revisions::only(record.revision);
                write.equal_records = Some(write.equal_records.unwrap_or(own).spanning(own));
            }
        }
        self.matched_revisions = self
            .writes
            .iter()
            .filter(|(digest, _)| !digest.is_deletion())
            .filter_map(|(_, write)| write.only_revision().map(Revisions::only))
            .reduce(Revisions::spanning);
    }

    /// Finds the revision of a put that is newer than all matched puts, and is missing from the log.
    /// A gap in the log, or a put with `ignore_value`, could also explain that, so nothing is found then.
    fn find_revision_after_end(&self, sources: &[&Pages]) -> Option<i64> {
        if !self.has_all_values || self.has_gaps() {
            return None;
        }
        let last_matched = self.matched_revisions.map_or(0, |matched| matched.last);
        let is_later = |revision: i64| revision > last_matched && self.starts_before(revision);
        let is_intact_put = |record: &&Record| {
            !record.is_deletion() && !record.is_revision_bump() && !record.may_be_torn()
        };
        let puts = sources.iter().flat_map(|pages| &pages.records).filter(is_intact_put);
        let unlogged = puts.filter(|put| is_later(put.revision) && !self.has(put));
        let (in_backup, in_database): (Vec<&Record>, Vec<&Record>) =
            unlogged.partition(|put| put.origin == Origin::Backup);
        // The database has no checksums, so one such put may only have a damaged value.
        let first_name = in_database.first().map(|put| put.name());
        let second_in_database = in_database.iter().find(|put| Some(put.name()) != first_name);
        in_backup.first().into_iter().chain(second_in_database).map(|put| put.revision).min()
    }

    /// The request of an entry. One that cannot be decoded is of etcd's v2 API, and counts as empty.
    pub(crate) fn request(&self, position: Position) -> io::Result<Request> {
        let entry = self.entries.all.get(position).ok_or(io::ErrorKind::NotFound)?;
        Ok(Request::decode(Bytes::from(self.entries.request(entry)?)).unwrap_or_default())
    }

    pub(crate) fn is_missing(&self) -> bool {
        self.entries.all.is_empty()
    }

    /// The position after the last entry.
    pub(crate) fn end(&self) -> Position {
        self.entries.all.len()
    }

    pub(crate) fn index_at(&self, position: Position) -> Option<u64> {
        self.entries.all.get(position).map(|entry| entry.index)
    }

    /// The position of the first entry with a higher index.
    fn position_after(&self, index: u64) -> Position {
        self.entries.all.partition_point(|entry| entry.index <= index)
    }

    /// The position at which the log continues a database with this applied index. It is `None`
    /// unless the log has the applied entry, or starts right after that entry.
    pub(crate) fn continuation_of(&self, applied: u64) -> Option<Position> {
        let next = self.position_after(applied);
        let is_continued = match next.checked_sub(1) {
            Some(previous) => self.index_at(previous) == Some(applied),
            None => self.index_at(next).is_some_and(|first| first - 1 == applied),
        };
        is_continued.then_some(next)
    }

    /// Whether entries are lost between this one and the readable one before it.
    pub(crate) fn has_gap_before(&self, position: Position) -> bool {
        let Some(previous) = position.checked_sub(1) else { return false };
        self.index_at(previous) != self.index_at(position).map(|index| index - 1)
    }

    fn has_gaps(&self) -> bool {
        let ends = self.entries.all.first().zip(self.entries.all.last());
        ends.is_some_and(|(first, last)| last.index - first.index != self.end() as u64 - 1)
    }

    /// Whether the log is known to have started before a revision was written.
    pub(crate) fn starts_before(&self, revision: i64) -> bool {
        self.start == Start::Bootstrap
            || self.matched_revisions.is_some_and(|matched| matched.first < revision)
    }

    /// Whether the log is known to have ended before a revision was written.
    pub(crate) fn ends_before(&self, revision: i64) -> bool {
        self.first_revision_after_end.is_some_and(|first| first <= revision)
    }

    /// Whether the log has lost the request of a compaction that has reached this revision.
    pub(crate) fn ends_before_compaction(&self, revision: i64) -> bool {
        let has_request = self.compactions.iter().any(|requested| *requested >= revision);
        revision > 1 && self.starts_before(revision + 1) && !has_request && !self.has_gaps()
    }

    /// Whether the entries before a position are too few to have written all revisions up to this
    /// one. They are counted from the last earlier put whose revision is known.
    pub(crate) fn is_too_short(&self, end: Position, revision: i64) -> io::Result<bool> {
        let mut most_revisions = 0;
        for position in (0..end).rev() {
            let request = self.request(position)?;
            let op = request.op();
            let writes = op.possible_writes();
            let puts = writes.iter().filter(|write| !write.is_deletion());
            let mut known = puts.filter_map(|put| self.writes.get(put)?.only_revision());
            if let Some(earlier) = known.find(|earlier| *earlier < revision) {
                // A transaction may have failed, and the equal record be older than the log.
                return Ok(op.put.is_some() && earlier + most_revisions < revision);
            }
            if self.has_gap_before(position) {
                break;
            }
            most_revisions += i64::from(request.revoke.is_some() || !writes.is_empty());
        }
        Ok(false)
    }

    /// Whether the log has puts, and no file has a record of any of them.
    pub(crate) fn has_only_unmatched_puts(&self) -> bool {
        let puts = || self.writes.iter().filter(|(digest, _)| !digest.is_deletion());
        puts().next().is_some() && puts().all(|(_, put)| put.equal_records.is_none())
    }

    /// The entry that wrote a record, if no other entry and no other revision has the same write.
    pub(crate) fn writer_of(&self, record: &Record) -> Option<Position> {
        // A tombstone that may be older than the log is not matched. The entry may be a second
        // deletion of the same key, which deleted nothing and so left no record of its own.
        if record.is_deletion() && !self.starts_before(record.revision) {
            return None;
        }
        let write = self.writes.get(&record.digest)?;
        write.only_entry.filter(|_| write.only_revision() == Some(record.revision))
    }

    /// Whether exactly one entry has this write.
    pub(crate) fn has_once(&self, digest: Digest) -> bool {
        self.writes.get(&digest).is_some_and(|write| write.only_entry.is_some())
    }

    /// Whether an entry has the key and the value of a record. Its checksum then vouches for them.
    pub(crate) fn has(&self, record: &Record) -> bool {
        self.writes.contains_key(&record.digest)
    }

    /// Whether an entry should have the key and the value of a record, and none does.
    pub(crate) fn lacks(&self, record: &Record) -> bool {
        let is_in_range = self.matched_revisions.is_some_and(|all| all.contains(record.revision));
        is_in_range && !self.has_gaps() && !self.has(record)
    }

    /// Whether the log shows that a put in the database is not what etcd wrote.
    pub(crate) fn contradicts(&self, record: &Record) -> bool {
        let is_stored_put = record.origin == Origin::Database && !record.is_deletion();
        is_stored_put && self.has_all_values && self.lacks(record)
    }
}

impl AuthUse {
    fn add(&mut self, index: u64, request: &Request) {
        self.has_users |= request.header.as_ref().is_some_and(|header| header.auth_revision > 1);
        match &request.auth {
            None => {}
            // A login in the log proves that authentication was enabled, because etcd otherwise
            // rejects a login before logging it.
            Some(Auth::LogIn(_)) => self.is_enabled = true,
            Some(change) => {
                self.is_enabled &= !matches!(change, Auth::Disable(_));
                self.has_users = true;
                self.last_change = index;
            }
        }
    }
}
