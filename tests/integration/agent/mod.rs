//! Tests the agent against a real kube-apiserver and real etcd members, with a temporary directory
//! as its node.
//!
//! The tests need `KUBE_BIN` and `ETCD_BIN` (see `tests/tools.sh`).

mod backup;
mod boot;
mod ca_keys;
mod ca_rotation;
mod handover;
mod harness;
mod restore;

use std::time::Duration;

use etcd_operator_api::member::{
    EtcdMember, EtcdMemberSpec, OrderSpec, PreflightSpec, Role, RunSpec, Seat,
};
use futures::StreamExt as _;
use harness::{Bed, CLUSTER, NODE};
use kube::api::{WatchEvent, WatchParams};
use serde_json::json;

use crate::wait::{PATIENCE, eventually};

const MEMBER: &str = "kube-etcd-cp1";

fn spec(role: Role) -> EtcdMemberSpec {
    EtcdMemberSpec {
        cluster_name: CLUSTER.into(),
        node_name: NODE.into(),
        role,
        kubeadm: None,
        generation: 1,
        lineage: 0,
        nonce: "n1".into(),
        certificates: None,
        seat: None,
        boot: None,
        relay: None,
        count_clients: Vec::new(),
        count_operator_connections: Vec::new(),
        preflight: None,
        restore: None,
        drill: None,
        evicted: None,
        backups: Vec::new(),
        stored_backups: Vec::new(),
        recordings: Vec::new(),
        former_recordings: Vec::new(),
        keys: None,
        recipients: Vec::new(),
        evictions: 0,
        node_gone: false,
        ca_keys: None,
        ca_rotation: None,
    }
}

fn seat() -> Seat {
    Seat {
        pod: etcd_operator_api::member::Pod {
            image: "registry.example/etcd:v3.6.16".into(),
            labels: [].into(),
            annotations: [].into(),
            requests: [("cpu".to_owned(), "100m".to_owned())].into(),
            limits: [].into(),
            template: 0,
        },
        roll_out: None,
        rolled_back: None,
        check_image: None,
        snapshot: None,
        probe_port: 2383,
        measure_data: false,
        keeper: None,
        order: OrderSpec {
            sequence: 1,
            run: RunSpec::Wait,
            adopt: None,
            release: None,
            cluster_id: None,
            member_id: None,
            member_name: "cp1-1".into(),
            peer_url: "https://192.0.2.11:2380".into(),
            client_url: "https://192.0.2.11:2379".into(),
            metrics_port: 2381,
            client_http_port: 2382,
            max_learners: 0,
            settings: None,
            restart: None,
            peers: Vec::new(),
            bootstrap: None,
            drain: None,
            archive: None,
            retire: false,
            skip_peer_address_check: false,
        },
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and Kubernetes; long"]
async fn a_seat_is_prepared_and_reported_without_further_writes() {
    let bed = Bed::up().await;
    let _agent = bed.isolated_agent();
    create_member_with_preflight(&bed).await;
    let manifest = bed.path("manifests/etcd-kube-etcd.yaml");
    assert!(!manifest.exists(), "no pod before its certificates");

    bed.certify(MEMBER).await;
    let order = bed.path("operator/etcd-system/kube-etcd/order.json");
    eventually("order and manifest are written", || async { order.exists() && manifest.exists() })
        .await;
    assert!(bed.path("operator/etcd-system/kube-etcd/pki/server.crt").exists());

    // The keeper reports through its state file.
    let state = json!({
        "format": 1, "readsOrders": [1], "keeperVersion": "0.1.0", "etcdVersion": "3.6.16",
        "phase": "Waiting", "reason": "OrderedToWait", "orderSequence": 1,
    });
    std::fs::write(bed.path("operator/etcd-system/kube-etcd/state.json"), state.to_string())
        .unwrap();
    bed.wait(MEMBER, "the keeper's state in the status", |member| {
        member
            .status
            .as_ref()
            .and_then(|status| status.keeper.as_ref())
            .is_some_and(|keeper| keeper.etcd_version.as_deref() == Some("3.6.16"))
    })
    .await;

    // A deleted manifest is restored byte for byte.
    let text = std::fs::read(&manifest).unwrap();
    std::fs::remove_file(&manifest).unwrap();
    eventually("the manifest is restored", || async { manifest.exists() }).await;
    assert_eq!(std::fs::read(&manifest).unwrap(), text);

    a_steady_state_causes_no_writes(&bed).await;
    ignores_other_nodes_and_rejects_invalid_specs(&bed).await;
    a_second_agent_causes_no_flood_of_writes(&bed).await;
}

async fn a_steady_state_causes_no_writes(bed: &Bed) {
    // The agent writes the status after the files, and reads the API server's certificate in the
    // background. The state is steady when the status has the certificate and a new nonce.
    bed.patch(MEMBER, json!({ "nonce": "n2" })).await;
    let before = bed
        .wait(MEMBER, "the new nonce and the API server's certificate", |member| {
            member.status.as_ref().is_some_and(|status| {
                status.observed_nonce == "n2"
                    && status.certificates_in_use.api_server_expires_at.is_some()
            })
        })
        .await;

    // The agent reconciles each second, and scans the node's processes every ten seconds.
    tokio::time::sleep(Duration::from_secs(12)).await;

    let after = bed.members().get(MEMBER).await.unwrap();
    assert_eq!(after.status, before.status, "the status has changed in a steady state");
    assert_eq!(
        after.metadata.resource_version, before.metadata.resource_version,
        "the status was written in a steady state"
    );
}

/// Each agent reports a key of its own, so each finds the other's status wrong.
async fn a_second_agent_causes_no_flood_of_writes(bed: &Bed) {
    let key = |member: &EtcdMember| member.status.as_ref().unwrap().agent_recipient.clone();
    let before = bed.members().get(MEMBER).await.unwrap();
    let params =
        WatchParams::default().disable_bookmarks().fields(&format!("metadata.name={MEMBER}"));
    let version = before.metadata.resource_version.as_ref().unwrap();
    let mut changes = bed.members().watch(&params, version).await.unwrap().boxed();

    let second = bed.agent();
    let first = tokio::time::timeout(PATIENCE, changes.next()).await.unwrap();
    assert!(matches!(first, Some(Ok(WatchEvent::Modified(_)))), "{first:?}");
    let writes = changes.take_until(tokio::time::sleep(Duration::from_secs(3))).count().await;
    assert!(writes < 20, "{writes} writes");

    drop(second);
    bed.wait(MEMBER, "the first agent's status", |member| key(member) == key(&before)).await;
}

/// Creates the member, and checks that only the preflight check of an occupied port fails.
async fn create_member_with_preflight(bed: &Bed) {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = taken.local_addr().unwrap().to_string();
    let preflight = PreflightSpec {
        id: "p1".into(),
        image: None,
        need_bytes: None,
        seats: Vec::new(),
        ports: vec![taken.clone()],
        reach: vec![taken.clone()],
    };
    bed.create(
        MEMBER,
        EtcdMemberSpec { seat: Some(seat()), preflight: Some(preflight), ..spec(Role::Member) },
    )
    .await;

    let member = bed
        .wait(MEMBER, "nonce, clock, CSRs and preflight", |member| {
            member.status.as_ref().is_some_and(|status| status.preflight.is_some())
        })
        .await;
    let status = member.status.unwrap();
    assert_eq!(
        (status.observed_nonce.as_str(), status.problem.as_str()),
        ("n1", ""),
        "{status:#?}"
    );
    let checks = status.preflight.unwrap().checks;
    let failed: Vec<_> = checks
        .iter()
        .filter(|check| !check.ok && check.name != "Disk")
        .map(|check| check.name.as_str())
        .collect();
    assert_eq!(failed, ["Port"], "{checks:#?}");
}

async fn ignores_other_nodes_and_rejects_invalid_specs(bed: &Bed) {
    // EtcdMembers of other nodes are ignored.
    let other = EtcdMemberSpec { node_name: "cp2".into(), ..spec(Role::Candidate) };
    bed.create("kube-etcd-cp2", other).await;
    // An invalid spec is rejected with the name of the field.
    bed.create(
        "invalid",
        EtcdMemberSpec { cluster_name: "../../evil".into(), ..spec(Role::Candidate) },
    )
    .await;
    let invalid = bed
        .wait("invalid", "the refusal", |member| {
            member.status.as_ref().is_some_and(|status| status.problem == "InvalidSpec")
        })
        .await;
    assert!(invalid.status.unwrap().problem_message.contains("spec.clusterName"));
    assert!(bed.members().get("kube-etcd-cp2").await.unwrap().status.is_none());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and Kubernetes; long"]
async fn the_node_is_not_changed_without_the_api_and_is_repaired_with_it() {
    let mut bed = Bed::up().await;
    let _agent = bed.agent();
    bed.create(MEMBER, EtcdMemberSpec { seat: Some(seat()), ..spec(Role::Member) }).await;
    bed.certify(MEMBER).await;
    let manifest = bed.path("manifests/etcd-kube-etcd.yaml");
    eventually("the manifest is written", || async { manifest.exists() }).await;

    bed.api_server.stop();
    // An admin recovers the cluster by hand. The agent notices a broken watch at once.
    tokio::time::sleep(Duration::from_secs(1)).await;
    std::fs::remove_file(&manifest).unwrap();
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert!(!manifest.exists(), "the agent applied a stale spec");

    bed.api_server.start();
    eventually("the manifest is restored", || async { manifest.exists() }).await;
    bed.patch(MEMBER, json!({ "nonce": "n2" })).await;
    bed.wait(MEMBER, "the new nonce", |member| {
        member.status.as_ref().is_some_and(|status| status.observed_nonce == "n2")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and Kubernetes; long"]
async fn the_nonce_is_echoed_while_the_crd_lacks_status_fields() {
    const FIELDS: &str = "/spec/versions/0/schema/openAPIV3Schema/properties/status/properties";
    let bed = Bed::up().await;
    let _agent = bed.agent();
    let has_csr = |member: &EtcdMember| member.status.as_ref().is_some_and(|s| s.csr.is_some());
    bed.create(MEMBER, spec(Role::Candidate)).await;
    bed.wait(MEMBER, "the full status", has_csr).await;

    // The restore of an old backup has the same effect.
    let remove = |field: &str| json!({ "op": "remove", "path": format!("{FIELDS}/{field}") });
    bed.patch_crd(json!([remove("csr"), remove("offers")])).await;
    bed.wait(MEMBER, "the API server prunes the field", |member| !has_csr(member)).await;
    bed.patch(MEMBER, json!({ "nonce": "n2" })).await;
    let member = bed
        .wait(MEMBER, "the new nonce", |member| {
            member.status.as_ref().is_some_and(|status| status.observed_nonce == "n2")
        })
        .await;
    assert!(!has_csr(&member));

    let crd = serde_json::to_value(<EtcdMember as kube::CustomResourceExt>::crd()).unwrap();
    bed.patch_crd(json!([{ "op": "replace", "path": FIELDS, "value": crd.pointer(FIELDS) }])).await;
    bed.wait(MEMBER, "the full status without a new nonce", has_csr).await;
}
