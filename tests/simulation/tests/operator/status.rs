//! What the status says while members are down.

use etcd_operator_model::Setup;
use etcd_operator_simulation::{After, Case, Outcome, simulate};
use serde_json::Value;

use super::failure;

fn outcome(nodes: usize, after: After) -> Outcome {
    let outcome = simulate(&Case { after, ..Case::of(Setup::of(nodes, 3)) });
    assert_eq!(failure(&outcome), None, "{}", outcome.log);
    outcome
}

fn items<'a>(status: &'a Value, list: &str) -> impl Iterator<Item = &'a Value> {
    status[list].as_array().into_iter().flatten()
}

fn is_degraded(status: &Value) -> bool {
    items(status, "conditions").any(|it| it["type"] == "Degraded" && it["status"] == "True")
}

fn is_restarting(status: &Value) -> bool {
    items(status, "memberStates").any(|member| member["restartDeadline"].is_string())
}

/// The statuses whose deadline leads to this.
fn with_deadline<'a>(outcome: &'a Outcome, next: &str) -> Vec<&'a Value> {
    let has_it = |status: &&Value| {
        status["deadline"]["next"].as_str().is_some_and(|text| text.contains(next))
    };
    outcome.statuses.iter().filter(has_it).collect()
}

fn without_fault(after: After) -> Outcome {
    let outcome = outcome(3, after);
    assert_eq!(outcome.statuses.iter().find(|it| is_degraded(it)), None);
    assert!(outcome.statuses.iter().any(is_restarting));
    outcome
}

#[test]
#[ignore = "long"]
fn a_restart_for_new_settings_is_no_fault() {
    without_fault(After::Settings);
}

#[test]
#[ignore = "soak"]
fn an_upgrade_is_no_fault_and_shows_how_long_each_member_must_stay_healthy() {
    assert!(!with_deadline(&without_fault(After::Version), "stays healthy").is_empty());
}

#[test]
#[ignore = "soak"]
fn a_restart_becomes_a_fault_when_it_is_overdue() {
    let outcome = outcome(3, After::BadVersion);
    assert!(!with_deadline(&outcome, "overdue").is_empty());
    let restart = outcome.statuses.iter().position(is_restarting).expect("a restart");
    let fault = outcome.statuses.iter().position(is_degraded).expect("a fault");
    assert!(restart < fault);
    assert!(!is_restarting(&outcome.statuses[fault]), "{}", outcome.statuses[fault]);
}

#[test]
#[ignore = "soak"]
fn a_lost_node_is_a_fault_and_its_deadline_is_written_once() {
    let outcome = outcome(4, After::Gone(1));
    assert!(!outcome.statuses.iter().any(is_restarting));
    let waiting = with_deadline(&outcome, "replacing the member on cp2");
    let [status] = waiting.as_slice() else { panic!("{waiting:?}") };
    assert!(is_degraded(status), "{status}");
    assert!(status["message"].to_string().contains("`kubectl delete node cp2`"), "{status}");
}
