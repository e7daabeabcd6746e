//! Checks the watches for lost events and decreasing resource versions.

use std::collections::BTreeMap;

use super::writes::{label, percentile};
use crate::clock::Micros;
use crate::history::{History, Outcome, Watch};
use crate::verdict::{Invariant, Violation, Watches, millis, seconds};

/// How many terminations the verdict lists. The history has all of them.
const SHOWN: usize = 50;

pub fn check(history: &History, violations: &mut Vec<Violation>) -> Watches {
    let mut lags: Vec<(Micros, Micros, String)> = Vec::new();
    let mut stats = Watches { open: history.watches.len(), ..Watches::default() };
    for watch in &history.watches {
        check_order(watch, violations);
        check_arrival(history, watch, &mut lags, violations);
        stats.events += watch.events.iter().filter(|event| event.object.is_some()).count();
        stats.broken += watch.ends.len();
        stats.gone += watch.gone;
        stats.refused += watch.refused;
        stats.ends.extend(
            watch
                .ends
                .iter()
                .map(|(at, reason)| (seconds(*at), watch.resource.clone(), reason.clone())),
        );
    }
    stats.ends.sort_by(|a, b| a.0.total_cmp(&b.0));
    stats.ends.truncate(SHOWN);
    if let Some((lag, at, resource)) = lags.iter().max() {
        stats.longest_silence_ms = millis(*lag);
        stats.longest_silence_at = seconds(*at);
        stats.longest_silence_of.clone_from(resource);
    }
    let mut sorted: Vec<Micros> = lags.iter().map(|(lag, ..)| *lag).collect();
    sorted.sort_unstable();
    stats.p99_lag_ms = percentile(&sorted, 99);
    stats
}

/// I3: resource versions never decrease, including across reconnects and lists after a 410.
fn check_order(watch: &Watch, violations: &mut Vec<Violation>) {
    let mut steps: Vec<(Micros, u64, bool)> =
        watch.events.iter().map(|event| (event.at, event.rv, event.object.is_some())).collect();
    steps.extend(watch.relists.iter().map(|relist| (relist.at, relist.rv, false)));
    steps.sort_by_key(|(at, ..)| *at);
    let (mut last, mut last_was_object) = (watch.from, false);
    for (at, rv, object) in steps {
        // A bookmark or a list may repeat the last version; two events never share one.
        if rv < last || (rv == last && object && last_was_object) {
            violations.push(Violation::new(
                Invariant::I3,
                at,
                format!(
                    "the watch of {} went from resource version {last} to {rv}",
                    watch.resource
                ),
            ));
        }
        (last, last_was_object) = (rv.max(last), object);
    }
}

/// Each acknowledged write must arrive as an event, or be covered by a list after a 410.
fn check_arrival(
    history: &History,
    watch: &Watch,
    lags: &mut Vec<(Micros, Micros, String)>,
    violations: &mut Vec<Violation>,
) {
    let mut seen: BTreeMap<(usize, u64), Micros> = BTreeMap::new();
    for event in &watch.events {
        if let Some(object) = event.object {
            seen.entry((object, event.rv)).or_insert(event.at);
        }
    }
    for relist in &watch.relists {
        for (object, rv) in &relist.objects {
            seen.entry((*object, *rv)).or_insert(relist.at);
        }
    }
    let mut lost = Vec::new();
    for write in &history.writes {
        let Outcome::Acked { at, rv } = write.outcome else { continue };
        if history.objects.get(write.object).is_none_or(|object| object.resource != watch.resource)
        {
            continue;
        }
        let exact = seen.get(&(write.object, rv)).copied();
        let covering = || {
            watch
                .relists
                .iter()
                .find(|relist| {
                    relist.rv >= rv
                        && relist.objects.get(&write.object).is_some_and(|listed| *listed >= rv)
                })
                .map(|relist| relist.at)
        };
        match exact.or_else(covering) {
            Some(arrived) => lags.push((arrived.saturating_sub(at), at, watch.resource.clone())),
            None => lost.push((at, rv, write.object)),
        }
    }
    if let Some((at, rv, object)) = lost.first() {
        let what = format!(
            "{} acknowledged writes never came as an event of {}; the first: {} at resource \
             version {rv}",
            lost.len(),
            watch.resource,
            label(history, *object)
        );
        violations.push(Violation::new(Invariant::LostEvent, *at, what));
    }
}
