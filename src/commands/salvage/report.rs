//! What a salvage has recovered, and what is in doubt, as text and as JSON.

use std::fmt;

use etcd_operator_etcd::overlap::Relation;
use serde::Serialize;

/// The number of keys that the text of a doubt names. The JSON has all.
const SHOWN: usize = 10;
/// The limit of every result that is made of a database.
pub const UNCHECKED: &str =
    "etcd's database has no checksums, so its values were not checked, unless a backup has them";

/// The result of a salvage. Fields may be added to its JSON, but not renamed.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// Whether nothing is in doubt.
    pub complete: bool,
    /// The revision of the snapshot.
    pub revision: i64,
    /// The number of its keys.
    pub keys: u64,
    /// Its size.
    pub bytes: u64,
    /// Where the older keys are from.
    pub source: Source,
    /// The number of revisions that only the log had.
    pub revisions_from_log: u64,
    /// What is in doubt.
    pub doubts: Vec<Doubt>,
    /// How the backup relates to the member's files, if one was given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupUse>,
    /// The keys that are damaged in the member's database, as the backup shows. The result has them
    /// from the backup, unless they are also in doubt.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub damaged_keys: Vec<String>,
    /// The number of other voters in the member's cluster. They may have later writes.
    pub other_voters: usize,
    /// The last revision in which the backup has a put of the member's log. `None` unless they
    /// share at least two puts.
    #[serde(skip)]
    pub last_shared_put: Option<i64>,
    /// Whether the database has lost the top of its tree, and the log does not show the last write
    /// either. Any number of later revisions may then be lost.
    #[serde(skip)]
    pub has_lost_end: bool,
}

impl Report {
    /// Whether whole revisions are lost, so that keys are missing without a trace.
    #[must_use]
    pub fn has_holes(&self) -> bool {
        self.doubts.iter().any(|doubt| matches!(doubt, Doubt::Holes { .. }))
    }
}

/// How a backup relates to a member's files. `revision` is the backup's last one, and `at` the first
/// in which they were seen to differ.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "relation")]
#[allow(missing_docs, reason = "the fields are the same in all variants")]
pub enum BackupUse {
    /// The member's files continue the backup, so they may be joined.
    Continued { revision: i64 },
    /// The backup continues the member's files, so the result is its state.
    Ahead { revision: i64 },
    /// The backup has writes of the member's log and then others, as after a later restore.
    Newer { revision: i64, at: i64 },
    /// The backup is of another history, and nothing shows that to be the newer one.
    Diverged { revision: i64, at: i64 },
    /// There is no evidence either way.
    Unknown { revision: i64 },
    /// The backup cannot be read, or is damaged.
    Unusable { why: String },
}

impl BackupUse {
    /// Whether the backup and the member's files are of one history.
    #[must_use]
    pub fn relation(&self) -> Relation {
        match *self {
            Self::Continued { .. } | Self::Ahead { .. } => Relation::Continues,
            Self::Newer { at, .. } | Self::Diverged { at, .. } => {
                Relation::Diverged { revision: at }
            }
            Self::Unknown { .. } | Self::Unusable { .. } => Relation::Unknown,
        }
    }
}

impl fmt::Display for BackupUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Continued { revision } => {
                write!(f, "the member's files continue the backup from revision {revision}")
            }
            Self::Ahead { revision } => {
                write!(f, "the backup continues the member's files up to revision {revision}")
            }
            Self::Newer { at, .. } => write!(
                f,
                "the backup is not joined with the member's files: it has writes of the member's \
                 log but differs at revision {at}, as when the cluster was restored later"
            ),
            Self::Diverged { at, .. } => write!(
                f,
                "the backup is not joined with the member's files: it differs at revision {at}, so \
                 a restore lies between them, or it is of another cluster"
            ),
            Self::Unknown { revision } => write!(
                f,
                "the backup is not joined with the member's files: nothing shows that its revision \
                 {revision} is of the same history"
            ),
            Self::Unusable { why } => write!(f, "the backup is not used: {why}"),
        }
    }
}

/// Where the state is from on which the log is replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Source {
    /// A backup.
    Backup,
    /// The pages of the damaged database.
    Database,
    /// The replay starts from an empty keyspace, because the log goes back to the cluster's start.
    Log,
}

/// A reason why a result is partial.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "kind")]
#[allow(missing_docs, reason = "the texts document the variants")]
pub enum Doubt {
    /// The first and the last revision of each stretch that no file has.
    Holes {
        revisions: Vec<(i64, i64)>,
    },
    MaybeDeleted {
        keys: Vec<String>,
    },
    MaybeTorn {
        keys: Vec<String>,
    },
    Torn {
        keys: Vec<String>,
    },
    Damaged {
        keys: Vec<String>,
    },
    MaybeDenied {
        keys: Vec<String>,
    },
    TwoHistories {
        revision: i64,
    },
    LogNotReplayed {
        why: String,
    },
    Authentication {
        why: String,
    },
    BackupMayBeNewer {
        revision: i64,
    },
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Holes { revisions } => {
                let all = revisions.iter().map(|(first, last)| match first == last {
                    true => first.to_string(),
                    false => format!("{first} to {last}"),
                });
                let what = "a key that was last written in these revisions is missing or outdated";
                list(f, what, &Vec::from_iter(all))
            }
            Self::MaybeDeleted { keys } => {
                list(f, "these keys are kept, but may have been deleted or changed", keys)
            }
            Self::MaybeTorn { keys } => {
                list(f, "these keys are kept, but their values may be damaged", keys)
            }
            Self::Torn { keys } => {
                list(f, "these keys are left out, because their values are damaged", keys)
            }
            Self::Damaged { keys } => {
                list(f, "these keys are damaged or lost, and the backup has them intact", keys)
            }
            Self::MaybeDenied { keys } => list(
                f,
                "the last writes to these keys are kept, but etcd may have denied them",
                keys,
            ),
            Self::TwoHistories { revision } => write!(
                f,
                "the files have two versions of revision {revision}, as when etcd has run on \
                 damaged data or without its log; keys of both may be mixed"
            ),
            Self::LogNotReplayed { why } => write!(f, "the last writes may be missing: {why}"),
            Self::Authentication { why } => write!(f, "check etcd's own authentication: {why}"),
            Self::BackupMayBeNewer { revision } => write!(
                f,
                "the backup, at revision {revision}, may have later writes than these files; if it \
                 is the newer one, restore the backup instead"
            ),
        }
    }
}

fn list(f: &mut fmt::Formatter<'_>, what: &str, all: &[String]) -> fmt::Result {
    write!(f, "{what}: {}", all.get(..SHOWN).unwrap_or(all).join(", "))?;
    match all.len().saturating_sub(SHOWN) {
        0 => Ok(()),
        more => write!(f, ", and {more} more"),
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { revision, keys, revisions_from_log: replayed, .. } = self;
        let verdict = if self.complete { "complete" } else { "partial," };
        let source = match self.source {
            Source::Backup => format!(
                "the backup and any later records, and {replayed} revisions that only the log had"
            ),
            Source::Database => {
                format!("the database, and {replayed} revisions that only the log had")
            }
            Source::Log => "the log".to_owned(),
        };
        write!(f, "{verdict} up to revision {revision}: {keys} keys, from {source}")?;
        if let Some(backup) = &self.backup {
            write!(f, "\n  Note: {backup}")?;
        }
        if !self.damaged_keys.is_empty() {
            list(
                f,
                "\n  Note: the database differs from the backup in these keys",
                &self.damaged_keys,
            )?;
        }
        // The records after a backup's revision may be the database's.
        let follows_backup = matches!(self.backup, Some(BackupUse::Continued { revision }) if revision < self.revision);
        if self.source == Source::Database || follows_backup {
            write!(f, "\n  Note: {UNCHECKED}")?;
        }
        self.doubts.iter().try_for_each(|doubt| write!(f, "\n  In doubt: {doubt}"))
    }
}
