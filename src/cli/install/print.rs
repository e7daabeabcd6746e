//! What `install` and `uninstall` print.

use std::io::Write as _;

/// Prints a line. A closed pipe (`| head`) must not abort an installation half way.
pub(super) fn say(line: &str) {
    let _ = writeln!(std::io::stdout(), "{}", crate::output::printable(line));
}

pub(super) fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
