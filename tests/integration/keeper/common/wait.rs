//! Polling with a timeout.

use std::time::{Duration, Instant};

/// The longest that any step of these tests may take, even on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(40);

/// Polls until `probe` returns a value. On a timeout it panics and prints `context`.
pub fn wait_for<T>(
    what: &str,
    context: impl Fn() -> String,
    probe: impl FnMut() -> Option<T>,
) -> T {
    wait_up_to(PATIENCE, what, context, probe)
}

/// Like [`wait_for`], with another timeout.
pub fn wait_up_to<T>(
    timeout: Duration,
    what: &str,
    context: impl Fn() -> String,
    mut probe: impl FnMut() -> Option<T>,
) -> T {
    let start = Instant::now();
    loop {
        let probed = Instant::now();
        if let Some(value) = probe() {
            return value;
        }
        assert!(start.elapsed() < timeout, "waited {timeout:?} for: {what}\n{}", context());
        // A probe that runs etcdctl takes CPU from the other tests.
        let pause = probed.elapsed() * 2;
        std::thread::sleep(pause.clamp(Duration::from_millis(10), Duration::from_millis(500)));
    }
}
