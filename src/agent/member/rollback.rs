//! A pod that a human has forced through while the others were no quorum (`rollOut.overruled`). With one member the API itself hangs on it: where it does not come up nobody could take it back
//! through that. So its node does: what lay there is written down before it is replaced, and put back if no etcd stays up with it.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_api::member::Seat;
use etcd_operator_client::clock::{self, Instant};
use etcd_operator_etcd::client::Tls;
use etcd_operator_node::contract::{Order, Paths, State};
use etcd_operator_types::url::strict_address;
use serde::{Deserialize, Serialize};

use crate::boot::find;
use crate::files;
use crate::host::Agent;
use crate::manifest::{self, Copy};
use crate::node::notes;
use crate::problem::Problem;

/// So long one process has to run: an etcd that has too little memory, or cannot use its data, ends before, again and again.
const RUNS_FOR: Duration = Duration::from_secs(60);
/// Between two looks.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// For etcd's answer.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);

/// What is tried out.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Trial {
    /// ID of the order.
    id: String,
    /// The manifest that is replaced, and the digest in it.
    before: String,
    replaced: String,
    /// The digest in the one that takes its place.
    tried: String,
    step: Step,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Step {
    /// No etcd has run with it for long enough, and answered, yet.
    Trying,
    /// What was there before is being put back. From here on the order is not carried out again.
    TakingBack,
    /// It is there.
    TakenBack,
}

/// What this process has seen of a trial. Another one begins anew: no clock is set, and no power cut counts.
struct Seen {
    id: String,
    /// Since when no etcd has run for long enough.
    since: Instant,
    /// The etcd that runs, and since when.
    etcd: Option<(i32, Instant)>,
}

fn file(paths: &Paths) -> PathBuf {
    notes(paths).join("trial.json")
}

/// Notes what is about to be replaced, if that is to be tried out. Not where etcd would be of another minor version afterwards: the one before might not read its data any more.
pub(crate) fn begin(paths: &Paths, seat: &Seat, before: &Copy, tried: &str) -> Result<(), Problem> {
    let Some(order) =
        seat.roll_out.as_ref().filter(|order| order.overruled && order.before.is_some())
    else {
        return Ok(());
    };
    if before.pod.minor_version() != seat.pod.minor_version() {
        return Ok(());
    }
    let trial = Trial {
        id: order.id.clone(),
        before: before.text.clone(),
        replaced: before.digest.clone(),
        tried: tried.to_owned(),
        step: Step::Trying,
    };
    files::write_json(&file(paths), &trial, files::SECRET)
}

/// The order that this node has taken back last, by itself.
pub(crate) fn taken_back(paths: &Paths) -> Result<Option<String>, Problem> {
    Ok(files::read_json::<Trial>(&file(paths))?
        .filter(|trial| trial.step != Step::Trying)
        .map(|trial| trial.id))
}

/// Looks after all that is tried out on this node, with or without the API; never ends.
pub(crate) async fn watch(agent: Arc<Agent>) {
    let root = agent.args.reach(&agent.args.operator_root).join(&agent.args.namespace);
    let mut all = HashMap::new();
    loop {
        clock::sleep(LOOK_EVERY).await;
        for cluster in std::fs::read_dir(&root).into_iter().flatten().flatten() {
            let name = cluster.file_name();
            if let Some(name) = name.to_str()
                && let Err(problem) =
                    look(&agent, name, all.entry(name.to_owned()).or_default()).await
            {
                tracing::warn!(%problem, cluster = name, "cannot monitor the forced rollout");
            }
        }
    }
}

async fn look(agent: &Agent, cluster: &str, seen: &mut Option<Seen>) -> Result<(), Problem> {
    let paths = agent.args.paths(cluster);
    let place = file(&paths);
    let Some(mut trial) =
        files::read_json::<Trial>(&place)?.filter(|trial| trial.step != Step::TakenBack)
    else {
        return Ok(());
    };
    let lies = manifest::on_disk(&agent.args, cluster)?.map(|lies| lies.digest);
    if lies.as_ref() == Some(&trial.replaced) && trial.step == Step::Trying {
        // It has not been written yet.
        return Ok(());
    }
    if lies.as_ref().is_none_or(|lies| ![&trial.replaced, &trial.tried].contains(&lies)) {
        // Somebody has done something else since, or has taken it away.
        return files::remove(&place).map(drop);
    }
    if trial.step == Step::Trying {
        let now = clock::instant();
        let seen = match seen {
            Some(seen) if seen.id == trial.id => seen,
            _ => seen.insert(Seen { id: trial.id.clone(), since: now, etcd: None }),
        };
        let url = files::read_json::<Order>(&paths.order())?
            .map(|order| order.etcd.client_url)
            .unwrap_or_default();
        let pid = strict_address(&url)
            .and_then(|own| find::etcds(&agent.args.proc, own).first().copied());
        seen.etcd =
            pid.map(|pid| seen.etcd.filter(|(known, _)| *known == pid).unwrap_or((pid, now)));
        if seen.etcd.is_some_and(|(_, since)| now - since >= RUNS_FOR) {
            seen.since = now;
            // One that runs is never ended: it may be reading its data, or wait for another member. It may still be the one before, where the kubelet has not acted yet;
            // a keeper of an earlier version does not say what it was started from.
            let state: State = files::read_json(&paths.state())?.unwrap_or_default();
            let is_tried = state.pod.is_none_or(|pod| pod == trial.tried);
            return if is_tried && answers(agent, &paths, &url).await {
                files::remove(&place).map(drop)
            } else {
                Ok(())
            };
        }
        if now - seen.since < agent.args.roll_out_timeout {
            return Ok(());
        }
        tracing::error!(
            cluster,
            order = trial.id,
            "etcd does not stay up after the forced rollout; rolling back to the previous pod"
        );
        trial.step = Step::TakingBack;
        files::write_json(&place, &trial, files::SECRET)?;
    }
    manifest::put_back(&agent.args, cluster, &trial.before)?;
    trial.step = Step::TakenBack;
    files::write_json(&place, &trial, files::SECRET)
}

async fn answers(agent: &Agent, paths: &Paths, url: &str) -> bool {
    let Ok(tls) = Tls::read(&paths.pki()) else { return false };
    let Ok(etcd) = agent.host.dial().etcd(url, &tls).await else { return false };
    etcd.status(ANSWERS_WITHIN).await.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::Linux;
    use crate::manifest::Replace;
    use crate::testing;
    use etcd_operator_api::member::RollOut;

    #[tokio::test]
    async fn a_pod_that_was_forced_through_and_does_not_come_up_is_taken_back_once() {
        let root = tempfile::tempdir().unwrap();
        let args = testing::args(root.path());
        std::fs::create_dir_all(&args.static_pod_path).unwrap();
        let agent = Agent::new(args.clone(), Arc::new(Linux));
        let paths = args.paths("kube-etcd");
        let lies =
            || std::fs::read_to_string(args.static_pod_path.join("etcd-kube-etcd.yaml")).unwrap();
        let apply = |seat: &Seat| manifest::apply(&args, "kube-etcd", seat, None, Replace::Yes);
        let mut seat = testing::member().spec.seat.unwrap();
        apply(&seat).unwrap();
        let (old, before) = (lies(), seat.pod.clone());
        seat.pod.requests.insert("cpu".into(), "512".into());
        seat.roll_out = Some(RollOut {
            id: "r1".into(),
            overruled: true,
            before: Some(before.clone()),
            stays: false,
        });
        apply(&seat).unwrap();
        assert_ne!(lies(), old);
        let new = lies();

        let mut seen = None;
        look(&agent, "kube-etcd", &mut seen).await.unwrap();
        assert_eq!((lies(), taken_back(&paths).unwrap()), (new.clone(), None), "it has its time");
        // Another agent gives it that anew.
        look(&agent, "kube-etcd", &mut None).await.unwrap();
        assert_eq!(lies(), new);
        // Nor is an etcd ended that runs, whatever it answers.
        crate::seat::write_order(&paths, 1, &seat).unwrap();
        let process = args.proc.join("7");
        std::fs::create_dir_all(&process).unwrap();
        std::fs::write(
            process.join("cmdline"),
            "/usr/local/bin/etcd\0--listen-client-urls=https://192.0.2.11:2379\0",
        )
        .unwrap();
        look(&agent, "kube-etcd", &mut seen).await.unwrap();
        let watched = seen.as_mut().unwrap();
        watched.since -= agent.args.roll_out_timeout;
        watched.etcd.as_mut().unwrap().1 -= RUNS_FOR;
        look(&agent, "kube-etcd", &mut seen).await.unwrap();
        assert_eq!(lies(), new);
        std::fs::remove_dir_all(&process).unwrap();
        look(&agent, "kube-etcd", &mut seen).await.unwrap();
        assert_eq!(lies(), new, "it has its time anew");
        seen.as_mut().unwrap().since -= agent.args.roll_out_timeout;
        look(&agent, "kube-etcd", &mut seen).await.unwrap();
        assert_eq!(lies(), old);
        assert_eq!(taken_back(&paths).unwrap().as_deref(), Some("r1"));

        // The API is back, with the order in it.
        for replace in [Replace::Yes, Replace::Idle, Replace::No] {
            let _ = manifest::apply(&args, "kube-etcd", &seat, None, replace);
            assert_eq!(lies(), old, "{replace:?}");
        }
        let status = crate::seat::pod_status(&args, "kube-etcd", None).unwrap().unwrap();
        assert_eq!((status.taken_back.as_deref(), status.pod), (Some("r1"), before));
        // A human tries again.
        seat.roll_out.as_mut().unwrap().id = "r2".into();
        apply(&seat).unwrap();
        assert_eq!(lies(), new);
        assert_eq!(taken_back(&paths).unwrap(), None);
    }

    #[test]
    fn nothing_is_tried_out_whose_data_the_etcd_before_could_not_read() {
        let root = tempfile::tempdir().unwrap();
        let paths = testing::args(root.path()).paths("kube-etcd");
        std::fs::create_dir_all(notes(&paths)).unwrap();
        let mut seat = testing::member().spec.seat.unwrap();
        let before = seat.pod.clone();
        seat.pod.image = "registry.example/etcd:v3.7.0".into();
        seat.roll_out = Some(RollOut {
            id: "r1".into(),
            overruled: true,
            before: Some(before.clone()),
            stays: false,
        });
        let before = Copy {
            text: String::new(),
            digest: String::new(),
            pod: before,
            says_so: true,
            dir: None,
        };
        begin(&paths, &seat, &before, "").unwrap();
        assert!(!file(&paths).exists());
    }
}
