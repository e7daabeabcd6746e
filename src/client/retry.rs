//! The only user of the unmaintained crate `backoff`. deny.toml has the exception and the plan to
//! replace it.

use std::time::Duration;

use backoff::ExponentialBackoff;
use backoff::backoff::Backoff as _;

/// The backoff of watches: it starts at 200 ms and doubles up to 5 s. All watches of a controller
/// share one, so the cap bounds the delay after an API server recovers.
pub struct WatchBackoff(ExponentialBackoff);

impl Default for WatchBackoff {
    fn default() -> Self {
        Self(ExponentialBackoff {
            initial_interval: Duration::from_millis(200),
            current_interval: Duration::from_millis(200),
            multiplier: 2.0,
            max_interval: Duration::from_secs(5),
            max_elapsed_time: None,
            ..ExponentialBackoff::default()
        })
    }
}

impl Iterator for WatchBackoff {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        self.0.next_backoff()
    }
}

impl kube::runtime::utils::Backoff for WatchBackoff {
    fn reset(&mut self) {
        self.0.reset();
    }
}
