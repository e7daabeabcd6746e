//! A node comes back with another address: its member moves with its data while the others serve.
//! A sole member serves its own node meanwhile.
//! When all addresses change, the runbook's commands bring the cluster back.

use std::time::{Duration, Instant};

use crate::support::Fixture;
use crate::support::backups::create_marker;
use crate::support::objects::{NAMESPACE, kubectl};
use crate::support::on_node::{recover, until_keeper_reports};
use crate::support::runbook::Runbook;
use crate::support::workload::{ADAPTIVE, assert_unnoticed};
use etcd_operator_bed::Bed;
use etcd_operator_bed::faults::{self, Process, Signal};
use etcd_operator_bed::layout::{BOOT_API_PORT, Node};
use etcd_operator_witness::Invariant;
use serde_json::Value;

const LIMIT: Duration = Duration::from_secs(240);

/// ID and peer URL of a member.
fn listed(fixture: &Fixture, name: &str) -> Option<(u64, String)> {
    let endpoint = format!("https://{}:2379", fixture.bed.options().node("cp1").unwrap().ip());
    let list: Value = serde_json::from_str(
        &fixture.bed.etcdctl(&endpoint, &["member", "list", "-w", "json"]).ok()?,
    )
    .ok()?;
    let member = list["members"].as_array()?.iter().find(|m| m["name"] == name)?.clone();
    Some((member["ID"].as_u64()?, member["peerURLs"][0].as_str()?.to_owned()))
}

#[test]
#[ignore = "needs a test bed; soak; light load"]
fn a_node_with_another_address_keeps_its_member() {
    let fixture = Fixture::pivoted(3);
    let node = fixture.bed.options().node("cp3").unwrap();
    let (id, _) = listed(&fixture, "cp3-1").expect("its member");
    let mut moved = None;
    let verdict = fixture.under_witness(
        None,
        // Requests in flight at the node that loses power may fail.
        |options| options.allow.push(Invariant::FailedWrite),
        || {
            let started = Instant::now();
            let now = fixture.bed.readdress(&node).unwrap();
            let (peer, client) =
                (format!("https://{}:2380", now.ip()), format!("https://{}:2379", now.ip()));
            fixture.until("the member is listed and serves at the new address", LIMIT, || {
                listed(&fixture, "cp3-1") == Some((id, peer.clone()))
                    && fixture.bed.etcdctl(&client, &["endpoint", "health"]).is_ok()
            });
            fixture.wait_for("Ready", LIMIT);
            println!(
                "== cp3 has another address: its member serves there after {:.1} s",
                started.elapsed().as_secs_f32()
            );
            moved = Some(now);
        },
    );
    assert!(verdict.violations.is_empty(), "{:#?}", verdict.violations);
    println!("{} of {} writes failed, as a member died", verdict.writes.failed, verdict.writes.due);
    assert_eq!(fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);

    // The new address survives a power cut of all nodes.
    let bed = Bed::open(fixture.bed.layout.clone()).unwrap();
    let nodes = bed.options().all();
    assert_eq!(moved.as_ref(), nodes.iter().find(|n| n.name == "cp3"));
    bed.power_cut(&nodes).unwrap();
    bed.start(&nodes).unwrap();
    bed.wait_api().unwrap();
    let all: Vec<String> = nodes.iter().map(|n| format!("https://{}:2379", n.ip())).collect();
    fixture.until("all three serve", LIMIT, || {
        bed.etcdctl(&all.join(","), &["endpoint", "health"]).is_ok()
    });
    fixture.wait_for("Ready", LIMIT);
    assert_eq!(listed(&fixture, "cp3-1").map(|(id, _)| id), Some(id));
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn a_sole_member_serves_at_another_address_and_then_follows() {
    let mut fixture = Fixture::relayed(2);
    let old = fixture.bed.options().node("cp1").unwrap();
    fixture.pivot(1);
    let (id, _) = listed(&fixture, "cp1-1").expect("its member");
    fixture.until_backup_goes_on(&old, "before");
    // Without a load balancer, `install` lists only the nodes' addresses.
    fixture.scale_controllers(0);
    fixture.set("ETCD_OPERATOR_API_SERVERS", &old.url(BOOT_API_PORT));

    let moved = fixture.restart_with_another_address(&old);
    fixture.assert_has_marker("before");
    fixture.until_backup_goes_on(&moved, "without-a-controller");

    let report = fixture.under_workload(None, ADAPTIVE, || {
        fixture.scale_controllers(2);
        fixture.until_listed_at(&moved);
        fixture.until_status(0, &[]);
    });
    assert_unnoticed("the move", &report);
    assert_eq!(listed(&fixture, "cp1-1"), Some((id, moved.url(2380))));
    fixture.until_backup_goes_on(&moved, "moved");
    fixture.scale(2, LIMIT);
    let _ = fixture.agreed_cluster();
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn all_nodes_have_other_addresses_and_nothing_is_lost() {
    let mut fixture = Fixture::pivoted(3);
    let runbook = Runbook::page(&fixture, "addresses-changed.md").section("Several members");
    let old = fixture.bed.options().all();
    let before: Vec<_> =
        old.iter().map(|node| listed(&fixture, &format!("{}-1", node.name))).collect();
    let verdict = fixture.under_witness(
        None,
        // The API is down until the nodes also have their old addresses.
        |options| options.allow.extend([Invariant::FailedWrite, Invariant::Tolerance]),
        || {
            fixture.bed.power_cut(&old).unwrap();
            let now: Vec<Node> =
                old.iter().map(|node| fixture.bed.readdress(node).unwrap()).collect();
            // One of several members must not fall back to loopback.
            until_keeper_reports(&now[0], &fixture, "EtcdExited");
            let why = recover(&now[0], &["from-survivor", "--may-lose-writes"]).unwrap_err();
            assert!(why.contains("does not have the address"), "{why}");
            let started = Instant::now();
            for (node, own) in now.iter().zip(&old) {
                runbook.run(node, "ip address add OLD/32 dev lo", &[("OLD", &own.ip())]).unwrap();
                run_for_each_peer(
                    &runbook,
                    node,
                    (&now, &old),
                    "ip route add OTHER-OLD/32 via OTHER-NEW src OLD",
                    &[("OLD", &own.ip())],
                );
            }
            fixture.bed.wait_api().unwrap();
            println!(
                "== the API answers {:.1} s after the first command",
                started.elapsed().as_secs_f32()
            );
            fixture.wait_for("Ready", LIMIT);
            let after: Vec<_> =
                old.iter().map(|node| listed(&fixture, &format!("{}-1", node.name))).collect();
            assert_eq!(after, before);
            // The first node is the last to move, because the API server runs there.
            for index in [1, 2] {
                drop_old_address(&fixture, &runbook, (&now, &old), index);
            }
            println!("== two members have moved after {:.1} s", started.elapsed().as_secs_f32());
        },
    );
    assert!(verdict.violations.is_empty(), "{:#?}", verdict.violations);
    println!(
        "{} of {} writes failed, while there was no API",
        verdict.writes.failed, verdict.writes.due
    );

    create_marker(&fixture, "before-the-last-node");
    fixture.reload_addresses();
    let now = fixture.bed.options().all();
    switch_to_new_addresses(&fixture, &runbook, &now, &old);
    drop_old_address(&fixture, &runbook, (&now, &old), 0);

    // A restart removes the routes, so that nothing can depend on an old address.
    fixture.power_cut_and_back();
    fixture.wait_converged();
    fixture.until_status(0, &[]);
    fixture.assert_has_marker("before-the-last-node");
    for (node, (id, _)) in now.iter().zip(before.into_iter().flatten()) {
        assert_eq!(listed(&fixture, &format!("{}-1", node.name)), Some((id, node.url(2380))));
    }
    let _ = fixture.agreed_cluster();
}

/// Step 4 of the runbook.
fn switch_to_new_addresses(fixture: &Fixture, runbook: &Runbook, now: &[Node], old: &[Node]) {
    for (node, former) in now.iter().zip(old) {
        fixture.bed.renew_api_certificates(node).unwrap();
        fixture.bed.replace_address(former, node).unwrap();
    }
    for node in now {
        faults::signal(node, Process::Kubelet, Signal::Terminate).unwrap();
    }
    fixture.until("the API server advertises its new address", LIMIT, || {
        let slice = fixture.bed.kubectl(&["get", "endpointslice", "kubernetes", "-n", "default"]);
        slice.is_ok_and(|slice| slice.contains(&now[0].ip()))
    });
    fixture.bed.wait_api().unwrap();
    let commands = [
        r#"kubectl -n kube-system patch configmap etcd-operator -p '{"data":{"ETCD_OPERATOR_API_SERVERS":"URLS"}}'"#,
        "kubectl -n kube-system rollout restart deployment/etcd-operator-controller \
         daemonset/etcd-operator-agent",
    ];
    let url = now[0].url(BOOT_API_PORT);
    runbook.run_with_kubectl(fixture, &commands, &[("URLS", &url)]).unwrap();
    let settings = kubectl(fixture, &["get", "configmap/etcd-operator", "-n", NAMESPACE, "-oyaml"]);
    assert!(settings.contains(&url), "{settings}");
    fixture.wait_for_operator();
}

/// Runs a route command of the runbook on `node` once for each other node, given all nodes with
/// their new and their old addresses.
fn run_for_each_peer(
    runbook: &Runbook,
    node: &Node,
    (now, old): (&[Node], &[Node]),
    command: &str,
    more: &[(&str, &str)],
) {
    for (other, was) in now.iter().zip(old).filter(|(other, _)| other.name != node.name) {
        let (was, is) = (was.ip(), other.ip());
        let fill = [&[("OTHER-OLD", was.as_str()), ("OTHER-NEW", &is)], more].concat();
        runbook.run(node, command, &fill).unwrap();
    }
}

/// Step 3 of the runbook, on the node with this index.
fn drop_old_address(
    fixture: &Fixture,
    runbook: &Runbook,
    (now, old): (&[Node], &[Node]),
    index: usize,
) {
    let node = &now[index];
    runbook.run(node, "ip address del OLD/32 dev lo", &[("OLD", &old[index].ip())]).unwrap();
    run_for_each_peer(
        runbook,
        node,
        (now, old),
        "ip route replace OTHER-OLD/32 via OTHER-NEW",
        &[],
    );
    fixture.until_listed_at(node);
    fixture.until_status(0, &[]);
}
