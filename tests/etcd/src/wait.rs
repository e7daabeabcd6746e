//! Polling with a timeout.

use std::time::{Duration, Instant};

/// The deadline of every wait, and of every request that must succeed. It only catches a hang, so
/// it is far above what a step takes on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(300);

/// Polls until `probe` returns a value. On a timeout it panics and prints `context`.
#[track_caller]
pub fn wait_for<T>(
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
        assert!(start.elapsed() < PATIENCE, "waited {PATIENCE:?} for: {what}\n{}", context());
        // A probe that runs etcdctl takes CPU from the other tests.
        let pause = probed.elapsed() * 2;
        std::thread::sleep(pause.clamp(Duration::from_millis(10), Duration::from_millis(500)));
    }
}

/// Polls until an async condition holds.
pub async fn eventually<F: Future<Output = bool>>(what: &str, condition: impl Fn() -> F) {
    let start = Instant::now();
    while !condition().await {
        assert!(start.elapsed() < PATIENCE, "waited {PATIENCE:?} for: {what}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Polls until a condition holds.
#[track_caller]
pub fn until(what: &str, condition: impl Fn() -> bool) {
    wait_for(what, String::new, || condition().then_some(()));
}

/// Polls until `read` returns the wanted text, and returns it.
#[track_caller]
pub fn wait_for_text(
    what: &str,
    read: impl Fn() -> String,
    is_wanted: impl Fn(&str) -> bool,
) -> String {
    wait_for(what, &read, || Some(read()).filter(|text| is_wanted(text)))
}

/// [`PATIENCE`] as a flag of kubectl or etcdctl.
pub fn timeout_flag(name: &str) -> String {
    format!("--{name}={}s", PATIENCE.as_secs())
}
