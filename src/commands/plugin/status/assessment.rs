//! The verdict of `status`. It does no IO.
//!
//! The verdict is the first of these that applies: no controller leads, the cluster is blocked, it is
//! degraded, a change is in progress, an agent is missing, the status may be out of date, or the
//! cluster is healthy. All else is a warning.

use etcd_operator_api::EtcdBackup;
use etcd_operator_api::backup::BackupReason;
use etcd_operator_api::cluster::{EtcdClusterStatus, PivotStatus};
use etcd_operator_api::condition::{ConditionReason, ConditionType, is_true};
use etcd_operator_types::{ClusterPhase, HoldReason, PivotPhase};
use kube::ResourceExt as _;

use super::agents::Silent;
use super::kubeadm::not_adopted;
use super::observed::Observed;
use crate::lease::NO_LEADER_ALERT;
use crate::recorders::Agent;
use crate::report::{Delay, STALE};
use crate::stranded::unshared;
use crate::verdict::Verdict;

/// A verdict with its explanation.
pub(super) struct Assessment {
    pub(super) verdict: Verdict,
    pub(super) reason: String,
    pub(super) message: String,
}

impl Assessment {
    fn new(verdict: Verdict, reason: &str, message: &str) -> Self {
        Self { verdict, reason: reason.to_owned(), message: message.to_owned() }
    }
}

impl Observed {
    /// The verdict, with its reason and message. An old report never counts as healthy. A fault or a
    /// long step in it is still the best explanation, until the next report is overdue.
    pub(super) fn verdict(&self, status: &EtcdClusterStatus) -> Assessment {
        let reported = self.reported_verdict(status);
        match (self.report.delay, reported.verdict) {
            (Some(delay), Verdict::Healthy)
            | (Some(delay @ Delay::Overdue), Verdict::Progressing) => {
                let why = delay.describe(&self.cluster.namespace().unwrap_or_default());
                Assessment::new(delay.verdict(), STALE, &why)
            }
            _ => reported,
        }
    }

    /// A status that no controller maintains counts as unhealthy.
    fn reported_verdict(&self, status: &EtcdClusterStatus) -> Assessment {
        let as_reported = |verdict| Assessment::new(verdict, &status.reason, &status.message);
        if status.reason == <&str>::from(ConditionReason::WrongNamespace) {
            return as_reported(Verdict::Unhealthy);
        }
        if let Some(vacancy) = &self.vacancy {
            return Assessment::new(
                Verdict::Unhealthy,
                NO_LEADER_ALERT,
                &vacancy.describe(self.now),
            );
        }
        if status.reason.parse::<HoldReason>().is_ok() {
            return as_reported(Verdict::Unhealthy);
        }
        let condition = |kind: ConditionType| {
            status.conditions.iter().find(|condition| condition.type_ == <&str>::from(kind))
        };
        let degraded =
            condition(ConditionType::Degraded).filter(|degraded| degraded.status != "False");
        // While the cluster is being created, etcd need not be available yet.
        let is_running = status.phase() == Some(ClusterPhase::Running);
        let unavailable = condition(ConditionType::Available)
            .filter(|available| is_running && available.status != "True");
        if let Some(fault) = degraded.or(unavailable) {
            return Assessment::new(Verdict::Unhealthy, &fault.reason, &fault.message);
        }
        if self.cluster.metadata.generation.unwrap_or(0) > status.observed_generation {
            let message =
                "the controller has not reconciled the latest change to the EtcdCluster yet";
            return Assessment::new(
                Verdict::Progressing,
                &ConditionReason::NotYet.to_string(),
                message,
            );
        }
        if let Some(message) = not_adopted(status)
            && status.message.is_empty()
            && is_true(&status.conditions, ConditionType::Available)
        {
            return Assessment::new(Verdict::Healthy, "", message);
        }
        let is_settled = status.message.is_empty()
            && status.pivot.as_ref().is_some_and(has_finished_with_boot_etcd);
        match condition(ConditionType::Ready) {
            Some(ready) if ready.status == "True" || is_settled => {
                let unrecorded =
                    self.own_backups().find_map(|backup| self.without_recorder(backup));
                let fault = self.without_agent().or(unrecorded);
                let change = || self.before_growth().or_else(|| self.before_second_copy());
                fault.or_else(change).unwrap_or(Assessment::new(Verdict::Healthy, "", ""))
            }
            Some(_) | None => as_reported(Verdict::Progressing),
        }
    }

    /// The verdict while the history of a continuous backup is on its way to a second node. The
    /// user must not replace the first one meanwhile.
    fn before_second_copy(&self) -> Option<Assessment> {
        self.own_backups().find_map(|backup| {
            let unshared = unshared(backup, &self.cluster, self.now)?;
            let message = format!("EtcdBackup {}: {}", backup.name_any(), unshared.message);
            let reason = BackupReason::FewerCopies.to_string();
            unshared.is_on_its_way.then(|| Assessment::new(Verdict::Progressing, &reason, &message))
        })
    }

    /// The verdict if a member has no agent.
    fn without_agent(&self) -> Option<Assessment> {
        let describe = |Silent { node, cause }| format!("no agent is running on {node}: {cause}");
        let message = Vec::from_iter(self.silent_agents().map(describe)).join("; ");
        let reason = BackupReason::AgentSilent.to_string();
        (!message.is_empty()).then_some(Assessment { verdict: Verdict::Unhealthy, reason, message })
    }

    /// The verdict between a node's join and the raised size.
    fn before_growth(&self) -> Option<Assessment> {
        let message = format!(
            "{} has joined, and gets a member once its agent and its API server run",
            self.joining_node()?
        );
        Some(Assessment::new(Verdict::Progressing, &ConditionReason::NotYet.to_string(), &message))
    }

    /// The verdict if no node that should record this backup runs an agent. A backup's own failures
    /// are only warnings, but here a part of the operator is down, and nothing else reports that.
    fn without_recorder(&self, backup: &EtcdBackup) -> Option<Assessment> {
        let name = backup.name_any();
        let specs = self.members.iter().map(|member| &member.spec);
        let recording =
            specs.filter(|spec| spec.recordings.iter().any(|recording| recording.name == name));
        let nodes = Vec::from_iter(recording.map(|spec| spec.node_name.as_str()));
        let mut verdict = Verdict::Unhealthy;
        for node in &nodes {
            match self.agents.on(node, self.now) {
                Agent::Running | Agent::Unknown(_) => return None,
                Agent::Starting => verdict = Verdict::Progressing,
                Agent::Down => {}
            }
        }
        let message = format!(
            "etcd is healthy, but EtcdBackup {name} is not being recorded, because no agent is \
             running on {} (kubectl -n {} get pods -o wide -l app.kubernetes.io/component=agent)",
            nodes.join(" or "),
            self.cluster.namespace().unwrap_or_default()
        );
        (!nodes.is_empty()).then(|| Assessment {
            verdict,
            reason: BackupReason::AgentSilent.to_string(),
            message,
        })
    }
}

/// Whether the pivot (the move from the hand-started *boot etcd* to the operator's members) has
/// gone as far as the spec asks, with boot etcd still a member.
pub(super) fn has_finished_with_boot_etcd(pivot: &PivotStatus) -> bool {
    matches!(
        pivot.phase(),
        Some(PivotPhase::BootKept | PivotPhase::PreflightPassed | PivotPhase::Aborted)
    )
}
