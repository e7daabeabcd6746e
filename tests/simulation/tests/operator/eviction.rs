//! Learners that are slow, or make no progress.

use std::collections::BTreeSet;

use etcd_operator_model::{Ms, Setup};
use etcd_operator_simulation::{Case, Outcome, Who};

use super::{crashes, run_all, undisturbed};

/// The Events about evictions.
fn evictions(outcome: &Outcome) -> Vec<&String> {
    outcome.events.iter().filter(|e| e.starts_with("EvictLearner")).collect()
}

fn has_blamed_a_firewall(outcome: &Outcome) -> bool {
    outcome.statuses.iter().any(|status| status["message"].to_string().contains("TCP ports"))
}

#[test]
#[ignore = "long"]
fn a_learner_on_a_dead_link_is_evicted_for_another_node() {
    let outcome = undisturbed(&Case { slow: Some((1, 0, Ms::MAX)), ..Case::of(Setup::of(4, 3)) });
    assert_eq!(outcome.members, ["cp1-1", "cp3-1", "cp4-1"], "{}", outcome.log);
    assert!(
        matches!(evictions(&outcome)[..], [e] if e.contains("cp2") && e.contains("port 2380")),
        "{:?}",
        outcome.events
    );
    assert!(has_blamed_a_firewall(&outcome));
    assert!((120_000..300_000).contains(&outcome.at), "{} ms", outcome.at);
}

#[test]
#[ignore = "soak"]
fn a_learner_on_the_only_node_that_is_left_is_tried_there_again_under_a_new_name() {
    for size in [1, 3] {
        let nodes = size as usize;
        let node = nodes.min(2) - 1;
        let outcome = undisturbed(&Case {
            slow: Some((node, 0, 165_000)),
            ..Case::of(Setup::of(nodes, size))
        });
        let wanted: &[&str] = if size == 1 { &["cp1-2"] } else { &["cp1-1", "cp2-2", "cp3-1"] };
        let members: BTreeSet<&str> = outcome.members.iter().map(String::as_str).collect();
        assert_eq!(members, wanted.iter().copied().collect(), "{}", outcome.log);
        assert_eq!(evictions(&outcome).len(), 1, "{:?}", outcome.events);
        assert!(
            !outcome.log.contains("\"evicted\""),
            "the eviction is forgotten once it votes: {}",
            outcome.log
        );
    }
}

#[test]
#[ignore = "soak"]
fn a_learner_whose_data_grows_is_waited_for_however_long_it_takes() {
    // Of 120 entries a second, 20 are new. So the 20,000 take 200 s, in which its etcd does not
    // respond.
    let outcome = undisturbed(&Case { slow: Some((1, 120, Ms::MAX)), ..Case::of(Setup::of(4, 3)) });
    assert_eq!(outcome.members, ["cp1-1", "cp2-1", "cp3-1"], "{}", outcome.log);
    assert!(!has_blamed_a_firewall(&outcome));
    assert!(
        evictions(&outcome).is_empty() && outcome.at > 200_000,
        "{} ms: {:?}",
        outcome.at,
        outcome.events
    );
}

#[test]
#[ignore = "soak"]
fn the_controller_dies_in_each_call_around_an_eviction() {
    let base = Case { slow: Some((1, 0, Ms::MAX)), ..Case::of(Setup::of(4, 3)) };
    let reference = undisturbed(&base);
    let calls = &reference.calls[&Who::Controller(0)];
    let first = calls.iter().position(|c| c == "MemberRemove").expect("an eviction");
    let around = first.saturating_sub(3)..first + 12;
    let cases = crashes(&reference, Who::Controller(0), &base)
        .into_iter()
        .filter(|t| around.contains(&t.call))
        .collect();
    run_all("eviction", cases);
}
