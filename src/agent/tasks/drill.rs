//! A restore drill on this node: a backup is unpacked here, and a static pod of the member's image restores it (`keeper/drill.rs`).

use std::sync::Arc;
use std::time::Duration;

use etcd_operator_api::member::{DrillOrder, DrillReport, EtcdMember, Role};
use etcd_operator_node::contract::Drilled;
use tokio::sync::Notify;

use crate::files;
use crate::host::Agent;
use crate::jobs::Job;
use crate::manifest::ETCD;
use crate::node::AgentArgs;
use crate::problem::{Problem, Reason};
use crate::proof::{allowed, beside};
use crate::restore::packed;
use crate::seat;

/// For its pod to be done.
const LIMIT: Duration = Duration::from_secs(3600);

/// What the disk says of it.
pub(crate) enum Seen {
    /// It is over.
    Report(DrillReport),
    /// The pod is at it.
    Restoring,
    /// The backup has to be unpacked first.
    Packed,
}

fn name(cluster: &str) -> String {
    format!("drill-etcd-{cluster}")
}

/// What is known of it; once the backup is unpacked its pod is begun. Where none is ordered nothing is left.
pub(crate) fn look(args: &AgentArgs, member: &EtcdMember) -> Result<Option<Seen>, Problem> {
    let (cluster, paths) = (&member.spec.cluster_name, args.paths(&member.spec.cluster_name));
    let manifest = args.static_pods().join(format!("{}.yaml", name(cluster)));
    let seat = member.spec.seat.as_ref().filter(|_| member.spec.role == Role::Member);
    let Some((order, seat)) = member.spec.drill.as_ref().zip(seat) else {
        files::remove(&manifest)?;
        return match std::fs::remove_dir_all(paths.drill()) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(Problem::new(
                Reason::NodeFiles,
                format!("{}: {error}", paths.drill().display()),
            )),
            Ok(()) | Err(_) => Ok(None),
        };
    };
    if let Some(drilled) =
        files::read_json::<Drilled>(&paths.drilled())?.filter(|drilled| drilled.id == order.id)
    {
        files::remove(&manifest)?;
        // As large as the database.
        files::remove(&paths.drill_snapshot(&order.id))?;
        return Ok(Some(Seen::Report(report(
            order,
            drilled.outcome.map(|has| format!("{} keys at revision {}", has.keys, has.revision)),
        ))));
    }
    if !paths.drill_snapshot(&order.id).is_file() {
        return Ok(Some(Seen::Packed));
    }
    // Its EtcdBackup may be gone, and nobody wait for it.
    let unpacked =
        std::fs::metadata(paths.drill_snapshot(&order.id)).and_then(|snapshot| snapshot.modified());
    if unpacked.is_ok_and(|at| at.elapsed().is_ok_and(|since| since > LIMIT)) {
        let late = Drilled {
            id: order.id.clone(),
            outcome: Err(format!("timed out after {} min", LIMIT.as_secs() / 60)),
        };
        files::write_json(&paths.drilled(), &late, files::SECRET)?;
        return look(args, member);
    }
    allowed(args, &seat.pod.image)?;
    let Some(ip) = seat::address(member) else { return Ok(None) };
    // The member's keeper may be of a version that knows no drills.
    let program = paths.drill().join("keeper");
    if !program.exists() {
        seat::copy_own(args, &program)?;
    }
    let dir = args.node_paths(cluster).dir.to_string_lossy().into_owned();
    let flags =
        ["drill", "--dir", &dir, "--etcd", ETCD, "--id", &order.id, "--ip", &ip.to_string()];
    let text = beside(args, cluster, &name(cluster), &seat.pod.image, "drill/keeper", &flags)?;
    if files::write_if_changed(&manifest, text.as_bytes(), files::SECRET)? {
        tracing::info!(%cluster, id = order.id, "starting a restore test");
    }
    Ok(Some(Seen::Restoring))
}

fn report(order: &DrillOrder, outcome: Result<String, String>) -> DrillReport {
    let succeeded = outcome.is_ok();
    DrillReport { id: order.id.clone(), succeeded, message: outcome.unwrap_or_else(|why| why) }
}

/// Unpacks backups for it.
#[derive(Default)]
pub(crate) struct Drills(Job<Result<(), String>>);

impl Drills {
    /// What there is to say.
    pub(crate) fn pass(
        &self,
        agent: &Arc<Agent>,
        member: &EtcdMember,
        seen: Option<Seen>,
        changed: &Arc<Notify>,
    ) -> Option<DrillReport> {
        let Some(seen) = seen else {
            self.0.keep_only(None);
            return None;
        };
        let order = member.spec.drill.as_ref()?;
        match seen {
            Seen::Report(report) => return Some(report),
            Seen::Restoring => return None,
            Seen::Packed => {}
        }
        let failed = self.0.once(agent, &order.id, changed, || {
            let (agent, cluster, order) =
                (Arc::clone(agent), member.spec.cluster_name.clone(), order.clone());
            async move {
                let _turn = agent.turn.lock().await;
                let packed = packed(&agent.args, &cluster, &order.path, order.remote.as_ref())?;
                packed
                    .unpack(
                        &agent.args.paths(&cluster).drill_snapshot(&order.id),
                        agent.args.backup_reserve,
                    )
                    .await
            }
        });
        failed.map(|why| report(order, Err(why)))
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;
    use crate::testing;

    #[test]
    fn a_pod_that_never_ends_is_given_up_and_nothing_is_left_once_nobody_asks() {
        let root = tempfile::tempdir().unwrap();
        let args = testing::node(root.path());
        let mut member = testing::member();
        let paths = args.paths(&member.spec.cluster_name);
        member.spec.drill =
            Some(DrillOrder { id: "drill-1".into(), path: String::new(), remote: None });
        assert!(matches!(look(&args, &member), Ok(Some(Seen::Packed))));

        std::fs::create_dir_all(paths.drill()).unwrap();
        let snapshot = std::fs::File::create(paths.drill_snapshot("drill-1")).unwrap();
        assert!(matches!(look(&args, &member), Ok(Some(Seen::Restoring))));
        let pods = || std::fs::read_dir(&args.static_pod_path).unwrap().count();
        assert_eq!(pods(), 1);
        snapshot.set_modified(SystemTime::now() - LIMIT - Duration::from_secs(1)).unwrap();
        let Ok(Some(Seen::Report(report))) = look(&args, &member) else { panic!("it goes on") };
        assert!(!report.succeeded && report.message.contains("60 min"), "{report:?}");
        assert_eq!(pods(), 0);

        member.spec.drill = None;
        assert!(matches!(look(&args, &member), Ok(None)));
        assert!(!paths.drill().exists());
    }
}
