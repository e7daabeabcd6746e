//! Restores a backup on this node. The agent unpacks and verifies it, and the keeper replaces the
//! cluster's data with it.

use std::path::Path;
use std::sync::Arc;

use etcd_operator_api::member::{EtcdMember, RestoreReport, RestoreRequest, RestoreStep, Role};
use etcd_operator_api::restore::PREFIX;
use etcd_operator_backup::DiskReserve;
use etcd_operator_client::clock;
use etcd_operator_node::ARCHIVE_LIMIT;
use etcd_operator_node::binary::boot_id;
use etcd_operator_node::contract::{
    FORMAT, Paths, Recovery, RecoveryState, RecoveryStep, Source, State,
};
use etcd_operator_node::disk::{self, ArchiveError};
use etcd_operator_node::order::is_self_hosted;
use etcd_operator_node::recover::{BackupVersionError, check_backup_version, known_lineage};
use tokio::sync::Notify;

use super::backup_owner::{WrongBackup, has_cluster};
use super::unpack::{PackedBackup, PrepareError};
use crate::agent::Agent;
use crate::args::AgentArgs;
use crate::host::files;
use crate::job::Job;
use crate::problem::{Problem, ProblemReason};
use crate::spec::quota;

/// The progress of a restore, according to the files on the node.
pub(crate) enum Progress {
    NeedsUnpacking,
    /// The backup is unpacked, or the restore has started or failed.
    Report(RestoreReport),
}

/// Returns the progress of the requested restore, and asks the keeper to start once the request is
/// committed. Without a request, it cleans up.
pub(crate) fn sync(args: &AgentArgs, member: &EtcdMember) -> Result<Option<Progress>, Problem> {
    let spec = &member.spec;
    let paths = args.paths(&spec.cluster_name);
    let Some(request) = spec.restore.as_ref().filter(|_| spec.role == Role::Member) else {
        clean_up(&paths)?;
        return Ok(None);
    };
    let progress = |step, message: &str| Ok(Some(Progress::Report(report(request, step, message))));
    let state: State = files::read_json(&paths.state())?.unwrap_or_default();
    // A recovery to a lineage that the cluster already has is finished, or belongs to an earlier
    // cluster of this name.
    let is_current = |recovery: &&RecoveryState| {
        recovery.id == request.id
            && i64::try_from(recovery.lineage).is_ok_and(|lineage| lineage > spec.lineage)
    };
    if let Some(recovery) = state.recovery.as_ref().filter(is_current) {
        let step = match recovery.step {
            RecoveryStep::Waiting | RecoveryStep::Building | RecoveryStep::Switching => {
                RestoreStep::Replacing
            }
            RecoveryStep::Done => RestoreStep::Done,
            RecoveryStep::Failed => RestoreStep::Failed,
        };
        return progress(step, &recovery.message);
    }
    if state.consumed.contains(&request.id) {
        return progress(RestoreStep::Failed, "this restore was already performed on this node");
    }
    // The API was restored from a backup that was taken during this restore, so the request is
    // stale.
    if u64::try_from(spec.lineage).unwrap_or(0) < known_lineage(&state, &Source::Snapshot) {
        return progress(
            RestoreStep::Failed,
            "the restore was requested before the cluster was recovered; create another \
             EtcdRestore to retry",
        );
    }
    if !paths.snapshot_to_recover(&request.id).is_file() {
        return Ok(Some(Progress::NeedsUnpacking));
    }
    if request.commit {
        request_recovery(&paths, request, &state)?;
    }
    progress(RestoreStep::Proven, "")
}

/// Cleans up after an abandoned restore. A keeper that has not started it must not, and the
/// unpacked backup takes space beside etcd's data.
fn clean_up(paths: &Paths) -> Result<(), Problem> {
    let mut pending = files::read_json::<Recovery>(&paths.recovery_request())?;
    if let Some(request) =
        pending.as_ref().filter(|request| request.while_serving && request.id.starts_with(PREFIX))
    {
        let state: State = files::read_json(&paths.state())?.unwrap_or_default();
        let has_started = state.recovery.is_some_and(|recovery| recovery.id == request.id)
            || state.consumed.contains(&request.id);
        if !has_started {
            files::remove(&paths.recovery_request())?;
            pending = None;
        }
    }
    let Ok(entries) = std::fs::read_dir(paths.recovery()) else { return Ok(()) };
    for path in entries.flatten().map(|entry| entry.path()) {
        let name = path.file_stem().and_then(|name| name.to_str()).unwrap_or_default();
        if name.starts_with(PREFIX) && pending.as_ref().is_none_or(|pending| pending.id != name) {
            files::remove(&path)?;
        }
    }
    Ok(())
}

fn report(request: &RestoreRequest, step: RestoreStep, message: &str) -> RestoreReport {
    RestoreReport { id: request.id.clone(), step, message: message.to_owned() }
}

/// Asks the keeper to restore the unpacked backup, unless it was already asked.
fn request_recovery(paths: &Paths, request: &RestoreRequest, state: &State) -> Result<(), Problem> {
    let file = paths.recovery_request();
    match files::read_json::<Recovery>(&file)? {
        Some(pending) if pending.id == request.id => return Ok(()),
        Some(other) if !state.consumed.contains(&other.id) => {
            return Err(Problem::new(
                ProblemReason::NodeFiles,
                format!(
                    "the restore is waiting for a recovery that was requested on this node; see {} \
                     and `recover status`",
                    file.display()
                ),
            ));
        }
        Some(_) | None => {}
    }
    let recovery = Recovery {
        format: FORMAT,
        id: request.id.clone(),
        lineage: known_lineage(state, &Source::Snapshot) + 1,
        from: Source::Snapshot,
        other_recovery_lost: false,
        while_serving: true,
        restored: request.before.clone(),
        boot_id: boot_id(),
        requested_at: clock::now(),
    };
    tracing::warn!(
        restore = request.id,
        "asking the keeper to replace the cluster's data with a backup"
    );
    files::write_json(&file, &recovery, files::SECRET)
}

#[derive(Debug, thiserror::Error)]
enum RestoreError {
    #[error("{}", .0.message)]
    Node(#[from] Problem),
    #[error(transparent)]
    Prepare(#[from] PrepareError),
    #[error(
        "the backup's database has {bytes} bytes, and etcd would reject all writes at {quota}; \
         raise spec.etcd.quotaBackendBytes of the EtcdCluster first"
    )]
    OverQuota { bytes: u64, quota: u64 },
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Version(#[from] BackupVersionError),
    #[error(transparent)]
    WrongBackup(#[from] WrongBackup),
    #[error(transparent)]
    Interrupted(#[from] tokio::task::JoinError),
}

/// The background job that unpacks and verifies the backup.
#[derive(Default)]
pub(crate) struct RestoreJob(Job<(), RestoreError>);

impl RestoreJob {
    /// Runs the job if needed, and returns `status.restore`. A failure is not retried, because a
    /// bad backup stays bad.
    pub(crate) fn reconcile(
        &self,
        agent: &Arc<Agent>,
        member: &EtcdMember,
        progress: Option<Progress>,
        changed: &Arc<Notify>,
    ) -> Option<RestoreReport> {
        match progress {
            None => {
                self.0.cancel();
                None
            }
            Some(Progress::Report(report)) => Some(report),
            Some(Progress::NeedsUnpacking) => {
                let request = member.spec.restore.as_ref()?;
                let error = self.0.run_once(agent, &request.id, changed, || {
                    prepare(Arc::clone(agent), member.clone(), request.clone())
                })?;
                Some(report(request, RestoreStep::Failed, &error.to_string()))
            }
        }
    }
}

/// Unpacks and verifies the backup, and then moves it to where the keeper expects it.
async fn prepare(
    agent: Arc<Agent>,
    member: EtcdMember,
    request: RestoreRequest,
) -> Result<(), RestoreError> {
    let (args, cluster) = (&agent.args, &member.spec.cluster_name);
    let paths = args.paths(cluster);
    let backup = PackedBackup::locate(args, cluster, &request.path, request.remote.as_ref())?;
    check_fits(backup.db_bytes, &member, &paths)?;
    let verified = paths.snapshot_to_recover(&request.id);
    let unpacked = verified.with_extension("unpacked");
    // An agent that was killed may have left this file.
    files::remove_if_there(&unpacked)
        .map_err(|source| PrepareError::RemoveLeftover { path: unpacked.clone(), source })?;
    // A restore needs its space only briefly, and must not fail because backups have filled theirs.
    backup.unpack(&unpacked, args.backup_reserve.min(DiskReserve::EVICTION_PERCENT)).await?;
    let state: State = files::read_json(&paths.state())?.unwrap_or_default();
    let (db, namespace) = (unpacked.clone(), args.namespace.clone());
    let check = move || verify(&db, &namespace, &member, &request, &state);
    let result = tokio::task::spawn_blocking(check).await;
    if let Err(error) = result.unwrap_or_else(|error| Err(error.into())) {
        let _ = std::fs::remove_file(&unpacked);
        return Err(error);
    }
    Ok(files::move_file(&unpacked, &verified)?)
}

/// Checks that this node's etcd can start with the backup and, for the datastore, that the backup
/// is its own.
fn verify(
    db: &Path,
    namespace: &str,
    member: &EtcdMember,
    request: &RestoreRequest,
    state: &State,
) -> Result<(), RestoreError> {
    check_backup_version(state.etcd_version.as_deref().unwrap_or_default(), db)?;
    if member.spec.seat.as_ref().is_some_and(|seat| is_self_hosted(&seat.order.client_url)) {
        has_cluster(db, namespace, &member.spec.cluster_name, Some(&request.cluster_uid))?;
    }
    Ok(())
}

/// Checks the quota and the archive's limit now. The keeper would find out only after it has
/// stopped etcd.
fn check_fits(bytes: u64, member: &EtcdMember, paths: &Paths) -> Result<(), RestoreError> {
    let order = member.spec.seat.as_ref().map(|seat| &seat.order);
    let quota = quota(&order.and_then(|order| order.settings.clone()).unwrap_or_default());
    if bytes >= quota {
        return Err(RestoreError::OverQuota { bytes, quota });
    }
    if let Some(order) = order {
        disk::fits_archive(paths, &order.member_name, ARCHIVE_LIMIT)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use etcd_operator_api::member::Settings;

    use super::*;
    use crate::testing;

    #[test]
    fn a_stale_request_from_a_restored_api_is_not_executed() {
        let root = tempfile::tempdir().unwrap();
        let (mut member, args) = (testing::member(), testing::args(root.path()));
        let paths = args.paths(&member.spec.cluster_name);
        let request = RestoreRequest {
            id: "restore-r-1".into(),
            path: "/b".into(),
            commit: true,
            before: Vec::new(),
            remote: None,
            cluster_uid: String::new(),
        };
        for dir in [&paths.dir, &paths.recovery()] {
            std::fs::create_dir_all(dir).unwrap();
        }
        std::fs::write(paths.snapshot_to_recover(&request.id), "unpacked").unwrap();
        (member.spec.lineage, member.spec.restore) = (1, Some(request));
        let step_on = |order_lineage: u64| {
            files::write_json(
                &paths.state(),
                &State { order_lineage, ..State::default() },
                files::SECRET,
            )
            .unwrap();
            let Some(Progress::Report(report)) = sync(&args, &member).unwrap() else {
                panic!("the backup is already unpacked")
            };
            (report.step, paths.recovery_request().exists())
        };
        assert_eq!(step_on(2), (RestoreStep::Failed, false));
        assert_eq!(step_on(1), (RestoreStep::Proven, true));
    }

    #[test]
    fn a_backup_that_does_not_fit_is_refused_with_a_remedy() {
        let root = tempfile::tempdir().unwrap();
        let mut member = testing::member();
        let paths = testing::args(root.path()).paths(&member.spec.cluster_name);
        check_fits(1 << 30, &member, &paths).unwrap();
        let why = check_fits(8 << 30, &member, &paths).unwrap_err().to_string();
        assert!(why.contains("raise spec.etcd.quotaBackendBytes"), "{why}");
        member.spec.seat.as_mut().unwrap().order.settings =
            Some(Settings { quota_backend_bytes: 1 << 30, ..Settings::default() });
        assert!(
            check_fits(1 << 30, &member, &paths)
                .unwrap_err()
                .to_string()
                .contains("quotaBackendBytes")
        );

        // Both the archive and the current member's data count. The file is sparse.
        std::fs::create_dir_all(paths.archive()).unwrap();
        std::fs::File::create(paths.archive().join("old")).unwrap().set_len(ARCHIVE_LIMIT).unwrap();
        check_fits(1, &member, &paths).unwrap();
        let own = paths.member(&member.spec.seat.as_ref().unwrap().order.member_name);
        std::fs::create_dir_all(&own).unwrap();
        std::fs::write(own.join("db"), "x").unwrap();
        let why = check_fits(1, &member, &paths).unwrap_err().to_string();
        assert!(why.contains("Delete archived data that is no longer needed"), "{why}");
    }
}
