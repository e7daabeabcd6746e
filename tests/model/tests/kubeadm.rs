//! Every interleaving of an adoption and a release with power cuts and kubeadm's commands.

use etcd_operator_model::kubeadm::Adoption;
use etcd_operator_plan::{AdoptionState, Goal, Observed, Plan, plan};
use stateright::{Checker as _, Model as _};

fn check(goal: Goal, nodes: usize, faults: u8) {
    let checked = Adoption { nodes, goal, faults, planner: plan }.checker().spawn_bfs().join();
    println!("{} states", checked.unique_state_count());
    checked.assert_properties();
}

#[test]
fn one_node_survives_any_three_faults() {
    check(Goal::Adopt, 1, 3);
}

#[test]
#[ignore = "long"]
fn three_nodes_survive_any_two_faults() {
    check(Goal::Adopt, 3, 2);
}

#[test]
fn a_check_of_three_nodes_survives_any_fault() {
    check(Goal::Check, 3, 1);
}

#[test]
fn a_planner_that_forgets_a_failed_takeover_is_caught() {
    fn forgetful(observed: &Observed) -> Plan {
        let mut observed = observed.clone();
        let nodes = observed.kubeadm.iter_mut().flat_map(|kubeadm| &mut kubeadm.nodes);
        nodes.for_each(|node| node.failure = None);
        plan(&observed)
    }
    let model = Adoption { nodes: 1, goal: Goal::Adopt, faults: 1, planner: forgetful };
    model.checker().spawn_bfs().join().assert_any_discovery("only the administrator retries");
}

#[test]
fn a_planner_that_does_not_wait_for_a_release_is_caught() {
    fn impatient(observed: &Observed) -> Plan {
        let mut observed = observed.clone();
        let nodes = observed.kubeadm.iter_mut().flat_map(|kubeadm| &mut kubeadm.nodes);
        for node in nodes.filter(|node| node.state == AdoptionState::Releasing) {
            node.state = AdoptionState::Kubeadm { missing: None };
        }
        plan(&observed)
    }
    let checked = Adoption { nodes: 3, goal: Goal::Adopt, faults: 0, planner: impatient }
        .checker()
        .spawn_bfs()
        .join();
    checked.assert_any_discovery("at most one member is down by our act");
}
