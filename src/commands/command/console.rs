//! Where a command's text goes. With `-o json` that is stderr, so that stdout has only the JSON.

use std::fmt::Display;
use std::time::Duration;

use crate::output::{print, print_to_stderr};
use crate::progress::{Follower, log_line};

/// The stream for the administrator's text.
#[derive(Clone, Copy)]
pub enum Console {
    /// The usual stream.
    Stdout,
    /// The stream while stdout is reserved for JSON.
    Stderr,
}

impl Console {
    /// Prints a line. A closed stream does not end a command half way.
    pub fn say(self, text: impl Display) {
        let line = format!("{text}\n");
        match self {
            Self::Stdout => print(&line),
            Self::Stderr => print_to_stderr(&line),
        }
    }

    /// Prints a heading and a numbered list, unless that is empty.
    pub fn list(self, heading: &str, items: &[impl Display]) {
        if !items.is_empty() {
            self.say(heading);
        }
        for (index, item) in items.iter().enumerate() {
            self.say(format!("  {}. {item}", index + 1));
        }
    }

    /// Paces a polling loop that logs its progress here.
    pub fn follower(self, timeout: Duration) -> Follower {
        Follower::new(timeout).printing(match self {
            Self::Stdout => |elapsed, text| Self::Stdout.say(log_line(elapsed, text)),
            Self::Stderr => |elapsed, text| Self::Stderr.say(log_line(elapsed, text)),
        })
    }
}
