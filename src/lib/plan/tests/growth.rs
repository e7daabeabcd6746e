//! A size that follows the control plane.

use super::*;
use crate::membership::growth::larger_size;

/// A cluster of `size` members, and `nodes` nodes that each have a serving API server.
fn control_plane(size: u32, nodes: usize) -> Observed {
    let mut o = after_the_pivot(size);
    o.nodes.truncate(nodes);
    // The agent of a node without a seat is sent no nonce that it could echo.
    o.nodes.iter_mut().skip(size as usize).for_each(|node| node.agent = AgentView::Silent);
    let api_server = |n| ApiServer { node: name(n), lists: vec![id(1)], is_relayed: true };
    o.api_servers = (1..=nodes).map(api_server).collect();
    o
}

#[test]
fn the_size_grows_with_each_node_up_to_three_and_never_falls() {
    for (size, nodes, expected) in [
        (1, 1, None),
        (1, 2, Some(2)),
        (1, 3, Some(3)),
        (2, 3, Some(3)),
        (1, 5, Some(3)),
        (3, 5, None),
        (3, 2, None),
        (2, 1, None),
    ] {
        assert_eq!(larger_size(&control_plane(size, nodes), &[]), expected, "{size} of {nodes}");
    }
}

#[test]
fn a_node_that_is_down_or_leaving_does_not_count() {
    let changes: [fn(&mut Observed); 5] = [
        |o| o.nodes[1].readiness = Readiness::NotReady,
        |o| o.nodes[1].cordoned = true,
        |o| o.api_servers[1].lists = vec![id(9)],
        |o| o.api_servers[1].lists.clear(),
        |o| o.api_servers.truncate(1),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut o = control_plane(1, 2);
        change(&mut o);
        assert_eq!(larger_size(&o, &[]), None, "change {number}");
    }
}

#[test]
fn a_labeled_worker_a_node_without_a_network_add_on_and_a_cordoned_member_count() {
    let mut o = control_plane(1, 3);
    o.api_servers.pop();
    o.nodes[0].cordoned = true;
    o.nodes[1].readiness = Readiness::NoNetworkYet;
    assert_eq!(larger_size(&o, &[]), Some(2));
    assert_eq!(larger_size(&o, &[name(3)]), Some(3));
}

#[test]
fn a_node_with_a_wrong_address_counts_so_that_the_cause_is_reported() {
    let mut o = control_plane(1, 2);
    o.nodes[1].obstacle = Some(crate::Obstacle::NoAddress);
    assert_eq!(larger_size(&o, &[]), Some(2));
    o.spec.size = 2;
    holds(&o, HoldReason::NotEnoughNodes, "cp2");
}

#[test]
fn the_size_stays_during_a_pivot_and_a_restore() {
    let mut restoring = control_plane(1, 3);
    let pivoting = Observed { api_servers: restoring.api_servers.clone(), ..ready(1) };
    assert_eq!(larger_size(&pivoting, &[]), None);
    restoring.spec.keeps = Some(name(1));
    assert_eq!(larger_size(&restoring, &[]), None);
}
