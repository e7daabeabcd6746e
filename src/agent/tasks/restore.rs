//! A backup on this node takes the place of the cluster's data: proven and unpacked here, put into its place by the keeper (`keeper/recover.rs`).

use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_api::EtcdCluster;
use etcd_operator_api::member::{
    EtcdMember, RemoteBackup, RestoreOrder, RestoreReport, RestoreStep, Role,
};
use etcd_operator_api::restore::{ANOTHER_CLUSTER, PREFIX};
use etcd_operator_backup::{
    DiskRoom, Expected, Room as _, fetch, make_plain, manifest_beside, write_plain,
};
use etcd_operator_client::clock;
use etcd_operator_etcd::db::Db;
use etcd_operator_node::binary::boot_id;
use etcd_operator_node::contract::{
    FORMAT, Paths, Recovery, RecoveryState, RecoveryStep, Source, State,
};
use etcd_operator_node::order::is_datastores;
use etcd_operator_node::recover::{known_lineage, starts_with};
use etcd_operator_node::{ARCHIVE_LIMIT, disk};
use etcd_operator_types::names::OVERRULE;
use kube::Resource as _;
use tokio::sync::Notify;

use crate::files;
use crate::host::Agent;
use crate::jobs::Job;
use crate::node::AgentArgs;
use crate::problem::{Problem, Reason};
use crate::seat;

/// How often a backup in a bucket is fetched where that breaks off.
const TRIES: u32 = 3;
/// Between two of them.
const PAUSE: Duration = Duration::from_secs(5);
/// Room for the unpacked snapshot and for the data that is made of it.
const COPIES: u64 = 2;

/// What the disk says of a restore.
pub(crate) enum Seen {
    /// The keeper has begun, or the backup is unpacked.
    Report(RestoreReport),
    /// The backup has to be unpacked first.
    Packed,
}

/// What is known of it; where the order says so, the keeper is told to begin.
pub(crate) fn look(args: &AgentArgs, member: &EtcdMember) -> Result<Option<Seen>, Problem> {
    let spec = &member.spec;
    let paths = args.paths(&spec.cluster_name);
    let Some(order) = spec.restore.as_ref().filter(|_| spec.role == Role::Member) else {
        clear(&paths)?;
        return Ok(None);
    };
    let state: State = files::read_json(&paths.state())?.unwrap_or_default();
    // One of a lineage that the cluster has already was of another cluster of this name, or is over.
    let is_its = |recovery: &&RecoveryState| {
        recovery.id == order.id
            && i64::try_from(recovery.lineage).is_ok_and(|lineage| lineage > spec.lineage)
    };
    if let Some(recovery) = state.recovery.as_ref().filter(is_its) {
        let step = match recovery.step {
            RecoveryStep::Waiting | RecoveryStep::Building | RecoveryStep::Switching => {
                RestoreStep::Replacing
            }
            RecoveryStep::Done => RestoreStep::Done,
            RecoveryStep::Failed => RestoreStep::Failed,
        };
        return Ok(Some(Seen::Report(report(order, step, &recovery.message))));
    }
    if state.consumed.contains(&order.id) {
        return Ok(Some(Seen::Report(report(
            order,
            RestoreStep::Failed,
            "this restore was already performed on this node",
        ))));
    }
    // As the store says that was restored from a backup which was taken while this one was under way: nobody wants it any more.
    if u64::try_from(spec.lineage).unwrap_or(0) < known_lineage(&state, &Source::Snapshot) {
        return Ok(Some(Seen::Report(report(
            order,
            RestoreStep::Failed,
            "the restore was requested before the cluster was recovered; create another EtcdRestore to retry",
        ))));
    }
    if !paths.snapshot_to_recover(&order.id).is_file() {
        return Ok(Some(Seen::Packed));
    }
    if order.go {
        begin(&paths, order, &state)?;
    }
    Ok(Some(Seen::Report(report(order, RestoreStep::Proven, ""))))
}

/// A restore that was given up: a keeper that has not begun shall not, and what was unpacked takes room beside etcd's data.
fn clear(paths: &Paths) -> Result<(), Problem> {
    let mut told = files::read_json::<Recovery>(&paths.recovery_order())?;
    if let Some(order) =
        told.as_ref().filter(|order| order.while_it_serves && order.id.starts_with(PREFIX))
    {
        let state: State = files::read_json(&paths.state())?.unwrap_or_default();
        let has_begun = state.recovery.is_some_and(|recovery| recovery.id == order.id)
            || state.consumed.contains(&order.id);
        if !has_begun {
            files::remove(&paths.recovery_order())?;
            told = None;
        }
    }
    let Ok(entries) = std::fs::read_dir(paths.recovery()) else { return Ok(()) };
    for path in entries.flatten().map(|entry| entry.path()) {
        let name = path.file_stem().and_then(|name| name.to_str()).unwrap_or_default();
        if name.starts_with(PREFIX) && told.as_ref().is_none_or(|told| told.id != name) {
            files::remove(&path)?;
        }
    }
    Ok(())
}

fn report(order: &RestoreOrder, step: RestoreStep, message: &str) -> RestoreReport {
    RestoreReport { id: order.id.clone(), step, message: message.to_owned() }
}

/// Tells the keeper, once.
fn begin(paths: &Paths, order: &RestoreOrder, state: &State) -> Result<(), Problem> {
    let file = paths.recovery_order();
    match files::read_json::<Recovery>(&file)? {
        Some(told) if told.id == order.id => return Ok(()),
        Some(other) if !state.consumed.contains(&other.id) => {
            return Err(Problem::new(
                Reason::NodeFiles,
                format!(
                    "the restore is waiting for a recovery that was requested on this node; see {} and `recover status`",
                    file.display()
                ),
            ));
        }
        Some(_) | None => {}
    }
    let recovery = Recovery {
        format: FORMAT,
        id: order.id.clone(),
        lineage: known_lineage(state, &Source::Snapshot) + 1,
        from: Source::Snapshot,
        other_is_lost: false,
        while_it_serves: true,
        restored: order.before.clone(),
        boot_id: boot_id(),
        ordered_ms: clock::now_ms(),
    };
    tracing::warn!(
        restore = order.id,
        "asking the keeper to replace the cluster's data with a backup"
    );
    files::write_json(&file, &recovery, files::SECRET)
}

/// Unpacks backups.
#[derive(Default)]
pub(crate) struct Unpacking(Job<Result<(), String>>);

impl Unpacking {
    /// Nothing is asked for: the same may be asked for again.
    pub(crate) fn forget(&self) {
        self.0.keep_only(None);
    }

    /// Begins it, and says how far it is. What is wrong with a backup stays so: it is not tried again.
    pub(crate) fn pass(
        &self,
        agent: &Arc<Agent>,
        member: &EtcdMember,
        changed: &Arc<Notify>,
    ) -> Option<RestoreReport> {
        let order = member.spec.restore.as_ref()?;
        let failed = self.0.once(agent, &order.id, changed, || {
            let (agent, member, order) = (Arc::clone(agent), member.clone(), order.clone());
            async move {
                let (args, cluster) = (&agent.args, &member.spec.cluster_name);
                let (paths, packed) = (
                    args.paths(cluster),
                    packed(args, cluster, &order.path, order.remote.as_ref())?,
                );
                has_place(packed.db_bytes, &member, &paths)?;
                let proven = paths.snapshot_to_recover(&order.id);
                let unpacked = proven.with_extension("unpacked");
                // Left by an agent that was killed.
                files::remove_if_there(&unpacked)
                    .map_err(|error| format!("{}: {error}", unpacked.display()))?;
                // A restore needs its room only briefly, and must not fail because backups have filled theirs.
                packed
                    .unpack(&unpacked, args.backup_reserve.min(DiskRoom::EVICTION_PERCENT))
                    .await?;
                let is_datastores = member
                    .spec
                    .seat
                    .as_ref()
                    .is_some_and(|seat| is_datastores(&seat.order.client_url));
                let (db, namespace, cluster) =
                    (unpacked.clone(), args.namespace.clone(), cluster.clone());
                let state: State = files::read_json(&paths.state())
                    .map_err(|problem| problem.message)?
                    .unwrap_or_default();
                let is_right = move || {
                    starts_with(&state.etcd_version.unwrap_or_default(), &db)?;
                    if is_datastores {
                        has_cluster(&db, &namespace, &cluster, Some(&order.cluster_uid))
                    } else {
                        Ok(())
                    }
                };
                let is_right = tokio::task::spawn_blocking(is_right).await;
                if let Err(why) = is_right.unwrap_or_else(|error| Err(error.to_string())) {
                    let _ = std::fs::remove_file(&unpacked);
                    return Err(why);
                }
                files::move_file(&unpacked, &proven).map_err(|problem| problem.message)
            }
        });
        failed.map(|why| report(order, RestoreStep::Failed, &why))
    }
}

/// Whether an unpacked backup holds an EtcdCluster as an API server keeps it, below whatever prefix. One that comes up with the data of something else has lost all of
/// its objects, and with them the operator that could bring them back. `uid`: its `metadata.uid`, as each Kubernetes cluster may have one of that name; an empty one is not
/// compared, nor where the API server encrypts what it stores.
///
/// # Errors
/// When it does not, or is no database.
pub fn has_cluster(
    db: &Path,
    namespace: &str,
    cluster: &str,
    uid: Option<&str>,
) -> Result<(), String> {
    let key =
        format!("/{}/{}/{namespace}/{cluster}", EtcdCluster::group(&()), EtcdCluster::plural(&()));
    let found = Db::open(db).and_then(|mut db| db.newest(|found| found.ends_with(key.as_bytes())));
    match found {
        Ok(Some(object)) => {
            let object: serde_json::Value = serde_json::from_slice(&object).unwrap_or_default();
            let stored = object.pointer("/metadata/uid").and_then(serde_json::Value::as_str);
            match stored.zip(uid.filter(|uid| !uid.is_empty())) {
                Some((stored, uid)) if stored != uid => Err(format!(
                    "EtcdCluster {cluster} has the UID {stored} in the backup, but {uid} in this cluster: the backup is from \
                     another Kubernetes cluster, or predates the re-creation of the EtcdCluster. To restore it anyway, create \
                     another EtcdRestore with the annotation {OVERRULE}={ANOTHER_CLUSTER}"
                )),
                _ => Ok(()),
            }
        }
        Ok(None) => Err(format!(
            "the backup is not from this cluster's datastore, or predates the pivot: it does not contain {key}"
        )),
        Err(why) => Err(format!("the backup's database {why}")),
    }
}

/// What the keeper would find out only after etcd was stopped.
fn has_place(bytes: u64, member: &EtcdMember, paths: &Paths) -> Result<(), String> {
    let order = member.spec.seat.as_ref().map(|seat| &seat.order);
    let quota = seat::quota(&order.and_then(|order| order.settings.clone()).unwrap_or_default());
    if bytes >= quota {
        return Err(format!(
            "the backup's database has {bytes} bytes, and etcd would reject all writes at {quota}; raise \
             spec.etcd.quotaBackendBytes of the EtcdCluster first"
        ));
    }
    order
        .map_or(Ok(()), |order| disk::fits_archive(paths, &order.member_name, ARCHIVE_LIMIT))
        .map_err(|error| error.to_string())
}

/// The path as this process reaches it. Only what lies among the backups of this cluster, or of another one of the operator's, is read.
fn reachable(args: &AgentArgs, cluster: &str, path: &str) -> Result<PathBuf, String> {
    let (own, path) = (args.node_paths(cluster), Path::new(path));
    let is_plain =
        |path: &&Path| path.components().all(|part| matches!(part, Component::Normal(_)));
    let inside = own.dir.parent().and_then(|all| path.strip_prefix(all).ok()).filter(is_plain);
    let of = inside.and_then(|inside| inside.iter().next()?.to_str());
    let found = of.and_then(|of| {
        Some(args.paths(of).backups().join(path.strip_prefix(args.node_paths(of).backups()).ok()?))
    });
    found.ok_or_else(|| {
        format!(
            "{} is not under {}; copy the backup there, with its manifest",
            path.display(),
            own.backups().display()
        )
    })
}

/// A backup before it is unpacked.
pub(crate) struct Packed {
    /// Of the snapshot in it.
    db_bytes: u64,
    at: At,
}

enum At {
    /// As this process reaches it.
    Disk(PathBuf),
    Url(RemoteBackup),
}

pub(crate) fn packed(
    args: &AgentArgs,
    cluster: &str,
    path: &str,
    remote: Option<&RemoteBackup>,
) -> Result<Packed, String> {
    if let Some(remote) = remote {
        return Ok(Packed {
            db_bytes: u64::try_from(remote.db_bytes).unwrap_or(u64::MAX),
            at: At::Url(remote.clone()),
        });
    }
    let from = reachable(args, cluster, path)?;
    let manifest = manifest_beside(&from)?.ok_or_else(|| {
        format!("{} is not a backup: there is no manifest next to it", from.display())
    })?;
    Ok(Packed { db_bytes: manifest.db_bytes, at: At::Disk(from) })
}

impl Packed {
    pub(crate) async fn unpack(self, to: &Path, reserve: u64) -> Result<(), String> {
        let dir = to.parent().unwrap_or(to);
        files::make_dir(dir, 0o700).map_err(|problem| problem.message)?;
        // Left by an agent that was killed.
        files::remove_if_there(&to.with_extension("part"))
            .map_err(|error| format!("{}: {error}", dir.display()))?;
        // etcd's own data lies on this file system.
        let room = DiskRoom::of(dir.to_owned(), reserve);
        room.check(self.db_bytes.saturating_mul(COPIES))?;
        match &self.at {
            At::Disk(from) => make_plain(from, to, &room).await.map(drop),
            At::Url(remote) => {
                let mut tries = TRIES;
                loop {
                    tries -= 1;
                    match fetched(remote, to, &room).await {
                        Err(why) if tries > 0 => {
                            tracing::warn!(why, "failed to download the backup; retrying")
                        }
                        done => return done,
                    }
                    clock::sleep(PAUSE).await;
                }
            }
        }
    }
}

async fn fetched(remote: &RemoteBackup, to: &Path, room: &DiskRoom) -> Result<(), String> {
    let ca = Some(remote.ca.as_bytes()).filter(|ca| !ca.is_empty());
    let stored = fetch(&remote.url, ca, remote.address.parse().ok())
        .await
        .map_err(|error| error.to_string())?;
    let expected = Expected {
        db_bytes: u64::try_from(remote.db_bytes).unwrap_or(0),
        db_sha256: remote.db_sha256.clone(),
    };
    write_plain(stored, "the backup in the bucket", Some(expected), to, room).await.map(drop)
}

#[cfg(test)]
mod tests {
    use etcd_operator_api::member::Settings;

    use super::*;
    use crate::testing;

    #[test]
    fn what_a_restored_store_says_of_a_restore_is_not_carried_out() {
        let root = tempfile::tempdir().unwrap();
        let (mut member, args) = (testing::member(), testing::args(root.path()));
        let paths = args.paths(&member.spec.cluster_name);
        let order = RestoreOrder {
            id: "restore-r-1".into(),
            path: "/b".into(),
            go: true,
            before: Vec::new(),
            remote: None,
            cluster_uid: String::new(),
        };
        for dir in [&paths.dir, &paths.recovery()] {
            std::fs::create_dir_all(dir).unwrap();
        }
        std::fs::write(paths.snapshot_to_recover(&order.id), "unpacked").unwrap();
        (member.spec.lineage, member.spec.restore) = (1, Some(order));
        let step_on = |order_lineage: u64| {
            files::write_json(
                &paths.state(),
                &State { order_lineage, ..State::default() },
                files::SECRET,
            )
            .unwrap();
            let Some(Seen::Report(report)) = look(&args, &member).unwrap() else {
                panic!("it is unpacked")
            };
            (report.step, paths.recovery_order().exists())
        };
        assert_eq!(step_on(2), (RestoreStep::Failed, false));
        assert_eq!(step_on(1), (RestoreStep::Proven, true));
    }

    #[test]
    fn what_lies_among_the_backups_of_a_cluster_is_read_and_nothing_else() {
        let args = testing::args(Path::new("/root"));
        let home = args.node_paths("c").dir;
        let read = |path: &str| reachable(&args, "c", home.join(path).to_str().unwrap());
        assert_eq!(
            read("backups/b/x.db.zst").unwrap(),
            args.paths("c").backups().join("b/x.db.zst")
        );
        let beside = home.with_file_name("other").join("backups/b/x.db.zst");
        assert_eq!(
            reachable(&args, "c", beside.to_str().unwrap()).unwrap(),
            args.paths("other").backups().join("b/x.db.zst")
        );
        for bad in [
            "pki/ca.key",
            "backups/../pki/ca.key",
            "backupsx/x.db.zst",
            "../other/backups/x.db.zst",
        ] {
            assert!(read(bad).unwrap_err().contains("copy the backup there"), "{bad}");
        }
        assert!(reachable(&args, "c", "/etc/shadow").is_err());
    }

    #[test]
    fn what_the_keeper_could_not_put_in_place_is_refused_with_the_way_out() {
        let root = tempfile::tempdir().unwrap();
        let mut member = testing::member();
        let paths = testing::args(root.path()).paths(&member.spec.cluster_name);
        has_place(1 << 30, &member, &paths).unwrap();
        let why = has_place(8 << 30, &member, &paths).unwrap_err();
        assert!(why.contains("raise spec.etcd.quotaBackendBytes"), "{why}");
        member.spec.seat.as_mut().unwrap().order.settings =
            Some(Settings { quota_backend_bytes: 1 << 30, ..Settings::default() });
        assert!(has_place(1 << 30, &member, &paths).unwrap_err().contains("quotaBackendBytes"));

        // Of before, and of the member that is to go there. (Nothing of it is on the disk.)
        std::fs::create_dir_all(paths.archive()).unwrap();
        std::fs::File::create(paths.archive().join("old")).unwrap().set_len(ARCHIVE_LIMIT).unwrap();
        has_place(1, &member, &paths).unwrap();
        let own = paths.member(&member.spec.seat.as_ref().unwrap().order.member_name);
        std::fs::create_dir_all(&own).unwrap();
        std::fs::write(own.join("db"), "x").unwrap();
        let why = has_place(1, &member, &paths).unwrap_err();
        assert!(why.contains("Delete archived data that is no longer needed"), "{why}");
    }
}
