//! A user who chooses among histories by what a question shows.
//!
//! The user knows when a foreign cluster has run, and which machine has a wrong clock. The user knows
//! no revision, no cluster ID and no history's name.

use std::collections::BTreeSet;

use jiff::Timestamp;
use strum::VariantArray as _;

use super::World;
use super::operator::SKEW;
use crate::journal::Violation;
use crate::sandbox::{AMBIGUOUS, Answer, text};
use crate::sequence::Place;
use crate::wait::until;

/// The names of a question's candidates.
pub struct Choice {
    /// The history that the user has kept working with.
    pub own: String,
    others: Vec<String>,
}

struct Candidate {
    name: String,
    first: Timestamp,
    last: Timestamp,
}

impl World<'_> {
    /// Of the candidates that are not foreign, the user takes the one that was written last.
    pub(super) fn choose_history(&self, question: &Answer) -> Option<Choice> {
        let candidates = Vec::from_iter(question.stderr.lines().flat_map(candidates_in));
        let names = BTreeSet::from_iter(candidates.iter().map(|candidate| &candidate.name));
        let is_answerable = names.len() >= 2 && names.len() == candidates.len();
        let why = "each candidate needs a name of its own, and its times";
        self.journal.require(is_answerable, Violation::UnanswerableQuestion, why);

        if question.stderr.contains(AMBIGUOUS) {
            let mut lines = question.stderr.lines().filter(|line| !candidates_in(line).is_empty());
            let shows_all = lines.all(|line| line.contains(" on cp") && line.contains("iB"));
            let why = "each candidate needs its node and its size";
            self.journal.require(shows_all, Violation::UnanswerableQuestion, why);
        }

        let is_foreign_at = |time| self.foreign_runs.iter().any(|run| run.contains(&time));
        let own = candidates
            .iter()
            .filter(|candidate| !(is_foreign_at(candidate.first) && is_foreign_at(candidate.last)))
            .max_by_key(|candidate| (candidate.last, candidate.first))?;
        let others = names.into_iter().filter(|name| **name != own.name).cloned().collect();
        Some(Choice { own: own.name.clone(), others })
    }

    /// Returns whether there was a question to settle.
    pub(super) fn settle_questions(&mut self) -> bool {
        let mut has_settled = false;
        for place in Place::VARIANTS.iter().copied() {
            if self.backup(place).doubt.is_open() {
                has_settled |= self.settle_question(place);
            }
        }
        self.write_and_save();
        has_settled
    }

    fn settle_question(&mut self, place: Place) -> bool {
        // The running cluster must be among the candidates, with the latest time.
        self.write();
        self.back_up(place);
        let file = self.sandbox.new_path("got.db");
        let answer = self.run_with_key("snapshot get", &[&self.backup(place).address, text(&file)]);
        let question = Some(&answer).filter(|answer| answer.asks_for_history());
        let Some(choice) = question.and_then(|question| self.choose_history(question)) else {
            return false;
        };
        self.journal.event(format!("  {} over {:?} in {place:?}", choice.own, choice.others));
        let backup = self.backup_mut(place);
        backup.supersedes.extend(choice.others);
        backup.doubt.settle();
        match place {
            Place::Continuous => self.restart_recorder_for_snapshot(),
            Place::Nightly => self.take_nightly_backup(),
        }
        true
    }
}

/// Waits until a question, which rounds to seconds, shows what follows as later than all before it.
/// Returns the whole second between the two.
pub(super) fn leave_gap() -> Timestamp {
    let boundary = Timestamp::from_second(Timestamp::now().as_second() + 2).unwrap();
    until("a gap in time", || Timestamp::now() >= boundary);
    boundary
}

/// A line has its candidates' times in the order of their names.
fn candidates_in(line: &str) -> Vec<Candidate> {
    let is_punctuation = |letter: char| matches!(letter, ',' | ';' | '.' | '(' | ')');
    let words =
        Vec::from_iter(line.split_whitespace().map(|word| word.trim_matches(is_punctuation)));
    let flags = words.windows(2).filter(|pair| pair[0] == "--history");
    let names = Vec::from_iter(flags.map(|pair| pair[1]));
    let times = Vec::from_iter(words.iter().filter_map(|word| word.parse().ok()).map(corrected));
    let Some(count) = times.len().checked_div(names.len()).filter(|count| *count > 0) else {
        return Vec::new();
    };
    let candidate = |(name, times): (&str, &[Timestamp])| Candidate {
        name: name.into(),
        first: *times.iter().min().unwrap(),
        last: *times.iter().max().unwrap(),
    };
    names.into_iter().zip(times.chunks(count)).map(candidate).collect()
}

/// Only a wrong clock shows a time that is so far from the present.
fn corrected(shown: Timestamp) -> Timestamp {
    let now = Timestamp::now();
    if shown > now + SKEW / 2 {
        shown - SKEW
    } else if shown < now - SKEW / 2 {
        shown + SKEW
    } else {
        shown
    }
}
