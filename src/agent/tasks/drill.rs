//! Runs a restore drill on this node. The agent unpacks the backup, and a static pod with the
//! member's image restores it.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_api::member::{DrillReport, DrillRequest, EtcdMember};
use etcd_operator_node::contract::DrillReport as DrillResult;
use tokio::sync::Notify;

use super::unpack::{PackedBackup, PrepareError};
use crate::agent::Agent;
use crate::args::AgentArgs;
use crate::host::static_pods::ETCD;
use crate::host::{binary, files, helper_pod};
use crate::job::Job;
use crate::member::{image_check, manifest as member_manifest};
use crate::problem::{Problem, ProblemReason};
use crate::spec::{active_seat, member_address};

/// How long the pod may take. The agent enforces this, because the EtcdBackup that would wait for
/// the drill may have been deleted.
const TIMEOUT: Duration = Duration::from_secs(3600);

/// The progress of a drill, according to the files on the node.
pub(crate) enum Progress {
    NeedsUnpacking,
    Restoring,
    Finished(DrillReport),
}

/// Returns the progress of the requested drill, and starts its pod once the backup is unpacked.
/// Without a request, it cleans up.
pub(crate) fn sync(args: &AgentArgs, member: &EtcdMember) -> Result<Option<Progress>, Problem> {
    let (cluster, paths) = (&member.spec.cluster_name, args.paths(&member.spec.cluster_name));
    let Some((request, seat)) = member.spec.drill.as_ref().zip(active_seat(member)) else {
        clean_up(args, cluster)?;
        return Ok(None);
    };
    let snapshot = paths.drill_snapshot(&request.id);
    let result = files::read_json::<DrillResult>(&paths.drill_report())?;
    if let Some(result) = result.filter(|result| result.id == request.id) {
        files::remove(&manifest(args, cluster))?;
        // The snapshot is as large as the database.
        files::remove(&snapshot)?;
        return Ok(Some(Progress::Finished(report(result))));
    }
    if !snapshot.is_file() {
        return Ok(Some(Progress::NeedsUnpacking));
    }
    if has_timed_out(&snapshot) {
        let outcome = Err(format!("timed out after {} min", TIMEOUT.as_secs() / 60));
        let result = DrillResult { id: request.id.clone(), outcome };
        files::write_json(&paths.drill_report(), &result, files::SECRET)?;
        return sync(args, member);
    }
    let image = if member.spec.kubeadm.is_some() {
        let Some(running) = member_manifest::on_disk(args, cluster)? else { return Ok(None) };
        running.pod.image
    } else {
        image_check::check_allowed(args, &seat.pod.image)?;
        seat.pod.image.clone()
    };
    let Some(ip) = member_address(member) else { return Ok(None) };
    start_pod(args, cluster, &request.id, &image, ip)?;
    Ok(Some(Progress::Restoring))
}

fn pod_name(cluster: &str) -> String {
    format!("drill-etcd-{cluster}")
}

fn manifest(args: &AgentArgs, cluster: &str) -> PathBuf {
    args.static_pods().join(format!("{}.yaml", pod_name(cluster)))
}

fn clean_up(args: &AgentArgs, cluster: &str) -> Result<(), Problem> {
    files::remove(&manifest(args, cluster))?;
    let dir = args.paths(cluster).drill();
    match std::fs::remove_dir_all(&dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(Problem::new(ProblemReason::NodeFiles, format!("{}: {error}", dir.display())))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

fn has_timed_out(snapshot: &Path) -> bool {
    let unpacked_at = std::fs::metadata(snapshot).and_then(|metadata| metadata.modified());
    unpacked_at.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > TIMEOUT))
}

fn start_pod(
    args: &AgentArgs,
    cluster: &str,
    id: &str,
    image: &str,
    ip: IpAddr,
) -> Result<(), Problem> {
    // The member's keeper may be of a version that does not support drills.
    let program = args.paths(cluster).drill().join("keeper");
    if !program.exists() {
        binary::copy_own(args, &program)?;
    }
    let dir = args.node_paths(cluster).dir.to_string_lossy().into_owned();
    let flags = ["drill", "--dir", &dir, "--etcd", ETCD, "--id", id, "--ip", &ip.to_string()];
    let text =
        helper_pod::render(args, cluster, &pod_name(cluster), image, "drill/keeper", &flags)?;
    if files::write_if_changed(&manifest(args, cluster), text.as_bytes(), files::SECRET)? {
        tracing::info!(%cluster, id, "starting a restore test");
    }
    Ok(())
}

fn report(result: DrillResult) -> DrillReport {
    let succeeded = result.outcome.is_ok();
    let message = match result.outcome {
        Ok(restored) => format!("{} keys at revision {}", restored.keys, restored.revision),
        Err(message) => message,
    };
    DrillReport { id: result.id, succeeded, message }
}

/// The background job that unpacks the backup.
#[derive(Default)]
pub(crate) struct DrillJob(Job<(), PrepareError>);

impl DrillJob {
    /// Runs the job if needed, and returns `status.drill`.
    pub(crate) fn reconcile(
        &self,
        agent: &Arc<Agent>,
        member: &EtcdMember,
        progress: Option<Progress>,
        changed: &Arc<Notify>,
    ) -> Option<DrillReport> {
        match progress {
            None => {
                self.0.cancel();
                None
            }
            Some(Progress::Finished(report)) => Some(report),
            Some(Progress::Restoring) => None,
            Some(Progress::NeedsUnpacking) => {
                let request = member.spec.drill.as_ref()?;
                let error = self.0.run_once(agent, &request.id, changed, || {
                    unpack(Arc::clone(agent), member.spec.cluster_name.clone(), request.clone())
                })?;
                Some(DrillReport {
                    id: request.id.clone(),
                    succeeded: false,
                    message: error.to_string(),
                })
            }
        }
    }
}

async fn unpack(
    agent: Arc<Agent>,
    cluster: String,
    request: DrillRequest,
) -> Result<(), PrepareError> {
    let _lock = agent.backup_lock.lock().await;
    let args = &agent.args;
    let backup = PackedBackup::locate(args, &cluster, &request.path, request.remote.as_ref())?;
    backup.unpack(&args.paths(&cluster).drill_snapshot(&request.id), args.backup_reserve).await
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;
    use crate::testing;

    #[test]
    fn a_hanging_pod_times_out_and_its_files_are_removed_with_the_request() {
        let root = tempfile::tempdir().unwrap();
        let args = testing::node(root.path());
        let mut member = testing::member();
        let paths = args.paths(&member.spec.cluster_name);
        member.spec.drill =
            Some(DrillRequest { id: "drill-1".into(), path: String::new(), remote: None });
        assert!(matches!(sync(&args, &member), Ok(Some(Progress::NeedsUnpacking))));

        std::fs::create_dir_all(paths.drill()).unwrap();
        let snapshot = std::fs::File::create(paths.drill_snapshot("drill-1")).unwrap();
        assert!(matches!(sync(&args, &member), Ok(Some(Progress::Restoring))));
        let pods = || std::fs::read_dir(&args.static_pod_path).unwrap().count();
        assert_eq!(pods(), 1);
        snapshot.set_modified(SystemTime::now() - TIMEOUT - Duration::from_secs(1)).unwrap();
        let Ok(Some(Progress::Finished(report))) = sync(&args, &member) else {
            panic!("the drill did not time out")
        };
        assert!(!report.succeeded && report.message.contains("60 min"), "{report:?}");
        assert_eq!(pods(), 0);

        member.spec.drill = None;
        assert!(matches!(sync(&args, &member), Ok(None)));
        assert!(!paths.drill().exists());
    }
}
