//! Decides whether a recorder is too far behind etcd to catch up.
//!
//! The *backlog* is the revisions that etcd has and the watch has not received. Before etcd sends
//! the next 1,000 of them, it reads the whole backlog into memory, and no write proceeds meanwhile.
//! So a large backlog is skipped: the recorder leaves a gap, and asks for a new snapshot.
//!
//! etcd does not tell the bytes of a backlog. They are estimated from the revisions that have
//! arrived since the recorder last caught up.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

/// The most revisions that a recorder catches up on.
const MOST_REVISIONS: i64 = 20_000;
/// The most bytes that a recorder catches up on.
const MOST_BYTES: i64 = 128 << 20;
/// The estimate needs this many bytes, so that a few large objects cause no gap.
const SAMPLE_BYTES: i64 = 64 << 20;

/// What a recorder knows of its backlog. It outlasts a watch, because a watch that is cancelled for
/// a full queue has received less than the sample.
#[derive(Default)]
pub(super) struct Backlog {
    /// etcd's revision, as last seen.
    current: AtomicI64,
    sampled_revisions: AtomicI64,
    sampled_bytes: AtomicI64,
}

impl Backlog {
    pub(super) fn set_current(&self, revision: i64) {
        self.current.store(revision, Relaxed);
    }

    /// Notes that a revision of this size has arrived.
    pub(super) fn received(&self, bytes: usize) {
        self.sampled_revisions.fetch_add(1, Relaxed);
        self.sampled_bytes.fetch_add(i64::try_from(bytes).unwrap_or(0), Relaxed);
    }

    /// Notes that the watch has reached a revision that was etcd's current one.
    pub(super) fn caught_up(&self) {
        self.sampled_revisions.store(0, Relaxed);
        self.sampled_bytes.store(0, Relaxed);
    }

    /// Whether the revisions after this one are too many or too large to catch up on.
    pub(super) fn is_too_large_after(&self, revision: i64) -> bool {
        let revisions = self.current.load(Relaxed) - revision;
        let sampled_bytes = self.sampled_bytes.load(Relaxed);
        let mean_bytes = sampled_bytes / self.sampled_revisions.load(Relaxed).max(1);
        revisions > MOST_REVISIONS
            || sampled_bytes >= SAMPLE_BYTES && revisions.saturating_mul(mean_bytes) > MOST_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::Backlog;

    /// etcd is at revision 100,000.
    fn after_receiving(revisions: usize, bytes: usize) -> Backlog {
        let backlog = Backlog::default();
        backlog.set_current(100_000);
        (0..revisions).for_each(|_| backlog.received(bytes));
        backlog
    }

    #[test]
    fn small_revisions_are_limited_by_their_number() {
        let backlog = after_receiving(70_000, 1_000);
        assert!(!backlog.is_too_large_after(80_000));
        assert!(backlog.is_too_large_after(79_999));
    }

    #[test]
    fn large_revisions_are_limited_by_their_bytes_until_the_recorder_has_caught_up() {
        let backlog = after_receiving(2_000, 50_000);
        assert!(!backlog.is_too_large_after(98_000));
        assert!(backlog.is_too_large_after(97_000));
        backlog.caught_up();
        assert!(!backlog.is_too_large_after(97_000));
    }

    #[test]
    fn a_few_large_objects_say_nothing_about_the_rest() {
        assert!(!after_receiving(40, 1 << 20).is_too_large_after(90_000));
    }
}
