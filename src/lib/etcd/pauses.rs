//! The pauses between attempts, for calls to etcd, to the Kubernetes API and to a store.
//!
//! This is the only user of the unmaintained crate `backoff`. deny.toml has the exception and the
//! plan to replace it.

use std::time::Duration;

use backoff::backoff::Backoff as _;
use backoff::{ExponentialBackoff, ExponentialBackoffBuilder};

/// An endless series of pauses. The caller sleeps, and decides when to give up.
pub struct Pauses(ExponentialBackoff);

impl Pauses {
    /// Pauses that double from `first` up to `longest`. They have no jitter, so that a simulation
    /// can be replayed.
    #[must_use]
    pub fn doubling(first: Duration, longest: Duration) -> Self {
        let backoff = ExponentialBackoffBuilder::new()
            .with_initial_interval(first)
            .with_multiplier(2.0)
            .with_max_interval(longest)
            .with_randomization_factor(0.0)
            .with_max_elapsed_time(None)
            .build();
        Self(backoff)
    }

    /// Varies each pause at random, by up to half of its length.
    #[must_use]
    pub fn with_jitter(mut self) -> Self {
        self.0.randomization_factor = 0.5;
        self
    }

    /// The pause after another failure.
    pub fn next_pause(&mut self) -> Duration {
        self.0.next_backoff().unwrap_or(self.0.max_interval)
    }

    /// Starts again from the first pause.
    pub fn reset(&mut self) {
        self.0.reset();
    }
}
