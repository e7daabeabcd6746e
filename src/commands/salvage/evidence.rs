//! The files that one attempt may use, read and indexed together.
//!
//! With a backup there are three such sets: the member's files, the backup, and both. Keeping them
//! apart ensures that a backup of another history leaves no trace in the result.

use std::io;

use etcd_operator_etcd::wal::Entries;

use crate::buckets::{Buckets, NewestRoot};
use crate::log::{Log, Start};
use crate::record::{Files, Record};
use crate::report::Doubt;
use crate::tree::Forest;

pub(crate) struct Evidence<'a> {
    pub(crate) files: &'a Files,
    /// The member's database, which has no pages if the file is missing. When a backup is salvaged
    /// alone, this is the backup.
    pub(crate) database: &'a Forest<'a>,
    pub(crate) backup: Option<&'a Forest<'a>>,
    pub(crate) buckets: Buckets,
    pub(crate) log: Log<'a>,
    /// Whether the database has applied a later entry than the log's last. The log has then lost its
    /// end, whatever the lost entries were. Without the applied index, a compaction may show that.
    pub(crate) is_database_ahead: bool,
}

impl<'a> Evidence<'a> {
    pub(crate) fn read(
        files: &'a Files,
        database: &'a Forest<'a>,
        entries: &'a Entries,
        backup: Option<&'a Forest<'a>>,
    ) -> io::Result<Self> {
        // The small buckets are bbolt's tables of members, users, alarms and the like. Each is
        // taken from the first source in which it is intact. The database comes first, because its
        // buckets are newer than the backup's.
        let mut sources = vec![database.pages];
        sources.extend(backup.map(|backup| backup.pages));
        // The newest root page (a commit's list of buckets) normally has the highest applied log
        // index. But `Start::Restore` means that the log began with a restore from a snapshot,
        // which resets the index. Stale pages may then have higher ones, so bbolt's meta page
        // decides.
        let newest = match Start::of(entries) {
            Start::Restore => NewestRoot::ByMetaPage,
            Start::Bootstrap | Start::Truncated => NewestRoot::ByIndex,
        };
        let buckets = Buckets::read(files, &sources, newest);
        let log = Log::index(entries, &buckets, &sources)?;
        let last_index = entries.all.last().map(|entry| entry.index);
        let is_database_ahead = match database.current_applied_index() {
            Some(applied) => last_index.is_some_and(|last| applied > last),
            None => log.ends_before_compaction(database.pages.compacted),
        };
        Ok(Self { files, database, backup, buckets, log, is_database_ahead })
    }

    /// Whether the log is known to have no write after a revision. A replay from that revision would
    /// repeat older entries, whose values would replace newer ones.
    pub(crate) fn log_ends_by(&self, revision: i64) -> bool {
        self.log.ends_before(revision)
            || self.is_database_ahead && revision >= self.database.highest.revision
    }

    /// The files that have records, the more reliable one first.
    pub(crate) fn forests(&self) -> impl Iterator<Item = &'a Forest<'a>> {
        self.backup.into_iter().chain([self.database])
    }

    /// All copies of the records with this revision, in any file.
    pub(crate) fn records_at(&self, revision: i64) -> impl Iterator<Item = &'a Record> {
        self.forests().flat_map(move |forest| forest.pages.records_at(revision))
    }

    /// Whether a result must have authentication. Lost buckets must not turn it off.
    pub(crate) fn requires_authentication(&self) -> bool {
        let may_have_been_enabled = self.buckets.get(b"auth").is_none() && self.log.auth.has_users;
        self.buckets.is_auth_enabled() || self.log.auth.is_enabled || may_have_been_enabled
    }

    pub(crate) fn has_lost_users(&self) -> bool {
        self.requires_authentication() && !self.buckets.can_authenticate()
    }

    /// What is uncertain about etcd's own authentication. Changes to users and roles are not
    /// replayed, so those after the buckets' `consistent_index` are lost.
    pub(crate) fn authentication_doubt(&self) -> Option<Doubt> {
        let why = match self.buckets.get(b"auth") {
            Some(_) if self.log.auth.last_change > self.buckets.applied_index() => {
                "the last changes to users and roles are lost"
            }
            None if self.log.is_missing() => "it is off now, and may have been on",
            Some(_) | None => return None,
        };
        Some(Doubt::Authentication { why: why.into() })
    }
}
