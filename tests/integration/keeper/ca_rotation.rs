//! What a rotation of the CA expects of the keeper and of etcd.

use std::fs;

use etcd_operator_node::contract::{Restart, Unless};
use etcd_operator_test_etcd::pki::Ca;

use super::common::{Bed, Node};

/// Installs a CA file, and has the keeper restart etcd to load it.
fn load(node: &mut Node, bundle: &str, request: &str) {
    fs::write(node.paths.pki().join("ca.crt"), bundle).unwrap();
    let restart = Restart { id: request.to_owned(), unless: Unless::Never };
    node.change_order(|order| order.restart = Some(restart));
    node.wait_state("an etcd with the new CA file", |state| {
        etcd_operator_node::ca::loaded(state).is_some_and(|loaded| loaded == bundle)
    });
    node.wait_ready();
}

#[test]
#[ignore = "needs etcd; long"]
fn a_removed_ca_opens_etcd_only_until_the_keeper_restarts_it() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("cp1");
    let of_node = node.paths.pki();
    let of_client = bed.client_pki();
    let url = node.client();
    let new_ca = Ca::new();
    let of_new_client = bed.tmp.path().join("new-pki");
    new_ca.write(&of_new_client, &[]);
    let [old, new] =
        [&of_node, &of_new_client].map(|dir| fs::read_to_string(dir.join("ca.crt")).unwrap());
    let both = [old, new.clone()].concat();
    fs::write(of_client.join("ca.crt"), &both).unwrap();
    load(&mut node, &both, "add");
    // etcd may be ready before its client listener has read the CA file. An answer shows that it has.
    bed.etcdctl(&url, &["get", "by"]);

    // This also takes the old CA out of the file. etcd reloads only its own certificates.
    new_ca.write(&of_node, &["127.0.0.1".parse().unwrap()]);
    bed.etcdctl(&url, &["put", "by", "the old CA"]);

    load(&mut node, &new, "remove");
    new_ca.write(&of_client, &[]);
    assert_eq!(bed.etcdctl(&url, &["get", "by"])["count"], 1);
    // This comes last, because an etcd that does not serve yet would refuse any client.
    bed.ca.write(&of_client, &[]);
    fs::write(of_client.join("ca.crt"), &both).unwrap();
    assert!(bed.try_etcdctl(&url, &["get", "by"]).is_err(), "the old CA's client is admitted");
}
