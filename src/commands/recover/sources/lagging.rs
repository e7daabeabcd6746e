//! Compares a member with a continuous backup that has gone on without it.
//!
//! Say that a member stopped at revision 27, and the backup's window ends at 53. By then the member's
//! last writes may be overwritten, as leases always are, and the two have nothing to compare. But a
//! window is one history, so it is enough that its revision 27 is the member's.

use std::fs;
use std::path::Path;

use etcd_operator_backup::Identities;
use etcd_operator_etcd::db::Db;
use etcd_operator_etcd::wal;
use etcd_operator_salvage::{BackupUse, Doubt, Input, Report, Source, salvage};
use tempfile::TempDir;

use super::backup::Backup;

/// A backup whose end is not shown to have all of the member's writes.
pub(super) struct Comparison<'a> {
    pub(super) files: &'a Input,
    pub(super) backup: &'a Backup,
    pub(super) keys: &'a Identities,
    /// The plain snapshot of the backup's end.
    pub(super) end: &'a Path,
    /// An empty directory.
    pub(super) work_dir: TempDir,
}

impl Comparison<'_> {
    /// Revises the report of the salvage with the backup's end, if an earlier moment has evidence.
    /// With [`BackupUse::Ahead`], the new report describes the backup's end.
    pub(super) async fn revise(&self, report: &Report) -> Option<Report> {
        let revision = match report.backup {
            Some(BackupUse::Unknown { revision }) => revision,
            Some(BackupUse::Ahead { revision }) if !report.complete => revision,
            _ => return None,
        };
        let salvaged = (report.source != Source::Backup).then_some(report.revision);
        let own_revision = match self.replay_earlier(report).await {
            Some(replayed) if is_ahead(&replayed) => return self.report_of_end(replayed, revision),
            Some(replayed) if replayed.complete => replayed.revision,
            Some(replayed) => replayed.revision.max(salvaged.unwrap_or(0)),
            None => salvaged?,
        };
        if own_revision >= revision {
            return None;
        }
        let earlier = self.work_dir.path().join("earlier.db");
        self.backup.unpack_at(own_revision, self.keys, &earlier).await?;
        let joined = self.salvage(self.files, &earlier)?;
        let shares_puts = joined.last_shared_put.is_some();
        let relation = match joined.backup.as_ref()? {
            // The histories may have parted in the later revisions, which were not compared.
            BackupUse::Continued { .. } if joined.revision > own_revision => return None,
            BackupUse::Continued { .. } if !shares_puts && self.may_be_restored_from(&earlier) => {
                return None;
            }
            BackupUse::Continued { .. } | BackupUse::Ahead { .. } => {
                return self.report_of_end(joined, revision);
            }
            BackupUse::Diverged { at, .. } => BackupUse::Diverged { revision, at: *at },
            BackupUse::Newer { at, .. } => BackupUse::Newer { revision, at: *at },
            BackupUse::Unknown { .. } | BackupUse::Unusable { .. } => return None,
        };
        Some(Report { backup: Some(relation), ..report.clone() })
    }

    /// Whether the member's files end with the state in which the backup's window begins.
    pub(super) async fn begins_where_member_ends(&self) -> bool {
        let Some(start) = self.backup.first_revision() else { return false };
        let joined = self.salvage_with_moment(start).await;
        joined.is_some_and(|joined| {
            joined.complete && is_continued(&joined) && joined.revision == start
        })
    }

    /// Replays the log on earlier moments of the window, if the salvage with its end could not count
    /// the member's revisions. Returns a complete result, or else the one that reaches furthest.
    async fn replay_earlier(&self, report: &Report) -> Option<Report> {
        let affects_count =
            |doubt: &Doubt| matches!(doubt, Doubt::LogNotReplayed { .. } | Doubt::Holes { .. });
        if !report.doubts.iter().any(affects_count) {
            return None;
        }
        let mut partial = Vec::new();
        // A window that starts right after a restore has no write of the log there.
        for start in self.backup.first_revision().into_iter().chain(report.last_shared_put) {
            let Some(joined) = self.salvage_with_moment(start).await else { continue };
            if joined.complete && (is_continued(&joined) || is_ahead(&joined)) {
                return Some(joined);
            }
            partial.push(joined);
        }
        partial.into_iter().filter(is_continued).max_by_key(|joined| joined.revision)
    }

    async fn salvage_with_moment(&self, revision: i64) -> Option<Report> {
        let start = self.work_dir.path().join("start.db");
        self.backup.unpack_at(revision, self.keys, &start).await?;
        let joined = self.salvage(self.files, &start);
        let _ = fs::remove_file(start);
        joined
    }

    /// A member that was just restored to this moment has the same content, and has abandoned the
    /// rest of the window. Its log is new then, and does not have the moment's last write.
    fn may_be_restored_from(&self, moment: &Path) -> bool {
        let log_alone =
            Input { database: self.work_dir.path().join("missing"), ..self.files.clone() };
        let has_log = matches!(wal::last_segment(&log_alone.wal_dir), Ok(Some(_)));
        has_log && !self.salvage(&log_alone, moment).as_ref().is_some_and(is_continued)
    }

    /// The report for the backup's end. It has a doubt unless the member's files show their last
    /// write, because only then is the backup known to have all of the member's writes.
    fn report_of_end(&self, joined: Report, revision: i64) -> Option<Report> {
        let why = "the member's files do not show which write was its last".to_owned();
        Some(Report {
            revision,
            keys: Db::open(self.end).ok()?.keys().ok()?.keys,
            bytes: self.end.metadata().ok()?.len(),
            source: Source::Backup,
            revisions_from_log: 0,
            doubts: Vec::from_iter((!joined.complete).then_some(Doubt::LogNotReplayed { why })),
            backup: Some(BackupUse::Ahead { revision }),
            ..joined
        })
    }

    /// Salvages the files with a backup, for the report alone. The snapshot is discarded.
    fn salvage(&self, files: &Input, backup: &Path) -> Option<Report> {
        let out = self.work_dir.path().join("salvage.db");
        let report = salvage(files, Some(backup), &out).ok();
        let _ = fs::remove_file(out);
        report
    }
}

fn is_ahead(report: &Report) -> bool {
    matches!(report.backup, Some(BackupUse::Ahead { .. }))
}

fn is_continued(report: &Report) -> bool {
    matches!(report.backup, Some(BackupUse::Continued { .. }))
}
