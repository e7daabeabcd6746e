//! Checks that the failure tolerance, healthy voters minus quorum, is never negative.

use std::collections::BTreeMap;

use super::membership::{Membership, describe};
use crate::clock::Micros;
use crate::history::{History, StatusSample};
use crate::verdict::{Invariant, Violation};

/// A member is healthy if it responded within this time and had a leader.
const FRESH: Micros = 1_000_000;
/// The interval at which the tolerance is computed.
const TICK: Micros = 100_000;
/// A negative tolerance that lasts less than this is polling noise.
const NOISE: Micros = 300_000;

pub fn check(
    history: &History,
    timeline: &[Membership],
    violations: &mut Vec<Violation>,
) -> Option<i64> {
    let end = history.statuses.iter().map(|sample| sample.at).max()?;
    let polls = Polls::new(history);
    // Consecutive ticks whose tolerance has the same sign form one period.
    let mut periods: Vec<Period> = Vec::new();
    let mut at = timeline.first()?.from + FRESH;
    while at <= end {
        let best = possible(timeline, at)
            .map(|membership| (tolerance(&polls, membership, at), membership))
            .max_by_key(|(tolerance, _)| *tolerance);
        if let Some((tolerance, membership)) = best {
            match periods.last_mut().filter(|last| (last.lowest < 0) == (tolerance < 0)) {
                Some(last) => (last.until, last.lowest) = (at, last.lowest.min(tolerance)),
                None => periods.push(Period {
                    from: at,
                    until: at,
                    lowest: tolerance,
                    members: describe(&membership.members),
                }),
            }
        }
        at += TICK;
    }
    periods.retain(|period| period.lowest >= 0 || period.until - period.from >= NOISE);
    for Period { from, until, lowest, members } in periods.iter().filter(|period| period.lowest < 0)
    {
        let what = format!(
            "tolerance was {lowest} for {} ms with members {members}",
            (until - from) / 1000
        );
        violations.push(Violation::new(Invariant::Tolerance, *from, what));
    }
    periods.iter().map(|period| period.lowest).min()
}

/// A period in which the tolerance was either always or never negative.
struct Period {
    from: Micros,
    until: Micros,
    lowest: i64,
    members: String,
}

/// The member lists that may have been current at a moment. Between the last read of one list and
/// the first read of the next, both are possible, and the higher tolerance counts.
fn possible(timeline: &[Membership], at: Micros) -> impl Iterator<Item = &Membership> {
    let current = timeline.iter().rposition(|membership| membership.from <= at);
    let next = current
        .filter(|index| timeline.get(*index).is_some_and(|membership| membership.until < at))
        .map(|index| index + 1);
    [current, next].into_iter().flatten().filter_map(|index| timeline.get(index))
}

fn tolerance(polls: &Polls, membership: &Membership, at: Micros) -> i64 {
    let voters = membership.voters().count();
    let healthy =
        membership.voters().filter(|member| polls.healthy(membership, member.id, at)).count();
    // The conversions cannot fail because there are at most nine voters.
    i64::try_from(healthy).unwrap_or(0) - i64::try_from(voters / 2 + 1).unwrap_or(0)
}

/// Whether a member was healthy at a moment.
pub fn healthy(history: &History, membership: &Membership, id: u64, at: Micros) -> bool {
    Polls::new(history).healthy(membership, id, at)
}

/// The polls, by endpoint and in order of time.
struct Polls<'a> {
    by_endpoint: Vec<Vec<&'a StatusSample>>,
    endpoints: BTreeMap<&'a str, usize>,
}

impl<'a> Polls<'a> {
    fn new(history: &'a History) -> Self {
        let mut by_endpoint = vec![Vec::new(); history.endpoints.len()];
        for sample in &history.statuses {
            if let Some(samples) = by_endpoint.get_mut(sample.endpoint) {
                samples.push(sample);
            }
        }
        for samples in &mut by_endpoint {
            samples.sort_by_key(|sample| sample.at);
        }
        Polls {
            by_endpoint,
            endpoints: history
                .endpoints
                .iter()
                .enumerate()
                .map(|(index, url)| (url.as_str(), index))
                .collect(),
        }
    }

    fn healthy(&self, membership: &Membership, id: u64, at: Micros) -> bool {
        for (index, samples) in self.by_endpoint.iter().enumerate() {
            let end = samples.partition_point(|sample| sample.at <= at);
            let begin = samples.partition_point(|sample| sample.at + FRESH <= at);
            let window = samples.get(begin..end).unwrap_or_default();
            if window
                .iter()
                .filter_map(|sample| sample.answer.as_ref())
                .any(|status| status.member == id && status.leader != 0)
            {
                return true;
            }
            let last = samples
                .get(..end)
                .unwrap_or_default()
                .iter()
                .rev()
                .find_map(|sample| sample.answer.as_ref());
            let listed = membership.members.iter().any(|member| {
                member.id == id
                    && member
                        .client_urls
                        .iter()
                        .any(|url| self.endpoints.get(url.trim_end_matches('/')) == Some(&index))
            });
            let belongs = listed || last.is_some_and(|status| status.member == id);
            // A window without any poll means that the witness stalled, not the member.
            if belongs && window.is_empty() && begin > 0 {
                return true;
            }
        }
        // The voter has not started or is unreachable at every polled address.
        false
    }
}
