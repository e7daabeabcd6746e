//! What a recorder tells the program that runs it, for the log.

use std::fmt;

use super::segment::Segment;
use crate::error::Error;
use crate::manifest::Name;

/// What a recorder does.
pub enum Notice<'a> {
    /// It watches the member with this URL, after this revision.
    Watching(&'a str, i64),
    /// The revisions after the first and up to the second are not recorded.
    Gap(i64, i64),
    /// It begins a new history, because etcd lacks this stored revision or has other content in it.
    Diverged(i64),
    /// It begins a new history, because etcd's current revision has the same number as the last
    /// stored one, but their content cannot be compared, for example after a compaction. etcd may
    /// have been restored, and have reached that number with other writes.
    Unproven(i64),
    /// It begins a new history, because the snapshots in the store are of another etcd.
    Replaced,
    /// It has stored a segment.
    Stored(&'a Segment),
    /// It has taken a snapshot.
    BackedUp(&'a Name),
    /// It has removed changes that were still in the window, with their snapshot if that is named.
    Shortened(Option<&'a Name>),
    /// Its store has another history that may have the latest state, and it goes on recording.
    Ambiguous(&'a str),
    /// It cannot list, merge or prune, and goes on recording.
    UpkeepFailed(&'a str),
    /// Something has failed, and will be retried.
    Failed(&'a Error),
}

impl fmt::Display for Notice<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Watching(url, after) => write!(f, "watching {url} after revision {after}"),
            Self::Gap(after, last) => {
                write!(f, "revisions {} to {last} are not recorded", after + 1)
            }
            Self::Diverged(revision) => write!(
                f,
                "etcd does not have the revision {revision} that was recorded here, so it was \
                 restored or replaced; recording a new history, and keeping the old one"
            ),
            Self::Unproven(revision) => write!(
                f,
                "nothing shows that etcd's revision {revision} is the one that was recorded here; \
                 recording a new history, and keeping the old one"
            ),
            Self::Replaced => f.write_str(
                "etcd was restored or replaced since the last snapshot here; recording a new \
                 history, and keeping the old one",
            ),
            Self::Stored(segment) => write!(f, "stored {}", segment.name()),
            Self::BackedUp(name) => write!(f, "took the snapshot {}", name.data()),
            Self::Shortened(name) => {
                let what =
                    name.map_or_else(|| "the changes since the last snapshot".into(), Name::data);
                write!(f, "removed {what} to stay within its limit, so the window is shorter")
            }
            Self::Ambiguous(text) => write!(f, "Warning: {text}"),
            Self::UpkeepFailed(why) => write!(f, "{why}; retrying"),
            Self::Failed(error) => write!(f, "{error}; retrying"),
        }
    }
}
