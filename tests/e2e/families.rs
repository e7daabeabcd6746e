//! IPv6-only and dual-stack control planes.

use etcd_operator_bed::faults::{self, Process, Signal};
use etcd_operator_bed::layout::Node;
use etcd_operator_bed::{ApiServerEtcd, Family, Options, node};
use serde_json::{Value, json};

use crate::support::kubeadm::LIMIT;
use crate::support::objects::{NAMESPACE, get, kubectl, wait_ready};
use crate::support::on_node::OPERATOR;
use crate::support::standalone::{apply_standalone, enable_standalone};
use crate::support::workload::assert_unnoticed;
use crate::support::{Fixture, assert_clean, usage};

/// Requests per second. These scenarios are about addresses, and leave the load to others.
const RATE: u32 = 10;

#[test]
#[ignore = "needs a test bed; core soak"]
fn ipv6_only_pivots_scales_and_heals() {
    let fixture = before_pivot(Family::Ipv6, 3);
    let nodes = fixture.bed.options().all();
    // The installer spells boot etcd's address differently from boot etcd.
    let mut cluster = fixture.etcd_cluster(2);
    cluster["spec"]["selfHosted"]["bootMemberClientEndpoint"] =
        fixture.boot_endpoint().replace("fd00:83::", "FD00:0083:0::").into();

    let verdict = fixture.under_witness(
        Some(2),
        |witness| witness.rate = RATE,
        || {
            fixture.bed.apply(&cluster).unwrap();
            fixture.wait_for("PivotComplete", LIMIT);
            fixture.scale(3, LIMIT);
            replace_follower(&fixture, &nodes[1..]);
        },
    );
    assert_clean(&verdict);
    assert_primary_addresses(&fixture);

    let health = ["--cacert=ca.crt", "--cert=client.crt", "--key=client.key", "endpoint", "health"];
    let script = format!(
        "cd /{OPERATOR}/pki && etcdctl --endpoints='https://[::1]:2379' {}",
        health.join(" ")
    );
    node::exec(&nodes[0], &["sh", "-c", &script]).unwrap();
    assert!(usage::leader_metrics(&nodes).contains("etcd_operator_leading 1"));
    assert_service_reaches_standalone_cluster(&fixture, &nodes[1]);
}

#[test]
#[ignore = "needs a test bed; soak"]
fn ipv6_only_is_adopted_heals_and_is_released() {
    let fixture = Fixture::kubeadm_in(Family::Ipv6, 3);
    let nodes = fixture.bed.options().all();
    let (manifests, before) = (fixture.manifests(), fixture.untouched());

    assert_unnoticed("adopt", &fixture.under_workload(None, RATE, || drop(fixture.adopt(&[]))));
    assert_eq!(fixture.untouched(), before);
    assert_primary_addresses(&fixture);

    // Without a relay on [::1], the API server on this node would lose its etcd.
    let healing = fixture.under_workload(None, RATE, || {
        let follower = nodes.iter().find(|node| node.name != fixture.leader()).unwrap();
        std::fs::remove_dir_all(fixture.bed.layout.disk(follower, "var/lib/etcd/member")).unwrap();
        faults::signal(follower, Process::Etcd, Signal::Kill).unwrap();
        fixture.until("the member is replaced", LIMIT, || {
            fixture.members() == ["cp1", "cp2", "cp3"] && member_list(&fixture) != before.members
        });
        fixture.until_adopted(3, LIMIT);
    });
    assert_unnoticed("heal", &healing);

    assert_unnoticed("release", &fixture.under_workload(None, RATE, || fixture.release(&[])));
    assert_eq!(fixture.manifests(), manifests);
    fixture.until_api_servers_are_ready();
}

#[test]
#[ignore = "needs a test bed; soak"]
fn dual_stack_pivots_in_the_family_of_boot_etcd() {
    for family in [Family::Ipv6Ipv4, Family::Ipv4Ipv6] {
        let fixture = before_pivot(family, 2);
        assert_dual_stack(&fixture);
        assert_clean(&fixture.under_witness(
            Some(2),
            |witness| witness.rate = RATE,
            || fixture.pivot(2),
        ));
        assert_primary_addresses(&fixture);
    }
}

#[test]
#[ignore = "needs a test bed; soak"]
fn dual_stack_is_adopted_in_the_family_of_its_members() {
    let fixture = Fixture::kubeadm_in(Family::Ipv6Ipv4, 1);
    assert_dual_stack(&fixture);
    let before = fixture.untouched();
    assert_unnoticed("adopt", &fixture.under_workload(None, RATE, || drop(fixture.adopt(&[]))));
    assert_eq!(fixture.untouched(), before);
    assert_primary_addresses(&fixture);
}

fn before_pivot(family: Family, nodes: u8) -> Fixture {
    let api_server_etcd = ApiServerEtcd::Relay;
    Fixture::new(&Options { family, nodes, api_server_etcd, ..Options::default() })
}

/// The members of the list that the first node to answer has.
fn member_list(fixture: &Fixture) -> Value {
    let list =
        |node: &Node| fixture.bed.etcdctl(&node.url(2379), &["member", "list", "-w", "json"]).ok();
    let text = fixture.bed.options().all().iter().find_map(list).unwrap();
    serde_json::from_str::<Value>(&text).unwrap()["members"].clone()
}

/// Destroys the data of a follower on one of these nodes, and waits for its replacement.
fn replace_follower(fixture: &Fixture, nodes: &[Node]) {
    let node = nodes.iter().find(|node| node.name != fixture.leader()).unwrap();
    let data = format!("var/lib/etcd/{NAMESPACE}/kube-etcd/{}-1", node.name);
    std::fs::remove_dir_all(fixture.bed.layout.disk(node, &data)).unwrap();
    faults::signal(node, Process::Etcd, Signal::Kill).unwrap();
    let successor = format!("{}-2", node.name);
    fixture.until("the member is replaced", LIMIT, || fixture.members().contains(&successor));
    wait_ready(fixture, "kube-etcd", 3, LIMIT);
}

fn assert_dual_stack(fixture: &Fixture) {
    let path = r#"--output=jsonpath={.status.addresses[?(@.type=="InternalIP")].address}"#;
    for node in fixture.bed.options().all() {
        assert_eq!(kubectl(fixture, &["get", "node", &node.name, path]), node.ips().join(" "));
    }
}

/// Asserts that members, published endpoints and relays have only the nodes' primary addresses.
fn assert_primary_addresses(fixture: &Fixture) {
    let nodes = fixture.bed.options().all();
    let at = |port| nodes.iter().map(|node| node.url(port)).collect::<Vec<_>>();
    let members = member_list(fixture);
    let members = members.as_array().unwrap().iter();
    let mut peers: Vec<_> = members.map(|it| it["peerURLs"][0].as_str().unwrap()).collect();
    peers.sort_unstable();
    assert_eq!(peers, at(2380));
    fixture.until("the members are published and known to the relay", LIMIT / 5, || {
        let relay = &get(fixture, "etcdmember", "kube-etcd-cp1")["spec"]["relay"];
        let mut relayed = relay["endpoints"].as_array().cloned().unwrap_or_default();
        relayed.retain(|url| !url.as_str().unwrap().contains("//127.0.0.1:"));
        relayed == at(2379) && fixture.cluster()["status"]["endpoints"] == json!(at(2379))
    });
}

fn assert_service_reaches_standalone_cluster(fixture: &Fixture, from: &Node) {
    enable_standalone(fixture);
    apply_standalone(fixture, "events", json!({"size": 1}));
    wait_ready(fixture, "events", 1, LIMIT);
    fixture.until("the Service accepts connections", LIMIT / 5, || {
        let service = get(fixture, "service", "events-client");
        service["spec"]["clusterIP"].as_str().is_some_and(|ip| {
            let dial = format!("exec 3<>/dev/tcp/{ip}/2379");
            node::exec(from, &["timeout", "2", "bash", "-c", &dial]).is_ok()
        })
    });
}
