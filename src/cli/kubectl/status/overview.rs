//! Summarizes the API objects of an etcd cluster. Pure.

use std::collections::BTreeMap;

use etcd_operator_api::backup::Copy;
use etcd_operator_api::cluster::{EtcdClusterStatus, MemberRole, MemberState};
use etcd_operator_api::condition::{Condition, Reason};
use etcd_operator_api::member::{EtcdMember, Role};
use etcd_operator_api::relay::RelayStatus;
use etcd_operator_api::{EtcdBackup, EtcdCluster};
use etcd_operator_controller::BackupReason;
use etcd_operator_pki as pki;
use etcd_operator_types::{HoldReason, quorum_of};
use kube::ResourceExt as _;
use serde::Serialize;

use super::Verdict;
use super::led::{Led, NOT_LED};
use crate::clock;
use crate::links::BACKUP;

/// A certificate that expires sooner was not renewed in time. The alert EtcdCertificateExpires has the same limit.
const ENDS_SOON_MS: u64 = 60 * 24 * 3_600_000;

/// What was read.
pub(super) struct Read {
    pub(super) cluster: EtcdCluster,
    pub(super) members: Vec<EtcdMember>,
    pub(super) backups: Vec<EtcdBackup>,
    pub(super) led: Led,
    pub(super) lags: BTreeMap<String, u64>,
    pub(super) now_ms: u64,
}

/// An etcd cluster. `-o json` prints it as it stands here: fields may be added, none is renamed.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Overview {
    pub(super) namespace: String,
    pub(super) cluster: String,
    pub(super) verdict: Verdict,
    /// Why it is unhealthy or progressing; a reason that the runbooks explain. Empty while a step is being taken.
    pub(super) reason: String,
    /// The explanation, with the next step.
    pub(super) message: String,
    /// What the operator is doing about it, if that differs from the message.
    pub(super) step: String,
    /// The desired number of members.
    pub(super) size: i32,
    /// Voters that are ready.
    pub(super) ready: i32,
    /// How many more voters may fail; negative: there is no quorum; null: nothing is known of them yet.
    pub(super) tolerance: Option<i64>,
    pub(super) version: String,
    pub(super) target_version: String,
    /// The pivot, while it is under way.
    pub(super) pivot: Option<Pivot>,
    pub(super) members: Vec<MemberState>,
    /// Raft entries that members are behind at the moment, by node; empty where the controller could not be asked.
    pub(super) lags: BTreeMap<String, u64>,
    pub(super) conditions: Vec<Condition>,
    /// The latest verified backup.
    pub(super) backup: Option<Backup>,
    /// The members' certificates, in order of expiry.
    pub(super) certificates: Vec<Certificate>,
    /// Other things that need attention, even if etcd is healthy.
    pub(super) notices: Vec<Notice>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Pivot {
    pub(super) phase: String,
    /// RFC 3339.
    pub(super) since: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Backup {
    /// The EtcdBackup.
    pub(super) name: String,
    /// RFC 3339.
    pub(super) time: String,
    /// Where it is stored.
    pub(super) copies: Vec<Copy>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Certificate {
    pub(super) node: String,
    /// peer, server or client.
    pub(super) usage: &'static str,
    /// RFC 3339.
    pub(super) ends: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Notice {
    pub(super) subject: String,
    /// A reason or alert that the runbooks explain, or empty.
    pub(super) reason: String,
    pub(super) message: String,
}

impl Read {
    pub(super) fn overview(&self) -> Overview {
        let spec = &self.cluster.spec;
        let status = self.cluster.status.clone().unwrap_or_default();
        let (verdict, reason, message) = self.verdict(&status);
        let certificates = self.certificates();
        let backup = self.newest_backup();
        let mut notices = self.conditions(&status, &message);
        notices.extend(self.agents());
        notices.extend(self.api_servers(&status));
        notices.extend(certificates.first().and_then(|first| self.ends_soon(first)));
        notices.extend(self.backups(backup.as_ref()));
        let pivot = status.pivot.filter(|pivot| is_under_way(&pivot.phase));
        let is_moving = status
            .conditions
            .iter()
            .any(|condition| condition.type_ == "Progressing" && condition.status == "True");
        Overview {
            namespace: self.cluster.namespace().unwrap_or_default(),
            cluster: self.cluster.name_any(),
            verdict,
            reason,
            step: if is_moving && status.message != message {
                status.message.clone()
            } else {
                String::new()
            },
            message,
            size: spec.size,
            ready: status.size,
            tolerance: tolerance(&status.member_states),
            version: status.current_version,
            target_version: spec.plain_version().to_owned(),
            pivot: pivot.map(|pivot| Pivot { phase: pivot.phase, since: pivot.since }),
            members: status.member_states,
            lags: self.lags.clone(),
            conditions: status.conditions,
            backup,
            certificates,
            notices,
        }
    }

    /// The verdict, with its reason and message. A status that no controller maintains counts as unhealthy.
    fn verdict(&self, status: &EtcdClusterStatus) -> (Verdict, String, String) {
        let said = (status.reason.clone(), status.message.clone());
        let unwell = |(reason, message)| (Verdict::Unwell, reason, message);
        if status.reason == Reason::WrongNamespace.as_str() {
            return unwell(said);
        }
        if let Some(message) =
            self.led.hindrance(self.now_ms, &self.cluster.namespace().unwrap_or_default())
        {
            return unwell((NOT_LED.into(), message));
        }
        if status.reason.parse::<HoldReason>().is_ok() {
            return unwell(said);
        }
        let condition =
            |name: &str| status.conditions.iter().find(|condition| condition.type_ == name);
        let words = |condition: &Condition| (condition.reason.clone(), condition.message.clone());
        if let Some(degraded) =
            condition("Degraded").filter(|condition| condition.status != "False")
        {
            return unwell(words(degraded));
        }
        // Before the first voter of its own there may be no etcd yet.
        if let Some(available) =
            condition("Available").filter(|c| c.status != "True" && status.phase == "Running")
        {
            return unwell(words(available));
        }
        if self.cluster.metadata.generation.unwrap_or(0) > status.observed_generation {
            let message =
                "the controller has not reconciled the latest change to the EtcdCluster yet"
                    .to_owned();
            return (Verdict::UnderWay, Reason::NotYet.as_str().into(), message);
        }
        let rests = status.message.is_empty()
            && status.pivot.as_ref().is_some_and(|pivot| RESTS.contains(&pivot.phase.as_str()));
        match condition("Ready") {
            Some(ready) if ready.status == "True" || rests => {
                (Verdict::Well, String::new(), String::new())
            }
            Some(_) | None => (Verdict::UnderWay, said.0, said.1),
        }
    }

    /// Conditions that are not as they should be, and are not what the verdict says. (FieldIgnored stays true as long as the spec does.)
    fn conditions(&self, status: &EtcdClusterStatus, said: &str) -> Vec<Notice> {
        let is_bad = |condition: &&Condition| match condition.type_.as_str() {
            "Degraded" => condition.status != "False",
            "Available" | "KeepersCurrent" => condition.status != "True",
            _ => false,
        };
        let notice = |condition: &Condition| Notice {
            subject: format!("condition {} is {}", condition.type_, condition.status),
            reason: condition.reason.clone(),
            message: condition.message.clone(),
        };
        status
            .conditions
            .iter()
            .filter(is_bad)
            .filter(|condition| condition.message != said)
            .map(notice)
            .collect()
    }

    /// What agents and keepers could not carry out.
    fn agents(&self) -> Vec<Notice> {
        let notice = |member: &EtcdMember| {
            let status = member
                .status
                .as_ref()
                .filter(|status| !status.problem.is_empty() && !member.spec.node_gone)?;
            Some(Notice {
                subject: format!("agent on {}", member.spec.node_name),
                reason: status.problem.clone(),
                message: status.problem_message.clone(),
            })
        };
        let of_keeper = |member: &EtcdMember| {
            let message = member
                .status
                .as_ref()?
                .keeper
                .as_ref()?
                .refusal()
                .filter(|_| !member.spec.node_gone)?;
            Some(Notice {
                subject: format!("keeper on {}", member.spec.node_name),
                reason: String::new(),
                message,
            })
        };
        let of_files = |member: &EtcdMember| {
            let message = Some(member.status.as_ref()?.duplicate_manifest.clone())
                .filter(|message| !message.is_empty())?;
            Some(Notice {
                subject: format!("agent on {}", member.spec.node_name),
                reason: String::new(),
                message,
            })
        };
        self.members
            .iter()
            .flat_map(|member| [notice(member), of_files(member), of_keeper(member)])
            .flatten()
            .collect()
    }

    /// API servers that do not use their relay, or lack a member in their list, as far as agents see them.
    fn api_servers(&self, status: &EtcdClusterStatus) -> Vec<Notice> {
        let Some(hosted) = &self.cluster.spec.self_hosted else { return Vec::new() };
        let published: Vec<&String> = status
            .endpoints
            .iter()
            .filter(|url| **url != hosted.boot_member_client_endpoint)
            .collect();
        let advice = |member: &EtcdMember, relay: Option<&RelayStatus>, list: &[String]| {
            let missing: Vec<&str> = published
                .iter()
                .filter(|url| !member.lists_member(list, url))
                .map(|url| url.as_str())
                .collect();
            match relay {
                Some(relay) if relay.is_used_by(list) => None,
                Some(relay) if relay.healthy => Some(format!(
                    "does not use its relay, so requests fail when a member does: set --etcd-servers={}, one API server at a time",
                    relay.endpoint
                )),
                _ if missing.is_empty() => None,
                _ => Some(format!(
                    "does not list {}: set its --etcd-servers to the value in ConfigMap {}-endpoints, one API server at a time",
                    missing.join(", "),
                    self.cluster.name_any()
                )),
            }
        };
        let mut notices = Vec::new();
        for member in self
            .members
            .iter()
            .filter(|member| member.spec.role != Role::Boot && !member.spec.node_gone)
        {
            let Some(node) = &member.status else { continue };
            let notice = |what: &str, message| Notice {
                subject: format!("{what} on {}", member.spec.node_name),
                reason: String::new(),
                message,
            };
            let relay = node.relay.as_ref();
            notices.extend(
                relay
                    .filter(|relay| !relay.message.is_empty())
                    .map(|relay| notice("relay", relay.message.clone())),
            );
            let messages = node
                .api_servers
                .iter()
                .filter_map(|server| advice(member, relay, &server.etcd_servers));
            notices.extend(messages.map(|message| notice("API server", message)));
        }
        notices
    }

    fn certificates(&self) -> Vec<Certificate> {
        let seated = self.members.iter().filter(|member| member.spec.role == Role::Member);
        let mut all: Vec<Certificate> = seated
            .flat_map(|member| {
                pki::ends(member).into_iter().map(|(usage, seconds)| Certificate {
                    node: member.spec.node_name.clone(),
                    usage,
                    ends: clock::rfc3339(u64::try_from(seconds).unwrap_or(0).saturating_mul(1000)),
                })
            })
            .collect();
        all.sort_by(|a, b| (&a.ends, &a.node, a.usage).cmp(&(&b.ends, &b.node, b.usage)));
        all
    }

    fn ends_soon(&self, first: &Certificate) -> Option<Notice> {
        let ends_ms = clock::parse_rfc3339(&first.ends)?;
        (ends_ms < self.now_ms.saturating_add(ENDS_SOON_MS)).then(|| Notice {
            subject: format!("{} certificate of {}", first.usage, first.node),
            reason: "EtcdCertificateExpires".into(),
            message: format!("expires at {} and should have been renewed by now", first.ends),
        })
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
        self.own_backups()
            .filter_map(of_backup)
            .max_by_key(|backup| clock::parse_rfc3339(&backup.time))
    }

    fn own_backups(&self) -> impl Iterator<Item = &EtcdBackup> {
        self.backups.iter().filter(|backup| backup.spec.cluster_name == self.cluster.name_any())
    }

    /// Backups whose last run did not end as wanted, and that there is none at all.
    fn backups(&self, newest: Option<&Backup>) -> Vec<Notice> {
        let is_good =
            |reason: &str| reason.is_empty() || reason == BackupReason::Verified.to_string();
        let notice = |backup: &EtcdBackup| {
            let status = backup.status.as_ref().filter(|status| !is_good(&status.reason))?;
            let (reason, message) = (status.reason.clone(), status.message.clone());
            Some(Notice { subject: format!("EtcdBackup {}", backup.name_any()), reason, message })
        };
        let none = newest.is_none().then(|| Notice {
            subject: "backup".into(),
            reason: String::new(),
            message: format!(
                "none exists; take one with `kubectl etcd backup`, or see {BACKUP} for schedules"
            ),
        });
        let drill = |backup: &EtcdBackup| {
            let drill = backup
                .status
                .as_ref()?
                .drill
                .as_ref()
                .filter(|drill| drill.succeeded == Some(false))?;
            let subject = format!("restore drill of {}", backup.name_any());
            Some(Notice {
                subject,
                reason: "EtcdBackupNotRestorable".into(),
                message: drill.message.clone(),
            })
        };
        none.into_iter()
            .chain(self.own_backups().filter_map(notice))
            .chain(self.own_backups().filter_map(drill))
            .collect()
    }
}

/// As the planner counts, from the members as they were last seen.
fn tolerance(members: &[MemberState]) -> Option<i64> {
    let voters: Vec<&MemberState> =
        members.iter().filter(|member| member.role != MemberRole::Learner).collect();
    let count = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
    let healthy = voters.iter().filter(|member| member.healthy).count();
    (!voters.is_empty()).then(|| count(healthy) - count(quorum_of(voters.len())))
}

/// Phases in which a pivot ends as its EtcdCluster asked, and boot stays.
const RESTS: [&str; 3] = ["BootKept", "PreflightPassed", "Aborted"];

fn is_under_way(phase: &str) -> bool {
    !["", "Complete"].contains(&phase) && !RESTS.contains(&phase)
}
