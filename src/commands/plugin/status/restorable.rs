//! Answers up to when the cluster can be restored. It does no IO.

use etcd_operator_api::EtcdBackup;
use etcd_operator_api::backup::{Copy, Recording};
use etcd_operator_types::Timestamp;
use kube::ResourceExt as _;
use serde::Serialize;

use crate::format::age;

/// The last moment that a backup can restore, as `-o json` prints it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Restorable {
    /// RFC 3339.
    up_to: String,
    /// Whether that is the present, because the changes are being recorded.
    is_current: bool,
    /// The last revision that was reported. A current backup has later revisions too.
    revision: i64,
    /// The EtcdBackup, or the occasion of one of the operator's own.
    backup: String,
    /// The nodes, or the URL in a bucket.
    locations: Vec<String>,
}

impl Restorable {
    /// The end of the copies of a continuous backup that reach furthest.
    pub(super) fn of_recordings(backup: &EtcdBackup, now: Timestamp) -> Option<Self> {
        let end = |copy: &Recording| {
            let revision = copy.windows.last()?.last_revision;
            Some(if copy.is_current(now) { i64::MAX } else { revision })
        };
        let copies = &backup.status.as_ref()?.recordings;
        let furthest = copies.iter().filter_map(end).max()?;
        let best = Vec::from_iter(copies.iter().filter(|copy| end(copy) == Some(furthest)));
        let times = best.iter().filter_map(|copy| copy.times(now).pop());
        let windows = best.iter().filter_map(|copy| copy.windows.last());
        Some(Self {
            up_to: times.map(|(_, until)| until).max()?.to_string(),
            is_current: best.iter().any(|copy| copy.is_current(now)),
            revision: windows.map(|window| window.last_revision).max()?,
            backup: backup.name_any(),
            locations: best.iter().map(|copy| location(&copy.node, &copy.path)).collect(),
        })
    }

    /// The moment of a snapshot that was taken at `time`.
    pub(super) fn of_snapshot(backup: &str, time: &str, copies: &[Copy]) -> Self {
        Self {
            up_to: time.to_owned(),
            is_current: false,
            revision: copies.iter().map(|copy| copy.taken.revision).max().unwrap_or(0),
            backup: backup.to_owned(),
            locations: copies.iter().map(|copy| location(&copy.node, &copy.taken.path)).collect(),
        }
    }

    pub(super) fn latest(all: impl Iterator<Item = Self>) -> Option<Self> {
        all.max_by_key(|moment| (moment.is_current, Timestamp::parse(&moment.up_to)))
    }

    pub(super) fn describe(&self, now: Timestamp) -> String {
        let moment = if self.is_current {
            "now".to_owned()
        } else {
            format!("{} ago (revision {})", age(&self.up_to, now), self.revision)
        };
        format!("{moment}, from {} on {}", self.backup, self.locations.join(" and "))
    }
}

fn location(node: &str, path: &str) -> String {
    if node.is_empty() { path } else { node }.to_owned()
}
