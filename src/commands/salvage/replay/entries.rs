//! Advances a keyspace with the entries of the log, and checks each against the records.
//!
//! Say that the keyspace is at revision 12, and the next entry puts `c=1`. If the record of 13 is
//! that put, it confirms the replay. If there is no record, the log alone supplies 13. If the
//! record is another write, then etcd has denied the request, or the replay started at the wrong
//! entry (the *alignment*), or etcd has used the number 13 for two different writes. That happens
//! when etcd starts on a damaged database that has lost its newest records: it counts on from an
//! older revision, while stale pages may still hold the earlier writes.
//!
//! A conflict, a write that may have been denied, and an alignment that remains a guess are each
//! reported as a doubt, which makes the salvage partial.

use std::collections::HashSet;
use std::io;
use std::ops::ControlFlow;

use super::align::{Alignment, Certainty};
use super::{Guess, Replay};
use crate::evaluate::changes_of;
use crate::log::{Admission, Position};
use crate::record::{Digest, KeyValue, Record};
use crate::request::Request;

/// How the records of a revision compare with the changes of an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Records {
    Missing,
    Equal,
    Different,
}

/// Why etcd may have denied a request without the log showing it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Denial {
    /// The user may have lacked the permission. The replay does not evaluate roles.
    Permissions,
    /// See [`Admission::DependsOnVersion`].
    NoSpace,
}

impl Replay<'_, '_> {
    /// Replays entries until the log ends, has a gap, or does not fit the records.
    pub(super) fn follow_log(&mut self, alignment: Alignment) -> io::Result<()> {
        let log = &self.evidence.log;
        self.certainty = alignment.certainty;
        self.findings.next_entries.insert(self.keys.revision, alignment.next);
        let mut position = alignment.next;
        while position < log.end()
            && !log.has_gap_before(position)
            && self.replay_entry(position)?.is_continue()
        {
            position += 1;
        }
        self.findings.ends_at = (position == log.end()).then_some(self.keys.revision);
        // A log that ends at a lower revision than the database has lost its end. But after lost
        // revisions or a guessed alignment, the replay may only have miscounted.
        let is_count_certain =
            self.certainty != Certainty::Guessed && self.keys.uncertain.holes.is_empty();
        let stored = self.evidence.database.highest.revision;
        self.findings.ends_before_database |=
            is_count_certain && self.findings.ends_at.is_some_and(|end| end < stored);
        if self.certainty != Certainty::Guessed {
            self.findings.equals_backup_at =
                self.findings.equals_backup_at.max(alignment.backup_revision);
        }
        Ok(())
    }

    fn replay_entry(&mut self, position: Position) -> io::Result<ControlFlow<()>> {
        let evidence = self.evidence;
        let request = evidence.log.request(position)?;
        let changes = changes_of(&request, position, &mut self.keys, &evidence.log)?;
        if changes.is_empty() {
            return Ok(ControlFlow::Continue(()));
        }
        let revision = self.keys.revision + 1;
        let denial = self.possible_denial(&request, position);
        match self.compare(evidence.records_at(revision), &changes)? {
            Records::Missing
                if denial == Some(Denial::NoSpace) && self.guess == Guess::Rejected =>
            {
                self.unexplained_revision = Some(revision);
                return Ok(ControlFlow::Continue(()));
            }
            Records::Missing => self.note_only_in_log(position, &changes, denial),
            Records::Equal => {
                self.note_confirmed(&changes, denial);
                self.compare_with_backup(&changes)?;
            }
            Records::Different if denial.is_some() => {
                self.unexplained_revision = Some(revision);
                return Ok(ControlFlow::Continue(()));
            }
            // Revisions are lost, so the request may have been evaluated on outdated keys. Stop
            // following the log, and let the records supply this revision.
            Records::Different if !self.keys.uncertain.holes.is_empty() => {
                return Ok(ControlFlow::Break(()));
            }
            Records::Different => {
                self.keys.uncertain.conflict.get_or_insert(revision);
                self.compare_with_backup(&changes)?;
                // Follow the log against the records only if the alignment is confirmed.
                if self.certainty != Certainty::Confirmed {
                    return Ok(ControlFlow::Break(()));
                }
            }
        }
        self.keys.commit(&changes)?;
        self.findings.next_entries.insert(revision, position + 1);
        Ok(ControlFlow::Continue(()))
    }

    fn possible_denial(&self, request: &Request, position: Position) -> Option<Denial> {
        let admission = self.evidence.log.alarms.admission(&request.op(), position);
        if admission == Admission::DependsOnVersion {
            return Some(Denial::NoSpace);
        }
        let is_root = request.header.as_ref().is_some_and(|header| header.user == "root");
        let needs_permission = !is_root && request.revoke.is_none();
        (self.evidence.buckets.is_auth_enabled() && needs_permission).then_some(Denial::Permissions)
    }

    fn note_only_in_log(
        &mut self,
        position: Position,
        changes: &[KeyValue],
        denial: Option<Denial>,
    ) {
        let log = &self.evidence.log;
        self.findings.revisions_without_record += 1;
        self.findings.has_guessed |= denial == Some(Denial::NoSpace);
        if log.index_at(position) > Some(log.entries.committed) {
            self.findings.first_uncommitted.get_or_insert(self.keys.revision + 1);
        }
        for change in changes {
            if denial.is_some() || log.leases.is_unknown(change.lease) {
                self.maybe_denied.insert(change.printable_key());
            }
        }
    }

    fn note_confirmed(&mut self, changes: &[KeyValue], denial: Option<Denial>) {
        self.certainty = Certainty::Confirmed;
        self.unexplained_revision = None;
        // Equal records do not prove that this entry passed the alarm NOSPACE. If the log has the
        // same write again, they may be from the client's retry after the alarm was disarmed.
        let is_only_attempt = |change: &KeyValue| self.evidence.log.has_once(Digest::of(change));
        if denial == Some(Denial::NoSpace) && !changes.iter().any(is_only_attempt) {
            self.maybe_denied.extend(changes.iter().map(KeyValue::printable_key));
        }
    }

    /// Notes whether the backup has these changes as the next revision.
    fn compare_with_backup(&mut self, changes: &[KeyValue]) -> io::Result<()> {
        let Some(backup) = self.evidence.backup else { return Ok(()) };
        let revision = self.keys.revision + 1;
        match self.compare(backup.pages.records_at(revision).iter(), changes)? {
            Records::Equal => self.findings.equals_backup_at = Some(revision),
            Records::Different if self.certainty != Certainty::Guessed => {
                self.findings.differs_from_backup_at.get_or_insert(revision);
            }
            Records::Different | Records::Missing => {}
        }
        Ok(())
    }

    /// Compares the records that were found for a revision with the changes of an entry. A record
    /// may be found in several pages, and it is enough that one of these copies matches its change.
    /// A change without any record is no difference, because that record may be lost.
    fn compare<'copy>(
        &self,
        copies: impl Iterator<Item = &'copy Record>,
        changes: &[KeyValue],
    ) -> io::Result<Records> {
        let mut found = HashSet::new();
        let mut equal = HashSet::new();
        for copy in copies {
            found.insert(copy.sub_revision);
            if let Some(change) = changes.get(copy.sub_revision as usize)
                && self.is_copy_of(change, copy)?
            {
                equal.insert(copy.sub_revision);
            }
        }
        Ok(if found.is_empty() {
            Records::Missing
        } else if found == equal {
            Records::Equal
        } else {
            Records::Different
        })
    }

    /// Whether a record is what etcd stored for this change, either intact or torn.
    ///
    /// A record with the right key and another value counts as a torn copy if a power cut can have
    /// damaged it, and no log entry has its value. If an entry has that value, the record is intact
    /// and belongs to another write.
    fn is_copy_of(&self, change: &KeyValue, record: &Record) -> io::Result<bool> {
        let digest = Digest::of(change);
        if digest == record.digest {
            // The version and the lease must agree too.
            return Ok(self.keys.files.read(record)? == *change);
        }
        Ok(digest.key == record.key() && record.may_be_torn() && !self.evidence.log.has(record))
    }
}
