//! Waiting, and the wall clock, for the code on a node.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Sleeps without blocking the thread.
pub async fn sleep(time: Duration) {
    tokio::time::sleep(time).await;
}

/// Milliseconds since 1970; 0 = not known.
#[must_use]
pub fn unix_millis() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .ok()
        .and_then(|time| u64::try_from(time.as_millis()).ok())
        .unwrap_or_default()
}
