//! Reads what the planner needs to know about an EtcdBackup.
//!
//! The members' health comes from the EtcdCluster's status, so that backups add no calls to etcd.

use std::time::Duration;

use etcd_operator_api::backup::{Copy, Drill, Recording, RestoreDrill, Run, StorageType};
use etcd_operator_api::cluster::{MemberRole, MemberState};
use etcd_operator_api::condition::{Condition, ConditionType};
use etcd_operator_api::member::{BackupReport, DrillReport, Role};
use etcd_operator_api::{EtcdBackup, EtcdCluster, EtcdClusterStatus, EtcdMember};
use etcd_operator_plan::backup::{drill, run, schedule};
use etcd_operator_types::{NodeName, Timestamp, url};
use kube::ResourceExt as _;

use super::kubeadm;
use super::outcome::{Failure, Outcome};
use crate::context::Context;
use crate::error::Result;
use crate::objects::{MemberExt as _, backups, clusters, list_readable};
use etcd_operator_api::backup::BackupReason;

/// The default of `spec.backupPolicy.timeoutInSecond`.
const DEFAULT_TIMEOUT_SECONDS: i64 = 600;
/// A restore, an adoption or a release that takes longer may be stuck, and no longer explains a
/// failed run.
const LONGEST_RESTART: Duration = Duration::from_secs(600);

pub(super) async fn all_backups(context: &Context) -> Result<Vec<EtcdBackup>> {
    list_readable(&context.api(), "listing EtcdBackups").await
}

/// The name of the EtcdCluster that serves at one of these endpoints.
pub(super) async fn cluster_at(context: &Context, endpoints: &[String]) -> Result<Option<String>> {
    let clusters = list_readable(&context.clusters(), "listing EtcdClusters").await?;
    Ok(clusters.iter().find(|cluster| serves_at(cluster, endpoints)).map(EtcdCluster::name_any))
}

/// Whether an endpoint is a member's, or that of the Service `<cluster>-client`.
fn serves_at(cluster: &EtcdCluster, endpoints: &[String]) -> bool {
    let service = format!("{}-client", cluster.name_any());
    let namespace = cluster.namespace().unwrap_or_default();
    let members = cluster.status.as_ref().map_or(&[][..], |status| &status.endpoints);
    endpoints.iter().any(|endpoint| {
        let authority = url::authority(endpoint);
        let mut labels = authority.split(':').next().unwrap_or_default().split('.');
        let is_service =
            labels.next() == Some(&service) && labels.next().is_none_or(|label| label == namespace);
        is_service || members.contains(&url::canonical(&format!("https://{authority}")))
    })
}

/// The EtcdMember of a node's member. Boot etcd's may name the same node.
pub(super) fn member_on<'a>(members: &'a [EtcdMember], node: &NodeName) -> Option<&'a EtcdMember> {
    members.iter().find(|member| member.node() == *node && member.spec.role == Role::Member)
}

pub(super) fn idle(backup: &EtcdBackup, now: Timestamp) -> schedule::Idle {
    let status = backup.status.clone().unwrap_or_default();
    let created = backup.creation_timestamp().and_then(|time| Timestamp::from_jiff(time.0));
    schedule::Idle {
        now,
        created: created.unwrap_or(Timestamp::EPOCH),
        policy: crate::schedule::policy(backup),
        is_needed: backup
            .spec
            .continuous
            .as_ref()
            .map(|_| status.recordings.iter().any(|it| it.needs_snapshot && !it.is_silent(now))),
        is_suspended: backup.spec.suspend,
        was_rejected: status.reason.parse() == Ok(BackupReason::ScheduleInvalid),
        last_due: status.last_execution_date.as_deref().and_then(Timestamp::parse),
        has_succeeded: status.succeeded || super::lost_copies::is_lost_for_good(backup),
        not_before: status.not_before.as_deref().and_then(Timestamp::parse),
    }
}

pub(super) fn run(
    backup: &EtcdBackup,
    run: &Run,
    cluster: &EtcdCluster,
    members: &[EtcdMember],
    now: Timestamp,
) -> run::Run {
    run::Run {
        now,
        id: run.id.clone(),
        selected: run.node.as_ref().map(NodeName::from),
        selected_at: run.asked.as_deref().and_then(Timestamp::parse),
        copies: copies(backup),
        timeout: timeout(backup),
        sources: sources(backup, cluster, members),
    }
}

/// How many copies of each backup the spec requests.
pub(super) fn copies(backup: &EtcdBackup) -> usize {
    match backup.spec.storage_type {
        StorageType::Node => {
            usize::try_from(backup.spec.node.clone().unwrap_or_default().copies).unwrap_or(1)
        }
        StorageType::S3 | StorageType::ABS | StorageType::GCS => 1,
    }
}

/// The requested copies, but at most one for each member that the cluster should have. The default
/// is two copies, and nothing is wrong with a cluster of one member.
pub(super) async fn possible_copies(context: &Context, backup: &EtcdBackup) -> Result<usize> {
    let cluster = clusters::find(context, &backup.spec.cluster_name).await?;
    let size = cluster.and_then(|cluster| usize::try_from(cluster.spec.size).ok());
    Ok(copies(backup).min(size.unwrap_or(usize::MAX)))
}

/// Whether the operator itself is restarting the EtcdBackup's etcd.
pub(super) async fn is_restarting_etcd(
    context: &Context,
    backup: &EtcdBackup,
    now: Timestamp,
) -> Result<bool> {
    if backup.spec.cluster_name.is_empty() {
        return Ok(false);
    }
    let cluster = clusters::find(context, &backup.spec.cluster_name).await?;
    Ok(cluster.and_then(|cluster| cluster.status).is_some_and(|status| restarts_etcd(&status, now)))
}

/// Whether a restore, an adoption or a release is in progress. Each stops even a sole member.
fn restarts_etcd(status: &EtcdClusterStatus, now: Timestamp) -> bool {
    let has_begun_recently = |condition: &Condition| {
        let since = Timestamp::parse(&condition.last_transition_time);
        condition.type_ == <&str>::from(ConditionType::Ready)
            && since.is_some_and(|since| now.since(since) < LONGEST_RESTART)
    };
    (status.restore.is_some() || kubeadm::is_adopting_or_releasing(status))
        && status.conditions.iter().any(has_begun_recently)
}

pub(super) fn timeout_seconds(backup: &EtcdBackup) -> i64 {
    let seconds = backup.spec.backup_policy.as_ref().and_then(|policy| policy.timeout_in_second);
    seconds.filter(|seconds| *seconds > 0).unwrap_or(DEFAULT_TIMEOUT_SECONDS)
}

pub(super) fn timeout(backup: &EtcdBackup) -> Duration {
    seconds(timeout_seconds(backup))
}

fn seconds(seconds: i64) -> Duration {
    Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
}

pub(super) fn sources(
    backup: &EtcdBackup,
    cluster: &EtcdCluster,
    members: &[EtcdMember],
) -> Vec<run::Source> {
    let name = backup.name_any();
    let states = cluster.status.as_ref().map_or(&[][..], |status| &status.member_states);
    let source = |member: &EtcdMember| {
        let state = states.iter().find(|state| state.node == member.spec.node_name);
        let request = member.spec.backups.iter().find(|request| request.name == name);
        let is_recorded_here = backup.spec.continuous.is_some() && backup.spec.bucket().is_none();
        let is_needed = recording(member, &name).is_some_and(|it| it.needs_snapshot);
        run::Source {
            node: member.node(),
            is_eligible: (is_needed || !is_recorded_here)
                && state.is_some_and(|state| state.role == MemberRole::Voter && state.healthy),
            is_leader: state.is_some_and(|state| state.leader),
            has_api_server: has_api_server(cluster, member),
            requested: request.map(|request| request.id.clone()),
            report: report(member, &name).map(|report| run::Report {
                id: report.id.clone(),
                has_succeeded: report.taken.is_some(),
            }),
        }
    };
    let is_seated = |member: &&EtcdMember| {
        member.spec.role == Role::Member && member.metadata.deletion_timestamp.is_none()
    };
    members.iter().filter(is_seated).map(source).collect()
}

/// Whether a member's node runs an API server whose datastore is this cluster.
pub(super) fn has_api_server(cluster: &EtcdCluster, member: &EtcdMember) -> bool {
    let runs_one = member.status.as_ref().is_some_and(|status| !status.api_servers.is_empty());
    runs_one && crate::mode::of(cluster, &[]).serves_api
}

pub(super) fn recording<'a>(member: &'a EtcdMember, backup: &str) -> Option<&'a Recording> {
    member.status.as_ref()?.recordings.iter().find(|it| it.name == backup)
}

fn report<'a>(member: &'a EtcdMember, backup: &str) -> Option<&'a BackupReport> {
    backups::reports(member).find(|report| report.name == backup)
}

/// Adds the agents' reports to the results of a run.
pub(super) fn outcome(
    backup: &EtcdBackup,
    members: &[EtcdMember],
    results: run::Results,
) -> Outcome {
    let report_of = |node: &NodeName| report(member_on(members, node)?, &backup.name_any());
    let copy =
        |node: NodeName| Some(Copy::on_node(node.0.clone(), report_of(&node)?.taken.clone()?));
    let failure = |node: NodeName| report_of(&node).map(|report| Failure::reported(node, report));
    let failures = results.failed.into_iter().filter_map(failure);
    Outcome {
        copies: results.succeeded.into_iter().filter_map(copy).collect(),
        failures: failures.chain(results.silent.into_iter().map(Failure::agent_silent)).collect(),
    }
}

pub(super) fn last_drill(backup: &EtcdBackup) -> Option<&Drill> {
    backup.status.as_ref()?.drill.as_ref()
}

/// `member` is the EtcdMember of the node on which a drill is in progress.
pub(super) fn drills(
    backup: &EtcdBackup,
    spec: &RestoreDrill,
    cluster: Option<EtcdCluster>,
    member: Option<&EtcdMember>,
    now: Timestamp,
) -> drill::Drills {
    let cluster = cluster.and_then(|cluster| cluster.status).unwrap_or_default();
    let to_copy = |copy: &Copy| drill::BackupCopy {
        node: (!copy.node.is_empty()).then(|| NodeName::from(&copy.node)),
        path: copy.taken.path.clone(),
    };
    let to_member = |state: &MemberState| drill::Member {
        node: NodeName::from(&state.node),
        is_voter: state.role == MemberRole::Voter,
        is_healthy: state.healthy,
        is_leader: state.leader,
    };
    drill::Drills {
        now,
        interval: seconds(spec.interval_in_second),
        last: last_drill(backup).map(|last| drill::Drill {
            id: last.id.clone(),
            started: Timestamp::parse(&last.began),
            state: drill_state(last, member),
        }),
        copies: backup.status.iter().flat_map(|status| &status.newest).map(to_copy).collect(),
        is_cluster_busy: cluster.restore.is_some() || cluster.intent.is_some(),
        members: cluster.member_states.iter().map(to_member).collect(),
    }
}

fn drill_state(drill: &Drill, member: Option<&EtcdMember>) -> drill::State {
    let to_report = |report: &DrillReport| {
        let outcome =
            if report.succeeded { drill::Outcome::Succeeded } else { drill::Outcome::Failed };
        drill::Report { id: report.id.clone(), outcome: outcome(report.message.clone()) }
    };
    match (drill.succeeded, member.filter(|member| member.spec.role == Role::Member)) {
        (Some(true), _) => drill::State::Succeeded,
        (Some(false), _) => drill::State::Failed,
        (None, None) => drill::State::MemberGone,
        (None, Some(member)) => drill::State::Running {
            requested: member.spec.drill.as_ref().map(|request| request.id.clone()),
            report: member.status.as_ref().and_then(|status| status.drill.as_ref()).map(to_report),
        },
    }
}

#[cfg(test)]
mod tests {
    use etcd_operator_api::cluster::AdoptionStatus;
    use etcd_operator_api::restore::Restore;
    use etcd_operator_types::AdoptionPhase;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_restore_and_a_takeover_explain_a_failed_run_unless_they_are_stuck() {
        let in_phase = |phase: AdoptionPhase| EtcdClusterStatus {
            kubeadm: Some(AdoptionStatus { phase: phase.to_string(), ..AdoptionStatus::default() }),
            conditions: vec![Condition {
                type_: ConditionType::Ready.to_string(),
                status: "False".into(),
                reason: String::new(),
                message: String::new(),
                last_transition_time: Timestamp::EPOCH.to_string(),
                observed_generation: 1,
            }],
            ..EtcdClusterStatus::default()
        };
        let soon = Timestamp::EPOCH + Duration::from_secs(30);
        let late = Timestamp::EPOCH + LONGEST_RESTART;
        assert!(restarts_etcd(&in_phase(AdoptionPhase::Adopting), soon));
        assert!(!restarts_etcd(&in_phase(AdoptionPhase::Adopting), late));
        // A member that crashes may have been killed by the snapshot itself.
        assert!(!restarts_etcd(&in_phase(AdoptionPhase::Adopted), soon));
        let restore = Some(Restore::default());
        let restoring = EtcdClusterStatus { restore, ..in_phase(AdoptionPhase::Adopted) };
        assert!(restarts_etcd(&restoring, soon));
        assert!(!restarts_etcd(&restoring, late));
    }

    #[test]
    fn a_cluster_serves_at_its_service_and_at_its_members() {
        let mut cluster =
            EtcdCluster::new("orders", serde_json::from_value(json!({"size": 1})).unwrap());
        cluster.metadata.namespace = Some("kube-system".into());
        cluster.status = Some(EtcdClusterStatus {
            endpoints: vec!["https://10.0.0.1:2384".into()],
            ..EtcdClusterStatus::default()
        });
        let serves = |endpoint: &str| serves_at(&cluster, &[endpoint.to_owned()]);
        for own in [
            "http://orders-client:2379",
            "orders-client.kube-system:2379",
            "https://orders-client.kube-system.svc.cluster.local:2379/",
            "https://10.0.0.1:2384/",
        ] {
            assert!(serves(own), "{own}");
        }
        for other in [
            "http://orders:2379",
            "https://orders-client.shop.svc:2379",
            "https://10.0.0.1:2379",
            "",
            "://",
        ] {
            assert!(!serves(other), "{other}");
        }
        assert!(!serves_at(&cluster, &[]));
    }
}
