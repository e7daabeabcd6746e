//! Clusters without boot etcd.

use etcd_operator_model::Setup;
use etcd_operator_simulation::{After, Case, Who, simulate};

use super::{crashes, failure, power_cuts, run_all, undisturbed};

/// A standalone cluster.
fn standalone(nodes: usize, size: u32, after: After) -> Case {
    Case { standalone: true, after, ..Case::of(Setup::of(nodes, size)) }
}

#[test]
fn a_standalone_cluster_is_bootstrapped_once_and_archived_when_deleted() {
    for size in [1, 3] {
        let outcome = undisturbed(&standalone(3, size, After::Deleted));
        let calls = &outcome.calls[&Who::Controller(0)];
        assert!(
            calls.iter().all(|call| !call.starts_with("Member") || call.starts_with("MemberList")),
            "{calls:?}"
        );
    }
}

#[test]
#[ignore = "soak"]
fn a_standalone_cluster_is_bootstrapped_once_despite_crashes() {
    for after in [After::Nothing, After::Scale(1), After::Wipe(1), After::Deleted] {
        let base = standalone(3, 3, after);
        let reference = simulate(&base);
        assert_eq!(failure(&reference), None, "{after:?}: {}", reference.log);
        let mut cases = crashes(&reference, Who::Controller(0), &base);
        cases.extend(crashes(&reference, Who::Agent(0), &base));
        cases.extend(power_cuts(&reference, Who::Controller(0), &base));
        run_all(&format!("without boot, {after:?}"), cases);
        let outcome = simulate(&Case { two_controllers: true, ..base });
        assert_eq!(failure(&outcome), None, "{after:?}: {}", outcome.log);
    }
}
