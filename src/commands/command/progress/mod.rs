//! How the commands follow work that the controller or a keeper does.
//!
//! A command decides what its stages and events are. The rest is shared:
//!
//! | Part | Job |
//! |---|---|
//! | [`Follower`] | Paces the polling loop, times it out, and ends a long silence. |
//! | [`BlockTimer`] | Tells when the operator has been blocked for long enough to give up. |
//! | [`checklist`] | Times the stages, and renders them as a frame. |
//! | [`screen`] | Redraws that frame on a terminal, and prints a log anywhere else. |
//! | [`log_line`] | Formats each line of a log. |
//!
//! `pivot`, `adopt` and `release` show a checklist on the screen. `recover` and `rebuild` always
//! print a log, and get their follower from a [`Console`](crate::console::Console):
//!
//! ```text
//! let mut follower = console.follower(timeout);
//! while follower.next_poll().await {
//!     match read_state().await {
//!         Ok(state) if state.is_done => return Ok(()),
//!         Ok(state) => follower.show(state.message),
//!         Err(_) => follower.back_off(),
//!     }
//! }
//! Err(TimedOut(follower.waiting_for))
//! ```

pub mod checklist;
pub mod screen;

use std::collections::HashSet;
use std::time::Duration;

use etcd_operator_client::clock::{self, Instant};
use etcd_operator_client::retry::Pace;
use etcd_operator_types::HoldReason;

use crate::output::{duration, one_line};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// After this time without output, a command says what it is waiting for.
const MAX_SILENCE: Duration = Duration::from_secs(20);

/// The state of a [`Follower`]'s current poll.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Poll {
    /// No poll has begun since the start, or since the last pause.
    Due,
    Begun,
    Failed,
}

/// Paces a polling loop, and prints its progress.
pub struct Follower {
    started: Instant,
    timeout: Duration,
    pace: Pace,
    poll: Poll,
    print: fn(Duration, &str),
    printed_at: Instant,
    /// The values of `waiting_for` that have been printed in full.
    explained: HashSet<String>,
    /// What the command is waiting for. It is printed after each silence.
    pub waiting_for: String,
}

impl Follower {
    /// A follower that prints nothing.
    pub fn new(timeout: Duration) -> Self {
        Self {
            started: clock::instant(),
            timeout,
            pace: Pace::new(POLL_INTERVAL),
            poll: Poll::Due,
            print: |_, _| {},
            printed_at: clock::instant(),
            explained: HashSet::new(),
            waiting_for: String::new(),
        }
    }

    /// Polls at another interval than twice a second.
    pub fn every(self, interval: Duration) -> Self {
        Self { pace: Pace::new(interval), ..self }
    }

    /// Prints through a function that gets the time since the start, and the text.
    pub fn printing(self, print: fn(Duration, &str)) -> Self {
        Self { print, ..self }
    }

    /// Waits until the next poll is due. Returns false after the timeout, but never before the
    /// first poll.
    pub async fn next_poll(&mut self) -> bool {
        if self.poll != Poll::Due {
            if self.has_timed_out() {
                return false;
            }
            self.pause().await;
        }
        self.poll = Poll::Begun;
        true
    }

    /// Waits until the next poll is due, regardless of the timeout.
    pub async fn pause(&mut self) {
        if self.is_silent() && !self.waiting_for.is_empty() {
            self.print_wait(&self.waiting_for.clone());
        }
        let result = if self.poll == Poll::Failed { Err(()) } else { Ok(()) };
        self.poll = Poll::Due;
        self.pace.wait_after(&result).await;
    }

    /// Records that the current poll has failed. The pauses grow until one succeeds.
    pub fn back_off(&mut self) {
        self.poll = Poll::Failed;
    }

    /// Whether the time is up.
    pub fn has_timed_out(&self) -> bool {
        self.elapsed() >= self.timeout
    }

    /// Whether it is time to say what the command is waiting for.
    pub fn is_silent(&self) -> bool {
        self.printed_at.elapsed() >= MAX_SILENCE
    }

    /// The time since the start.
    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Prints an event.
    pub fn print(&mut self, text: &str) {
        (self.print)(self.elapsed(), text);
        self.printed_at = clock::instant();
    }

    /// Records what the command is waiting for, and prints it if it has changed.
    pub fn show(&mut self, waiting_for: String) {
        if !waiting_for.is_empty() && waiting_for != self.waiting_for {
            self.print_wait(&waiting_for);
        }
        self.waiting_for = waiting_for;
    }

    /// What follows a semicolon is detail or advice, and is printed only once.
    fn print_wait(&mut self, waiting_for: &str) {
        let is_new = self.explained.insert(waiting_for.to_owned());
        let summary = waiting_for.split_once("; ").map_or(waiting_for, |(summary, _)| summary);
        self.print(if is_new { waiting_for } else { summary });
    }
}

/// A line of a log, with the time since the start: ` 1m05s  Removing boot etcd`.
pub fn log_line(elapsed: Duration, text: &str) -> String {
    format!("{:>6}  {}", duration(elapsed), one_line(text))
}

/// Times how long the operator has been blocked for the same reason. A short block clears by
/// itself, and must not end a command.
#[derive(Default)]
pub struct BlockTimer(Option<(HoldReason, Instant)>);

impl BlockTimer {
    /// Records `status.reason`. Returns whether it is a block that has outlasted its grace period.
    pub fn observe(
        &mut self,
        reason: &str,
        now: Instant,
        grace_period: fn(HoldReason) -> Duration,
    ) -> bool {
        let hold = reason.parse().ok();
        let unchanged = self.0.filter(|(known, _)| Some(*known) == hold);
        self.0 = unchanged.or(hold.map(|hold| (hold, now)));
        self.0.is_some_and(|(hold, since)| now - since >= grace_period(hold))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    thread_local! {
        static PRINTED: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
    }

    #[tokio::test]
    async fn there_is_one_poll_even_without_time_for_it() {
        let mut follower = Follower::new(Duration::ZERO);
        assert!(follower.next_poll().await);
        assert!(!follower.next_poll().await);
    }

    #[tokio::test]
    async fn a_change_is_printed_once_and_repeated_after_a_silence() {
        let mut follower = Follower::new(Duration::MAX)
            .every(Duration::ZERO)
            .printing(|_, text| PRINTED.with_borrow_mut(|all| all.push(text.to_owned())));
        for text in ["a; why", "a; why", "b", "a; why"] {
            assert!(follower.next_poll().await);
            follower.show(text.into());
        }
        follower.waiting_for = "c".into();
        follower.pause().await;
        assert_eq!(PRINTED.take(), ["a; why", "b", "a"]);
        follower.printed_at -= MAX_SILENCE;
        follower.pause().await;
        follower.pause().await;
        assert_eq!(PRINTED.take(), ["c"]);
    }
}
