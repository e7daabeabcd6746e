//! Waits that cost little CPU, although dozens of them run side by side for many seconds.

use std::time::{Duration, Instant};

use crate::wait::PATIENCE;

const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_millis(400);

/// Like [`crate::wait::wait_for`], with pauses that grow with the time that it has waited.
#[track_caller]
pub fn wait_for<T>(
    what: &str,
    context: impl Fn() -> String,
    mut probe: impl FnMut() -> Option<T>,
) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = probe() {
            return value;
        }
        assert!(start.elapsed() < PATIENCE, "waited {PATIENCE:?} for: {what}\n{}", context());
        std::thread::sleep((start.elapsed() / 4).clamp(SHORTEST_PAUSE, LONGEST_PAUSE));
    }
}
