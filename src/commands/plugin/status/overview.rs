//! Summarizes the API objects of an etcd cluster. It does no IO.
//!
//! The verdict is the first of these that applies: no controller leads, the cluster is blocked, it is
//! degraded, a change is in progress, an agent is missing, or it is healthy. All else is a warning.

use std::collections::BTreeMap;

use etcd_operator_api::backup::BackupReason;
use etcd_operator_api::backup::Copy;
use etcd_operator_api::cluster::{EtcdClusterStatus, MemberRole, MemberState, PivotStatus};
use etcd_operator_api::condition::{Condition, ConditionReason, ConditionType, is_true};
use etcd_operator_api::member::{EtcdMember, Role};
use etcd_operator_api::{EtcdBackup, EtcdCluster};
use etcd_operator_client::installation::kubeadm::KubeadmEtcd;
use etcd_operator_command::mode::Mode;
use etcd_operator_pki as pki;
use etcd_operator_types::{ClusterPhase, HoldReason, PivotPhase, Timestamp, quorum_of};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt as _;
use serde::Serialize;

use super::hints;
use super::kubeadm::not_adopted;
use super::notices::{self, Certificate, Notice};
use super::restorable::Restorable;
use super::survival::{Evidence, Survival};
use crate::lease::NO_LEADER_ALERT;
use crate::recorders::{Agent, Agents};
use crate::vacancy::Vacancy;
use crate::verdict::Verdict;

/// What was read from the API.
pub(super) struct Observed {
    pub(super) cluster: EtcdCluster,
    pub(super) members: Vec<EtcdMember>,
    pub(super) backups: Vec<EtcdBackup>,
    /// Why no controller leads.
    pub(super) vacancy: Option<Vacancy>,
    /// Why admission refuses the objects that the controller writes.
    pub(super) refused_write: Option<String>,
    pub(super) lags: BTreeMap<String, u64>,
    pub(super) agents: Agents,
    /// Why pods of the operator are missing or Pending.
    pub(super) pod_problems: Vec<String>,
    /// Why the default backup was not created.
    pub(super) no_default_backup: Option<String>,
    pub(super) kubeadm_etcd: Option<KubeadmEtcd>,
    /// The Nodes that might take a member. They are read only if a hint depends on them.
    pub(super) nodes_without_member: Vec<Node>,
    pub(super) now: Timestamp,
}

/// An etcd cluster, as `-o json` prints it. Fields may be added, but not renamed.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Overview {
    pub(super) namespace: String,
    pub(super) cluster: String,
    pub(super) verdict: Verdict,
    /// Why it is unhealthy or progressing; a reason that the runbooks explain. Empty while a step
    /// is being taken.
    pub(super) reason: String,
    /// The explanation, with the next step.
    pub(super) message: String,
    /// What the operator is doing about it, if that differs from the message.
    pub(super) step: String,
    /// The desired number of members.
    pub(super) size: i32,
    /// Voters that are ready.
    pub(super) ready: i32,
    /// How many more voters may fail. It is negative without a quorum, and null until the voters
    /// are known.
    pub(super) tolerance: Option<i64>,
    pub(super) version: String,
    pub(super) target_version: String,
    /// The pivot, while it is in progress.
    pub(super) pivot: Option<Pivot>,
    pub(super) members: Vec<MemberState>,
    /// How many Raft entries each member is behind, by node. It is empty if the controller could
    /// not be queried.
    pub(super) lags: BTreeMap<String, u64>,
    pub(super) conditions: Vec<Condition>,
    /// The latest verified backup.
    pub(super) backup: Option<Backup>,
    /// The last moment that any backup can restore.
    pub(super) restorable: Option<Restorable>,
    /// Whether the cluster would survive the loss of all machines. It never affects the verdict.
    pub(super) survival: Survival,
    /// The members' certificates, in order of expiry.
    pub(super) certificates: Vec<Certificate>,
    /// Other things that need attention, even if etcd is healthy.
    pub(super) notices: Vec<Notice>,
    /// What the administrator may want to do next. These are no warnings.
    pub(super) hints: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Pivot {
    pub(super) phase: String,
    /// RFC 3339.
    pub(super) since: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Backup {
    /// The EtcdBackup, or the occasion of one of the operator's own.
    pub(super) name: String,
    /// RFC 3339.
    pub(super) time: String,
    /// Where it is stored.
    pub(super) copies: Vec<Copy>,
}

/// A verdict with its explanation.
struct Assessment {
    verdict: Verdict,
    reason: String,
    message: String,
}

impl Assessment {
    fn new(verdict: Verdict, reason: &str, message: &str) -> Self {
        Self { verdict, reason: reason.to_owned(), message: message.to_owned() }
    }
}

impl Observed {
    pub(super) fn overview(&self) -> Overview {
        let spec = &self.cluster.spec;
        let status = self.cluster.status.clone().unwrap_or_default();
        let Assessment { verdict, reason, message } = self.verdict(&status);
        let certificates = self.certificates();
        let notices = self.notices(&status, &message, &certificates);
        let pivot = status.pivot.filter(is_in_progress);
        let is_progressing = is_true(&status.conditions, ConditionType::Progressing);
        let target_version = if Mode::of_spec(spec).follows_spec_version {
            spec.plain_version().to_owned()
        } else {
            status.current_version.clone()
        };
        let hint =
            hints::scale_out(&self.cluster, &self.nodes_without_member, &self.agents, self.now);
        Overview {
            namespace: self.cluster.namespace().unwrap_or_default(),
            cluster: self.cluster.name_any(),
            verdict,
            reason,
            step: if is_progressing && status.message != message {
                status.message.clone()
            } else {
                String::new()
            },
            message,
            size: spec.size,
            ready: status.size,
            tolerance: tolerance(&status.member_states),
            version: status.current_version,
            target_version,
            pivot: pivot.map(|pivot| Pivot { phase: pivot.phase, since: pivot.since }),
            members: status.member_states,
            lags: self.lags.clone(),
            conditions: status.conditions,
            backup: self.newest_backup(),
            restorable: self.restorable(),
            survival: self.survival(),
            certificates,
            notices,
            hints: hint.filter(|_| verdict == Verdict::Healthy).into_iter().collect(),
        }
    }

    /// The warnings, in the order in which they are shown. They do not repeat the verdict's message.
    fn notices(
        &self,
        status: &EtcdClusterStatus,
        verdict_message: &str,
        certificates: &[Certificate],
    ) -> Vec<Notice> {
        let mode = Mode::of_spec(&self.cluster.spec);
        let mut all = notices::conditions(status, verdict_message);
        all.extend(self.refused_write.clone().map(notices::refused_write));
        all.extend(self.pod_problems.iter().cloned().map(notices::pod));
        all.extend(self.members_without_agent().map(notices::no_agent));
        if let Agents(Err(why)) = &self.agents {
            all.push(notices::agents_unknown(why));
        }
        all.extend(self.members.iter().flat_map(notices::agent_and_keeper));
        all.extend(notices::api_servers(&self.cluster, status, &self.members));
        all.extend(notices::expiries(mode, certificates, self.now));
        all.extend(self.members.iter().filter_map(notices::unread_certificates));
        all.extend(notices::old_etcd(mode, status));
        all.extend(self.no_default_backup.clone().map(notices::no_default_backup));
        if mode.needs_pivot && self.kubeadm_etcd == Some(KubeadmEtcd::Local) {
            all.push(notices::local_etcd());
        }
        let can_back_up = not_adopted(status).is_none();
        if can_back_up && self.restorable().is_none() {
            all.push(notices::no_backup());
        }
        all.extend(self.own_backups().filter_map(notices::failed_backup));
        all.extend(self.own_backups().filter_map(notices::ambiguous_backup));
        all.extend(self.own_backups().filter_map(notices::failed_keys));
        all.extend(self.own_backups().filter_map(notices::failed_drill));
        all
    }

    fn survival(&self) -> Survival {
        let has_agent = |member: &EtcdMember| {
            self.agents.on(&member.spec.node_name, self.now) == Agent::Running
        };
        let evidence = Evidence {
            cluster: &self.cluster,
            backups: &self.backups,
            has_controller: self.vacancy.is_none(),
            has_agent: self.members.iter().any(has_agent),
            now: self.now,
        };
        evidence.survival()
    }

    /// The verdict, with its reason and message. A status that no controller maintains counts as
    /// unhealthy.
    fn verdict(&self, status: &EtcdClusterStatus) -> Assessment {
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
                fault.unwrap_or(Assessment::new(Verdict::Healthy, "", ""))
            }
            Some(_) | None => as_reported(Verdict::Progressing),
        }
    }

    /// The members whose Node exists, and runs no agent. The controller reports a deleted Node.
    fn members_without_agent(&self) -> impl Iterator<Item = &EtcdMember> {
        self.members.iter().filter(|member| {
            member.spec.role == Role::Member
                && !member.spec.node_gone
                && self.agents.on(&member.spec.node_name, self.now) == Agent::Down
        })
    }

    /// The verdict if a member has no agent, which would renew its certificates and repair it.
    fn without_agent(&self) -> Option<Assessment> {
        let nodes = self.members_without_agent().map(|member| member.spec.node_name.as_str());
        let nodes = Vec::from_iter(nodes);
        let message = format!(
            "etcd is healthy, but no agent is running on {} (kubectl -n {} get pods -o wide -l \
             app.kubernetes.io/component=agent)",
            nodes.join(" or "),
            self.cluster.namespace().unwrap_or_default()
        );
        let reason = BackupReason::AgentSilent.to_string();
        (!nodes.is_empty()).then_some(Assessment { verdict: Verdict::Unhealthy, reason, message })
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

    fn certificates(&self) -> Vec<Certificate> {
        let members = self.members.iter().filter(|member| member.spec.role == Role::Member);
        let mut all: Vec<Certificate> = members
            .flat_map(|member| {
                pki::expiries(member).into_iter().map(|(usage, expiry)| Certificate {
                    node: member.spec.node_name.clone(),
                    usage: usage.to_owned(),
                    expires: expiry.to_string(),
                })
            })
            .collect();
        all.sort_by(|a, b| (&a.expires, &a.node, &a.usage).cmp(&(&b.expires, &b.node, &b.usage)));
        all
    }

    fn newest_backup(&self) -> Option<Backup> {
        let of_backup = |backup: &EtcdBackup| {
            let status = backup.status.as_ref().filter(|status| !status.newest.is_empty())?;
            Some(Backup {
                name: backup.name_any(),
                time: status.last_success_date.clone()?,
                copies: status.newest.clone(),
            })
        };
        let time = |backup: &Backup| Timestamp::parse(&backup.time);
        // A restore cannot read a node that has no member.
        let members = self.members.iter().filter(|member| member.spec.role != Role::Candidate);
        let of_members = || members.flat_map(reported_backups).max_by_key(time);
        self.own_backups().filter_map(of_backup).max_by_key(time).or_else(of_members)
    }

    fn restorable(&self) -> Option<Restorable> {
        let snapshot = self
            .newest_backup()
            .map(|newest| Restorable::of_snapshot(&newest.name, &newest.time, &newest.copies));
        let recorded =
            self.own_backups().filter_map(|backup| Restorable::of_recordings(backup, self.now));
        Restorable::latest(snapshot.into_iter().chain(recorded))
    }

    fn own_backups(&self) -> impl Iterator<Item = &EtcdBackup> {
        self.backups.iter().filter(|backup| backup.spec.cluster_name == self.cluster.name_any())
    }
}

/// The backups in a member's status. They include those that the operator takes before its own
/// changes, which have no EtcdBackup.
fn reported_backups(member: &EtcdMember) -> impl Iterator<Item = Backup> {
    member.status.iter().flat_map(|status| &status.backups).filter_map(|report| {
        let copy = Copy::on_node(member.spec.node_name.clone(), report.taken.clone()?);
        Some(Backup {
            name: report.name.clone(),
            time: copy.taken.time.clone(),
            copies: vec![copy],
        })
    })
}

/// The failure tolerance, computed as the planner does, from the last reported member states.
fn tolerance(members: &[MemberState]) -> Option<i64> {
    let voters: Vec<&MemberState> =
        members.iter().filter(|member| member.role != MemberRole::Learner).collect();
    let count = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
    let healthy = voters.iter().filter(|member| member.healthy).count();
    (!voters.is_empty()).then(|| count(healthy) - count(quorum_of(voters.len())))
}

/// Whether the pivot (the move from the hand-started *boot etcd* to the operator's members) has
/// gone as far as the spec asks, with boot etcd still a member.
fn has_finished_with_boot_etcd(pivot: &PivotStatus) -> bool {
    matches!(
        pivot.phase(),
        Some(PivotPhase::BootKept | PivotPhase::PreflightPassed | PivotPhase::Aborted)
    )
}

/// A phase that only a newer release knows counts as in progress.
fn is_in_progress(pivot: &PivotStatus) -> bool {
    !pivot.phase.is_empty()
        && pivot.phase() != Some(PivotPhase::Complete)
        && !has_finished_with_boot_etcd(pivot)
}
