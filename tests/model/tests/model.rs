//! Explores every order of the events of a pivot, of the changes after it, and of a bootstrap, with
//! one or two faults at any point.
//!
//! `make test-long` explores one fault, and leaves the slowest tests to the soak. `make model`
//! (`WORLD_ALL=1`) runs all, with two faults for up to three members.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Mutex;
use std::time::Duration;

use etcd_operator_model::model::{
    Alarm, CONVERGES, Change, HOLDS, INVARIANTS_HOLD, Pivot, STEPS, Target,
};
use etcd_operator_model::pods::{BAD, BROKEN};
use etcd_operator_model::{BOOT, BootHost, Clients, Setup};
use etcd_operator_plan::{
    Etcd, Founding, MemberId, Observed, Plan, Removal, Restart, RunsWith, Step, Stores, WaitFor,
    plan,
};
use stateright::report::{ReportData, ReportDiscovery, Reporter};
use stateright::{Checker, HasDiscoveries, Model};

/// Prints the progress of a long exploration.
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

/// Explores a model, and returns the properties for which it found an example or a counterexample.
fn explore(name: &str, pivot: Pivot) -> BTreeSet<&'static str> {
    let (faults, fresh) = (pivot.faults, pivot.fresh());
    let broken: BTreeSet<&'static str> = [INVARIANTS_HOLD, CONVERGES].into();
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
            println!("{name}: violated: {property}\n{last}\n{actions:?}\n{}", fresh.log(&actions));
        }
        found.insert(property);
    }
    found
}

/// A pivot to explore, and its name.
type Job = (String, Pivot);

/// Explores several models at a time, because one leaves most cores idle.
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

/// Explores models that must not break any property, and returns what they reached.
fn survive(jobs: Vec<Job>) -> BTreeSet<&'static str> {
    let mut reached = BTreeSet::new();
    for (name, found) in explore_all(jobs) {
        assert!(
            !found.contains(INVARIANTS_HOLD) && !found.contains(CONVERGES),
            "{name}: see above"
        );
        reached.extend(found);
    }
    reached
}

/// The most faults on one path.
fn most() -> u8 {
    if std::env::var_os("WORLD_ALL").is_some() { 2 } else { 1 }
}

/// One job for each row of nodes, size, most faults and change after the pivot.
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
#[ignore = "soak"]
fn corruption_is_held_at_size_two_and_repaired_at_size_three_despite_faults() {
    let flipped = |of, alarm| Change::FlippedBits { of, alarm };
    let reached = survive(after(&[
        (2, 2, 1, flipped(Target::Leader, Alarm::Named)),
        (3, 3, 1, flipped(Target::Leader, Alarm::Named)),
        (3, 3, 1, flipped(Target::Follower, Alarm::Nameless)),
    ]));
    assert_reached(&reached, &["CompareStores", "HashMismatch", "RemoveCorrupt", "DisarmCorrupt"]);
}

#[test]
#[ignore = "soak"]
fn a_new_pod_is_rolled_out_or_rolled_back_despite_faults() {
    let reached = survive(after(&[
        (1, 1, 2, Change::Pod(1)),
        (2, 2, 2, Change::Pod(1)),
        (3, 3, 2, Change::Pod(1)),
        (3, 3, 1, Change::Pod(BAD)),
        (3, 3, 1, Change::Pod(BROKEN)),
        // These get a fault only in a full run, because they have many states.
        (4, 4, most() - 1, Change::Pod(1)),
        (5, 5, most() - 1, Change::Pod(1)),
    ]));
    assert_reached(
        &reached,
        &["PrepareRollOut", "RollOut", "RollBack", "RollOutFailed", "RollOutNotPrepared"],
    );
}

#[test]
#[ignore = "long"]
fn a_node_with_another_address_keeps_its_member_despite_faults() {
    let reached = survive(after(&[
        (3, 3, 2, Change::Address(Target::Follower)),
        (3, 3, 2, Change::Address(Target::Leader)),
        (4, 4, 1, Change::Address(Target::Leader)),
        (5, 5, 1, Change::Address(Target::Leader)),
    ]));
    assert_reached(&reached, &["Readdress"]);
}

#[test]
fn a_standalone_cluster_is_bootstrapped_once_despite_faults() {
    let bootstrap = |size| {
        (
            format!("bootstrap of {size}"),
            Pivot::new(Setup::of(3, size), most(), plan).without_boot(),
        )
    };
    assert_reached(&survive([1, 2, 3].map(bootstrap).into()), &["Found", "AddLearner"]);
}

#[test]
#[ignore = "long"]
fn scaling_and_replacement_survive_faults() {
    let pairs = |sizes: RangeInclusive<u32>| {
        sizes.clone().flat_map(move |from| sizes.clone().map(move |to| (from, to)))
    };
    // If the size stays, there is a spare node for a replacement.
    let nodes = |from: u32, to: u32| (from.max(to) + u32::from(from == to)).max(3) as usize;
    let small = pairs(1..=3).map(|(from, to)| (nodes(from, to), from, 2, Change::Size(to)));
    let large = pairs(3..=5)
        .filter(|pair| *pair != (3, 3))
        .map(|(from, to)| (nodes(from, to), from, 1, Change::Size(to)));
    let reached = survive(after(&small.chain(large).collect::<Vec<_>>()));
    assert_reached(&reached, &["MemberDown"]);
}

#[test]
#[ignore = "long"]
fn the_member_of_a_deleted_node_is_replaced_despite_faults() {
    let reached = survive(after(&[
        (4, 3, 2, Change::DeletedNode(Target::Leader)),
        (4, 3, 2, Change::DeletedNode(Target::Follower)),
        (3, 2, 2, Change::DeletedNode(Target::Leader)),
    ]));
    assert_reached(&reached, &["AssignSeats", "RemoveMember", "Promote"]);
}

#[test]
#[ignore = "soak"]
fn new_settings_are_rolled_out_despite_faults() {
    let jobs = || {
        after(
            &[(1, 2), (2, 2), (3, 2), (4, 1), (5, 1)]
                .map(|(size, faults)| (size as usize, size, faults, Change::Settings)),
        )
    };
    let blind = |(name, pivot): Job| {
        (format!("{name}, unchecked restarts"), pivot.with_unchecked_restarts())
    };
    let reached = survive(jobs().into_iter().chain(jobs().into_iter().map(blind)).collect());
    assert_reached(&reached, &["RollOut", "CallOffRollOut", "ToleranceTooLow"]);
}

/// What a pivot never reaches, because no node is down for that long in it.
const AFTER_A_PIVOT: [&str; 4] = ["MemberDown", "RollOut", "CallOffRollOut", "ToleranceTooLow"];

/// What only rollouts, address changes, corruption and bootstraps reach.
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
#[ignore = "long"]
fn a_pivot_survives_faults_at_any_point() {
    let faults = most();
    let boot_only = Setup { boot_only_servers: 1, ..Setup::of(1, 1) };
    let elsewhere = Setup { boot: BootHost::Elsewhere, ..Setup::of(1, 1) };
    let jobs = vec![
        ("an API server that lists only boot".to_owned(), Pivot::new(boot_only, 0, plan)),
        ("to 1, boot elsewhere".to_owned(), Pivot::new(elsewhere, faults, plan)),
        ("to 1".to_owned(), Pivot::new(Setup::of(1, 1), faults, plan)),
        (
            "to 1, with a relay on another node".to_owned(),
            Pivot::new(Setup::of(2, 1), faults, plan),
        ),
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

#[test]
#[ignore = "long"]
fn a_pivot_without_relays_survives_faults_at_any_point() {
    let jobs = [
        (
            "to 1, direct, boot elsewhere",
            Setup { boot: BootHost::Elsewhere, ..Setup::direct(1, 1) },
        ),
        ("to 1, direct", Setup::direct(1, 1)),
        ("to 2, direct", Setup::direct(2, 2)),
        ("to 3, direct", Setup::direct(3, 3)),
        ("to 1, mixed", Setup { clients: Clients::Mixed, ..Setup::of(2, 1) }),
    ];
    let jobs = jobs.map(|(name, setup)| (name.to_owned(), Pivot::new(setup, most(), plan)));
    assert_reached(&survive(jobs.into()), &["boot is removed"]);
}

#[test]
#[ignore = "soak"]
fn scaling_and_rollouts_without_relays_survive_faults() {
    let changes =
        [(1, Change::Size(3)), (3, Change::Size(1)), (3, Change::Settings), (3, Change::Pod(1))];
    let jobs = changes.map(|(size, change)| {
        let pivot = Pivot::new(Setup::direct(3, size), most(), plan).then(change);
        (format!("{change:?} at {size}, direct"), pivot)
    });
    assert_reached(&survive(jobs.into()), &["Promote", "RemoveMember", "RollOut"]);
}

/// Removes boot etcd without checking the gate.
fn without_gate(o: &Observed) -> Plan {
    match plan(o) {
        Plan::Do(Step::CheckGate) => {
            Plan::Do(Step::RemoveBoot { boot: BOOT, how: Removal::Drain { attempt: 1 } })
        }
        other => other,
    }
}

/// Waits forever instead of setting the tombstone.
fn without_tombstone(o: &Observed) -> Plan {
    match plan(o) {
        Plan::Do(Step::TombstoneBoot) => {
            Plan::Wait { what: WaitFor::BootTombstone, requeue_after: Duration::from_millis(200) }
        }
        other => other,
    }
}

/// Restarts the next member while the previous restart is in progress.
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
#[ignore = "long"]
fn wrong_planners_are_caught() {
    let wrong = |planner| Pivot::new(Setup::of(3, 3), 0, planner);
    assert!(explore("without gate", wrong(without_gate)).contains(INVARIANTS_HOLD));
    assert!(explore("without tombstone", wrong(without_tombstone)).contains(CONVERGES));
    let without_reports = Pivot::new(Setup::of(2, 1), 1, crate::relays::without_reports);
    assert!(explore("without the relays' reports", without_reports).contains(INVARIANTS_HOLD));
    let hasty = || wrong(hasty).then(Change::Settings);
    assert!(explore("hasty", hasty().with_unchecked_restarts()).contains(INVARIANTS_HOLD));
    // The keepers' own quorum check prevents the violation.
    assert!(!explore("hasty, with checked restarts", hasty()).contains(INVARIANTS_HOLD));
}

/// Disarms the alarm without comparing the hashes.
fn forgiving(o: &Observed) -> Plan {
    match (plan(o), o.alarmed.first()) {
        (Plan::Do(Step::CompareStores), Some(member)) => {
            Plan::Do(Step::DisarmCorrupt { member: *member })
        }
        (other, _) => other,
    }
}

/// Takes the last member for the corrupt one without comparing the hashes.
fn prejudiced(o: &Observed) -> Plan {
    let Etcd::Known { members, .. } = &o.etcd else { return plan(o) };
    let mut same: Vec<MemberId> = members.iter().map(|m| m.id).collect();
    let other = same.pop().into_iter().collect();
    plan(&Observed { stores: Stores::Compared { same, other, down: Vec::new() }, ..o.clone() })
}

/// Believes a keeper that reports corrupt data without comparing the others' hashes.
fn credulous(o: &Observed) -> Plan {
    let Etcd::Known { members, .. } = &o.etcd else { return plan(o) };
    if !o.alarmed.is_empty() {
        return plan(o);
    }
    let same = members.iter().map(|m| m.id).collect();
    plan(&Observed {
        stores: Stores::Compared { same, other: Vec::new(), down: Vec::new() },
        ..o.clone()
    })
}

/// Never rolls back a pod that fails to start.
fn without_rollback(o: &Observed) -> Plan {
    match plan(o) {
        Plan::Do(Step::RollBack { .. }) => {
            Plan::Wait { what: WaitFor::MemberRestart, requeue_after: Duration::from_millis(1_000) }
        }
        other => other,
    }
}

/// Waits for a member whose node has got another address.
fn stubborn(o: &Observed) -> Plan {
    match plan(o) {
        Plan::Do(Step::Readdress { .. }) => {
            Plan::Wait { what: WaitFor::VotersHealthy, requeue_after: Duration::from_millis(1_000) }
        }
        other => other,
    }
}

/// Bootstraps again on another node if the first member is slow.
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
#[ignore = "long"]
fn planners_that_are_wrong_after_the_pivot_are_caught() {
    let after = |faults, planner, change| Pivot::new(Setup::of(3, 3), faults, planner).then(change);
    let flipped = |alarm| Change::FlippedBits { of: Target::Leader, alarm };
    assert!(
        explore("forgiving", after(0, forgiving, flipped(Alarm::Named))).contains(INVARIANTS_HOLD)
    );
    assert!(
        explore("prejudiced", after(0, prejudiced, flipped(Alarm::Nameless)))
            .contains(INVARIANTS_HOLD)
    );
    assert!(
        explore("credulous", after(1, credulous, flipped(Alarm::Named))).contains(INVARIANTS_HOLD)
    );
    let hasty = || after(0, hasty, Change::Pod(1));
    assert!(
        explore("hasty with pods", hasty().with_unchecked_restarts()).contains(INVARIANTS_HOLD)
    );
    assert!(
        explore("without rollback", after(0, without_rollback, Change::Pod(BAD)))
            .contains(CONVERGES)
    );
    assert!(
        explore("stubborn", after(0, stubborn, Change::Address(Target::Follower)))
            .contains(CONVERGES)
    );
    assert!(
        explore("impatient", Pivot::new(Setup::of(3, 3), 0, impatient).without_boot())
            .contains(INVARIANTS_HOLD)
    );
}
