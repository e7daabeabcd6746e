//! Salvages a member's database and log, without any backup.
//!
//! The replay starts from the database. If that leaves a doubt and the cluster is so young that the
//! log still has its first entry, the log is replayed on an empty keyspace instead.

use std::io;
use std::path::Path;

use etcd_operator_etcd::wal;

use crate::buckets;
use crate::evidence::Evidence;
use crate::log::Start;
use crate::replay::{self, Outcome};
use crate::report::Doubt;

/// What a member's own files give.
pub(crate) struct Member<'a> {
    pub(crate) evidence: Evidence<'a>,
    /// The result of the replay. `None` if there is no keyspace from which to start.
    pub(crate) outcome: Option<Outcome<'a>>,
    /// The number of the cluster's other voters, which the report gives. If there are any, the
    /// member may have lagged, so they or a backup may have later writes.
    pub(crate) other_voters: usize,
}

impl<'a> Member<'a> {
    pub(crate) fn salvage(evidence: Evidence<'a>, wal_dir: &Path) -> io::Result<Self> {
        let mut outcome = None;
        if !evidence.database.pages.records.is_empty() {
            outcome = Some(replay::from_file(evidence.database, &evidence)?);
        }
        let is_complete = outcome.as_ref().is_some_and(Outcome::is_complete);
        if !is_complete && evidence.log.start == Start::Bootstrap {
            let from_log = replay::from_bootstrap(&evidence)?;
            let has_more = match &outcome {
                Some(from_database) => fills_holes(&from_log, from_database, &evidence),
                None => from_log.keys.revision > 1,
            };
            if from_log.is_complete() || has_more {
                outcome = Some(from_log);
            }
        }
        let other_voters = voters(&evidence, wal_dir).saturating_sub(1);
        Ok(Self { evidence, outcome, other_voters })
    }

    /// The outcome, if nothing about it is in doubt.
    pub(crate) fn complete(&self) -> Option<&Outcome<'a>> {
        self.outcome.as_ref().filter(|outcome| outcome.is_complete())
    }

    /// The last revision that the files are known to have.
    pub(crate) fn revision(&self) -> i64 {
        self.outcome.as_ref().map_or(0, |outcome| outcome.keys.revision)
    }
}

/// Whether a partial replay of the whole log has the revisions that the database has lost.
fn fills_holes(
    from_log: &Outcome<'_>,
    from_database: &Outcome<'_>,
    evidence: &Evidence<'_>,
) -> bool {
    // etcd may have started a new log on an old database, and such a log lacks the database's keys.
    let is_misfit =
        |doubt: &Doubt| matches!(doubt, Doubt::Holes { .. } | Doubt::TwoHistories { .. });
    let fits_records = !from_log.doubts.iter().any(is_misfit);
    // Records can continue a log only after the compaction, which has removed deletions.
    let reaches_compaction = from_log.log.ends_at >= Some(from_database.keys.compacted);
    // In a hole, no record shows which requests etcd has denied for lack of a permission.
    let can_judge_requests = !evidence.requires_authentication();
    from_database.lost_revisions() > 0 && fits_records && reaches_compaction && can_judge_requests
}

/// The most voters that the cluster may have had at the end, by the log or else by the database.
fn voters(evidence: &Evidence<'_>, wal_dir: &Path) -> usize {
    let logged = wal::history(wal_dir).unwrap_or_default().voters;
    logged.iter().map(|voters| voters.len()).max().unwrap_or_else(|| {
        let stored = evidence.buckets.get(b"members").map(buckets::members).unwrap_or_default();
        stored.iter().filter(|member| !member.is_learner).count()
    })
}
