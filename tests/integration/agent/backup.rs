//! Backups to the node's disk.

use etcd_operator_agent::AgentArgs;
use etcd_operator_api::backup::Recording;
use etcd_operator_api::member::{
    BackupFile, BackupReport, BackupTaken, EtcdMember, EtcdMemberSpec, Role,
};
use etcd_operator_backup::history::Catalog;
use etcd_operator_backup::{DiskReserve, Store};
use etcd_operator_bed::small_disk::SmallDisk;
use etcd_operator_test_etcd::Member;
use rustix::fs::FallocateFlags;
use rustix::process::Signal;
use serde_json::json;

use super::harness::{Agent, Bed};
use super::{MEMBER, seat, spec};
use crate::backup::common::incompressible;
use crate::wait::PATIENCE;

fn backup_request(id: &str, keep: u32, timeout_seconds: u64) -> serde_json::Value {
    let backup =
        json!({ "name": "nightly", "id": id, "keep": keep, "timeoutSeconds": timeout_seconds });
    json!({ "backups": [backup] })
}

/// Creates a member whose client URL is that of `etcd`.
async fn create_member_at(bed: &Bed, etcd: &Member) {
    let status = bed.client(etcd).await.status(PATIENCE).await.unwrap();
    let mut seat = seat();
    seat.order.client_url.clone_from(&etcd.url);
    seat.order.cluster_id = Some(status.cluster_id.to_string());
    bed.create(MEMBER, EtcdMemberSpec { seat: Some(seat), ..spec(Role::Member) }).await;
    bed.certify(MEMBER).await;
}

async fn assert_verifies(bed: &Bed, taken: &BackupTaken) {
    let stored = tokio::fs::File::open(&taken.path).await.unwrap();
    let db = bed.path("proven.db");
    let mut out = tokio::fs::File::create(&db).await.unwrap();
    let verified = etcd_operator_backup::verify(stored, &mut out).await.unwrap();
    assert_eq!((verified.sha256, verified.bytes as i64), (taken.sha256.clone(), taken.bytes));
    assert!(bed.is_valid_snapshot(&db));
}

fn report(member: &EtcdMember, id: &str) -> Option<BackupReport> {
    member.status.as_ref()?.backups.iter().find(|report| report.id == id).cloned()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and Kubernetes"]
async fn backups_are_verified_and_retained_and_each_run_is_tried_once() {
    let bed = Bed::up().await;
    let agent = bed.agent();
    let boot = bed.boot();
    let client = bed.client(&boot).await;
    for n in 0..100 {
        client.put(&format!("key-{n}"), vec![b'x'; 1000], PATIENCE).await.unwrap();
    }
    let own = client.status(PATIENCE).await.unwrap();
    create_member_at(&bed, &boot).await;
    let dir = bed.path("operator/etcd-system/kube-etcd/backups/nightly");
    let wait_for_report =
        |id: &'static str| bed.wait(MEMBER, "a report", move |member| report(member, id).is_some());

    for (n, id) in ["run-1", "run-2", "run-3"].into_iter().enumerate() {
        bed.patch(MEMBER, backup_request(id, 2, PATIENCE.as_secs())).await;
        let reported = report(&wait_for_report(id).await, id).unwrap();
        let taken =
            reported.taken.unwrap_or_else(|| panic!("{}: {}", reported.reason, reported.message));
        assert_eq!(
            (taken.etcd_version.clone(), taken.cluster_id.clone()),
            (own.version.clone(), own.cluster_id.to_string())
        );
        assert!(taken.revision >= own.revision && taken.kept == Some((n + 1).min(2) as i64));
        assert_verifies(&bed, &taken).await;
    }
    let mode =
        std::os::unix::fs::PermissionsExt::mode(&std::fs::metadata(&dir).unwrap().permissions());
    assert_eq!(mode & 0o777, 0o700, "only root may read backups");

    // With etcd paused, the run times out, and no agent retries it.
    boot.signal(Signal::STOP);
    bed.patch(MEMBER, backup_request("run-4", 2, 1)).await;
    let reported = report(&wait_for_report("run-4").await, "run-4").unwrap();
    assert!(
        reported.taken.is_none() && reported.message.contains("timeoutInSecond"),
        "{reported:?}"
    );
    boot.signal(Signal::CONT);
    drop(agent);
    let leftover = dir.join("20200101T000000Z-killed.db.zst#1");
    std::fs::write(&leftover, "of an agent that was killed").unwrap();
    let _agent = bed.agent();
    bed.patch(MEMBER, json!({ "nonce": "n2" })).await;
    let member = bed
        .wait(MEMBER, "the next agent", |member| {
            member.status.as_ref().is_some_and(|status| status.observed_nonce == "n2")
        })
        .await;
    assert_eq!(report(&member, "run-4"), Some(reported));

    bed.patch(MEMBER, backup_request("run-5", 2, PATIENCE.as_secs())).await;
    assert!(
        report(&wait_for_report("run-5").await, "run-5")
            .unwrap()
            .taken
            .is_some_and(|taken| taken.kept == Some(2))
    );
    assert!(!leftover.exists());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and Kubernetes"]
async fn a_node_that_was_installed_again_reports_its_backups_as_lost() {
    let bed = Bed::up().await;
    let agent = bed.agent();
    let boot = bed.boot();
    create_member_at(&bed, &boot).await;
    let mut files = Vec::new();
    for id in ["run-1", "run-2"] {
        bed.patch(MEMBER, backup_request(id, 0, PATIENCE.as_secs())).await;
        let member = bed.wait(MEMBER, "a report", |member| report(member, id).is_some()).await;
        files.push(BackupFile::of("nightly", &report(&member, id).unwrap().taken.unwrap()));
    }
    // The older file has no report any more, and the newer one is in no EtcdBackup's status.
    bed.patch(MEMBER, json!({"storedBackups": [files[0]], "nonce": "n2"})).await;
    let has_looked = |member: &EtcdMember| member.status.as_ref().unwrap().observed_nonce == "n2";
    let member = bed.wait(MEMBER, "a look at the files", has_looked).await;
    assert!(report(&member, "run-2").unwrap().taken.is_some());
    assert!(member.status.unwrap().lost_backups.is_empty());

    drop(agent);
    std::fs::remove_dir_all(bed.path("operator/etcd-system")).unwrap();
    let _agent = bed.agent();
    let has_lost =
        |member: &EtcdMember| member.status.as_ref().unwrap().lost_backups.contains(&files[0].path);
    let withdrawn = report(&bed.wait(MEMBER, "the loss", has_lost).await, "run-2").unwrap();
    assert!(withdrawn.taken.is_none() && withdrawn.message.contains(&files[1].path));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, Kubernetes and root; long"]
async fn a_lower_retention_frees_space_for_the_next_backup() {
    let bed = Bed::up().await;
    let boot = bed.boot();
    let client = bed.client(&boot).await;
    for (n, value) in incompressible(40 << 20).chunks(1 << 20).enumerate() {
        client.put(&format!("key-{n}"), value.to_vec(), PATIENCE).await.unwrap();
    }
    // Free pages keep old copies of the values, and their number depends on when etcd has committed.
    client.defragment(PATIENCE).await.unwrap();
    let dir = bed.path("operator/etcd-system/kube-etcd/backups/nightly");
    std::fs::create_dir_all(&dir).unwrap();
    // The disk holds the reserve and two backups of 40 MiB, but not a third.
    let _disk = SmallDisk::mount(dir, 1024 + 110).unwrap();
    let _agent = bed.agent();
    create_member_at(&bed, &boot).await;
    let mut outcomes = Vec::new();
    for (id, keep) in [("run-1", 2), ("run-2", 2), ("run-3", 2), ("run-4", 1)] {
        bed.patch(MEMBER, backup_request(id, keep, PATIENCE.as_secs())).await;
        let member = bed.wait(MEMBER, "a report", |member| report(member, id).is_some()).await;
        let reported = report(&member, id).unwrap();
        outcomes.push(reported.taken.and_then(|taken| taken.kept).ok_or(reported.reason));
    }
    assert_eq!(outcomes, [Ok(1), Ok(2), Err("NoRoom".to_owned()), Ok(1)]);
}

/// The kubelet's image collection keeps a busy node's disk between 80 and 85% full.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, Kubernetes and root; soak; heavy"]
async fn a_drill_uses_the_disk_up_to_the_eviction_threshold() {
    let bed = Bed::up().await;
    let boot = bed.boot();
    let dir = bed.path("operator/etcd-system/kube-etcd");
    std::fs::create_dir_all(&dir).unwrap();
    // This is about the smallest disk of which a fifth exceeds the least reserve of 1 GiB.
    let _disk = SmallDisk::mount(dir.clone(), 5500).unwrap();
    let filler = std::fs::File::create(dir.join("filler")).unwrap();
    let fill = |mebibytes: u64| {
        rustix::fs::fallocate(&filler, FallocateFlags::empty(), 0, mebibytes << 20).unwrap();
    };
    fill(4430);
    let _agent =
        Agent::start(AgentArgs { backup_reserve: DiskReserve::PERCENT, ..bed.agent_args() });
    create_member_at(&bed, &boot).await;
    let path = dir.join("backups/plain.db");
    std::fs::create_dir_all(dir.join("backups")).unwrap();
    boot.etcdctl(&["snapshot", "save", path.to_str().unwrap()]);

    let unpack = async |id: &str| {
        bed.patch(MEMBER, json!({"drill": {"id": id, "path": path}})).await;
        let report =
            |member: &EtcdMember| member.status.as_ref()?.drill.clone().filter(|it| it.id == id);
        let unpacked = dir.join(format!("drill/{id}.db"));
        let has_ended = |member: &EtcdMember| unpacked.exists() || report(member).is_some();
        report(&bed.wait(MEMBER, "the unpacking", has_ended).await).map(|report| report.message)
    };
    assert_eq!(unpack("at-81-percent").await, None);
    fill(4730);
    assert!(unpack("at-86-percent").await.unwrap().contains("must stay free"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and Kubernetes; long"]
async fn a_copy_has_the_limits_of_its_request_and_outlives_its_recorder_until_it_expires() {
    let bed = Bed::up().await;
    let _agent = bed.agent();
    let boot = bed.boot();
    bed.client(&boot).await.put("key", vec![b'x'], PATIENCE).await.unwrap();
    create_member_at(&bed, &boot).await;
    let copy = async |what: &str, is_it: fn(&Recording) -> bool| {
        let find =
            |member: &EtcdMember| member.status.as_ref()?.recordings.first().cloned().filter(is_it);
        find(&bed.wait(MEMBER, what, |member| find(member).is_some()).await).unwrap()
    };
    let request = json!({"name": "nightly", "windowSeconds": 600, "clusterUID": "58e1", "sizeLimit": 1 << 26});
    bed.patch(MEMBER, json!({"recordings": [request]})).await;
    let empty = copy("the request for a snapshot", |it| it.needs_snapshot).await;
    assert_eq!((empty.cap_bytes, empty.limit_bytes), (Some(1 << 26), Some(1 << 26)));
    let mut run = backup_request("run-1", 0, PATIENCE.as_secs());
    run["backups"][0]["clusterUID"] = "58e1".into();
    bed.patch(MEMBER, run).await;
    copy("a window", |it| !it.windows.is_empty()).await;

    let former = |uid: &str, expired: i64| {
        let request = json!({"name": "nightly", "clusterUID": uid, "expiredRevision": expired});
        json!({"recordings": null, "backups": null, "formerRecordings": [request]})
    };
    let is_unlisted =
        |member: &EtcdMember| member.status.as_ref().is_some_and(|it| it.recordings.is_empty());
    bed.patch(MEMBER, former("another cluster", i64::MAX >> 12)).await;
    bed.wait(MEMBER, "the recorder to stop", is_unlisted).await;
    bed.patch(MEMBER, former("58e1", 1)).await;
    let left = copy("the former copy", Recording::is_former).await;
    let store =
        Store::directory(&bed.path("operator/etcd-system/kube-etcd/backups/nightly")).unwrap();
    assert_eq!(Catalog::of(&store).await.unwrap().backups.len(), 1);
    bed.patch(MEMBER, former("58e1", left.windows.last().unwrap().last_revision)).await;
    bed.wait(MEMBER, "its deletion", is_unlisted).await;
    let catalog = Catalog::of(&store).await.unwrap();
    assert_eq!((catalog.backups.len(), catalog.segments.len()), (0, 0));
}
