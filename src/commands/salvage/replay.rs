//! Advances a keyspace from the last compaction to the last write.
//!
//! Each later revision may be in two places: as records in a file, and as a request in the log.
//!
//! ```text
//! revision   11    12    13     14    15
//! records    a=1   b=1   lost   d=1
//! log              b=1   c=1    d=1   e=1
//! ```
//!
//! 1. [`records`] applies 11 and 12, because it is not known yet which entry comes next.
//! 2. [`align`] finds the entry that wrote 12.
//! 3. [`entries`] follows the log from there, which has checksums. The record of 14 confirms that it
//!    counts the revisions as etcd did.
//!
//! Where the log has a gap or ends, it is the records' turn again. When neither has more, [`doubts`]
//! lists what is not certain.

mod align;
mod deletion;
mod doubts;
mod entries;
mod records;

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use self::align::{Alignment, Certainty};
use crate::base;
use crate::evidence::Evidence;
use crate::keyspace::Keyspace;
use crate::log::Position;
use crate::record::Revisions;
use crate::report::{Doubt, Source};
use crate::tree::Forest;

/// The result of a replay.
pub(crate) struct Outcome<'a> {
    pub(crate) source: Source,
    pub(crate) keys: Keyspace<'a>,
    pub(crate) doubts: Vec<Doubt>,
    pub(crate) log: LogFindings,
}

/// For each revision at which a replay was following the log, the entry that came next.
pub(crate) type NextEntries = BTreeMap<i64, Position>;

/// What following the log has shown.
#[derive(Default)]
pub(crate) struct LogFindings {
    /// The number of revisions of which no record was found.
    pub(crate) revisions_without_record: u64,
    /// The first revision without a record whose log entry may not have been committed.
    pub(crate) first_uncommitted: Option<i64>,
    /// The keyspace's revision once the log's last entry has been applied. It is `None` if the
    /// replay did not follow the log to its end.
    pub(crate) ends_at: Option<i64>,
    /// Whether the database has revisions or entries after the log's last, so that the log has lost its end.
    pub(crate) ends_before_database: bool,
    /// The last revision in which the log wrote what the backup has.
    pub(crate) equals_backup_at: Option<i64>,
    /// The first revision in which the log wrote something other than the backup has.
    pub(crate) differs_from_backup_at: Option<i64>,
    /// The hints for [`from_file_with_hints`].
    pub(crate) next_entries: NextEntries,
    /// Whether a request was applied by [`Guess::Accepted`].
    has_guessed: bool,
}

impl Outcome<'_> {
    pub(crate) fn is_complete(&self) -> bool {
        self.doubts.is_empty()
    }

    /// The number of revisions that the keyspace accounts for.
    pub(crate) fn known_revisions(&self) -> i64 {
        self.keys.revision.saturating_sub(self.lost_revisions())
    }

    /// The number of revisions in the keyspace's holes.
    pub(crate) fn lost_revisions(&self) -> i64 {
        let holes = self.keys.uncertain.holes.iter().map(|hole| hole.count());
        holes.fold(0, i64::saturating_add)
    }

    /// Whether this outcome has a hole or a conflict that the other does not have.
    pub(crate) fn has_damage_beyond(&self, other: &Self) -> bool {
        let own = &self.keys.uncertain;
        let others = &other.keys.uncertain;
        let is_shared = |hole: &Revisions| {
            others.holes.iter().any(|outer| outer.contains(hole.first) && outer.contains(hole.last))
        };
        let has_new_conflict = own.conflict.is_some() && own.conflict != others.conflict;
        has_new_conflict || !own.holes.iter().all(is_shared)
    }
}

/// Replays from the last compaction of one of the evidence's files.
pub(crate) fn from_file<'a>(
    forest: &Forest<'a>,
    evidence: &Evidence<'a>,
) -> io::Result<Outcome<'a>> {
    from_file_with_hints(forest, evidence, &NextEntries::new())
}

/// Like [`from_file`], with `hints` from another replay of the same log. They are used only if the
/// log cannot be aligned where the records end, as when a backup ends with a deletion. The other
/// replay may have miscounted the revisions, and no record is left that could confirm its hint. So the
/// result is then partial.
pub(crate) fn from_file_with_hints<'a>(
    forest: &Forest<'a>,
    evidence: &Evidence<'a>,
    hints: &NextEntries,
) -> io::Result<Outcome<'a>> {
    let source = if forest.pages.is_backup() { Source::Backup } else { Source::Database };
    with_fitting_guess(|guess| {
        let keys = base::at_last_compaction(forest, evidence.files, &evidence.log)?;
        let mut replay = Replay::new(keys, evidence, guess);
        let alignment = replay.align(None)?;
        replay.run(source, alignment, hints)
    })
}

/// Replays a log that starts with the cluster's first entry.
pub(crate) fn from_bootstrap<'a>(evidence: &Evidence<'a>) -> io::Result<Outcome<'a>> {
    let alignment = Alignment { next: 0, certainty: Certainty::Confirmed, backup_revision: None };
    with_fitting_guess(|guess| {
        let replay = Replay::new(Keyspace::empty(evidence.files), evidence, guess);
        replay.run(Source::Log, Some(alignment), &NextEntries::new())
    })
}

/// What a replay assumes of a put in a nested transaction under the alarm NOSPACE, if no record
/// shows its result. etcd rejects such a put since 3.5.33, 3.6.14 and 3.7.1, and accepted it
/// before.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Guess {
    Accepted,
    Rejected,
}

/// Replays with [`Guess::Accepted`]. A wrong guess shifts all later revisions, so if their records
/// then conflict with the log, [`Guess::Rejected`] is tried too.
fn with_fitting_guess<'a>(
    replay: impl Fn(Guess) -> io::Result<Outcome<'a>>,
) -> io::Result<Outcome<'a>> {
    let accepted = replay(Guess::Accepted)?;
    if !accepted.log.has_guessed || accepted.keys.uncertain.conflict.is_none() {
        return Ok(accepted);
    }
    let rejected = replay(Guess::Rejected)?;
    Ok(if rejected.keys.uncertain.conflict.is_none() { rejected } else { accepted })
}

struct Replay<'run, 'a> {
    evidence: &'run Evidence<'a>,
    keys: Keyspace<'a>,
    guess: Guess,
    findings: LogFindings,
    /// How certain it is by now that the log's entries are matched with the right revisions.
    certainty: Certainty,
    /// The revision for which an entry was skipped as denied, until a later entry writes it.
    unexplained_revision: Option<i64>,
    /// The keys with a write that was applied although etcd may have denied it.
    maybe_denied: BTreeSet<String>,
}

impl<'run, 'a> Replay<'run, 'a> {
    fn new(keys: Keyspace<'a>, evidence: &'run Evidence<'a>, guess: Guess) -> Self {
        Self {
            evidence,
            keys,
            guess,
            findings: LogFindings::default(),
            certainty: Certainty::Guessed,
            unexplained_revision: None,
            maybe_denied: BTreeSet::new(),
        }
    }

    /// Finds the entry that comes next. Once the log is known to have lost its end, an equal write in
    /// it is an older one, and the entries after that would replace newer values.
    fn align(&mut self, resume_at: Option<Position>) -> io::Result<Option<Alignment>> {
        if self.findings.ends_before_database {
            return Ok(None);
        }
        let found = align::find(&mut self.keys, self.evidence, resume_at)?;
        // An etcd that has run on damaged data has applied some entries twice.
        let is_sound =
            self.keys.uncertain.holes.is_empty() && self.keys.uncertain.conflict.is_none();
        if let Some(Alignment { next, .. }) = found
            && is_sound
            && self.evidence.log.is_too_short(next, self.keys.revision)?
        {
            self.findings.ends_before_database = true;
            return Ok(None);
        }
        Ok(found)
    }

    fn run(
        mut self,
        source: Source,
        mut alignment: Option<Alignment>,
        hints: &NextEntries,
    ) -> io::Result<Outcome<'a>> {
        let mut resume_at = None;
        loop {
            if let Some(alignment) = alignment {
                self.follow_log(alignment)?;
                resume_at = self.findings.next_entries.get(&self.keys.revision).copied();
            }
            let Some(next) = records::next_revision(&self.keys, self.evidence) else { break };
            if !next.only_deletes_after(self.keys.revision) {
                resume_at = None;
            }
            next.apply(&mut self.keys, &self.evidence.log)?;
            alignment = self.align(resume_at)?;
        }
        let has_log_ended = self.findings.ends_at.is_some()
            || self.findings.ends_before_database
            || self.evidence.log_ends_by(self.keys.revision);
        let needs_alignment = alignment.is_none() && !has_log_ended;
        if needs_alignment && let Some(&next) = hints.get(&self.keys.revision) {
            let hinted = Alignment { next, certainty: Certainty::Guessed, backup_revision: None };
            self.follow_log(hinted)?;
        }
        self.findings.ends_before_database |= self.evidence.is_database_ahead;
        records::note_lost_end(&mut self.keys, self.evidence, &self.findings);
        let doubts = self.doubts()?;
        Ok(Outcome { source, keys: self.keys, doubts, log: self.findings })
    }
}
