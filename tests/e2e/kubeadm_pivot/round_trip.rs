//! The README's cluster outlives its first node and its first CA, returns to stock kubeadm, and is
//! adopted. The CAs' keys stay on the control-plane nodes all the time.

use etcd_operator_bed::layout::Node;

use super::page::{Admin, IMAGE, LIMIT, join_command};
use super::{ca_key, leftovers, release, replaced, rotation};
use crate::support::backups::create_marker;
use crate::support::objects::wait_ready;

#[test]
#[ignore = "needs a test bed; core soak"]
fn a_cluster_gets_a_new_node_and_a_new_ca_and_returns_to_stock_kubeadm() {
    let admin = Admin::with_blank_nodes("", 5);
    let (fixture, machines) = (&admin.fixture, admin.fixture.bed.options().all());
    let (first_nodes, nodes) = (&machines[..3], &machines[1..4]);
    let commands = admin.create_first_node(&machines[0]);
    admin.unnoticed("the joins", &machines[..1], || {
        first_nodes[1..].iter().for_each(|node| admin.join(node, &commands));
        wait_ready(fixture, "kube-etcd", 3, LIMIT);
    });
    create_marker(fixture, "before");
    let old_key = ca_key::until_nodes_have_key(&admin, first_nodes);

    replaced::replace(&admin, &machines[0], &machines[1..3], &machines[3]);
    leftovers::assert_no_key_for_etcd(&admin, &machines[0]);
    assert_eq!(ca_key::until_nodes_have_key(&admin, nodes), old_key);
    ca_key::assert_in_no_secret_or_backup(&admin, nodes, std::slice::from_ref(&old_key));
    ca_key::assert_new_controllers_end_an_alarm(&admin, nodes);
    admin.status_without_warning(&nodes[0]);

    rotation::rotate_ca(&admin, nodes);
    let new_key = ca_key::until_nodes_have_key(&admin, nodes);
    assert_ne!(new_key, old_key);
    ca_key::assert_in_no_secret_or_backup(&admin, nodes, &[old_key, new_key]);

    release::release(&admin, nodes);
    admin.unnoticed("the stock join", nodes, || join_with_kubeadm(&admin, &nodes[0], &machines[4]));
    assert_eq!(fixture.members().len(), 4);

    admin.unnoticed("the adoption", &machines[1..], || {
        admin.run_with_kubectl(&nodes[0], &format!("etcd-operator adopt --image {IMAGE}"));
        fixture.until_adopted(4, LIMIT);
    });
    fixture.assert_has_marker("before");
}

fn join_with_kubeadm(admin: &Admin, existing: &Node, new: &Node) {
    let printed = admin.run(
        existing,
        "key=$(kubeadm init phase upload-certs --upload-certs | tail -n 1)
         kubeadm token create --print-join-command --certificate-key \"$key\"",
    );
    admin.run(new, &admin.join_line(&join_command(&printed)));
    admin.until_api_server_is_ready(new);
}
