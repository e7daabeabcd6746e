//! Whether the recorders of continuous backups run. A *recorder* stores etcd's changes in one
//! place, its *copy*. An agent runs the recorder for its node, and the controller that for a
//! bucket.
//!
//! A steady recorder reports only every five minutes, so its last report does not show that it
//! still runs. Its agent's pod and the controller's Lease do, and cost no further writes.

use etcd_operator_api::EtcdBackup;
use etcd_operator_api::backup::BackupReason;
use etcd_operator_api::backup::Recording;
use etcd_operator_client::installation::pods;
use etcd_operator_command::api_error::describe;
use etcd_operator_types::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;

use super::format::age;
use super::lease::Leadership;
use super::session::Session;

/// The reason of a copy whose recorder may or may not run.
const UNKNOWN: &str = "RecorderUnknown";

/// The agents' pods, or why they cannot be listed.
pub(crate) struct Agents(pub(crate) Result<Vec<Pod>, String>);

/// The agent of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Agent<'a> {
    Running,
    /// Its pod is new, as in a rollout.
    Starting,
    /// It has no pod, or that is not ready.
    Down,
    /// The pods cannot be listed, for this reason.
    Unknown(&'a str),
}

impl Agents {
    pub(crate) async fn list(session: &Session) -> Self {
        let listed = session.api::<Pod>().list(&ListParams::default().labels(pods::AGENTS)).await;
        Self(listed.map(|list| list.items).map_err(|error| match error {
            // The advice of `describe` is for an installation, which needs far more permissions.
            kube::Error::Api(status) => status.message,
            other => describe(&other),
        }))
    }

    pub(crate) fn on(&self, node: &str, now: Timestamp) -> Agent<'_> {
        let mut here = match &self.0 {
            Ok(all) => all.iter().filter(|pod| pods::node_of(pod) == Some(node)),
            Err(why) => return Agent::Unknown(why),
        };
        if here.clone().any(pods::is_ready) {
            Agent::Running
        } else if here.any(|pod| pods::is_starting(pod, now)) {
            Agent::Starting
        } else {
            Agent::Down
        }
    }
}

/// Gives a reason to each copy whose recorder is not known to run. Its last window then ends with
/// its last report, and not now.
pub(crate) fn mark_doubtful_copies(
    backups: &mut [EtcdBackup],
    agents: &Agents,
    leadership: Leadership,
    now: Timestamp,
) {
    let statuses = backups.iter_mut().filter_map(|backup| backup.status.as_mut());
    for copy in statuses.flat_map(|status| &mut status.recordings) {
        if copy.reason.is_empty()
            && let Some(Doubt { reason, why }) = doubt(copy, agents, leadership, now)
        {
            let age = age(&copy.time, now);
            copy.reason = reason;
            copy.message =
                format!("{why}; what was recorded after the last report, {age} ago, is unknown");
        }
    }
}

/// Why a copy's recorder is not known to run.
struct Doubt {
    /// The reason that the copy gets.
    reason: String,
    /// The start of its message.
    why: String,
}

fn doubt(
    copy: &Recording,
    agents: &Agents,
    leadership: Leadership,
    now: Timestamp,
) -> Option<Doubt> {
    let node = &copy.node;
    // The controllers record into buckets, and pass on the agents' reports.
    let why = match (!node.is_empty()).then(|| agents.on(node, now)) {
        Some(Agent::Down) => {
            let why = format!("no agent is running on {node}");
            return Some(Doubt { reason: BackupReason::AgentSilent.to_string(), why });
        }
        _ if leadership != Leadership::Held => "no controller is leading".to_owned(),
        Some(Agent::Starting) => format!("the agent on {node} is starting"),
        _ if copy.is_silent(now) => "the recorder has stopped reporting".to_owned(),
        Some(Agent::Unknown(why)) => format!("cannot check the agent on {node} ({why})"),
        Some(Agent::Running) | None => return None,
    };
    Some(Doubt { reason: UNKNOWN.to_owned(), why })
}

#[cfg(test)]
pub(crate) mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::*;

    /// 2026-01-01.
    const NOW: Timestamp = Timestamp::from_millis(1_767_225_600_000);

    /// An agent's pod that was created just now.
    pub(crate) fn agent(node: &str, phase: &str, ready: &str) -> Pod {
        serde_json::from_value(json!({
            "metadata": {"creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"nodeName": node, "containers": []},
            "status": {"phase": phase, "conditions": [{"type": "Ready", "status": ready}]},
        }))
        .unwrap()
    }

    #[test]
    fn only_a_copy_whose_recorder_is_known_to_run_reaches_the_present() {
        let held = Leadership::Held;
        let vacant = Leadership::Vacant { last_renewal: None };
        let on = |node, phase, ready| Ok(vec![agent(node, phase, ready)]);
        for (node, pods, leadership, minutes, expected) in [
            ("cp1", on("cp1", "Running", "True"), held, 3, ""),
            ("cp1", on("cp2", "Running", "True"), held, 3, "AgentSilent"),
            ("cp1", on("cp1", "Running", "False"), held, 3, "AgentSilent"),
            ("cp1", on("cp1", "Pending", "False"), held, 3, UNKNOWN),
            ("cp1", Err("forbidden".to_owned()), held, 3, UNKNOWN),
            ("cp1", on("cp1", "Running", "True"), vacant, 3, UNKNOWN),
            ("cp1", on("cp1", "Running", "True"), held, 8, UNKNOWN),
            ("", Ok(Vec::new()), held, 3, ""),
            ("", Ok(Vec::new()), vacant, 3, UNKNOWN),
        ] {
            let time = (NOW - Duration::from_secs(60 * minutes)).to_string();
            let window =
                json!({"from": time, "until": time, "firstRevision": 1, "lastRevision": 1});
            let copy =
                json!({"name": "b", "node": node, "path": "/b", "time": time, "windows": [window]});
            let backup = json!({"metadata": {}, "spec": {}, "status": {"recordings": [copy]}});
            let mut backups: [EtcdBackup; 1] = [serde_json::from_value(backup).unwrap()];
            mark_doubtful_copies(&mut backups, &Agents(pods), leadership, NOW);
            let copy = &backups[0].status.as_ref().unwrap().recordings[0];
            assert_eq!(copy.reason, expected, "{copy:?}");
            assert_eq!(copy.times(NOW)[0].1 == NOW, expected.is_empty(), "{copy:?}");
        }
    }
}
