//! Which files the agent accepts for a restore, before any member leaves the cluster.

use std::fs;

use etcd_operator_api::member::{EtcdMember, EtcdMemberSpec, RestoreStep, Role};
use etcd_operator_types::Sha256;
use serde_json::json;

use super::harness::{Bed, CLUSTER, NAMESPACE};
use super::{MEMBER, seat, spec};

const UID: &str = "58e1";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and Kubernetes"]
async fn a_snapshot_without_a_manifest_is_accepted_if_it_is_whole_and_of_this_cluster() {
    let bed = Bed::up().await;
    let _agent = bed.isolated_agent();
    bed.create(MEMBER, EtcdMemberSpec { seat: Some(seat()), ..spec(Role::Member) }).await;
    bed.certify(MEMBER).await;

    let etcd = bed.boot();
    let key = format!("/registry/etcd.database.coreos.com/etcdclusters/{NAMESPACE}/{CLUSTER}");
    etcd.etcdctl(&["put", "large", &"hush".repeat(5000)]);
    etcd.etcdctl(&["put", &key, &json!({"metadata": {"uid": UID}}).to_string()]);
    let dir = bed.path("operator/etcd-system/kube-etcd/backups");
    fs::create_dir_all(&dir).unwrap();
    etcd.etcdctl(&["snapshot", "save", dir.join("plain.db").to_str().unwrap()]);
    let plain = fs::read(dir.join("plain.db")).unwrap();
    let compressed = zstd::encode_all(plain.as_slice(), 0).unwrap();
    fs::write(dir.join("20260101T000000Z-copied-alone.db.zst"), compressed).unwrap();
    fs::write(dir.join("truncated.db"), &plain[..plain.len() - 512]).unwrap();
    fs::write(dir.join("unsound.db"), with_lost_pages(&plain)).unwrap();

    let cases = [
        ("plain.db", UID, RestoreStep::Proven, ""),
        ("20260101T000000Z-copied-alone.db.zst", UID, RestoreStep::Proven, ""),
        ("plain.db", "another", RestoreStep::Failed, "from another Kubernetes cluster"),
        ("truncated.db", UID, RestoreStep::Failed, "truncated"),
        ("unsound.db", UID, RestoreStep::Failed, "damaged before it was saved"),
        ("missing.db", UID, RestoreStep::Failed, "No such file"),
    ];
    for (number, (file, uid, step, message)) in cases.into_iter().enumerate() {
        let id = format!("restore-{number}");
        let request = json!({"id": id, "path": dir.join(file), "clusterUID": uid});
        bed.patch(MEMBER, json!({"restore": request})).await;
        let report = |member: &EtcdMember| {
            member.status.as_ref()?.restore.clone().filter(|report| report.id == id)
        };
        let member = bed.wait(MEMBER, "a report", |member| report(member).is_some()).await;
        let report = report(&member).unwrap();
        assert!(report.step == step && report.message.contains(message), "{file}: {report:?}");
    }
}

/// The snapshot that etcd would send if its database had lost the pages of the key `large`.
fn with_lost_pages(snapshot: &[u8]) -> Vec<u8> {
    let mut database = snapshot[..snapshot.len() - 32].to_vec();
    for page in database.chunks_mut(4096) {
        if page.windows(5).any(|window| window == b"large") {
            page.fill(0);
        }
    }
    let digest = Sha256::digest(&database);
    database.extend(digest);
    database
}
