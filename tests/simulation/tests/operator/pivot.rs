//! The pivot, with a crash at each call.

use std::sync::OnceLock;

use etcd_operator_model::{BootHost, Setup};
use etcd_operator_simulation::{BootIs, CLUSTER, Case, Fault, Outcome, When, Who, simulate};

use super::{crashes, power_cuts, run_all, undisturbed};

/// The pivots to 1 and to 3, undisturbed.
fn pivots() -> &'static [(u32, Case, Outcome)] {
    static PIVOTS: OnceLock<Vec<(u32, Case, Outcome)>> = OnceLock::new();
    PIVOTS.get_or_init(|| {
        let played = |size| {
            let base = Case::of(Setup::of(3, size));
            let reference = undisturbed(&base);
            let writes = reference.calls[&Who::Controller(0)]
                .iter()
                .filter(|c| c.starts_with("PUT etcdclusters"))
                .count();
            println!("to {size}: the controller writes the EtcdCluster's status {writes} times");
            (size, base, reference)
        };
        [1, 3].map(played).into()
    })
}

#[test]
#[ignore = "long"]
fn the_controller_dies_in_each_of_its_calls() {
    for (size, base, reference) in pivots() {
        run_all(&format!("controller, to {size}"), crashes(reference, Who::Controller(0), base));
    }
}

#[test]
#[ignore = "long"]
fn a_controller_that_is_deleted_during_a_step_leaves_no_intent() {
    let (_, base, reference) = pivots().last().unwrap();
    let calls = &reference.calls[&Who::Controller(0)];
    let during = |step| Case {
        call: calls.iter().position(|call| call == step).expect(step),
        fault: Fault::Process(When::Terminated),
        ..base.clone()
    };
    run_all("SIGTERM", ["MemberAdd", "MemberRemove"].map(during).into());
}

#[test]
#[ignore = "long"]
fn the_agent_of_boots_node_dies_in_each_of_its_calls() {
    for (size, base, reference) in pivots() {
        run_all(&format!("boot's agent, to {size}"), crashes(reference, Who::Agent(0), base));
    }
}

#[test]
#[ignore = "long"]
fn all_nodes_lose_power_at_each_call() {
    for (size, base, reference) in pivots() {
        let mut cases = power_cuts(reference, Who::Controller(0), base);
        cases.extend(power_cuts(reference, Who::Agent(0), base));
        run_all(&format!("power, to {size}"), cases);
    }
}

#[test]
#[ignore = "long"]
fn two_controllers_lead_and_one_dies() {
    let base = Case { two_controllers: true, ..Case::of(Setup::of(3, 3)) };
    let reference = undisturbed(&base);
    run_all("two controllers", crashes(&reference, Who::Controller(0), &base));
}

#[test]
#[ignore = "soak"]
fn a_boot_etcd_that_is_a_plain_process_is_stopped_by_its_command_despite_crashes() {
    for (size, boot) in [(1, BootHost::Node(0)), (3, BootHost::Node(0)), (3, BootHost::Elsewhere)] {
        let base =
            Case { boot_is: BootIs::Process, ..Case::of(Setup { boot, ..Setup::of(3, size) }) };
        let reference = undisturbed(&base);
        let calls: Vec<&String> =
            reference.calls[&Who::Installer].iter().filter(|call| !call.starts_with('?')).collect();
        let patch = format!("PATCH etcdclusters/{}", CLUSTER);
        assert_eq!(calls, ["drain", &patch, "kill", &patch], "{}", reference.log);
        assert!(!reference.log.contains("started again"), "{}", reference.log);
        // If boot etcd's clients cannot be counted, the pivot is the same but takes minutes of
        // simulated time.
        if boot != BootHost::Elsewhere {
            run_all(
                &format!("the pivot command, to {size}"),
                crashes(&reference, Who::Installer, &base),
            );
            run_all(
                &format!("the controller of a boot by command, to {size}"),
                crashes(&reference, Who::Controller(0), &base),
            );
        }
    }
}

#[test]
#[ignore = "soak"]
fn a_boot_command_that_is_never_run_causes_a_hold_with_a_remedy() {
    for size in [1, 3] {
        let outcome =
            simulate(&Case { boot_is: BootIs::UnattendedProcess, ..Case::of(Setup::of(3, size)) });
        assert!(
            !outcome.complete && outcome.violations.is_empty(),
            "{:?}\n{}",
            outcome.violations,
            outcome.log
        );
        assert!(
            outcome.log.contains("BootCommandMissing") && outcome.log.contains("--boot-command"),
            "{}",
            outcome.log
        );
        assert_eq!(outcome.failed_writes, 0, "{}", outcome.log);
        // The drain is requested once, and not retried forever.
        let calls = &outcome.calls[&Who::Controller(0)];
        let writes = calls.iter().filter(|call| call.starts_with("PUT etcdclusters")).count();
        assert!(writes < 100, "{writes} writes of the status: {}", outcome.log);
        assert_eq!(
            calls.iter().filter(|call| *call == "MemberRemove").count(),
            usize::from(size == 1),
            "{}",
            outcome.log
        );
    }
}

#[test]
#[ignore = "soak"]
fn a_boot_that_advertises_a_name_is_held_and_nothing_is_joined_to_it() {
    let outcome = simulate(&Case {
        boot_peer_url: Some("https://boot.example:12380"),
        ..Case::of(Setup::of(3, 3))
    });
    assert!(!outcome.complete);
    let words =
        "boot etcd's peer URL is https://boot.example:12380; it must be https://<IP>:<port>";
    assert!(
        outcome.log.contains(words) && outcome.log.contains("etcdctl member update"),
        "{}",
        outcome.log
    );
    assert!(
        outcome.calls.values().flatten().all(|call| !call.starts_with("Member")),
        "{:?}",
        outcome.calls
    );
}
