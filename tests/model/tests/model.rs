//! All orders of the events of a pivot, of what may follow it, and of the beginning of a cluster without one, with one thing or two going wrong at any situation.
//!
//! `make test` explores one fault; `make soak` and `make model` (`WORLD_ALL=1`) two for up to three members.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Mutex;
use std::time::Duration;

use etcd_operator_plan::{
    Etcd, Founding, MemberId, Observed, Plan, Removal, Restart, RunsWith, Step, Stores, WaitFor,
    plan,
};
use etcd_operator_world::model::{Alarm, Change, HOLDS, Pivot, RESTS, STEPS, UNBROKEN, Whose};
use etcd_operator_world::pods::{BAD, BROKEN};
use etcd_operator_world::{BOOT, BootHost, Setup};
use stateright::report::{ReportData, ReportDiscovery, Reporter};
use stateright::{Checker, HasDiscoveries, Model};

/// Says how far it is, where it takes longer.
struct Heartbeat {
    name: String,
    said: Duration,
}

impl<M: Model> Reporter<M> for Heartbeat {
    fn report_checking(&mut self, data: ReportData) {
        if data.done || data.duration < self.said + Duration::from_secs(20) {
            return;
        }
        self.said = data.duration;
        println!(
            "{}: {} states after {} s",
            self.name,
            data.unique_states,
            data.duration.as_secs()
        );
    }

    fn report_discoveries(&mut self, _: &M, _: BTreeMap<&'static str, ReportDiscovery<M>>) {}

    fn delay(&self) -> Duration {
        Duration::from_millis(200)
    }
}

/// Explores, and returns what was found out about each property.
fn explore(name: &str, pivot: Pivot) -> BTreeSet<&'static str> {
    let (faults, again) = (pivot.faults, pivot.again());
    let broken: BTreeSet<&'static str> = [UNBROKEN, RESTS].into();
    let checker = pivot.checker().finish_when(HasDiscoveries::AnyOf(broken.clone())).spawn_dfs();
    let checker =
        checker.join_and_report(&mut Heartbeat { name: name.to_owned(), said: Duration::ZERO });
    println!(
        "{name}, {faults} faults: {} states, {} of them different",
        checker.state_count(),
        checker.unique_state_count()
    );
    let mut found = BTreeSet::new();
    for (property, path) in checker.discoveries() {
        if broken.contains(property) {
            let (last, actions) = (format!("{:?}", path.last_state()), path.into_actions());
            println!("{name}: not so: {property}\n{last}\n{actions:?}\n{}", again.story(&actions));
        }
        found.insert(property);
    }
    found
}

/// A pivot to explore, and its name.
type Job = (String, Pivot);

/// Explores all, several at a time: one alone leaves most cores idle.
fn explore_all(jobs: Vec<Job>) -> Vec<(String, BTreeSet<&'static str>)> {
    let workers = std::thread::available_parallelism().map_or(2, usize::from).min(jobs.len());
    let (jobs, found) = (Mutex::new(jobs.into_iter()), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                while let Some((name, pivot)) = { jobs.lock().unwrap().next() } {
                    let one = explore(&name, pivot);
                    found.lock().unwrap().push((name, one));
                }
            });
        }
    });
    found.into_inner().unwrap()
}

/// Explores all, none of which may break anything; returns what was reached.
fn survive(jobs: Vec<Job>) -> BTreeSet<&'static str> {
    let mut reached = BTreeSet::new();
    for (name, found) in explore_all(jobs) {
        assert!(!found.contains(UNBROKEN) && !found.contains(RESTS), "{name}: see above");
        reached.extend(found);
    }
    reached
}

/// How many things go wrong at most.
fn most() -> u8 {
    if std::env::var_os("WORLD_ALL").is_some() { 2 } else { 1 }
}

/// What happens after a pivot: nodes, size, how many things go wrong at most, and what.
fn after(changes: &[(usize, u32, u8, Change)]) -> Vec<Job> {
    let job = |(nodes, size, faults, change): &(usize, u32, u8, Change)| {
        let pivot = Pivot::new(Setup::of(*nodes, *size), (*faults).min(most()), plan).then(*change);
        (format!("{change:?} at {size} of {nodes} nodes"), pivot)
    };
    changes.iter().map(job).collect()
}

fn assert_reached(reached: &BTreeSet<&'static str>, all: &[&str]) {
    assert!(all.iter().all(|name| reached.contains(name)), "reached: {reached:?}");
}

#[test]
fn two_stores_that_differ_are_held_and_one_of_three_is_replaced_whatever_else_goes_wrong() {
    let flipped = |of, alarm| Change::FlippedBits { of, alarm };
    let reached = survive(after(&[
        (2, 2, 1, flipped(Whose::Leader, Alarm::Named)),
        (3, 3, 1, flipped(Whose::Leader, Alarm::Named)),
        (3, 3, 1, flipped(Whose::Follower, Alarm::Nameless)),
    ]));
    assert_reached(&reached, &["CompareStores", "HashMismatch", "RemoveCorrupt", "DisarmCorrupt"]);
}

#[test]
fn another_pod_is_rolled_out_or_taken_back_whatever_else_goes_wrong() {
    let reached = survive(after(&[
        (1, 1, 2, Change::Pod(1)),
        (2, 2, 2, Change::Pod(1)),
        (3, 3, 2, Change::Pod(1)),
        (3, 3, 1, Change::Pod(BAD)),
        (3, 3, 1, Change::Pod(BROKEN)),
        // One fault more only in a soak: five restarts, each after 145 s of waiting for the API servers, take their time.
        (4, 4, most() - 1, Change::Pod(1)),
        (5, 5, most() - 1, Change::Pod(1)),
    ]));
    assert_reached(
        &reached,
        &["PrepareRollOut", "RollOut", "RollBack", "RollOutFailed", "RollOutNotPrepared"],
    );
}

#[test]
fn a_node_with_another_address_keeps_its_member_whatever_else_goes_wrong() {
    let reached = survive(after(&[
        (3, 3, 2, Change::Address(Whose::Follower)),
        (3, 3, 2, Change::Address(Whose::Leader)),
        (4, 4, 1, Change::Address(Whose::Leader)),
        (5, 5, 1, Change::Address(Whose::Leader)),
    ]));
    assert_reached(&reached, &["Readdress"]);
}

#[test]
fn a_cluster_without_a_boot_member_begins_once_whatever_goes_wrong() {
    let beginning = |size| {
        (format!("begins with {size}"), Pivot::new(Setup::of(3, size), most(), plan).without_boot())
    };
    assert_reached(&survive([1, 2, 3].map(beginning).into()), &["Found", "AddLearner"]);
}

#[test]
fn a_change_of_size_and_the_loss_of_members_survive_whatever_goes_wrong() {
    let pairs = |sizes: RangeInclusive<u32>| {
        sizes.clone().flat_map(move |from| sizes.clone().map(move |to| (from, to)))
    };
    // Where the size stays there is a node to take over.
    let nodes = |from: u32, to: u32| (from.max(to) + u32::from(from == to)).max(3) as usize;
    let small = pairs(1..=3).map(|(from, to)| (nodes(from, to), from, 2, Change::Size(to)));
    let large = pairs(3..=5)
        .filter(|pair| *pair != (3, 3))
        .map(|(from, to)| (nodes(from, to), from, 1, Change::Size(to)));
    let reached = survive(after(&small.chain(large).collect::<Vec<_>>()));
    assert_reached(&reached, &["MemberDown"]);
}

#[test]
fn other_settings_are_rolled_out_whatever_goes_wrong() {
    let jobs = || {
        after(
            &[(1, 2), (2, 2), (3, 2), (4, 1), (5, 1)]
                .map(|(size, faults)| (size as usize, size, faults, Change::Settings)),
        )
    };
    let blind = |(name, pivot): Job| {
        (format!("{name}, keepers that do not look"), pivot.with_blind_keepers())
    };
    let reached = survive(jobs().into_iter().chain(jobs().into_iter().map(blind)).collect());
    assert_reached(&reached, &["RollOut", "CallOffRollOut", "ToleranceTooLow"]);
}

/// What a pivot never comes to: there no machine is gone for so long.
const AFTER_A_PIVOT: [&str; 4] = ["MemberDown", "RollOut", "CallOffRollOut", "ToleranceTooLow"];

/// What only other pods, addresses, stores and beginnings come to.
const ELSEWHERE: [&str; 10] = [
    "CompareStores",
    "RemoveCorrupt",
    "DisarmCorrupt",
    "PrepareRollOut",
    "RollBack",
    "Readdress",
    "Found",
    "HashMismatch",
    "RollOutFailed",
    "RollOutNotPrepared",
];

#[test]
fn a_pivot_survives_whatever_goes_wrong_at_any_of_its_situations() {
    let faults = most();
    let boot_only = Setup { boot_only_servers: 1, ..Setup::of(1, 1) };
    let elsewhere = Setup { boot: BootHost::Elsewhere, ..Setup::of(1, 1) };
    let jobs = vec![
        ("an API server that lists only boot".to_owned(), Pivot::new(boot_only, 0, plan)),
        ("to 1, boot elsewhere".to_owned(), Pivot::new(elsewhere, faults, plan)),
        ("to 1".to_owned(), Pivot::new(Setup::of(1, 1), faults, plan)),
        ("to 2".to_owned(), Pivot::new(Setup::of(2, 2), faults, plan)),
        ("to 3".to_owned(), Pivot::new(Setup::of(3, 3), faults, plan)),
    ];
    let reached = survive(jobs);
    let is_missing = |name: &&&str| {
        !reached.contains(**name) && !AFTER_A_PIVOT.contains(name) && !ELSEWHERE.contains(name)
    };
    let missing: Vec<_> = STEPS.iter().chain(&HOLDS).filter(is_missing).collect();
    println!("never reached: {missing:?}");
    assert!(faults < 2 || missing.is_empty(), "never reached: {missing:?}");
}

/// Removes boot at once where the real planner would look at the gate first.
fn without_gate(o: &Observed) -> Plan {
    match plan(o) {
        Plan::Do(Step::CheckGate) => {
            Plan::Do(Step::RemoveBoot { boot: BOOT, how: Removal::Drain { attempt: 1 } })
        }
        other => other,
    }
}

/// Waits for ever where the real planner puts boot's data away.
fn without_tombstone(o: &Observed) -> Plan {
    match plan(o) {
        Plan::Do(Step::TombstoneBoot) => {
            Plan::Wait { what: WaitFor::BootTombstone, look_again_ms: 200 }
        }
        other => other,
    }
}

/// Restarts the next one while the one before is under way.
fn hasty(o: &Observed) -> Plan {
    let next = o.seats.iter().find(|seat| seat.runs_with == RunsWith::Outdated);
    match (plan(o), next) {
        (Plan::Wait { what: WaitFor::MemberRestart, .. }, Some(seat)) => {
            Plan::Do(Step::RollOut { node: seat.node.clone(), restart: Restart::WhileQuorum })
        }
        (other, _) => other,
    }
}

#[test]
fn wrong_planners_are_found_out() {
    let wrong = |planner| Pivot::new(Setup::of(3, 3), 0, planner);
    assert!(explore("without gate", wrong(without_gate)).contains(UNBROKEN));
    assert!(explore("without tombstone", wrong(without_tombstone)).contains(RESTS));
    let hasty = || wrong(hasty).then(Change::Settings);
    assert!(explore("hasty", hasty().with_blind_keepers()).contains(UNBROKEN));
    // That is what the keepers' own look is for.
    assert!(!explore("hasty, and keepers that look", hasty()).contains(UNBROKEN));
}

/// Takes etcd's alarm back without a look at the stores.
fn forgiving(o: &Observed) -> Plan {
    match (plan(o), o.accused.first()) {
        (Plan::Do(Step::CompareStores), Some(member)) => {
            Plan::Do(Step::DisarmCorrupt { member: *member })
        }
        (other, _) => other,
    }
}

/// Takes the last of the members for the wrong one, without a look at the stores.
fn prejudiced(o: &Observed) -> Plan {
    let Etcd::Known { members, .. } = &o.etcd else { return plan(o) };
    let mut same: Vec<MemberId> = members.iter().map(|m| m.id).collect();
    let other = same.pop().into_iter().collect();
    plan(&Observed { stores: Stores::Compared { same, other, down: Vec::new() }, ..o.clone() })
}

/// Believes a keeper whose etcd has found its store to differ from a peer's, without a look at the others'.
fn credulous(o: &Observed) -> Plan {
    let Etcd::Known { members, .. } = &o.etcd else { return plan(o) };
    if !o.accused.is_empty() {
        return plan(o);
    }
    let same = members.iter().map(|m| m.id).collect();
    plan(&Observed {
        stores: Stores::Compared { same, other: Vec::new(), down: Vec::new() },
        ..o.clone()
    })
}

/// Leaves a pod that does not come up where it is.
fn without_way_back(o: &Observed) -> Plan {
    match plan(o) {
        Plan::Do(Step::RollBack { .. }) => {
            Plan::Wait { what: WaitFor::MemberRestart, look_again_ms: 1_000 }
        }
        other => other,
    }
}

/// Waits for a member whose node has got another address.
fn stubborn(o: &Observed) -> Plan {
    match plan(o) {
        Plan::Do(Step::Readdress { .. }) => {
            Plan::Wait { what: WaitFor::VotersHealthy, look_again_ms: 1_000 }
        }
        other => other,
    }
}

/// Begins anew on another node where the first member takes its time.
fn impatient(o: &Observed) -> Plan {
    let chosen = match &o.founding {
        Founding::Chosen { node, is_permitted: true } => Some(node),
        _ => None,
    };
    match (plan(o), o.seats.iter().find(|seat| chosen.is_some_and(|node| *node != seat.node))) {
        (Plan::Wait { what: WaitFor::FirstMember, .. }, Some(other)) => {
            Plan::Do(Step::Found { node: other.node.clone() })
        }
        (other, _) => other,
    }
}

#[test]
fn planners_that_are_wrong_about_what_comes_after_a_pivot_are_found_out() {
    let after = |faults, planner, change| Pivot::new(Setup::of(3, 3), faults, planner).then(change);
    let flipped = |alarm| Change::FlippedBits { of: Whose::Leader, alarm };
    assert!(explore("forgiving", after(0, forgiving, flipped(Alarm::Named))).contains(UNBROKEN));
    assert!(
        explore("prejudiced", after(0, prejudiced, flipped(Alarm::Nameless))).contains(UNBROKEN)
    );
    assert!(explore("credulous", after(1, credulous, flipped(Alarm::Named))).contains(UNBROKEN));
    let hasty = || after(0, hasty, Change::Pod(1));
    assert!(explore("hasty with pods", hasty().with_blind_keepers()).contains(UNBROKEN));
    assert!(
        explore("without way back", after(0, without_way_back, Change::Pod(BAD))).contains(RESTS)
    );
    assert!(
        explore("stubborn", after(0, stubborn, Change::Address(Whose::Follower))).contains(RESTS)
    );
    assert!(
        explore("impatient", Pivot::new(Setup::of(3, 3), 0, impatient).without_boot())
            .contains(UNBROKEN)
    );
}
