//! Scaling through 1, 3, 5, 3 and 1 members under 1,000 writes/s, beside the scripts.

use std::collections::BTreeMap;
use std::thread::sleep;

use super::actor::{Actor, SETTLE, wants_timeline};
use super::backups::until_backed_up_hours_ago;
use super::table::{Table, runs};
use super::wiped_disks::compact;
use crate::support::Fixture;
use crate::support::load::Load;

/// Writes per second through the API. At 50 of the 1,000, two cores cannot keep up with five
/// members even when nothing changes.
const API_RATE: u32 = 10;
/// Writes per second to etcd itself.
const RATE: u32 = 1_000 - API_RATE;
/// The sizes before and after each step.
const STEPS: [(usize, usize); 4] = [(1, 3), (3, 5), (5, 3), (3, 1)];

#[derive(Clone, Copy, PartialEq)]
enum Pace {
    /// The cluster settles before each step.
    Settled,
    /// A step may have to wait for etcd's 5 s after the previous one.
    BackToBack,
}

#[test]
#[ignore = "needs a test bed and a load generator; on request"]
fn scaling_under_a_thousand_writes_a_second_fails_no_more_than_by_hand() {
    let mut paces = vec![Pace::Settled; runs()];
    if !wants_timeline() {
        paces.push(Pace::BackToBack);
    }
    let mut table = Table::default();
    let mut failed = BTreeMap::<Actor, u64>::new();
    for actors in Actor::by_bed() {
        let fixture = actors[0].pivoted(5, 1);
        for pace in &paces {
            for actor in &actors {
                *failed.entry(*actor).or_default() += run(*actor, &fixture, *pace, &mut table);
            }
        }
    }
    print!("{table}");
    let operator = failed[&Actor::Operator];
    let Some(by_hand) = failed.get(&Actor::Manual) else { return };
    assert!(operator <= *by_hand, "{operator} writes failed, and {by_hand} by hand");
}

/// Takes all steps, and returns the number of failed writes.
fn run(actor: Actor, fixture: &Fixture, pace: Pace, table: &mut Table) -> u64 {
    // The first member stays.
    let first = &fixture.endpoints()[0];
    // Each run must find a database of the same size, whatever the previous load has written.
    compact(fixture);
    fixture.bed.etcdctl(first, &["defrag", "--command-timeout=1m"]).unwrap();

    let load = Load::start(fixture, first, RATE);
    let mut seconds = [0.0; STEPS.len()];
    let verdict = actor.under_writes(fixture, API_RATE, || {
        seconds = STEPS.map(|(from, to)| {
            if pace == Pace::Settled {
                settle(actor, fixture, from);
            }
            actor.scale(fixture, to)
        });
    });
    let (written, failed) = load.stop();
    assert_eq!(fixture.members(), ["cp1-1"]);

    let scaling_out = seconds[0] + seconds[1];
    let scaling_in = seconds[2] + seconds[3];
    match pace {
        Pace::Settled => {
            for ((from, to), took) in STEPS.into_iter().zip(seconds) {
                table.add(&format!("from {from} to {to}, s"), actor, took);
            }
            table.add("scaling out, s", actor, scaling_out);
            table.add("scaling in, s", actor, scaling_in);
            actor.add_writes(table, "all steps", &verdict);
            table.add("all steps: failed writes to etcd", actor, failed as f64);
            let rate = written as f64 / verdict.writing_seconds;
            table.add("all steps: writes/s to etcd", actor, rate);
        }
        Pace::BackToBack => {
            table.add("back to back: scaling out, s", actor, scaling_out);
            table.add("back to back: scaling in, s", actor, scaling_in);
        }
    }
    verdict.writes.failed as u64 + failed
}

fn settle(actor: Actor, fixture: &Fixture, size: usize) {
    if actor == Actor::Operator {
        until_backed_up_hours_ago(fixture, size.min(2), 0);
    }
    sleep(SETTLE);
}
