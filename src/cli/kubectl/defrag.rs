//! `move-leader` and `defrag`, which ask the controller through an annotation on the EtcdCluster.

use clap::Args;
use etcd_operator_api::cluster::{Defragment, MemberRole, MemberState};
use etcd_operator_api::{EtcdCluster, EtcdClusterStatus};
use etcd_operator_client::process::told_to_stop;
use etcd_operator_types::names::{DEFRAGMENT, LEADER};
use k8s_openapi::api::events::v1::Event;
use kube::ResourceExt;
use kube::api::{ListParams, Patch, PatchParams};
use serde_json::json;

use super::api::{Failure, Here};
use super::{Progress, Verdict, follow, led, status};
use crate::clock;
use crate::output::{Format, errln};

/// How long to retry removing the annotation, in seconds. etcd may be electing a leader.
const TAKEN_BACK_WITHIN: u64 = 60;

#[derive(Args)]
pub(super) struct MoveLeader {
    /// The node whose member should become the leader.
    node: String,
    /// How long to wait before the request is cancelled.
    #[arg(long, default_value_t = 300, value_name = "SECONDS")]
    timeout: u64,
}

impl MoveLeader {
    pub(super) async fn run(self, here: &Here) -> Result<Verdict, Failure> {
        let cluster = here.cluster().await?;
        let (name, node) = (cluster.name_any(), &self.node);
        let states = cluster.status.unwrap_or_default().member_states;
        if !states
            .iter()
            .any(|state| state.node == *node && state.role == MemberRole::Voter && state.healthy)
        {
            return Err(Failure::NotThere(format!(
                "{node} has no healthy voting member of {name}; see `kubectl etcd members`"
            )));
        }
        wish(here, &name, LEADER, Some(node)).await?;
        let moved = tokio::select! {
            moved = follow(self.timeout, async || Ok(seen(here, &name, |status| leads(status, node)).await)) => moved,
            () = told_to_stop() => Ok(None),
        };
        // No lasting one: from here on etcd chooses again.
        let taken_back = follow(TAKEN_BACK_WITHIN, async || {
            let done = wish(here, &name, LEADER, None).await;
            Ok(done.map_or_else(|failure| Progress::UnderWay(failure.to_string()), Progress::Over))
        });
        if taken_back.await?.is_none() {
            errln!(
                "could not remove the annotation {LEADER} from EtcdCluster {name}; the operator keeps moving leadership to \
                 {node} until it is removed"
            );
        }
        match moved? {
            Some(()) => {
                errln!("{node} is the leader");
                Ok(Verdict::Well)
            }
            None => {
                errln!("{node} did not become the leader; the request was cancelled");
                Ok(Verdict::UnderWay)
            }
        }
    }
}

#[derive(Args)]
pub(super) struct Defrag {
    #[command(flatten)]
    format: Format,
    /// How long to wait. The defragmentation continues after a timeout.
    #[arg(long, default_value_t = 1800, value_name = "SECONDS")]
    timeout: u64,
}

impl Defrag {
    pub(super) async fn run(self, here: &Here) -> Result<Verdict, Failure> {
        let cluster = here.cluster().await?;
        let name = cluster.name_any();
        let wanted =
            cluster.spec.etcd.as_ref().and_then(|etcd| etcd.defragment).unwrap_or_default();
        let voters = cluster
            .status
            .unwrap_or_default()
            .member_states
            .iter()
            .filter(|state| state.role == MemberRole::Voter)
            .count();
        if voters < 3 && wanted != Defragment::Always {
            return Err(Failure::NotThere(format!(
                "a member is unavailable while it is defragmented (about one second per 100 MB), and with {voters} voting \
                 member(s) so is etcd. To allow that:\n  kubectl -n {} patch etcd {name} --type=merge -p \
                 '{{\"spec\":{{\"etcd\":{{\"defragment\":\"Always\"}}}}}}'",
                here.namespace
            )));
        }
        // By the controller's clock, which is the one that is compared with.
        let Some(asked_ms) = led::renewed(here).await? else {
            return Err(Failure::NotThere(
                "no controller is running to do it; see `kubectl etcd status`".into(),
            ));
        };
        wish(here, &name, DEFRAGMENT, Some(&clock::rfc3339(asked_ms))).await?;
        let done = follow(self.timeout, async || {
            Ok(seen(here, &name, |status| defragmented(status, asked_ms)).await)
        })
        .await?;
        let Some(states) = done else {
            errln!(
                "the defragmentation is still in progress after {}s, and continues",
                self.timeout
            );
            return Ok(Verdict::UnderWay);
        };
        // Else who joins later would be asked, too.
        wish(here, &name, DEFRAGMENT, None).await?;
        status::print_members(&states, self.format)?;
        let failed = failures(here, &name, asked_ms).await?;
        failed.iter().for_each(|why| errln!("{why}"));
        Ok(if failed.is_empty() { Verdict::Well } else { Verdict::Unwell })
    }
}

/// What the operator has told since then of defragmentations that etcd refused or gave up.
async fn failures(here: &Here, cluster: &str, since_ms: u64) -> Result<Vec<String>, Failure> {
    let events: Vec<Event> = here.list(&ListParams::default()).await?;
    Ok(events
        .iter()
        .filter(|event| is_failure(event, cluster, since_ms))
        .filter_map(|event| event.note.clone())
        .collect())
}

fn is_failure(event: &Event, cluster: &str, since_ms: u64) -> bool {
    // One of several alike keeps the time of the first.
    let last = event
        .series
        .as_ref()
        .map(|series| &series.last_observed_time)
        .or(event.event_time.as_ref());
    let at = last.and_then(|time| u64::try_from(time.0.as_millisecond()).ok());
    event.regarding.as_ref().and_then(|object| object.name.as_deref()) == Some(cluster)
        && event.type_.as_deref() == Some("Warning")
        && event.reason.as_deref() == Some("Defragment")
        && at >= Some(since_ms)
}

/// Writes an annotation of an EtcdCluster, or takes it away.
async fn wish(
    here: &Here,
    name: &str,
    annotation: &str,
    value: Option<&str>,
) -> Result<(), Failure> {
    let patch = json!({"metadata": {"annotations": {annotation: value}}});
    let patched =
        here.api::<EtcdCluster>().patch(name, &PatchParams::default(), &Patch::Merge(patch)).await;
    patched.map(drop).map_err(|error| here.failure("etcdclusters", error))
}

/// What an EtcdCluster's status says of it. An API that does not answer is looked at again.
async fn seen<T>(
    here: &Here,
    name: &str,
    look: impl FnOnce(&EtcdClusterStatus) -> Progress<T>,
) -> Progress<T> {
    match here.api::<EtcdCluster>().get(name).await {
        Ok(cluster) => look(&cluster.status.unwrap_or_default()),
        Err(error) => Progress::UnderWay(here.failure("etcdclusters", error).to_string()),
    }
}

const MOVES: &str = "waiting for the leadership transfer, which needs an idle cluster and a node that is not cordoned";
/// What the status does not say of itself.
const WAITS: &str =
    "needs healthy members, no cordoned node, and another member listed by each API server";

fn leads(status: &EtcdClusterStatus, node: &str) -> Progress<()> {
    if status.member_states.iter().any(|state| state.leader && state.node == node) {
        return Progress::Over(());
    }
    Progress::UnderWay(what_comes_first(status).unwrap_or_else(|| MOVES.into()))
}

/// The members, once each was defragmented since then and all is well.
fn defragmented(status: &EtcdClusterStatus, asked_ms: u64) -> Progress<Vec<MemberState>> {
    let is_done = |state: &&MemberState| {
        state
            .last_defragmentation_time
            .as_deref()
            .and_then(clock::parse_rfc3339)
            .is_some_and(|at| at >= asked_ms)
    };
    let left: Vec<&str> = status
        .member_states
        .iter()
        .filter(|state| !is_done(state))
        .map(|state| state.node.as_str())
        .collect();
    let first = what_comes_first(status);
    if left.is_empty()
        && first.is_none()
        && status.intent.is_none()
        && status.member_states.iter().all(|state| state.healthy)
    {
        return Progress::Over(status.member_states.clone());
    }
    let left = if left.is_empty() {
        "waiting for the last defragmentation to finish".to_owned()
    } else {
        format!("to be defragmented: {} ({WAITS})", left.join(", "))
    };
    Progress::UnderWay(first.map_or_else(|| left.clone(), |first| format!("{left}; {first}")))
}

/// The operator sees to everything else before.
fn what_comes_first(status: &EtcdClusterStatus) -> Option<String> {
    let is_busy = !status.reason.is_empty();
    is_busy.then(|| format!("the operator is busy with {}: {}", status.reason, status.message))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn status(leader: u32, defragmented: [Option<&str>; 3], more: &Value) -> EtcdClusterStatus {
        let member = |n: u32, at: Option<&str>| {
            json!({"id": n.to_string(), "node": format!("cp{n}"), "role": "Voter", "healthy": true, "leader": n == leader,
                   "lastDefragmentationTime": at, "lastTransitionTime": "2025-12-29T00:00:00Z"})
        };
        let mut status = json!({"memberStates": [member(1, defragmented[0]), member(2, defragmented[1]), member(3, defragmented[2])]});
        status.as_object_mut().unwrap().extend(more.as_object().cloned().unwrap_or_default());
        serde_json::from_value(status).unwrap()
    }

    fn waits<T: std::fmt::Debug>(progress: Progress<T>, words: &str) {
        let Progress::UnderWay(text) = &progress else { panic!("{progress:?}") };
        assert_eq!(text, words);
    }

    #[test]
    fn a_failure_counts_by_when_it_was_seen_last() {
        let event = |series: Value| -> Event {
            let text = json!({"type": "Warning", "reason": "Defragment", "regarding": {"name": "c"}, "metadata": {},
                "eventTime": "2026-01-01T00:00:00.000000Z", "series": series});
            serde_json::from_value(text).unwrap()
        };
        const FIRST: u64 = 1_767_225_600_000;
        assert!(
            is_failure(&event(Value::Null), "c", FIRST)
                && !is_failure(&event(Value::Null), "c", FIRST + 1)
        );
        let again = event(json!({"count": 2, "lastObservedTime": "2026-01-01T00:05:00.000000Z"}));
        assert!(is_failure(&again, "c", FIRST + 300_000) && !is_failure(&again, "other", FIRST));
    }

    #[test]
    fn it_is_over_once_the_member_leads() {
        assert_eq!(leads(&status(2, [None; 3], &json!({})), "cp2"), Progress::Over(()));
        waits(leads(&status(2, [None; 3], &json!({})), "cp3"), MOVES);
        let busy = json!({"reason": "MemberDown", "message": "cp1 is away"});
        waits(
            leads(&status(2, [None; 3], &busy), "cp3"),
            "the operator is busy with MemberDown: cp1 is away",
        );
    }

    #[test]
    fn it_is_over_once_each_member_was_defragmented_since_and_is_well() {
        const ASKED: u64 = 1_767_225_600_000;
        let (before, since) = (Some("2025-12-31T23:59:59.999Z"), Some("2026-01-01T00:00:00.000Z"));
        let of = |times, more: Value| defragmented(&status(1, times, &more), ASKED);
        assert!(matches!(of([since; 3], json!({})), Progress::Over(states) if states.len() == 3));
        waits(
            of([since, before, None], json!({})),
            &format!("to be defragmented: cp2, cp3 ({WAITS})"),
        );
        let busy = json!({"reason": "VotersHealthy", "message": "cp3 has not caught up"});
        let words = format!(
            "to be defragmented: cp3 ({WAITS}); the operator is busy with VotersHealthy: cp3 has not caught up"
        );
        waits(of([since, since, None], busy), &words);
        let intent = json!({"intent": {"step": "Defragment", "holder": "a", "expires": "2026-01-01T00:00:30Z", "clusterID": "1", "lineage": 0}});
        waits(of([since; 3], intent), "waiting for the last defragmentation to finish");
    }
}
