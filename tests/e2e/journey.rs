//! The operator's main job from end to end, on the cluster that the README's commands build: from
//! the package, with default settings, and with the default backup on throughout.

use etcd_operator_bed::layout::Node;

use crate::kubeadm_pivot::page::{Admin, LIMIT};
use crate::support::backups::{restore_to_marker, until_nodes_record_changes};
use crate::support::objects::{kubectl, wait_ready};
use crate::support::space;

#[test]
#[ignore = "needs a test bed"]
fn the_readmes_cluster_scales_heals_and_keeps_its_history() {
    scale_heal_and_keep_history(Admin::with_blank_nodes("", 3));
}

#[test]
#[ignore = "needs a test bed, etcd 3.7 and Kubernetes 1.38; core soak"]
fn the_newest_kubernetes_does_the_same_on_etcd_3_7() {
    scale_heal_and_keep_history(Admin::with_blank_nodes("1.38", 3));
}

fn scale_heal_and_keep_history(admin: Admin) {
    let (fixture, nodes) = (&admin.fixture, admin.fixture.bed.options().all());
    grow_to_three_members(&admin, &nodes[0]);
    delete_precious_object(&admin);

    admin.until_controllers_are_spread();
    admin.lose(&nodes[0]);
    admin.bring_back(&nodes[0]);
    wipe(&admin, &nodes[1]);
    fixture.power_cut_and_back();
    fixture.until_api_servers_are_ready();

    admin.unnoticed("scaling to 1", &nodes, || fixture.scale(1, LIMIT));
    undelete_precious_object(&admin, &nodes[0]);
    admin.status_without_warning(&nodes[0]);
    assert_size_is_chosen(&admin, 1);
    restore_to_marker(fixture, 1, |script| drop(admin.run_with_kubectl(&nodes[0], script)));
    assert_size_is_chosen(&admin, 1);
}

fn grow_to_three_members(admin: &Admin, first: &Node) {
    let join_commands = admin.create_first_node(first);
    admin.status_without_warning(first);
    assert_eq!(admin.fixture.members(), ["cp1-1"]);
    admin.join_others(&join_commands);
    assert_eq!(admin.fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);
}

/// Nodes are free, so only the user's scaling keeps the size from growing again.
fn assert_size_is_chosen(admin: &Admin, size: usize) {
    let cluster = admin.fixture.cluster();
    assert_eq!(cluster["spec"]["size"], size);
    let annotations = &cluster["metadata"]["annotations"];
    assert!(annotations["etcd.database.coreos.com/grows-from"].is_null(), "{annotations}");
    assert_eq!(admin.fixture.members().len(), size);
}

/// After the compaction, only the backup has the object.
fn delete_precious_object(admin: &Admin) {
    let fixture = &admin.fixture;
    kubectl(fixture, &["create", "configmap", "precious", "--from-literal=answer=42"]);
    kubectl(fixture, &["delete", "configmap", "precious"]);
    let deleted = space::revision(fixture);
    until_nodes_record_changes(fixture, 2);
    space::compact(fixture, deleted + 1);
}

fn undelete_precious_object(admin: &Admin, on: &Node) {
    admin.run_with_kubectl(on, "kubectl etcd undelete configmap/precious --yes");
    let answer = ["get", "configmap", "precious", "--output=jsonpath={.data.answer}"];
    assert_eq!(kubectl(&admin.fixture, &answer), "42");
}

/// The operator replaces the member on the same node.
fn wipe(admin: &Admin, victim: &Node) {
    let fixture = &admin.fixture;
    let mut survivors = fixture.bed.options().all();
    survivors.retain(|node| node != victim);
    let wiped_member = format!("{}-1", victim.name);
    admin.unnoticed("a wiped member", &survivors, || {
        fixture.bed.wipe(victim).unwrap();
        fixture.bed.start(std::slice::from_ref(victim)).unwrap();
        fixture.until("the member is replaced", LIMIT, || {
            let members = fixture.members();
            let has_successor = members.iter().any(|name| name.starts_with(&victim.name));
            members.len() == 3 && has_successor && !members.contains(&wiped_member)
        });
        wait_ready(fixture, "kube-etcd", 3, LIMIT);
    });
    let members = fixture.members();
    assert!(survivors.iter().all(|node| members.contains(&format!("{}-1", node.name))));
    fixture.until_api_servers_are_ready();
}
