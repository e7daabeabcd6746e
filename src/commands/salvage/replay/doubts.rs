//! Turns what a replay could not prove into the doubts of the report.
//!
//! A result without a doubt is complete: no revision is lost, no key is uncertain, and the log was
//! followed to its undamaged end from an entry whose revision is certain.
//!
//! Any doubt makes the result *partial*. It then replaces a member's data only with the user's
//! consent, such as `--accept-partial`.

use std::collections::{BTreeSet, HashSet};
use std::io;

use super::Replay;
use super::align::Certainty;
use crate::evidence::Evidence;
use crate::record::{KeyId, Revisions};
use crate::report::Doubt;

impl Replay<'_, '_> {
    pub(super) fn doubts(&self) -> io::Result<Vec<Doubt>> {
        let uncertain = &self.keys.uncertain;
        let mut doubts = Vec::new();
        if !uncertain.holes.is_empty() {
            doubts.push(Doubt::Holes { revisions: merge_adjacent(&uncertain.holes) });
        }
        if let Some(revision) = uncertain.conflict.or(self.unexplained_revision) {
            doubts.push(Doubt::TwoHistories { revision });
        }
        if let Some(why) = self.why_last_writes_may_be_missing() {
            doubts.push(Doubt::LogNotReplayed { why });
        }
        if let Some(keys) = self.existing_keys(&uncertain.maybe_outdated)? {
            doubts.push(Doubt::MaybeDeleted { keys });
        }
        if let Some(keys) = self.existing_keys(&uncertain.maybe_torn)? {
            doubts.push(Doubt::MaybeTorn { keys });
        }
        if !self.maybe_denied.is_empty() {
            doubts.push(Doubt::MaybeDenied { keys: self.maybe_denied.iter().cloned().collect() });
        }
        doubts.extend(self.evidence.authentication_doubt());
        Ok(doubts)
    }

    fn why_last_writes_may_be_missing(&self) -> Option<String> {
        let log = &self.evidence.log;
        if log.is_missing() {
            return Some("the log is missing".to_owned());
        }
        if self.findings.ends_at.is_none() {
            return Some(format!(
                "the log's entries after revision {} are missing, or cannot be told from the earlier \
                 ones",
                self.keys.revision
            ));
        }
        if self.certainty == Certainty::Guessed || self.may_have_repeated_entries() {
            return Some("no record confirms that the replay began at the right log entry".into());
        }
        // etcd logs a write before it stores it, so a log that ends before the database was cut
        // short. The database may lack acknowledged writes too: it is written up to 100 ms later.
        let is_cut_short = self.findings.ends_before_database;
        let why = "the log ends before the database, as in a copy that was made while etcd ran";
        log.entries.damaged_end.clone().or_else(|| is_cut_short.then(|| why.to_owned()))
    }

    /// Whether writes were added after a single match with the database's last record. The client may
    /// have repeated that write after the log's end, which only the applied index rules out.
    fn may_have_repeated_entries(&self) -> bool {
        let Evidence { database, backup, .. } = self.evidence;
        self.certainty == Certainty::Anchored
            && self.findings.revisions_without_record > 0
            && database.current_applied_index().is_none()
            && backup.is_none_or(|backup| backup.highest < database.highest)
    }

    /// Those of the keys that exist, as text and in order, unless none does.
    fn existing_keys(&self, keys: &HashSet<KeyId>) -> io::Result<Option<Vec<String>>> {
        let mut names = BTreeSet::new();
        for record in keys.iter().filter_map(|key| self.keys.record(*key)) {
            names.insert(self.keys.files.read(record)?.printable_key());
        }
        Ok((!names.is_empty()).then(|| names.into_iter().collect()))
    }
}

fn merge_adjacent(holes: &[Revisions]) -> Vec<(i64, i64)> {
    let mut merged = Vec::<(i64, i64)>::new();
    for hole in holes {
        match merged.last_mut() {
            Some((_, last)) if hole.first <= *last + 1 => *last = hole.last,
            Some(_) | None => merged.push((hole.first, hole.last)),
        }
    }
    merged
}
