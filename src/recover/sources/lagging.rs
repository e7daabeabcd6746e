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

use super::backup::Backup;

/// A backup whose end is not shown to have all of the member's writes.
pub(super) struct Comparison<'a> {
    pub(super) files: &'a Input,
    pub(super) backup: &'a Backup,
    pub(super) keys: &'a Identities,
    /// The plain snapshot of the backup's end.
    pub(super) end: &'a Path,
    /// An empty directory.
    pub(super) work_dir: &'a Path,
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
        let own_revision = self.member_revision(report).await.filter(|own| *own < revision)?;
        let earlier = self.work_dir.join("earlier.db");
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

    /// The member's last revision. Its own salvage tells that only if it could replay the log.
    async fn member_revision(&self, report: &Report) -> Option<i64> {
        let salvaged = (report.source != Source::Backup).then_some(report.revision);
        if report.doubts.iter().any(|doubt| matches!(doubt, Doubt::LogNotReplayed { .. })) {
            for start in self.backup.first_revision().into_iter().chain(report.last_shared_put) {
                if let Some(replayed) = self.replay_on(start).await {
                    return salvaged.max(Some(replayed));
                }
            }
        }
        salvaged
    }

    /// The revision to which the member's files lead from an earlier one of the window.
    async fn replay_on(&self, revision: i64) -> Option<i64> {
        let start = self.work_dir.join("start.db");
        self.backup.unpack_at(revision, self.keys, &start).await?;
        let joined = self.salvage(self.files, &start);
        let _ = fs::remove_file(start);
        joined.filter(is_continued).map(|joined| joined.revision)
    }

    /// A member that was just restored to this moment has the same content, and has abandoned the
    /// rest of the window. Its log is new then, and does not have the moment's last write.
    fn may_be_restored_from(&self, moment: &Path) -> bool {
        let log_alone = Input { database: self.work_dir.join("missing"), ..self.files.clone() };
        let has_log = matches!(wal::last_segment(&log_alone.wal_dir), Ok(Some(_)));
        has_log && !self.salvage(&log_alone, moment).as_ref().is_some_and(is_continued)
    }

    /// The end has every write of the member only if the member's own end is certain.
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

    /// Only the report is kept.
    fn salvage(&self, files: &Input, backup: &Path) -> Option<Report> {
        let out = self.work_dir.join("salvage.db");
        let report = salvage(files, Some(backup), &out).ok();
        let _ = fs::remove_file(out);
        report
    }
}

fn is_continued(report: &Report) -> bool {
    matches!(report.backup, Some(BackupUse::Continued { .. }))
}
