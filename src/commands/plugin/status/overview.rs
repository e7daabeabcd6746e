//! Summarizes the API objects of an etcd cluster. It does no IO.

use std::collections::BTreeMap;
use std::time::Duration;

use etcd_operator_api::EtcdBackup;
use etcd_operator_api::backup::Copy;
use etcd_operator_api::cluster::{EtcdClusterStatus, MemberRole, MemberState, PivotStatus};
use etcd_operator_api::condition::{Condition, ConditionType, is_true};
use etcd_operator_api::member::{EtcdMember, Role};
use etcd_operator_client::installation::kubeadm::KubeadmEtcd;
use etcd_operator_command::mode::Mode;
use etcd_operator_pki as pki;
use etcd_operator_types::{DefaultBackupPhase, PivotPhase, Timestamp, quorum_of};
use kube::ResourceExt as _;
use serde::Serialize;

use super::assessment::{Assessment, has_finished_with_boot_etcd};
use super::kubeadm::not_adopted;
use super::notices::{self, Certificate, Notice};
use super::observed::Observed;
use super::restorable::Restorable;
use super::survival::{Evidence, Survival};
use crate::recorders::{Agent, Agents};
use crate::verdict::Verdict;

/// How long a new continuous backup may take to report its first snapshot.
const FIRST_SNAPSHOT_TIME: Duration = Duration::from_secs(120);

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
    /// The timer that ends the current wait.
    pub(super) deadline: Option<TimeLeft>,
    /// When a controller has last confirmed the cluster's status, in RFC 3339.
    pub(super) reported: Option<String>,
    /// Whether what the controller has reported may be out of date.
    pub(super) is_stale: bool,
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
#[serde(rename_all = "camelCase")]
pub(super) struct TimeLeft {
    /// RFC 3339.
    pub(super) time: String,
    pub(super) seconds_left: u64,
    /// What the operator does then.
    pub(super) next: String,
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

impl Observed {
    pub(super) fn overview(&self) -> Overview {
        let spec = &self.cluster.spec;
        let status = self.status();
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
        let deadline = status.deadline.filter(|_| self.report.is_current()).map(|deadline| {
            let left = Timestamp::parse(&deadline.time).unwrap_or_default().since(self.now);
            TimeLeft { time: deadline.time, seconds_left: left.as_secs(), next: deadline.next }
        });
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
            deadline,
            reported: self.report.time.map(|time| time.to_string()),
            is_stale: !self.report.is_current(),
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
            hints: self.hints(verdict),
        }
    }

    /// The status, in which a member whose Node was deleted is not healthy, unless the controller
    /// has seen it respond since. That controller would no longer report Ready.
    fn status(&self) -> EtcdClusterStatus {
        let mut status = self.cluster.status.clone().unwrap_or_default();
        if self.report.is_current() && !is_true(&status.conditions, ConditionType::Ready) {
            return status;
        }
        let deleted = self.members.iter().filter(|member| self.nodes.is_deleted(member));
        let deleted = Vec::from_iter(deleted.map(|member| &member.spec.node_name));
        for member in &mut status.member_states {
            if member.healthy && member.role == MemberRole::Voter && deleted.contains(&&member.node)
            {
                member.healthy = false;
                member.message = "its Node was deleted, and its agent is silent".into();
                member.last_transition_time = self.report.time.unwrap_or(self.now).to_string();
                status.size -= 1;
            }
        }
        status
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
        let silent = Vec::from_iter(self.silent_agents());
        let is_news = |problem: &&String| {
            !verdict_message.contains(*problem)
                && !silent.iter().any(|agent| agent.cause.contains(*problem))
        };
        all.extend(self.pod_problems.iter().filter(is_news).cloned().map(notices::pod));
        all.extend(silent.iter().map(|agent| notices::no_agent(agent, verdict_message)));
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
        if mode.needs_pivot && self.kubeadm_etcd == Some(KubeadmEtcd::OfBoot) {
            all.extend(notices::key_in_secret(&self.cluster, status));
        }
        let can_back_up = not_adopted(status).is_none();
        if can_back_up && self.restorable().is_none() && !self.awaits_first_backup(status) {
            all.push(notices::no_backup());
        }
        all.extend(self.own_backups().filter_map(notices::failed_backup));
        let unshared = |backup| notices::unshared_history(backup, &self.cluster, self.now);
        all.extend(self.own_backups().filter_map(unshared));
        all.extend(self.own_backups().filter_map(notices::ambiguous_backup));
        all.extend(self.own_backups().filter_map(notices::failed_keys));
        all.extend(self.own_backups().filter_map(notices::failed_drill));
        all
    }

    /// Whether the operator is about to store a backup without further ado, as just after a pivot.
    fn awaits_first_backup(&self, status: &EtcdClusterStatus) -> bool {
        let is_starting = |backup: &EtcdBackup| {
            let created = backup.creation_timestamp().and_then(|time| Timestamp::from_jiff(time.0));
            backup.spec.continuous.is_some()
                && !backup.spec.suspend
                && created.is_some_and(|created| self.now.since(created) < FIRST_SNAPSHOT_TIME)
        };
        let is_planned = status.default_backup() == Some(DefaultBackupPhase::Pending)
            && self.no_default_backup.is_none();
        is_planned || self.own_backups().any(is_starting)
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

/// A phase that only a newer release knows counts as in progress.
fn is_in_progress(pivot: &PivotStatus) -> bool {
    !pivot.phase.is_empty()
        && pivot.phase() != Some(PivotPhase::Complete)
        && !has_finished_with_boot_etcd(pivot)
}
