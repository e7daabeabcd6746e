//! Backups in a directory: verification, failures and retention.

use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use etcd_operator_backup::{
    ClusterLineage, DiskReserve, Error, FailureReason, NoLimit, Owner, Progress, Request,
    Retention, SpaceCheck, SpaceError, Store, prune, take, verify,
};
use etcd_operator_etcd::client::MemberStatus;
use etcd_operator_types::{ClusterId, Sha256};

use super::common::{FakeEtcd, at, backup_name, own_lineage, request, run_ids};

fn files(dir: &Path) -> Vec<String> {
    let mut files: Vec<String> = std::fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    files.sort();
    files
}

#[tokio::test]
async fn a_backup_is_listed_and_has_the_members_data() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::directory(dir.path()).unwrap();
    // One size is less than a part of an upload, and the other is several parts.
    for (n, bytes) in [1 << 10, 40 << 20].into_iter().enumerate() {
        let etcd = FakeEtcd::new(bytes);
        let id = format!("run-{n}");
        let taken =
            take(&etcd, &store, &NoLimit, &request(&id), at(n as i64), &Progress::default())
                .await
                .unwrap();
        assert_eq!((taken.manifest.revision, taken.manifest.db_bytes), (77, bytes as u64 + 32));
        let mut out = Vec::new();
        let verified = verify(store.read(&taken.name).await.unwrap(), &mut out).await.unwrap();
        assert!(
            out[..bytes] == etcd.db && out.len() == bytes + 32,
            "the output must include etcd's digest, which etcdutl requires"
        );
        assert_eq!(
            (verified.bytes, verified.sha256),
            (taken.manifest.bytes, taken.manifest.sha256.clone())
        );
        // Repeating the run, as after a restart, returns the existing backup.
        assert_eq!(
            take(&etcd, &store, &NoLimit, &request(&id), at(100), &Progress::default())
                .await
                .unwrap(),
            taken
        );
        assert_eq!(etcd.snapshots_requested(), 1);
    }
    let listing = store.list().await.unwrap();
    assert_eq!(run_ids(&listing), ["run-0", "run-1"]);
    assert!(listing.damaged.is_empty() && listing.unfinished.is_empty());
    assert_eq!(files(dir.path()).len(), 4);
}

#[tokio::test]
async fn an_interrupted_stream_leaves_no_file() {
    for fails_after in [0, 100, 20 << 20] {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::directory(dir.path()).unwrap();
        let etcd = FakeEtcd { fails_after: Some(fails_after), ..FakeEtcd::new(40 << 20) };
        let error = take(&etcd, &store, &NoLimit, &request("run"), at(0), &Progress::default())
            .await
            .unwrap_err();
        assert_eq!(error.reason(), FailureReason::SourceUnavailable, "{error}");
        assert_eq!(files(dir.path()), Vec::<String>::new(), "after {fails_after} bytes");
    }
}

#[tokio::test]
async fn no_snapshot_is_requested_from_an_unsuitable_member() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::directory(dir.path()).unwrap();
    let mut learner = FakeEtcd::new(10);
    learner.status.is_learner = true;
    let mut corrupt = FakeEtcd::new(10);
    corrupt.status.errors = vec!["memberID:7 alarm:CORRUPT ".into()];
    let mut foreign = FakeEtcd::new(10);
    foreign.status.cluster_id = ClusterId(0xdead);
    let full = FakeEtcd {
        status: MemberStatus { db_size: i64::MAX, ..FakeEtcd::new(0).status },
        ..FakeEtcd::new(10)
    };
    let space = DiskReserve::new(dir.path().to_owned(), 1);
    for (etcd, reason) in [
        (learner, FailureReason::SourceUnavailable),
        (corrupt, FailureReason::SourceCorrupt),
        (foreign, FailureReason::SourceUnavailable),
        (full, FailureReason::NoRoom),
    ] {
        let error = take(&etcd, &store, &space, &request("run"), at(0), &Progress::default())
            .await
            .unwrap_err();
        assert_eq!(error.reason(), reason, "{error}");
        assert_eq!(etcd.snapshots_requested(), 0, "{error}");
    }
    // A member with a NOSPACE alarm can be backed up, because a backup precedes any remediation.
    let mut nospace = FakeEtcd::new(10);
    nospace.status.errors = vec!["memberID:161 alarm:NOSPACE ".into()];
    take(&nospace, &store, &space, &request("run"), at(0), &Progress::default()).await.unwrap();
}

/// A disk that is full from the third check on.
struct FillingDisk(Mutex<u32>);

impl SpaceCheck for FillingDisk {
    fn check(&self, _: u64) -> Result<(), SpaceError> {
        let mut checks = self.0.lock().unwrap();
        *checks += 1;
        if *checks > 2 { Err(SpaceError::other("the disk has 3 MiB free")) } else { Ok(()) }
    }
}

#[tokio::test]
async fn a_disk_that_fills_up_aborts_the_backup() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::directory(dir.path()).unwrap();
    // The data is random, so that the compressed backup is large.
    let etcd = FakeEtcd::random(80 << 20);
    let error = take(
        &etcd,
        &store,
        &FillingDisk(Mutex::default()),
        &request("run"),
        at(0),
        &Progress::default(),
    )
    .await
    .unwrap_err();
    assert_eq!(error.reason(), FailureReason::NoRoom, "{error}");
    assert!(error.to_string().contains("3 MiB free"), "{error}");
    assert_eq!(files(dir.path()), Vec::<String>::new());
}

/// Replaces the directory with a file during check number `at`.
struct VanishingDirectory {
    dir: std::path::PathBuf,
    at: u32,
    checks: Mutex<u32>,
}

impl SpaceCheck for VanishingDirectory {
    fn check(&self, _: u64) -> Result<(), SpaceError> {
        let mut checks = self.checks.lock().unwrap();
        *checks += 1;
        if *checks == self.at {
            std::fs::remove_dir_all(&self.dir).unwrap();
            std::fs::write(&self.dir, "a file").unwrap();
        }
        Ok(())
    }
}

#[tokio::test]
async fn a_store_failure_at_any_step_fails_only_the_backup() {
    // The failure hits the single write of a small backup, the parts of an upload, or its
    // completion.
    for (bytes, at_check) in [(1 << 10, 1), (80 << 20, 1), (80 << 20, 3), (33 << 20, 3)] {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("backups");
        std::fs::create_dir(&dir).unwrap();
        let store = Store::directory(&dir).unwrap();
        let vanishing =
            VanishingDirectory { dir: dir.clone(), at: at_check, checks: Mutex::default() };
        let error = take(
            &FakeEtcd::random(bytes),
            &store,
            &vanishing,
            &request("run"),
            at(0),
            &Progress::default(),
        )
        .await
        .unwrap_err();
        assert_eq!(
            error.reason(),
            FailureReason::StoreUnavailable,
            "{bytes} bytes, {at_check}: {error}"
        );
        assert!(dir.is_file());
    }
}

#[tokio::test]
async fn a_hanging_member_times_out_and_leaves_no_file() {
    for hangs_after in [0, 20 << 20] {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::directory(dir.path()).unwrap();
        let etcd = FakeEtcd { hangs_after: Some(hangs_after), ..FakeEtcd::random(40 << 20) };
        let request = Request { timeout: Duration::from_millis(300), ..request("run") };
        let error =
            take(&etcd, &store, &NoLimit, &request, at(0), &Progress::default()).await.unwrap_err();
        assert_eq!(error.reason(), FailureReason::Timeout, "{error}");
        assert_eq!(files(dir.path()), Vec::<String>::new(), "after {hangs_after} bytes");
    }
}

#[tokio::test]
async fn truncated_or_altered_data_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::directory(dir.path()).unwrap();
    let taken = take(
        &FakeEtcd::new(1 << 20),
        &store,
        &NoLimit,
        &request("run"),
        at(0),
        &Progress::default(),
    )
    .await
    .unwrap();
    let path = dir.path().join(taken.name.data());
    let original = std::fs::read(&path).unwrap();
    let mut state = 7_u64;
    for round in 0..200_u32 {
        let mut bad = original.clone();
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(u64::from(round) | 1);
        let offset = (state >> 33) as usize % bad.len();
        match round % 3 {
            0 => bad.truncate(offset),
            1 => bad[offset] ^= 1 << (round % 8),
            _ => bad.extend_from_slice(&original[..offset.max(1)]),
        }
        std::fs::write(&path, &bad).unwrap();
        let verified = verify(store.read(&taken.name).await.unwrap(), &mut tokio::io::sink()).await;
        // A bit that zstd ignores does not change the output, but it changes the file's digest.
        let is_detected = match &verified {
            Ok(verified) => verified.sha256 != taken.manifest.sha256,
            Err(error) => matches!(error, Error::Damaged(_)),
        };
        assert!(is_detected, "round {round} at {offset}: {verified:?}");
    }
    // A listing detects damage by the size alone.
    std::fs::write(&path, &original[1..]).unwrap();
    let listing = store.list().await.unwrap();
    assert!(listing.backups.is_empty() && listing.damaged.len() == 1, "{listing:?}");
    std::fs::remove_file(&path).unwrap();
    assert!(store.list().await.unwrap().damaged[0].1.to_string().contains("is missing"));
}

#[tokio::test]
async fn an_uncompressed_snapshot_is_verified_too() {
    let db = FakeEtcd::new(100_000).db;
    let stored = [db.as_slice(), Sha256::digest(&db).as_slice()].concat();
    let mut out = Vec::new();
    let verified = verify(stored.as_slice(), &mut out).await.unwrap();
    assert!(out == stored && verified.bytes == verified.db_bytes);
    assert!(verify(&stored[..stored.len() - 1], &mut tokio::io::sink()).await.is_err());
    assert!(verify([].as_slice(), &mut tokio::io::sink()).await.is_err());
}

#[tokio::test]
async fn pruning_removes_the_oldest_backups_and_keeps_foreign_files() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::directory(dir.path()).unwrap();
    let etcd = FakeEtcd::new(1000);
    for n in 0..4 {
        take(&etcd, &store, &NoLimit, &request(&format!("run-{n}")), at(n), &Progress::default())
            .await
            .unwrap();
    }
    std::fs::write(dir.path().join("notes.txt"), "mine").unwrap();
    std::fs::write(dir.path().join(backup_name(-1_000_000, "old").data()), "x").unwrap();
    std::fs::write(dir.path().join(backup_name(0, "new").data()), "x").unwrap();
    let staged = dir.path().join(format!("{}#1", backup_name(0, "staged").data()));
    std::fs::write(&staged, "x").unwrap();
    // The newest backup is damaged, so it must not count towards the retained ones.
    let newest = store.list().await.unwrap().newest().unwrap().name.clone();
    std::fs::write(dir.path().join(newest.data()), "x").unwrap();

    let retention = Retention { max_count: 2, max_age: None };
    let own_lineage = own_lineage();
    let shared = Owner { backup: "nightly", lineage: Some(&own_lineage) };
    let exclusive = Owner { lineage: None, ..shared };
    // Installers reuse names and URLs, so different clusters may have the same etcd cluster ID.
    let others = [
        ClusterLineage { cluster_uid: "another".into(), ..own_lineage.clone() },
        ClusterLineage { cluster_id: "00000000000000c2".into(), ..own_lineage.clone() },
        ClusterLineage { lineage: 2, ..own_lineage.clone() },
    ];
    let others = others.iter().map(|lineage| Owner { lineage: Some(lineage), ..shared });
    for other in others.chain([Owner { backup: "hourly", ..shared }]) {
        assert_eq!(
            prune(&store, other, Retention { max_count: 1, max_age: None }, None, at(10))
                .await
                .unwrap()
                .kept,
            0,
            "{other:?}"
        );
    }
    assert_eq!(prune(&store, shared, retention, None, at(10)).await.unwrap().kept, 2);
    let listing = store.list().await.unwrap();
    assert_eq!(run_ids(&listing), ["run-1", "run-2"]);
    assert_eq!(listing.damaged.len(), 1, "a damaged backup is left for the administrator");
    assert_eq!(listing.unfinished, [backup_name(0, "new")]);
    assert!(dir.path().join("notes.txt").exists());
    assert!(staged.exists(), "another process may be writing it");
    assert_eq!(
        prune(&store, exclusive, retention, None, at(10)).await.unwrap().kept,
        2,
        "no further backup is removed"
    );
    assert!(!staged.exists() && store.list().await.unwrap().unfinished.is_empty());
}
