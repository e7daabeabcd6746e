//! The controllers are upgraded in the middle of a pivot, and finish it with agents that are one
//! version behind. `rollout/from_release.rs` upgrades the agents and the keepers too.

use std::time::Duration;

use crate::support::objects::{NAMESPACE, kubectl};
use crate::support::{Fixture, assert_clean, light_load};
use etcd_operator_bed::{ApiServerEtcd, Options};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(300);

#[test]
#[ignore = "needs a test bed; soak; light load"]
fn the_controllers_are_upgraded_in_the_middle_of_a_pivot() {
    let api_server_etcd = ApiServerEtcd::Relay;
    let fixture =
        Fixture::new(&Options { one_learner: true, api_server_etcd, ..Options::default() });
    let old =
        etcd_operator_bed::digest(&std::fs::read(fixture.bed.layout.bin("etcd-operator")).unwrap());

    let verdict = fixture.under_witness(Some(3), light_load, || {
        // The hold keeps the pivot from finishing before the upgrade.
        let mut cluster = fixture.etcd_cluster(3);
        cluster["spec"]["selfHosted"]["holdBootRemoval"] = true.into();
        fixture.bed.apply(&cluster).unwrap();
        fixture.until("the first member votes", LIMIT, || {
            fixture.cluster()["status"]["members"]["ready"].as_array().is_some_and(|r| r.len() > 1)
        });
        fixture.bed.load_another_build().unwrap();
        let controllers = "deployment/etcd-operator-controller";
        kubectl(&fixture, &["rollout", "restart", "-n", NAMESPACE, controllers]);
        fixture.wait_for_operator();
        println!("== the controllers are upgraded");
        fixture.patch_spec(&json!({"selfHosted": {"holdBootRemoval": false}}));
        fixture.wait_for("PivotComplete", LIMIT);
        fixture.wait_for("Ready", LIMIT);
    });
    assert_clean(&verdict);
    assert_eq!(fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);
    // The old agents cannot provide the new keeper.
    assert_eq!(running_keepers(&fixture), vec![old; 3]);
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
