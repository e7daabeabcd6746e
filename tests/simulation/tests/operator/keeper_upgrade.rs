//! The upgrade of the keepers after that of the operator.

use std::sync::OnceLock;

use etcd_operator_model::Setup;
use etcd_operator_simulation::{After, Case, Outcome, Who};

use super::{at_once, crashes, power_cuts, run_all, undisturbed};

/// The operator is upgraded after a pivot to 3.
fn upgrade() -> &'static (Case, Outcome) {
    static UPGRADE: OnceLock<(Case, Outcome)> = OnceLock::new();
    UPGRADE.get_or_init(|| {
        let base = Case { after: After::Upgrade, ..Case::of(Setup::of(3, 3)) };
        let reference = undisturbed(&base);
        (base, reference)
    })
}

#[test]
fn keepers_are_upgraded_one_at_a_time_and_no_etcd_restarts() {
    let (_, outcome) = upgrade();
    assert_eq!(outcome.etcd_restarts, 0, "{}", outcome.log);
    let periods: Vec<&Vec<usize>> =
        outcome.keeper_upgrades.iter().filter(|nodes| !nodes.is_empty()).collect();
    assert_eq!(periods, [&vec![0], &vec![1], &vec![2]], "{}", outcome.log);
}

#[test]
#[ignore = "soak"]
fn keepers_are_upgraded_one_at_a_time_despite_crashes() {
    let (base, reference) = upgrade();
    let mut cases = crashes(reference, Who::Controller(0), base);
    cases.extend(crashes(reference, Who::Agent(1), base));
    cases.extend(power_cuts(reference, Who::Controller(0), base));
    run_all("upgrade, to 3", cases);
}

#[test]
#[ignore = "long"]
fn two_controllers_upgrade_one_keeper_at_a_time() {
    let outcome = undisturbed(&Case {
        after: After::Upgrade,
        two_controllers: true,
        ..Case::of(Setup::of(3, 3))
    });
    assert_eq!((outcome.etcd_restarts, at_once(&outcome)), (0, 1), "{:?}", outcome.keeper_upgrades);
}
