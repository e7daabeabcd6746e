//! An operator upgrade in the middle of a pivot: first the controllers alone, one version ahead of
//! the agents, then the agents, then the keepers one at a time while etcd keeps running.

use std::time::Duration;

use crate::support::{Fixture, assert_clean, light_load};
use etcd_operator_bed::faults::{self, Process};
use etcd_operator_bed::{ApiServerEtcd, Options};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(300);

#[test]
fn the_operator_is_upgraded_in_the_middle_of_a_pivot() {
    let api_server_etcd = ApiServerEtcd::Relay;
    let fixture =
        Fixture::new(&Options { one_learner: true, api_server_etcd, ..Options::default() });
    let nodes = fixture.bed.options().all();
    let kubectl = |args: &[&str]| fixture.bed.kubectl(args).unwrap();
    let restart = |what: &str| {
        kubectl(&["rollout", "restart", "-n", "kube-system", what]);
        kubectl(&["rollout", "status", "-n", "kube-system", "--timeout=240s", what]);
    };
    let etcds =
        || nodes.iter().map(|n| faults::find(n, Process::Etcd).unwrap()).collect::<Vec<_>>();
    let digest = |path: &str| installed_digests(&fixture, path);
    let binaries = || running_keepers(&fixture);
    let old = hex(&std::fs::read(fixture.bed.layout.bin("etcd-operator")).unwrap());

    let verdict = fixture.under_witness(Some(3), light_load, || {
        // The hold keeps the pivot from finishing before the upgrade.
        let mut cluster = fixture.etcd_cluster(3);
        cluster["spec"]["selfHosted"]["holdBootRemoval"] = true.into();
        fixture.bed.apply(&cluster).unwrap();
        fixture.until("the first member votes", LIMIT, || {
            fixture.cluster()["status"]["members"]["ready"].as_array().is_some_and(|r| r.len() > 1)
        });
        fixture.bed.load_another_build().unwrap();
        restart("deployment/etcd-operator-controller");
        println!("== the controllers are upgraded");
        fixture.patch_spec(&json!({"selfHosted": {"holdBootRemoval": false}}));
        fixture.wait_for("PivotComplete", LIMIT);
        fixture.wait_for("Ready", LIMIT);
        let before = etcds();
        // The controllers are one version ahead, and the old agents cannot provide the new
        // keeper.
        std::thread::sleep(Duration::from_secs(15));
        assert_eq!(binaries(), vec![old.clone(); 3]);

        restart("daemonset/etcd-operator-agent");
        println!("== the agents are upgraded");
        let new = hex(&std::fs::read(fixture.bed.layout.bin("etcd-operator")).unwrap());
        assert_ne!(new, old);
        fixture.until("all keepers are upgraded", LIMIT, || binaries() == vec![new.clone(); 3]);
        fixture.until("all keepers have passed probation", LIMIT, || {
            digest("keeper") == vec![Some(new.clone()); 3]
        });
        assert_eq!(digest("keeper.prev"), vec![Some(old.clone()); 3]);
        fixture.wait_for("Ready", LIMIT);
        assert_eq!(etcds(), before, "an etcd was restarted");
    });
    assert_clean(&verdict);

    // A cold start uses the new keeper binaries.
    let took = fixture.power_cut_and_back();
    println!("/readyz {:.1} s after the power was back, under the new keepers", took.as_secs_f32());
    assert_eq!(fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);
}

/// The digest of a file in each node's `bin` directory.
fn installed_digests(fixture: &Fixture, path: &str) -> Vec<Option<String>> {
    let nodes = fixture.bed.options().all();
    let of = |node| {
        fixture
            .bed
            .layout
            .disk(node, &format!("var/lib/etcd-operator/kube-system/kube-etcd/bin/{path}"))
    };
    let sum = |node| std::fs::read(of(node)).ok().map(|content| hex(&content));
    nodes.iter().map(sum).collect::<Vec<_>>()
}

/// The digest of the keeper binary that each member reports.
fn running_keepers(fixture: &Fixture) -> Vec<String> {
    let list: Value = serde_json::from_str(
        &fixture.bed.kubectl(&["get", "etcdm", "-n", "kube-system", "-o", "json"]).unwrap(),
    )
    .unwrap();
    let seats =
        list["items"].as_array().unwrap().iter().filter(|m| m["spec"]["role"] == "Member").cloned();
    seats
        .map(|m| m["status"]["keeper"]["binary"].as_str().unwrap_or_default().to_owned())
        .collect::<Vec<_>>()
}

fn hex(content: &[u8]) -> String {
    use sha2::{Digest as _, Sha256};
    Sha256::digest(content).iter().map(|b| format!("{b:02x}")).collect()
}
