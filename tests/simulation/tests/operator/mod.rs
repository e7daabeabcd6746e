//! Crashes the real controller and agents in their calls: before one, after it, by losing its
//! response, and by cutting the power of all nodes.
//!
//! `make test-long` runs a fixed sample, `WORLD_SEED` chooses another, and `WORLD_ALL=1` runs all
//! cases. Of the equal reads between two writes only the first is a crash point, because the others
//! make no difference.

mod ca_rotation;
mod changes;
mod default_backup;
mod eviction;
mod keeper_upgrade;
mod pivot;
mod relays;
mod standalone;
mod status;

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use etcd_operator_model::histories::seed;
use etcd_operator_simulation::{Case, Checkpoint, Fault, Outcome, STEP_MS, When, Who, simulate};

/// The number of cases that a sample takes from each group.
const SAMPLE: usize = 3;

fn undisturbed(case: &Case) -> Outcome {
    let outcome = simulate(case);
    assert!(outcome.complete, "{}", outcome.log);
    assert!(outcome.violations.is_empty(), "{:?}\n{}", outcome.violations, outcome.log);
    assert_eq!(outcome.failed_writes, 0, "{}", outcome.log);
    assert!(outcome.unexpected_writes.is_empty(), "{:?}", outcome.unexpected_writes);
    outcome
}

/// A call of a process at which a fault is injected.
struct Point {
    call: usize,
    is_read: bool,
    /// Whether a crash before it equals the crash after the previous call.
    is_redundant: bool,
}

/// Every write, and the first read of each kind between two writes. The controller has no files, so
/// its crashes between two writes within one tick are all the same.
fn points(reference: &Outcome, who: Who) -> Vec<Point> {
    let (calls, times) = (&reference.calls[&who], &reference.times[&who]);
    let is_moment = |from: Option<usize>, to: usize| {
        matches!(who, Who::Controller(_))
            && from.is_some_and(|from| times[to] - times[from] <= Duration::from_millis(STEP_MS))
    };
    let mut kinds = BTreeSet::new();
    let (mut changed, mut observed) = (None, None);
    let mut points = Vec::new();
    for (call, name) in calls.iter().enumerate() {
        let is_read = name.starts_with('?');
        let point = Point { call, is_read, is_redundant: is_moment(changed, call) };
        if !is_read {
            kinds.clear();
            (changed, observed) = (Some(call), None);
            points.push(point);
        } else if kinds.insert(name) && !is_moment(observed, call) {
            observed = Some(call);
            points.push(point);
        }
    }
    points
}

/// Runs cases in parallel. Each must succeed.
fn run_all(name: &str, mut cases: Vec<Case>) {
    let all = cases.len();
    if std::env::var_os("WORLD_ALL").is_none() {
        let seed = seed(name);
        let key = |t: &Case| {
            let text = format!("{seed} {:?} {} {:?}", t.who, t.call, t.fault);
            text.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
                (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
            })
        };
        cases.sort_by_key(key);
        cases.truncate(SAMPLE);
    }
    let checkpoint = cases.first().and_then(Checkpoint::before);
    let next = AtomicUsize::new(0);
    let failed = Mutex::new(Vec::new());
    let slowest = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(2, usize::from) {
            scope.spawn(|| {
                while let Some(case) = cases.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let outcome = checkpoint
                        .as_ref()
                        .map_or_else(|| simulate(case), |checkpoint| checkpoint.simulate(case));
                    slowest.fetch_max(
                        usize::try_from(outcome.at).unwrap_or(usize::MAX),
                        Ordering::Relaxed,
                    );
                    if let Some(why) = failure(&outcome) {
                        let name = outcome
                            .calls
                            .get(&case.who)
                            .and_then(|c| c.get(case.call))
                            .cloned()
                            .unwrap_or_default();
                        let report = format!(
                            "{:?} call {} ({name}) {:?}: {why}\n{}",
                            case.who, case.call, case.fault, outcome.log
                        );
                        failed.lock().expect("not poisoned").push(report);
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().expect("not poisoned");
    println!("{name}: {} of {all} cases, the longest {} ms", cases.len(), slowest.into_inner());
    assert!(
        failed.is_empty(),
        "{} of {} cases failed; the first:\n{}",
        failed.len(),
        cases.len(),
        failed[0]
    );
}

fn failure(outcome: &Outcome) -> Option<String> {
    if !outcome.complete {
        return Some("it never completes".into());
    }
    if !outcome.violations.is_empty() {
        return Some(format!("{:?}", outcome.violations));
    }
    if at_once(outcome) > 1 {
        return Some(format!(
            "keepers of several nodes are upgraded at once: {:?}",
            outcome.keeper_upgrades
        ));
    }
    (!outcome.unexpected_writes.is_empty())
        .then(|| format!("unexpected writes: {:?}", outcome.unexpected_writes))
}

fn crashes(reference: &Outcome, who: Who, base: &Case) -> Vec<Case> {
    let cases = points(reference, who).into_iter().flat_map(|point| {
        let whens: &[When] = if point.is_read { &[When::Before] } else { &When::OF_ANY_PROCESS };
        let whens = whens.iter().filter(move |when| **when != When::Before || !point.is_redundant);
        whens.map(move |when| (point.call, *when))
    });
    cases
        .map(|(call, when)| Case { who, call, fault: Fault::Process(when), ..base.clone() })
        .collect()
}

fn power_cuts(reference: &Outcome, who: Who, base: &Case) -> Vec<Case> {
    points(reference, who)
        .into_iter()
        .map(|p| Case { who, call: p.call, fault: Fault::PowerCutAll, ..base.clone() })
        .collect()
}

/// The most keepers that were upgraded at the same time.
fn at_once(outcome: &Outcome) -> usize {
    outcome.keeper_upgrades.iter().map(Vec::len).max().unwrap_or(0)
}
