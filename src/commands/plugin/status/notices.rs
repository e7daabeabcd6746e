//! The warnings of `status`: what needs attention, even if etcd is healthy.

use std::collections::BTreeSet;

use etcd_operator_api::backup::BackupReason;
use etcd_operator_api::cluster::EtcdClusterStatus;
use etcd_operator_api::condition::{Condition, ConditionType};
use etcd_operator_api::member::{EtcdMember, Role};
use etcd_operator_api::relay::RelayStatus;
use etcd_operator_api::{EtcdBackup, EtcdCluster};
use etcd_operator_client::installation::default_backup;
use etcd_operator_client::installation::kubeadm::LOCAL_ETCD_WARNING;
use etcd_operator_command::links::BACKUP;
use etcd_operator_command::mode::Mode;
use etcd_operator_plan::diagnosis::node::{expires_soon, renewal};
use etcd_operator_plan::diagnosis::{Signer, fixed_in};
use etcd_operator_types::url::canonical;
use etcd_operator_types::{EtcdVersion, Timestamp};
use kube::ResourceExt as _;
use serde::Serialize;

use super::agents::Silent;

/// The expiry of one of a node's certificates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Certificate {
    pub(super) node: String,
    /// ca, peer, server, client, apiserver or apiserver-etcd-client. In an adopted cluster also
    /// kubernetes-ca, and kubeadm's names for its other certificates.
    pub(super) usage: String,
    /// RFC 3339.
    #[serde(rename = "ends")]
    pub(super) expires: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Notice {
    pub(super) subject: String,
    /// A reason or alert that the runbooks explain, or empty.
    pub(super) reason: String,
    pub(super) message: String,
}

impl Notice {
    fn on_node(component: &str, member: &EtcdMember, message: String) -> Self {
        let subject = format!("{component} on {}", member.spec.node_name);
        Self { subject, reason: String::new(), message }
    }
}

/// The unhealthy conditions whose message is not the verdict's. FieldIgnored is left out, because
/// it stays true until the spec changes.
pub(super) fn conditions(status: &EtcdClusterStatus, verdict_message: &str) -> Vec<Notice> {
    let is_unhealthy = |condition: &&Condition| match condition.type_.parse() {
        Ok(ConditionType::Degraded) => condition.status != "False",
        Ok(ConditionType::Available | ConditionType::KeepersCurrent | ConditionType::DisksFast) => {
            condition.status != "True"
        }
        Ok(ConditionType::CaCurrent) => condition.status == "False",
        _ => false,
    };
    let notice = |condition: &Condition| Notice {
        subject: format!("condition {} is {}", condition.type_, condition.status),
        reason: condition.reason.clone(),
        message: condition.message.clone(),
    };
    let others = status.conditions.iter().filter(|condition| condition.message != verdict_message);
    others.filter(is_unhealthy).map(notice).collect()
}

pub(super) fn refused_write(message: String) -> Notice {
    Notice { subject: "admission".into(), reason: String::new(), message }
}

pub(super) fn pod(message: String) -> Notice {
    Notice { subject: "operator".into(), reason: String::new(), message }
}

/// The cause is left out if the verdict has it.
pub(super) fn no_agent(Silent { node, cause }: &Silent<'_>, verdict_message: &str) -> Notice {
    let mut message =
        "is not running, so the operator can neither back up nor repair this member".to_owned();
    if !verdict_message.contains(cause) {
        message = format!("{message}: {cause}");
    }
    let reason = BackupReason::AgentSilent.to_string();
    Notice { subject: format!("agent on {node}"), reason, message }
}

pub(super) fn agents_unknown(why: &str) -> Notice {
    let message = format!("it is unknown whether each member has an agent that runs: {why}");
    Notice { subject: "agents".into(), reason: String::new(), message }
}

/// The problems that a member's agent and its keeper (the supervisor of its etcd) report.
pub(super) fn agent_and_keeper(member: &EtcdMember) -> Vec<Notice> {
    let Some(status) = &member.status else { return Vec::new() };
    let mut notices = Vec::new();
    if !status.problem.is_empty() && !member.spec.node_gone {
        let notice = Notice::on_node("agent", member, status.problem_message.clone());
        notices.push(Notice { reason: status.problem.clone(), ..notice });
    }
    if !status.duplicate_manifest.is_empty() {
        notices.push(Notice::on_node("agent", member, status.duplicate_manifest.clone()));
    }
    if let Some(refusal) = status.keeper.as_ref().and_then(|keeper| keeper.refusal())
        && !member.spec.node_gone
    {
        notices.push(Notice::on_node("keeper", member, refusal));
    }
    notices
}

/// The API servers that bypass their relay (the node's proxy to all members) or do not list every
/// member, as far as the agents see them.
pub(super) fn api_servers(
    cluster: &EtcdCluster,
    status: &EtcdClusterStatus,
    members: &[EtcdMember],
) -> Vec<Notice> {
    let Some(hosted) = &cluster.spec.self_hosted else { return Vec::new() };
    let boot = canonical(&hosted.boot_member_client_endpoint);
    let published = status.endpoints.iter().filter(|url| **url != boot);
    let mut notices = Vec::new();
    for member in
        members.iter().filter(|member| member.spec.role != Role::Boot && !member.spec.node_gone)
    {
        let Some(node) = &member.status else { continue };
        let relay = node.relay.as_ref();
        if let Some(relay) = relay.filter(|relay| !relay.message.is_empty()) {
            notices.push(Notice::on_node("relay", member, relay.message.clone()));
        }
        for listed in node.api_servers.iter().map(|server| &server.etcd_servers) {
            let missing: Vec<&str> = published
                .clone()
                .filter(|url| !member.lists_member(listed, url))
                .map(String::as_str)
                .collect();
            let advice = api_server_advice(&cluster.name_any(), relay, listed, &missing);
            notices.extend(advice.map(|advice| Notice::on_node("API server", member, advice)));
        }
    }
    notices
}

/// `listed` is the API server's `--etcd-servers`, and `missing` are the members that it lacks.
fn api_server_advice(
    cluster: &str,
    relay: Option<&RelayStatus>,
    listed: &[String],
    missing: &[&str],
) -> Option<String> {
    match relay {
        Some(relay) if relay.is_used_by(listed) => None,
        Some(relay) if relay.healthy => Some(format!(
            "does not use its relay, so requests fail when a member does: set --etcd-servers={}, \
             one API server at a time",
            relay.endpoint
        )),
        _ if missing.is_empty() => None,
        _ => Some(format!(
            "does not list {}: set its --etcd-servers to the value in ConfigMap \
             {cluster}-endpoints, one API server at a time",
            missing.join(", ")
        )),
    }
}

/// One warning for each way to renew certificates, which names the first to expire. `all` is in order
/// of expiry.
pub(super) fn expiries(mode: Mode, all: &[Certificate], now: Timestamp) -> Vec<Notice> {
    let mut advice_given = BTreeSet::new();
    let mut notices = Vec::new();
    for Certificate { node, usage, expires } in all {
        let advice = renewal(signer(mode, usage));
        let is_due = Timestamp::parse(expires).is_some_and(|expiry| expires_soon(expiry, now));
        if is_due && advice_given.insert(advice.clone()) {
            notices.push(Notice {
                subject: format!("{usage} certificate of {node}"),
                reason: "EtcdCertificateExpires".into(),
                message: format!("expires at {expires}; {advice}"),
            });
        }
    }
    notices
}

fn signer(mode: Mode, usage: &str) -> Signer {
    match usage {
        "ca" | "etcd-ca" | "kubernetes-ca" | "front-proxy-ca" => Signer::Itself,
        "kubelet.conf" => Signer::Kubelet,
        _ if !mode.manages_certificates => Signer::Kubeadm,
        "apiserver" | "apiserver-etcd-client" => Signer::Other,
        _ => Signer::Operator,
    }
}

/// Reports a node on which some of kubeadm's certificates could expire unnoticed.
pub(super) fn unread_certificates(member: &EtcdMember) -> Option<Notice> {
    let error = &member.status.as_ref()?.kubeadm.as_ref()?.certificates_error;
    let message = format!("{error}; check them there with `kubeadm certs check-expiration`");
    (!error.is_empty() && !member.spec.node_gone)
        .then(|| Notice::on_node("certificates", member, message))
}

pub(super) fn old_etcd(mode: Mode, status: &EtcdClusterStatus) -> Option<Notice> {
    let versions =
        status.member_states.iter().filter_map(|member| EtcdVersion::parse(&member.version));
    let outdated = versions.filter_map(|runs| fixed_in(&runs).map(|fixed| (runs, fixed)));
    let (runs, fixed) = outdated.min()?;
    let means = mode.etcd_upgraded_with;
    Some(Notice {
        subject: format!("etcd {runs}"),
        reason: String::new(),
        message: format!("has a bug that can corrupt a member; get {fixed} or later with {means}"),
    })
}

pub(super) fn no_default_backup(message: String) -> Notice {
    Notice { subject: "default backup".into(), reason: default_backup::NOT_CREATED.into(), message }
}

pub(super) fn local_etcd() -> Notice {
    Notice { subject: "kubeadm".into(), reason: String::new(), message: LOCAL_ETCD_WARNING.into() }
}

/// Only for a cluster of `boot`. Another installer has chosen to keep the key in the Secret.
pub(super) fn key_in_secret(cluster: &EtcdCluster, status: &EtcdClusterStatus) -> Option<Notice> {
    status.ca.as_ref().filter(|ca| ca.key_in_secret)?;
    Some(Notice {
        subject: format!("Secret {}", cluster.spec.ca_secret()),
        reason: String::new(),
        message: "has the key of etcd's CA, so whoever may read it, or has a backup, can open \
                  etcd; replace that CA with `kubectl etcd rotate-ca`"
            .into(),
    })
}

pub(super) fn no_backup() -> Notice {
    Notice {
        subject: "backup".into(),
        reason: String::new(),
        message: format!(
            "none exists; take one with `kubectl etcd backup`, or see {BACKUP} for schedules"
        ),
    }
}

/// Reports an EtcdBackup with a copy that is not being recorded or pruned, or whose last run was not fully
/// successful.
pub(super) fn failed_backup(backup: &EtcdBackup) -> Option<Notice> {
    let status = backup.status.as_ref()?;
    let copies = status.recordings.iter().filter(|copy| !copy.is_former() && !backup.spec.suspend);
    let mut reasons = copies
        .flat_map(|copy| [(&copy.reason, &copy.message), (&copy.prune_reason, &copy.message)]);
    let (reason, message) =
        reasons.find(|(reason, _)| !reason.is_empty()).unwrap_or((&status.reason, &status.message));
    let is_good = reason.is_empty() || *reason == BackupReason::Verified.to_string();
    (!is_good).then(|| Notice {
        subject: format!("EtcdBackup {}", backup.name_any()),
        reason: reason.clone(),
        message: message.clone(),
    })
}

/// Reports a history that only one node has, and that no other can copy.
pub(super) fn unshared_history(
    backup: &EtcdBackup,
    cluster: &EtcdCluster,
    now: Timestamp,
) -> Option<Notice> {
    let unshared = crate::stranded::unshared(backup, cluster, now)?;
    (!unshared.is_on_its_way).then(|| Notice {
        subject: format!("EtcdBackup {}", backup.name_any()),
        reason: BackupReason::FewerCopies.to_string(),
        message: unshared.message,
    })
}

pub(super) fn ambiguous_backup(backup: &EtcdBackup) -> Option<Notice> {
    Some(Notice {
        subject: format!("EtcdBackup {}", backup.name_any()),
        reason: String::new(),
        message: backup.ambiguity()?.to_owned(),
    })
}

/// Reports that the control plane's keys could not be saved. Only an administrator who has asked
/// for them to be saved gets this warning.
pub(super) fn failed_keys(backup: &EtcdBackup) -> Option<Notice> {
    let keys = backup.status.as_ref()?.keys.as_ref()?;
    (!keys.message.is_empty()).then(|| Notice {
        subject: format!("keys in EtcdBackup {}", backup.name_any()),
        reason: String::new(),
        message: keys.message.clone(),
    })
}

pub(super) fn failed_drill(backup: &EtcdBackup) -> Option<Notice> {
    let drill = backup.status.as_ref()?.drill.as_ref()?;
    (drill.succeeded == Some(false)).then(|| Notice {
        subject: format!("restore drill of {}", backup.name_any()),
        reason: "EtcdBackupNotRestorable".into(),
        message: drill.message.clone(),
    })
}
