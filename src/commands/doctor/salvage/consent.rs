//! Decides whether the result of a salvage may replace the data, by the planner's rule for all sources.
//!
//! A partial result needs `--accept-partial`, or a yes at the prompt. `--yes` is not enough.

use etcd_operator_plan::sources::{Condition, Consent, History, Kind, Others, Source, choose};
use etcd_operator_salvage::Report;

use super::error::Cause;

/// The administrator.
pub trait Console {
    /// Shows a line.
    fn say(&self, text: &str);
    /// What the command's flags accept.
    fn consents(&self) -> Vec<Consent>;
    /// Whether the answer to a question is yes. It is no if the command must not ask.
    fn agrees(&self, question: &str) -> bool;
}

/// What the administrator has accepted so far. The salvage is first rehearsed on a copy of the
/// data. A yes to that result counts for the real one too, so that no question waits while the API
/// is down.
pub(super) struct Consents<'a> {
    console: &'a dyn Console,
    given: Vec<Consent>,
}

impl<'a> Consents<'a> {
    pub(super) fn new(console: &'a dyn Console) -> Self {
        Self { console, given: console.consents() }
    }

    /// Asks if the result may lose something that has not been accepted.
    pub(super) fn require(&mut self, report: &Report) -> Result<(), Cause> {
        let source = Source {
            kind: Kind::Salvage,
            history: History::Current,
            condition: if report.complete { Condition::Complete } else { Condition::Partial },
            revision: report.revision,
            time: None,
            keys: None,
            has_holes: false,
            has_lost_end: false,
            is_in_question: false,
        };
        // The checks have shown that there is no other member.
        let choice = choose(&[source], Others::HaveNothingMore).ok_or(Cause::NotAccepted)?;
        if choice.without_consent(&self.given).is_empty() {
            return Ok(());
        }
        if !self.console.agrees("Replace the data by this partial result?") {
            return Err(Cause::NotAccepted);
        }
        self.given.push(Consent::Answer);
        Ok(())
    }
}
