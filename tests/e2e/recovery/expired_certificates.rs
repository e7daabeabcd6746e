//! A control plane that was off until all member certificates expired comes back with one command on each node, without an API.
//! Afterwards the controller signs certificates as usual.

use std::time::Duration;

use crate::support::Stage;
use crate::support::on_node::{OPERATOR, keeper_state, recover, until_keeper_says};
use crate::support::others::{NAMESPACE, get, kubectl};
use crate::support::runbook::Runbook;
use etcd_operator_bed::layout::Node;
use etcd_operator_bed::pki::{Authority, Subject};
use etcd_operator_witness::Invariant;
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(300);
const LEAVES: [&str; 3] = ["peer", "server", "client"];

/// What the controller would have signed years ago, for the keys on the node's disk.
fn ended(stage: &Stage, node: &Node) -> [String; 3] {
    let authority = Authority::load(&stage.bed.layout.path("pki"), "etcd-ca").unwrap();
    let (keys, ip) =
        (stage.bed.layout.disk(node, &format!("{OPERATOR}/pki")), node.ip().to_string());
    LEAVES.map(|name| {
        let sans: &[&str] = if name == "client" { &[] } else { &[&ip, "127.0.0.1"] };
        authority.ended(&keys, name, &Subject { name: &node.name, group: None, sans }).unwrap()
    })
}

/// The certificates in a node's EtcdMember, and on its disk.
fn of(stage: &Stage, node: &Node) -> [(Value, Value); 3] {
    let spec =
        &get(stage, "etcdmember", &format!("kube-etcd-{}", node.name))["spec"]["certificates"];
    let disk = |name: &str| stage.bed.layout.disk(node, &format!("{OPERATOR}/pki/{name}.crt"));
    LEAVES.map(|name| (spec[name].clone(), json!(std::fs::read_to_string(disk(name)).unwrap())))
}

#[test]
fn certificates_that_all_ended_are_renewed_on_the_nodes() {
    let stage = Stage::pivoted(3);
    let all = stage.bed.options().all();
    let verdict = stage.under_witness(
        None,
        // There is no API for as long as nobody renews them.
        |options| options.allow.extend([Invariant::FailedWrite, Invariant::Tolerance]),
        || {
            // Nobody has signed for years.
            stage.controllers(0);
            let old: Vec<[String; 3]> = all.iter().map(|node| ended(&stage, node)).collect();
            for (node, [peer, server, client]) in all.iter().zip(&old) {
                let patch = json!({"spec": {"certificates": {"peer": peer, "server": server, "client": client}}}).to_string();
                let member = format!("kube-etcd-{}", node.name);
                kubectl(&stage, &["patch", "etcdmember", &member, "-n", NAMESPACE, "--type=merge", "-p", &patch]);
            }
            stage.bed.power_cut(&all).unwrap();
            for (node, old) in all.iter().zip(&old) {
                for (name, pem) in LEAVES.iter().zip(old) {
                    std::fs::write(stage.bed.layout.disk(node, &format!("{OPERATOR}/pki/{name}.crt")), pem).unwrap();
                }
            }
            stage.bed.start(&all).unwrap();
            all.iter().for_each(|node| until_keeper_says(node, &stage, "ColdStart"));
            let runbook = Runbook::page(&stage, "certificates-expired.md");
            let inspected = runbook.run(&all[0], "$recover inspect", &[]).unwrap();
            assert!(inspected.contains("no quorum: ") && inspected.contains("peer.crt expired at 2021"), "{inspected}");
            let why = recover(&all[0], &["from-survivor"]).unwrap_err();
            assert!(why.contains("renew-certs"), "{why}");
            let etcds: Vec<Value> = all.iter().map(|node| keeper_state(node, &stage)["etcdPid"].clone()).collect();
            // From the installer's files on one node; the others have the key in their data.
            let key = stage.bed.layout.disk(&all[0], "var/lib/ca.key");
            std::fs::copy(stage.bed.layout.path("pki/etcd-ca.key"), &key).unwrap();
            recover(&all[0], &["renew-certs", "--ca-key", "/var/lib/ca.key"]).unwrap();
            for node in &all[1..] {
                runbook.run(node, "$recover renew-certs --dry-run", &[]).unwrap();
                runbook.run(node, "$recover renew-certs", &[]).unwrap();
            }
            std::fs::remove_file(key).unwrap();
            println!("== /readyz {:.1} s after the last command", stage.bed.wait_api().unwrap().as_secs_f32());
            stage.controllers(2);
            stage.until("the controller has signed anew, and the agents have taken it", LIMIT, || {
                all.iter().zip(&old).all(|(node, old)| {
                    of(&stage, node).iter().zip(old).all(|((spec, disk), old)| spec == disk && *spec != json!(old))
                })
            });
            stage.wait_for("Ready", LIMIT);
            let now: Vec<Value> = all.iter().map(|node| keeper_state(node, &stage)["etcdPid"].clone()).collect();
            assert_eq!(now, etcds, "no etcd was restarted");
        },
    );
    assert!(verdict.violations.is_empty(), "{:#?}", verdict.violations);
    println!(
        "{} of {} writes failed, while there was no etcd",
        verdict.writes.failed, verdict.writes.due
    );
    stage.wait_converged();
}
