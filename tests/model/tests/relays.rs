//! Each check of the relays, in a history that needs it: the real planner waits until the fault is
//! repaired, and one without that check is caught.

use etcd_operator_model::final_state::check_final_state;
use etcd_operator_model::relays::{Endpoints, RelayFault};
use etcd_operator_model::{
    BootHost, Clients, Edit, Event, Fault, FinalState, Interrupt, Planner, Run, Setup, Violation,
    Visibility,
};
use etcd_operator_plan::{ClientCounts, Observed, Plan, plan};

const PASSES: usize = 6_000;
/// The node of the second API server. It gets no member, so its relay depends on the network.
const LAST: usize = 3;
const STRANDED: Violation = Violation::ApiServerStranded { node: LAST };
const STRANDED_AT_COLD_START: Violation = Violation::ApiServerStrandedAtColdStart { node: LAST };
/// More seconds than any wait for gRPC's backoff.
const PAST_THE_BACKOFF: u64 = 200;

fn reconcile_for(run: &mut Run, seconds: u64) {
    for _ in 0..seconds * 5 {
        run.pass(0, &Visibility::default(), Interrupt::None);
        run.advance(200);
    }
}

fn inject(run: &mut Run, fault: RelayFault) {
    run.happen(&Event::Fault(Fault::Relay(LAST, fault)));
}

/// Blocks the relay's connections, and lets its agent report that.
fn block(run: &mut Run, endpoints: Endpoints) {
    run.world.relay_mut(LAST).expect("a relay").blocked = endpoints;
    run.advance(1_000);
}

/// After `history`, the first planner breaks nothing and the second causes `violation`.
fn compare(
    setup: &Setup,
    [right, wrong]: [Planner; 2],
    violation: &Violation,
    history: impl Fn(&mut Run),
) {
    let play = |planner| {
        let mut run = Run::new(setup, planner);
        history(&mut run);
        reconcile_for(&mut run, PAST_THE_BACKOFF);
        run
    };
    let trace = play(wrong).world.trace;
    assert!(trace.violations.contains(violation), "not caught: {trace:?}");

    let mut run = play(right);
    run.heal();
    let rest = run.settle(PASSES);
    assert_eq!(run.world.trace.violations, [], "{:?}", run.world.trace.log);
    assert_eq!(check_final_state(&run.world, &rest), Ok(()));
}

/// Does not look at the members that the relays report.
pub(crate) fn without_reports(o: &Observed) -> Plan {
    plan(&Observed { api_servers: Vec::new(), ..o.clone() })
}

/// Passes over a relay that reports no member.
fn without_empty_reports(o: &Observed) -> Plan {
    let mut o = o.clone();
    o.api_servers.retain(|server| !server.lists.is_empty());
    plan(&o)
}

/// Looks neither at the reports nor at the connections.
fn without_reports_and_counts(o: &Observed) -> Plan {
    let mut o = o.clone();
    if let ClientCounts::Known { remotes, .. } = &mut o.clients {
        remotes.clear();
    }
    without_reports(&o)
}

/// Skips the waits for gRPC's backoff as soon as one API server has a relay.
fn with_one_relay_for_all(o: &Observed) -> Plan {
    plan(&Observed { all_relayed: o.api_servers.iter().any(|it| it.is_relayed), ..o.clone() })
}

#[test]
fn the_backoff_is_skipped_only_if_all_api_servers_have_relays() {
    for clients in Clients::ALL {
        let mut run = Run::new(&Setup { clients, refused_before: 12, ..Setup::of(3, 3) }, plan);
        reconcile_for(&mut run, 30);
        assert_eq!(run.world.boot_listed(), clients != Clients::Relayed, "{clients:?}");
    }
}

#[test]
fn skipping_the_backoff_beside_an_api_server_without_a_relay_fails_writes() {
    let mixed = Setup { clients: Clients::Mixed, refused_before: 12, ..Setup::of(3, 3) };
    for (planner, is_wrong) in [(plan as Planner, false), (with_one_relay_for_all, true)] {
        let mut run = Run::new(&Setup { boot: BootHost::Elsewhere, ..mixed }, planner);
        assert_eq!(run.settle(PASSES), FinalState::Done);
        assert_eq!(!run.world.trace.failed.is_empty(), is_wrong);
    }
}

#[test]
fn boot_etcd_stays_until_each_relay_has_a_new_member_on_its_disk() {
    for size in [1, 3] {
        compare(&Setup::of(4, size), [plan, without_reports], &STRANDED_AT_COLD_START, |run| {
            inject(run, RelayFault::DiskFull);
        });
    }
}

#[test]
fn boot_etcd_stays_while_a_stale_report_names_no_new_member() {
    compare(&Setup::of(4, 3), [plan, without_reports], &STRANDED_AT_COLD_START, |run| {
        inject(run, RelayFault::DiskFull);
        reconcile_for(run, 1);
        run.happen(&Event::Fault(Fault::AgentDies(LAST)));
    });
}

#[test]
fn boot_etcd_stays_while_a_relay_without_a_report_is_connected_to_no_new_member() {
    compare(&Setup::of(4, 3), [without_reports, without_reports_and_counts], &STRANDED, |run| {
        inject(run, RelayFault::Firewall);
    });
}

#[test]
fn boot_etcd_stays_when_the_relay_that_is_waited_for_dies() {
    compare(&Setup::of(4, 3), [plan, without_empty_reports], &STRANDED_AT_COLD_START, |run| {
        inject(run, RelayFault::Firewall);
        reconcile_for(run, PAST_THE_BACKOFF);
        inject(run, RelayFault::Dies);
    });
}

#[test]
fn boot_etcd_stays_while_it_is_down_and_the_only_member_on_a_relays_disk() {
    compare(&Setup::of(4, 3), [plan, without_empty_reports], &STRANDED_AT_COLD_START, |run| {
        inject(run, RelayFault::DiskFull);
        reconcile_for(run, PAST_THE_BACKOFF);
        for _ in 0..20 {
            run.happen(&Event::Fault(Fault::KillBoot));
            reconcile_for(run, 1);
        }
    });
}

#[test]
fn an_abort_waits_for_a_relay_that_does_not_reach_boot_etcd() {
    compare(&Setup::of(4, 3), [plan, without_reports], &STRANDED, |run| {
        run.happen(&Event::Edit(Edit::Hold));
        reconcile_for(run, 30);
        block(run, Endpoints::BOOT);
        run.happen(&Event::Edit(Edit::Abort));
    });
}

#[test]
fn the_only_member_that_a_relay_reaches_is_neither_removed_nor_restarted() {
    for edit in [Edit::Size(1), Edit::Settings(1), Edit::Pod(1)] {
        compare(&Setup::of(4, 3), [plan, without_reports], &STRANDED, |run| {
            assert_eq!(run.settle(PASSES), FinalState::Done);
            let world = &run.world;
            let follower = (0..LAST).find(|node| world.member_on(*node) != world.raft.leader);
            let others = (0..LAST).filter(|node| Some(*node) != follower);
            block(run, others.map(Endpoints::of_loopback).collect());
            run.happen(&Event::Edit(edit));
        });
    }
}

#[test]
fn a_node_that_was_down_during_the_pivot_finds_the_members_without_its_agent() {
    let mut run = Run::new(&Setup::of(4, 3), plan);
    reconcile_for(&mut run, 1);
    run.happen(&Event::Fault(Fault::AgentDies(LAST)));
    run.happen(&Event::Fault(Fault::PowerCut(LAST)));
    reconcile_for(&mut run, 30);
    assert!(!run.world.boot_listed(), "a node that is down blocks nothing");
    run.happen(&Event::Fault(Fault::PowerCutAll));
    run.advance(5_000);
    assert_eq!(check_final_state(&run.world, &FinalState::Done), Ok(()));
}
