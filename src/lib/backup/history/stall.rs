//! Decides how long a recorder waits for a revision that etcd is known to have.
//!
//! A watch that has stalled looks like a watch that is about to send a large revision. etcd splits such
//! a revision into fragments, and the time for each fragment grows with the square of its events. One
//! deletion of 30,000 keys can take more than 5 s. With a fixed timeout, every new watch would be
//! cancelled at that same revision. So the timeout doubles with each stall.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use etcd_operator_etcd::client::CALL_TIMEOUT;

/// The longest timeout is 320 s.
const MOST_DOUBLINGS: u32 = 6;

/// The time after which a silent watch counts as stalled. The recorder keeps this value when it opens
/// a new watch.
#[derive(Default)]
pub(super) struct StallTimeout {
    doublings: AtomicU32,
}

impl StallTimeout {
    pub(super) fn get(&self) -> Duration {
        CALL_TIMEOUT * 2_u32.pow(self.doublings.load(Relaxed).min(MOST_DOUBLINGS))
    }

    pub(super) fn double(&self) {
        self.doublings.fetch_add(1, Relaxed);
    }

    pub(super) fn reset(&self) {
        self.doublings.store(0, Relaxed);
    }
}
