//! What the plugin asks about the past, and what it is told.
//!
//! The plugin and the pod may be one release apart, so each new field has a default.

use etcd_operator_backup::history::Moment;
use etcd_operator_types::Timestamp;
use etcd_operator_undo::{Deletion, Query, Scope, Summary, Verb};
use serde::{Deserialize, Serialize};

/// What the database must be able to show.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Question {
    /// Every key at a moment.
    At(Moment),
    /// The versions of an object.
    Changes(Keys),
    /// The deletions that a query may mean, and the versions of their objects.
    Undo(Query, Span),
    /// The changes, or those of one kind. It needs no database.
    Summary(Query, Span, Option<Verb>),
}

/// A part of the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Span {
    /// Around the last deletion that matches.
    Last {
        /// Whether it starts at the oldest snapshot, and not at the last one before that deletion.
        from_oldest: bool,
    },
    /// The whole window that ends at this revision, which is an [`Answer::earlier_end`].
    Window(i64),
    /// From one moment to another, with both.
    Between(Moment, Moment),
    /// What existed at a moment.
    At(Moment),
}

impl Question {
    /// The newest moment that the history must have.
    #[must_use]
    pub fn moment(&self) -> Moment {
        match self {
            Self::At(moment) | Self::Undo(_, Span::At(moment) | Span::Between(_, moment)) => {
                *moment
            }
            Self::Summary(_, Span::Between(_, moment), _) => *moment,
            _ => Moment::Latest,
        }
    }

    /// The keys of the object that it is about.
    pub(crate) fn keys(&self) -> Option<&Keys> {
        match self {
            Self::Changes(keys) => Some(keys),
            Self::At(_) | Self::Undo(..) | Self::Summary(..) => None,
        }
    }

    /// The same about another moment, if it is about one.
    pub(crate) fn at(self, moment: Moment) -> Self {
        match self {
            Self::At(_) => Self::At(moment),
            Self::Undo(query, Span::At(_)) => Self::Undo(query, Span::At(moment)),
            other => other,
        }
    }
}

/// The keys under which an object may be stored. A `*` at the end stands for a number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Keys(pub Vec<String>);

impl Keys {
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.0.iter().any(|wanted| match wanted.strip_suffix('*') {
            Some(start) => key
                .strip_prefix(start.as_bytes())
                .is_some_and(|rest| rest.iter().all(u8::is_ascii_digit)),
            None => wanted.as_bytes() == key,
        })
    }
}

/// What the database has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Answer {
    /// The first revision at which the object can be read.
    pub compacted: i64,
    /// The first revision at which it has every key.
    pub first: i64,
    /// The revision at which it ends.
    pub last: i64,
    /// The start of the history that was searched, if its time is known.
    pub since: Option<Timestamp>,
    /// The changes of the object, oldest first. The first may be from before that start.
    pub changes: Vec<Change>,
    /// Whether an older snapshot leads to it too.
    pub has_older: bool,
    /// The revision after which the history was searched.
    pub start: i64,
    /// The answer to [`Question::Undo`].
    pub deletions: Vec<Deletion>,
    /// Which of those count.
    pub scope: Scope,
    /// The answer to [`Question::Summary`]. For [`Question::Undo`] it has only the churn.
    pub summary: Summary,
    /// Present unless the answer is from the newest history in the store.
    pub former_history: Option<FormerHistory>,
    /// The last revision of the window before the gap at `start`, if the history has such a window.
    #[serde(default)]
    pub earlier_end: Option<i64>,
    /// The name of the history, if the user has chosen it or another history shares its revisions.
    #[serde(default)]
    pub history: Option<String>,
}

/// A history that a restore has ended, or a gap that may hide one.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct FormerHistory {
    /// The last revision of the window that was read.
    pub revision: i64,
    /// The end of that window.
    pub time: Timestamp,
    /// Whether the store has a later history. Otherwise only a gap follows.
    pub is_abandoned: bool,
    /// Whether a later history has some of its revision numbers, as after a restore by hand.
    pub are_revisions_reused: bool,
}

/// A write or a deletion of a key.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Change {
    /// The key.
    pub key: String,
    /// The revision.
    pub revision: i64,
    /// The time, unless it was before the history.
    pub time: Option<Timestamp>,
    /// The number of writes since the key was created, or 0 for a deletion.
    pub version: i64,
}
