use super::*;
use crate::tests::{NOW, name, secs};

/// The leader on cp1, and a standby on each of these nodes.
fn standbys_on(nodes: &[Option<usize>]) -> Replicas {
    let standby = |node: &Option<usize>| Standby {
        pod: "standby".into(),
        node: node.map(name),
        has_leaders_template: true,
    };
    Replicas { leader_node: name(1), standbys: nodes.iter().map(standby).collect() }
}

/// Looks at the replicas every 5 s from `start` to `end`, and returns when it has evicted.
fn evictions(
    attempts: &mut Attempts,
    replicas: &Replicas,
    free_nodes: &[NodeName],
    (start, end): (u64, u64),
) -> Vec<u64> {
    let mut times = Vec::new();
    for second in (start..=end).step_by(5) {
        let now = NOW + secs(second);
        attempts.observe(replicas, now);
        if replicas.misplaced().is_some() && attempts.allow_eviction(free_nodes, now) {
            attempts.record_request(now);
            attempts.record_eviction(free_nodes);
            times.push(second);
        }
    }
    times
}

#[test]
fn a_standby_is_misplaced_only_if_all_replicas_share_a_node() {
    for (nodes, is_misplaced) in [
        (&[][..], false),
        (&[Some(1)], true),
        (&[Some(1), Some(1)], true),
        (&[Some(2)], false),
        (&[Some(1), Some(2)], false),
        (&[None], false),
    ] {
        assert_eq!(standbys_on(nodes).misplaced().is_some(), is_misplaced, "{nodes:?}");
    }
}

#[test]
fn a_rollout_is_left_alone() {
    let mut replicas = standbys_on(&[Some(1)]);
    replicas.standbys[0].has_leaders_template = false;
    assert!(replicas.misplaced().is_none());
}

#[test]
fn a_standby_that_keeps_returning_is_evicted_three_times_for_each_new_node() {
    let (mut attempts, together) = (Attempts::default(), standbys_on(&[Some(1)]));
    assert!(evictions(&mut attempts, &together, &[], (0, 95)).is_empty());
    assert_eq!(evictions(&mut attempts, &together, &[name(2)], (100, 9_995)), [100, 130, 160]);
    let both = [name(2), name(3)];
    assert_eq!(evictions(&mut attempts, &together, &both, (10_000, 20_000)).len(), 3);
}

#[test]
fn the_attempts_are_forgotten_only_once_the_replicas_have_stayed_apart() {
    let (together, apart, free) = (standbys_on(&[Some(1)]), standbys_on(&[Some(2)]), [name(2)]);
    let mut attempts = Attempts::default();
    evictions(&mut attempts, &together, &free, (0, 100));
    evictions(&mut attempts, &apart, &free, (105, 700));
    assert!(evictions(&mut attempts, &together, &free, (705, 800)).is_empty());
    evictions(&mut attempts, &apart, &free, (805, 1_405));
    assert_eq!(evictions(&mut attempts, &together, &free, (1_410, 1_410)), [1_410]);
}
