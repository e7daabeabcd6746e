//! Finds the *families* (objects with names such as `run-17` and `run-18`) whose members keep being
//! replaced. The deletions that are usual in such a family are *churn*, and no accident.
//!
//! A *round* is one or more deletions, followed by the creation of a new member. An accident is a
//! single round however many objects it takes, whereas churn has many. A family with churn can have
//! an accident too, so a deletion is churn only if it resembles those of the other rounds.
//!
//! For example, a CI system has created and deleted `run-1` to `run-20`, each living for 30
//! seconds. Those deletions are churn. The deletion of `run-0`, which had existed for a day, is
//! not.
//!
//! `history` hides a deletion that is churn, and `undelete` skips it unless the user names the
//! object or its deletion follows from an accident.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use super::family::Family;
use crate::cause::Indexed;
use crate::change::{Deletion, LONGEST_PAUSE, are_close, elapsed};
use crate::key::Key;

const MINUTE: Duration = Duration::from_secs(60);
/// The number of rounds from which a family's turnover counts as steady.
const STEADY_ROUNDS: usize = 5;
/// The number of rounds that is required where the evidence is weaker, because a person could have
/// made a few by hand: for long-lived members, unrelated names, or one name that is reused.
const MANY_ROUNDS: usize = 15;
/// A family is short-lived if half of its members live no longer than this.
const SHORT_LIFE: Duration = Duration::from_secs(600);
/// In a short-lived family, a member that outlives the median by this factor was meant to stay, so
/// its deletion is not churn.
const LIFETIME_FACTOR: u32 = 10;
/// Simultaneous deletions that exceed the usual number by this factor count as an accident.
const SURGE_FACTOR: usize = 3;

/// How the members of a family were replaced.
pub(super) struct Turnover<'a> {
    family: &'a Family<'a>,
    /// The last deletion of each round.
    rounds: Vec<&'a Deletion>,
    /// The indexes of the deletions with which a client has emptied a family that is otherwise never empty.
    /// A ConfigMap with a hash in its name is replaced at each rollout, but the last one is needed.
    unreplaced: HashSet<usize>,
}

enum Step<'a> {
    Creation(&'a Key),
    Deletion(Indexed<'a>),
}

impl<'a> Turnover<'a> {
    pub(super) fn of(family: &'a Family<'a>) -> Self {
        let mut turnover = Self { family, rounds: Vec::new(), unreplaced: HashSet::new() };
        let mut members = 0_usize;
        let mut was_ever_empty_between_rounds = false;
        let mut by_name = HashMap::<&Key, Vec<&Deletion>>::new();
        // The deletions since the last creation or pause.
        let mut recent = Vec::<Indexed<'_>>::new();
        for step in steps(family) {
            match step {
                Step::Creation(key) => {
                    // A creation after a deletion ends a round, unless it only repairs a deletion.
                    if let Some((_, last)) = recent.last()
                        && by_name.get(key).is_none_or(|earlier| is_reused_name(earlier))
                    {
                        turnover.rounds.push(last);
                        was_ever_empty_between_rounds |= members == 0;
                    }
                    recent.clear();
                    members += 1;
                }
                Step::Deletion((index, deletion)) => {
                    if recent.last().is_some_and(|(_, last)| !are_close(last.time, deletion.time)) {
                        recent.clear();
                    }
                    recent.push((index, deletion));
                    by_name.entry(&deletion.key).or_default().push(deletion);
                    members = members.saturating_sub(1);
                    // `consequences` went with an owner, a namespace or a CRD, and not by a client.
                    if members == 0 && !family.consequences.contains(&index) {
                        turnover.unreplaced.extend(recent.iter().map(|(index, _)| index));
                    }
                }
            }
        }
        // Being empty has turned out to be normal for this family, and so is no sign of an
        // accident.
        if was_ever_empty_between_rounds {
            turnover.unreplaced.clear();
        }
        turnover
    }

    pub(super) fn is_steady(&self) -> bool {
        self.rounds.len() >= STEADY_ROUNDS
    }

    /// The indexes of the deletions that are churn, in a family whose turnover is steady.
    pub(super) fn usual_deletions(&self) -> Vec<usize> {
        if self.usual_lifetime() <= SHORT_LIFE {
            self.at_the_usual_age()
        } else {
            self.at_the_usual_rate()
        }
    }

    /// Like [`Self::usual_deletions`], for objects that share only their resource and namespace.
    /// That needs more rounds and shorter lives.
    pub(super) fn usual_deletions_of_unlike_names(&self) -> Vec<usize> {
        if self.rounds.len() < MANY_ROUNDS || self.usual_lifetime() > MINUTE {
            return Vec::new();
        }
        self.at_the_usual_age()
    }

    fn usual_lifetime(&self) -> Duration {
        median(self.rounds.iter().map(|deletion| deletion.lifetime()))
    }

    fn at_the_usual_age(&self) -> Vec<usize> {
        // `LONGEST_PAUSE` adds a few seconds of slack, because the usual lifetime may be zero.
        let longest = self.usual_lifetime() * LIFETIME_FACTOR + LONGEST_PAUSE;
        let usual = median(self.rounds.iter().map(|deletion| self.deletions_around(deletion)));
        // An object that lived for at most a minute never counts as part of a surge. Such objects
        // are deleted in greater numbers whenever their client is busier.
        let is_in_surge = |deletion: &Deletion| {
            deletion.lifetime() > MINUTE && self.deletions_around(deletion) > usual * SURGE_FACTOR
        };
        self.replaced_deletions(|deletion| deletion.lifetime() <= longest && !is_in_surge(deletion))
    }

    /// The churn of a long-lived family, such as builds of which the oldest expire. Age says
    /// nothing about an accident there, so the number of simultaneous deletions decides.
    fn at_the_usual_rate(&self) -> Vec<usize> {
        // Take at most one round per minute, so that an accident cannot dominate the median.
        let mut samples = self.rounds.clone();
        samples.retain(|deletion| deletion.time.is_some());
        samples.dedup_by(|next, kept| elapsed(kept.time, next.time) < MINUTE);
        if samples.len() < MANY_ROUNDS {
            return Vec::new();
        }
        let usual = median(samples.iter().map(|deletion| self.deletions_around(deletion)));
        self.replaced_deletions(|deletion| {
            !deletion.key.holds_data() && self.deletions_around(deletion) <= usual * SURGE_FACTOR
        })
    }

    /// The number of the family's deletions that are close to this one in time.
    fn deletions_around(&self, &Deletion { time, .. }: &Deletion) -> usize {
        let all = &self.family.deletions;
        let start =
            all.partition_point(|(_, other)| other.time < time && !are_close(other.time, time));
        let end =
            all.partition_point(|(_, other)| other.time < time || are_close(other.time, time));
        end.saturating_sub(start)
    }

    fn replaced_deletions(&self, is_usual: impl Fn(&Deletion) -> bool) -> Vec<usize> {
        let all = self.family.deletions.iter();
        all.filter(|(index, deletion)| !self.unreplaced.contains(index) && is_usual(deletion))
            .map(|(index, _)| *index)
            .collect()
    }
}

/// The creations and the deletions, in the order of their revisions.
fn steps<'a>(family: &Family<'a>) -> impl Iterator<Item = Step<'a>> {
    let mut steps = Vec::new();
    for &(revision, key) in &family.creations {
        steps.push((revision, Step::Creation(key)));
    }
    for &(index, deletion) in &family.deletions {
        steps.push((deletion.began, Step::Deletion((index, deletion))));
    }
    steps.sort_by_key(|(revision, _)| *revision);
    steps.into_iter().map(|(_, step)| step)
}

/// Whether a name with these deletions is used over and over, like that of a lock. Otherwise the
/// creation of a deleted name is a repair, by `undelete` or from Git, and no evidence of churn.
fn is_reused_name(deletions: &[&Deletion]) -> bool {
    deletions.len() >= MANY_ROUNDS
        || deletions.last().is_some_and(|deletion| deletion.lifetime() <= LONGEST_PAUSE)
}

fn median<T: Ord + Copy + Default>(values: impl Iterator<Item = T>) -> T {
    let mut values: Vec<T> = values.collect();
    values.sort_unstable();
    values.get(values.len() / 2).copied().unwrap_or_default()
}
