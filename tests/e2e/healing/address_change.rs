//! A node comes back with another address: its member moves with its data while the others serve.
//! When all addresses change, the runbook's commands bring the cluster back.

use std::time::{Duration, Instant};

use crate::support::Fixture;
use crate::support::on_node::recover;
use crate::support::runbook::Runbook;
use etcd_operator_bed::Bed;
use etcd_operator_bed::layout::Node;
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
#[ignore = "needs a test bed"]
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
#[ignore = "needs a test bed"]
fn all_nodes_have_other_addresses_and_nothing_is_lost() {
    let fixture = Fixture::pivoted(3);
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
            let why = recover(&now[0], &["from-survivor", "--may-lose-writes"]).unwrap_err();
            assert!(why.contains("does not have the address"), "{why}");
            let runbook = Runbook::page(&fixture, "addresses-changed.md");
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
            drop_old_addresses(&fixture, &runbook, &now, &old);
            println!("== two members have moved after {:.1} s", started.elapsed().as_secs_f32());
        },
    );
    assert!(verdict.violations.is_empty(), "{:#?}", verdict.violations);
    println!(
        "{} of {} writes failed, while there was no API",
        verdict.writes.failed, verdict.writes.due
    );
    fixture.wait_converged();
    assert_eq!(fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);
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

fn drop_old_addresses(fixture: &Fixture, runbook: &Runbook, now: &[Node], old: &[Node]) {
    // The first node keeps its old address, because the API server runs there.
    for (node, own) in now.iter().zip(old).skip(1) {
        runbook.run(node, "ip address del OLD/32 dev lo", &[("OLD", &own.ip())]).unwrap();
        run_for_each_peer(
            runbook,
            node,
            (now, old),
            "ip route replace OTHER-OLD/32 via OTHER-NEW",
            &[],
        );
        let peer = format!("https://{}:2380", node.ip());
        let name = format!("{}-1", node.name);
        fixture.until("the member is listed at the new address", LIMIT, || {
            listed(fixture, &name).is_some_and(|(_, url)| url == peer)
        });
        fixture.wait_for("Ready", LIMIT);
    }
}
