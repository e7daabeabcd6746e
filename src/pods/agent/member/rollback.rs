//! The rollback watchdog for a rollout that an admin forced although the other members were not a
//! quorum (`rollOut.overruled`).
//!
//! The API may depend on this very member, so the controller could not roll it back. The agent
//! therefore records the previous manifest, and restores it if etcd does not stay up.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_client::clock::{self, Instant};
use etcd_operator_etcd::client::Tls;
use etcd_operator_node::contract::{Order, Paths};
use etcd_operator_types::url::strict_address;

use super::manifest;
use super::manifest::forced::{ForcedRollout, Step};
use crate::agent::Agent;
use crate::args::forced_rollout_file;
use crate::host::{files, processes};
use crate::problem::Problem;

/// How long one etcd process must run. With too little memory or unusable data, it keeps exiting
/// sooner.
const STABLE_AFTER: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(5);
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The timers of a rollout. They restart with the agent, so that neither a change of the wall clock
/// nor a power cut counts towards the timeout.
struct Timers {
    id: String,
    /// Since when no etcd process has been stable.
    unstable_since: Instant,
    /// The PID of the running etcd, and when it was first seen.
    etcd: Option<(i32, Instant)>,
}

enum Verdict {
    Pending,
    Succeeded,
    Failed,
}

/// Watches the forced rollouts of all clusters on this node, with or without the API. It never
/// returns.
pub(crate) async fn watch(agent: Arc<Agent>) {
    let mut timers = HashMap::new();
    loop {
        clock::sleep(POLL_INTERVAL).await;
        for cluster in agent.args.clusters() {
            let timers = timers.entry(cluster.clone()).or_default();
            if let Err(problem) = poll(&agent, &cluster, timers).await {
                tracing::warn!(%problem, cluster, "cannot monitor the forced rollout");
            }
        }
    }
}

async fn poll(agent: &Agent, cluster: &str, timers: &mut Option<Timers>) -> Result<(), Problem> {
    let paths = agent.args.paths(cluster);
    let file = forced_rollout_file(&paths);
    let Some(mut rollout) = files::read_json::<ForcedRollout>(&file)?
        .filter(|rollout| rollout.step != Step::RolledBack)
    else {
        return Ok(());
    };
    let current = manifest::on_disk(&agent.args, cluster)?.map(|manifest| manifest.digest);
    let is_previous = current.as_ref() == Some(&rollout.previous_digest);
    if is_previous && rollout.step == Step::Watching {
        // The new manifest has not been written yet.
        return Ok(());
    }
    if !is_previous && current.as_ref() != Some(&rollout.new_digest) {
        // The manifest has since been replaced again, or removed.
        return files::remove(&file).map(drop);
    }
    if rollout.step == Step::Watching {
        match judge(agent, &paths, &rollout, timers).await? {
            Verdict::Pending => return Ok(()),
            Verdict::Succeeded => return files::remove(&file).map(drop),
            Verdict::Failed => {}
        }
        tracing::error!(
            cluster,
            order = rollout.id,
            "etcd does not stay up after the forced rollout; rolling back to the previous pod"
        );
        rollout.step = Step::RollingBack;
        files::write_json(&file, &rollout, files::SECRET)?;
    }
    manifest::write(&agent.args, cluster, &rollout.previous_text)?;
    rollout.step = Step::RolledBack;
    files::write_json(&file, &rollout, files::SECRET)
}

async fn judge(
    agent: &Agent,
    paths: &Paths,
    rollout: &ForcedRollout,
    timers: &mut Option<Timers>,
) -> Result<Verdict, Problem> {
    let now = clock::instant();
    let timers = match timers {
        Some(timers) if timers.id == rollout.id => timers,
        _ => timers.insert(Timers { id: rollout.id.clone(), unstable_since: now, etcd: None }),
    };
    let url = files::read_json::<Order>(&paths.order())?
        .map(|order| order.etcd.client_url)
        .unwrap_or_default();
    let pid = strict_address(&url)
        .and_then(|address| processes::etcds(&agent.args.proc, address).first().copied());
    timers.etcd =
        pid.map(|pid| timers.etcd.filter(|(known, _)| *known == pid).unwrap_or((pid, now)));
    if timers.etcd.is_some_and(|(_, since)| now - since >= STABLE_AFTER) {
        // A stable etcd is never stopped: it may be reading its data, or waiting for a peer.
        timers.unstable_since = now;
        // It may still run in the previous pod, if the kubelet has not acted yet. Not every keeper
        // reports its pod.
        let state = files::read_state(paths)?;
        let is_new_pod = state.pod.is_none_or(|pod| pod == rollout.new_digest);
        let succeeded = is_new_pod && responds(agent, paths, &url).await;
        return Ok(if succeeded { Verdict::Succeeded } else { Verdict::Pending });
    }
    let timed_out = now - timers.unstable_since >= agent.args.roll_out_timeout;
    Ok(if timed_out { Verdict::Failed } else { Verdict::Pending })
}

async fn responds(agent: &Agent, paths: &Paths, url: &str) -> bool {
    let Ok(tls) = Tls::read(&paths.pki()) else { return false };
    let Ok(etcd) = agent.host.dial().etcd(url, &tls).await else { return false };
    etcd.status(STATUS_TIMEOUT).await.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::agent_dir;
    use crate::host::Linux;
    use crate::member::manifest::forced::{record, rolled_back_id};
    use crate::member::manifest::{Manifest, Replace};
    use crate::member::{order, seat};
    use crate::stored::write_manifest;
    use crate::testing;
    use etcd_operator_api::member::{Pod, RollOut, Seat};

    fn forced(before: &Pod) -> RollOut {
        RollOut { id: "r1".into(), overruled: true, before: Some(before.clone()), cancelled: false }
    }

    #[tokio::test]
    async fn a_forced_rollout_that_does_not_come_up_is_rolled_back_once() {
        let root = tempfile::tempdir().unwrap();
        let args = testing::args(root.path());
        std::fs::create_dir_all(&args.static_pod_path).unwrap();
        let agent = Agent::new(args.clone(), Arc::new(Linux));
        let paths = args.paths("kube-etcd");
        let on_disk =
            || std::fs::read_to_string(args.static_pod_path.join("etcd-kube-etcd.yaml")).unwrap();
        let apply = |seat: &Seat| write_manifest(&args, "kube-etcd", seat, None, Replace::Yes);
        let mut seat = testing::member().spec.seat.unwrap();
        apply(&seat).unwrap();
        let (old, before) = (on_disk(), seat.pod.clone());
        seat.pod.requests.insert("cpu".into(), "512".into());
        seat.roll_out = Some(forced(&before));
        apply(&seat).unwrap();
        assert_ne!(on_disk(), old);
        let new = on_disk();

        let mut timers = None;
        poll(&agent, "kube-etcd", &mut timers).await.unwrap();
        assert_eq!(
            (on_disk(), rolled_back_id(&paths).unwrap()),
            (new.clone(), None),
            "the timeout has not passed"
        );
        // A restarted agent starts the timeout again.
        poll(&agent, "kube-etcd", &mut None).await.unwrap();
        assert_eq!(on_disk(), new);
        // A running etcd is not stopped, even if it does not respond.
        order::write(&paths, 1, &seat).unwrap();
        let listen = "--listen-client-urls=https://192.0.2.11:2379";
        testing::process(&args.proc, 7, 1, &["/usr/local/bin/etcd", listen]);
        poll(&agent, "kube-etcd", &mut timers).await.unwrap();
        let watched = timers.as_mut().unwrap();
        watched.unstable_since -= agent.args.roll_out_timeout;
        watched.etcd.as_mut().unwrap().1 -= STABLE_AFTER;
        poll(&agent, "kube-etcd", &mut timers).await.unwrap();
        assert_eq!(on_disk(), new);
        std::fs::remove_dir_all(args.proc.join("7")).unwrap();
        poll(&agent, "kube-etcd", &mut timers).await.unwrap();
        assert_eq!(on_disk(), new, "the timeout restarted");
        timers.as_mut().unwrap().unstable_since -= agent.args.roll_out_timeout;
        poll(&agent, "kube-etcd", &mut timers).await.unwrap();
        assert_eq!(on_disk(), old);
        assert_eq!(rolled_back_id(&paths).unwrap().as_deref(), Some("r1"));

        // The API is back, and the spec still has the request.
        for replace in [Replace::Yes, Replace::Idle, Replace::No] {
            let _ = write_manifest(&args, "kube-etcd", &seat, None, replace);
            assert_eq!(on_disk(), old, "{replace:?}");
        }
        let status = seat::pod_status(&args, "kube-etcd", None).unwrap().unwrap();
        assert_eq!((status.rolled_back.as_deref(), status.pod), (Some("r1"), before));
        // The admin tries again.
        seat.roll_out.as_mut().unwrap().id = "r2".into();
        apply(&seat).unwrap();
        assert_eq!(on_disk(), new);
        assert_eq!(rolled_back_id(&paths).unwrap(), None);
    }

    #[test]
    fn a_change_of_minor_version_is_never_rolled_back() {
        let root = tempfile::tempdir().unwrap();
        let paths = testing::args(root.path()).paths("kube-etcd");
        std::fs::create_dir_all(agent_dir(&paths)).unwrap();
        let mut seat = testing::member().spec.seat.unwrap();
        let before = seat.pod.clone();
        seat.pod.image = "registry.example/etcd:v3.7.0".into();
        seat.roll_out = Some(forced(&before));
        let before = Manifest {
            text: String::new(),
            digest: String::new(),
            pod: before,
            passes_digest: true,
            dir: None,
        };
        record(&paths, &seat, &before, "").unwrap();
        assert!(!forced_rollout_file(&paths).exists());
    }
}
