//! Every interleaving of an adoption and a release with power cuts and kubeadm's commands.

use etcd_operator_model::kubeadm::Adoption;
use etcd_operator_plan::{Custody, Observed, Plan, plan};
use stateright::{Checker as _, Model as _};

fn check(nodes: usize, faults: u8) {
    let checked = Adoption { nodes, faults, planner: plan }.checker().spawn_bfs().join();
    println!("{} states", checked.unique_state_count());
    checked.assert_properties();
}

#[test]
fn one_node_survives_any_three_faults() {
    check(1, 3);
}

#[test]
fn three_nodes_survive_any_two_faults() {
    check(3, 2);
}

#[test]
fn a_planner_that_does_not_wait_for_a_release_is_caught() {
    fn impatient(observed: &Observed) -> Plan {
        let mut observed = observed.clone();
        let nodes = observed.kubeadm.iter_mut().flat_map(|kubeadm| &mut kubeadm.nodes);
        for node in nodes.filter(|node| node.custody == Custody::Releasing) {
            node.custody = Custody::Kubeadm { missing: None };
        }
        plan(&observed)
    }
    let checked = Adoption { nodes: 3, faults: 0, planner: impatient }.checker().spawn_bfs().join();
    checked.assert_any_discovery("at most one member is down by our act");
}
