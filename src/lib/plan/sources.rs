//! Ranks the sources from which a cluster can be rebuilt, and says what needs consent.
//!
//! Every command that brings data back calls [`choose`] and [`Choice::without_consent`]. They
//! differ only in the sources that they offer. The history of a source counts first, then how far
//! it reaches, and then how much of it is certain. Only a fragment yields to a backup of an unproven
//! history.

use std::fmt;

use etcd_operator_types::Timestamp;

/// Data from which a cluster might be rebuilt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Source {
    /// What it is made of.
    pub kind: Kind,
    /// How it relates to the member's files.
    pub history: History,
    /// How much of it is certain.
    pub condition: Condition,
    /// Its last revision, or 0 if that is unknown.
    pub revision: i64,
    /// The time of that revision, if a backup has recorded it.
    pub time: Option<Timestamp>,
    /// The number of its keys, if it was read.
    pub keys: Option<u64>,
    /// Whether it has lost whole revisions, and with them keys that nothing names.
    pub has_holes: bool,
    /// Whether both its database and its log are damaged, so that it may end long before the member's
    /// last write.
    pub has_lost_end: bool,
    /// Whether it is a whole backup that is unavailable until the administrator names its history.
    pub is_in_question: bool,
}

/// What a source is made of. Of two that are otherwise equal, the later variant is preferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::Display)]
pub enum Kind {
    /// A backup alone.
    Backup,
    /// What is left of a member's database and log.
    Salvage,
    /// A backup, continued with a member's files. Unlike a database, a backup has a checksum.
    BackupAndLog,
    /// A member's data as it is. etcd itself replays the log.
    Member,
}

/// How a source relates to the member's files. The later variant is preferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::Display)]
pub enum History {
    /// It is of an abandoned history or of another cluster, and is never chosen.
    Other,
    /// It has writes of the member's log, and others that contradict it. Either may be the newer
    /// history, whatever their revisions are.
    Forked,
    /// There is no evidence either way.
    Unproven,
    /// It is the member's own data, or is shown to be of the same history.
    Current,
    /// It is of a cluster that has superseded the member's, in a recovery or a restore.
    Successor,
}

/// How much of a source is certain. The later variant is preferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::Display)]
pub enum Condition {
    /// It cannot be read, or was not read, and is never chosen.
    Unavailable,
    /// Some of its keys are in doubt.
    Partial,
    /// It is a state that existed, but the member may have had later ones. Every backup is like
    /// this, and so is a log that has lost its end.
    Verified,
    /// It has every write that the member had.
    Complete,
}

/// What is known of the other members. See [`crate::survivor::others`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Others {
    /// There are none, or their logs show that this member has every acknowledged write.
    HaveNothingMore,
    /// They may have acknowledged writes that this member lacks.
    MayHaveMore,
    /// One of them has damaged data with a more recent log, which could be salvaged there.
    HaveMore,
}

/// The best source, and what may be lost with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    /// The position of the source among those that were offered.
    pub best: usize,
    /// It is empty if the source has every acknowledged write.
    pub losses: Vec<Loss>,
}

/// Acknowledged writes that a source may lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
pub enum Loss {
    /// Those that only other members have.
    OtherMembers,
    /// Those after the end of the source.
    LaterWrites,
    /// Those of a source that may be newer, but is unavailable or of an unproven history.
    UnusedSource,
    /// Those of the keys that are in doubt.
    KeysInDoubt,
}

/// A way in which the administrator accepts a loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consent {
    /// A "yes" to a question that has named the losses.
    Answer,
    /// `--yes`, which accepts only what no source at hand could avoid.
    Yes,
    /// The administrator has named the one backup to use, and so accepts its age.
    NamedBackup,
    /// `--may-lose-writes`.
    MayLoseWrites,
    /// `--accept-partial`.
    AcceptPartial,
}

/// Chooses the best source, or the first of equal ones. Returns `None` if none can be used.
#[must_use]
pub fn choose(sources: &[Source], others: Others) -> Option<Choice> {
    let usable = || {
        let all = sources.iter().enumerate();
        all.filter(|(_, source)| source.is_usable() && !source.is_fragment_among(sources))
    };
    // Revisions order only one history. A restore by hand may lie between two unproven backups.
    let is_ordered_by_time =
        usable().all(|(_, source)| source.history == History::Unproven && source.time.is_some());
    let rank = |source: &Source| Rank {
        history: source.history,
        time_in_seconds: source.time.filter(|_| is_ordered_by_time).map(round_up_to_second),
        revision: source.revision,
        condition: source.condition,
        kind: source.kind,
    };
    let (best, chosen) = usable().rev().max_by_key(|(_, source)| rank(source))?;
    Some(Choice { best, losses: losses(chosen, sources, others) })
}

/// The criteria of the ranking, the most important first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    history: History,
    time_in_seconds: Option<u64>,
    revision: i64,
    condition: Condition,
    kind: Kind,
}

/// A snapshot's time is already rounded up. Unless a continuous backup's time is too, the snapshot
/// seems newer than the writes that have followed it within its second.
fn round_up_to_second(time: Timestamp) -> u64 {
    time.as_millis().div_ceil(1000)
}

fn losses(chosen: &Source, sources: &[Source], others: Others) -> Vec<Loss> {
    let mut losses = Vec::new();
    if others != Others::HaveNothingMore {
        losses.push(Loss::OtherMembers);
    }
    match chosen.condition {
        Condition::Complete => {}
        Condition::Verified => losses.push(Loss::LaterWrites),
        Condition::Partial | Condition::Unavailable => losses.push(Loss::KeysInDoubt),
    }
    let may_have_more = |source: &Source| match source.history {
        History::Other => false,
        History::Forked => source != chosen,
        History::Unproven | History::Current | History::Successor => {
            source.revision > chosen.revision
                || chosen.history == History::Unproven && source.is_fragment_among(sources)
        }
    };
    if others == Others::HaveMore || sources.iter().any(may_have_more) {
        losses.push(Loss::UnusedSource);
    }
    losses
}

impl Source {
    /// Whether it is less of the cluster than a backup is. The history of that backup is often unproven
    /// only because the pages that would prove it are lost.
    #[must_use]
    pub fn is_fragment_among(&self, sources: &[Self]) -> bool {
        let is_more = |backup: &Self| {
            (backup.condition == Condition::Verified || backup.is_in_question)
                && backup.history == History::Unproven
                && backup.keys > self.keys
                && (self.has_holes || self.has_lost_end && backup.revision > self.revision)
        };
        sources.iter().any(is_more)
    }

    fn is_usable(&self) -> bool {
        self.history != History::Other && self.condition != Condition::Unavailable
    }
}

impl Choice {
    /// The losses that nobody has accepted. The source may replace data only if there are none.
    #[must_use]
    pub fn without_consent(&self, given: &[Consent]) -> Vec<Loss> {
        let is_accepted = |loss: Loss| given.iter().any(|consent| consent.covers(loss));
        self.losses.iter().copied().filter(|loss| !is_accepted(*loss)).collect()
    }
}

impl Consent {
    fn covers(self, loss: Loss) -> bool {
        match self {
            Self::Answer => true,
            Self::Yes | Self::NamedBackup => matches!(loss, Loss::OtherMembers | Loss::LaterWrites),
            Self::MayLoseWrites => loss != Loss::KeysInDoubt,
            Self::AcceptPartial => loss == Loss::KeysInDoubt,
        }
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::OtherMembers => "acknowledged writes may be missing that only other members have",
            Self::LaterWrites => "any writes after the end of this source will be lost",
            Self::UnusedSource => {
                "another source may be newer, but cannot be read here or is not shown to be of \
                 the same history"
            }
            Self::KeysInDoubt => "the result is partial",
        })
    }
}

#[cfg(test)]
mod tests;
