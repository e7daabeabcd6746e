//! Restore drills of an EtcdBackup: its newest backup is restored on a node, for a try. One is begun where nothing else is under way; whatever comes of it changes
//! nothing but the status.

use std::time::Duration;

use etcd_operator_api::EtcdBackupStatus;
use etcd_operator_api::backup::{Copy, Drill};
use etcd_operator_api::cluster::{EtcdClusterStatus, MemberRole};
use etcd_operator_api::member::{DrillOrder, DrillReport, EtcdMember, EtcdMemberSpec, Role};
use kube::ResourceExt as _;

use super::{
    AFTER_ERROR, ControllerError, LOOK, NEXT_STEP, Pass, WORDS, api_error, members, signed, until,
};
use crate::clock;

/// For a backup to be fetched, unpacked and restored.
const LIMIT_MS: u64 = 3_600_000;
/// How soon one that is under way is looked at again.
const DRILL_LOOK: Duration = Duration::from_secs(5);

/// What comes next.
#[derive(Debug, PartialEq, Eq)]
enum Next {
    /// Nothing before then.
    At(u64),
    /// On this node, of the backup at this path.
    Begin(String, String),
    /// There is no backup, or no healthy member on a node with it.
    NotNow,
    /// A node is at it.
    Wait,
    /// It is over.
    End(bool, String),
}

/// `reported`: what the agent of its node says; `Err`: that node has no member any more.
fn next(
    last: Option<&Drill>,
    interval_ms: u64,
    newest: &[Copy],
    cluster: &EtcdClusterStatus,
    reported: Result<Option<&DrillReport>, ()>,
    now_ms: u64,
) -> Next {
    let began =
        last.and_then(|drill| clock::parse_rfc3339(&drill.began)).filter(|at| *at <= now_ms);
    if let Some(drill) = last.filter(|drill| drill.succeeded.is_none()) {
        return match reported {
            Ok(Some(report)) if report.id == drill.id => {
                Next::End(report.succeeded, report.message.clone())
            }
            Ok(_) if began.is_some_and(|at| now_ms - at < LIMIT_MS) => Next::Wait,
            Ok(_) => Next::End(false, format!("timed out after {} min", LIMIT_MS / 60_000)),
            Err(()) => Next::End(false, "the node no longer has a member".into()),
        };
    }
    let interval_ms = if last.is_some_and(|drill| drill.succeeded == Some(false)) {
        interval_ms.min(LIMIT_MS)
    } else {
        interval_ms
    };
    if let Some(due) = began.map(|at| at.saturating_add(interval_ms)).filter(|due| *due > now_ms) {
        return Next::At(due);
    }
    // It takes disk and memory of a node with a member, which the others may need.
    if cluster.restore.is_some()
        || cluster.intent.is_some()
        || cluster.member_states.iter().any(|state| !state.healthy)
    {
        return Next::NotNow;
    }
    // A follower, where there is one: the leader has enough to do.
    let voters = || cluster.member_states.iter().filter(|state| state.role == MemberRole::Voter);
    let fit = |copy: &&Copy| {
        voters()
            .filter(|state| copy.node.is_empty() || copy.node == state.node)
            .min_by_key(|state| state.leader)
            .cloned()
    };
    let places = newest.iter().filter_map(|copy| Some((fit(&copy)?, copy)));
    match places.min_by_key(|(state, _)| state.leader) {
        Some((state, copy)) => Next::Begin(state.node, copy.taken.path.clone()),
        None => Next::NotNow,
    }
}

impl Pass<'_> {
    /// Looks after the drills; when to look again.
    pub(super) async fn drill(&self, now_ms: u64) -> Result<Duration, ControllerError> {
        let status = self.backup.status.clone().unwrap_or_default();
        let spec = &self.backup.spec;
        let last = status.drill.as_ref();
        let Some(wanted) = &spec.restore_drill else {
            if let Some(drill) = last {
                if let Some(member) = self.member(&drill.node).await? {
                    self.withdraw(&member, drill).await?;
                }
                self.write(&status, EtcdBackupStatus { drill: None, ..status.clone() }).await?;
            }
            return Ok(LOOK);
        };
        let interval_ms =
            u64::try_from(wanted.interval_in_second).unwrap_or(0).saturating_mul(1000);
        let cluster = self
            .context
            .clusters()
            .get_opt(&spec.cluster_name)
            .await
            .map_err(api_error("reading an EtcdCluster"))?;
        let cluster = cluster.and_then(|cluster| cluster.status).unwrap_or_default();
        let member = match last.filter(|drill| drill.succeeded.is_none()) {
            Some(drill) => self.member(&drill.node).await?,
            None => None,
        };
        let seated = member.as_ref().filter(|member| member.spec.role == Role::Member);
        let reported = seated
            .map(|member| member.status.as_ref().and_then(|status| status.drill.as_ref()))
            .ok_or(());
        match next(last, interval_ms, &status.newest, &cluster, reported, now_ms) {
            Next::At(at_ms) => return Ok(until(at_ms, now_ms)),
            Next::NotNow => return Ok(LOOK),
            Next::Wait => {
                // The status says that it is under way before the node hears of it.
                if let (Some(member), Some(drill)) = (&member, last)
                    && member.spec.drill.as_ref().is_none_or(|order| order.id != drill.id)
                {
                    return self.order_drill(member, drill).await;
                }
                return Ok(DRILL_LOOK);
            }
            Next::Begin(node, path) => {
                let begun = Drill {
                    id: members::unique("drill"),
                    path,
                    node,
                    began: clock::rfc3339(now_ms),
                    last_success_date: last.and_then(|drill| drill.last_success_date.clone()),
                    ..Drill::default()
                };
                self.write(&status, EtcdBackupStatus { drill: Some(begun), ..status.clone() })
                    .await?;
            }
            Next::End(succeeded, message) => {
                if let (Some(member), Some(drill)) = (&member, last) {
                    self.withdraw(member, drill).await?;
                }
                self.end_drill(succeeded, message, now_ms).await?;
            }
        }
        Ok(NEXT_STEP)
    }

    async fn member(&self, node: &str) -> Result<Option<EtcdMember>, ControllerError> {
        let name = members::name_of(&self.backup.spec.cluster_name, node);
        self.context.members().get_opt(&name).await.map_err(api_error("reading an EtcdMember"))
    }

    /// The node has no more to do for it.
    async fn withdraw(&self, member: &EtcdMember, drill: &Drill) -> Result<(), ControllerError> {
        let edit =
            |spec: &mut EtcdMemberSpec| drop(spec.drill.take_if(|order| order.id == drill.id));
        members::change(self.context, member, edit).await.map(drop)
    }

    async fn order_drill(
        &self,
        member: &EtcdMember,
        drill: &Drill,
    ) -> Result<Duration, ControllerError> {
        // Another EtcdBackup's is waited for, one at a time on a node; unless that one is gone.
        if let Some(other) = &member.spec.drill {
            let all = crate::list_readable(&self.api, "listing EtcdBackups").await?;
            let drills = all.iter().filter_map(|backup| backup.status.as_ref()?.drill.as_ref());
            if drills.into_iter().any(|open| open.id == other.id && open.succeeded.is_none()) {
                return Ok(AFTER_ERROR);
            }
        }
        let remote = match self.backup.spec.bucket() {
            Some(bucket) => match signed(self.context, &bucket.at(&drill.path)).await {
                Ok(remote) => Some(remote),
                Err((reason, why)) => {
                    tracing::warn!(backup = %self.backup.name_any(), reason, why, "cannot start the restore test yet");
                    return Ok(AFTER_ERROR);
                }
            },
            None => None,
        };
        let order = DrillOrder { id: drill.id.clone(), path: drill.path.clone(), remote };
        members::change(self.context, member, |spec| spec.drill = Some(order.clone())).await?;
        Ok(DRILL_LOOK)
    }

    async fn end_drill(
        &self,
        succeeded: bool,
        message: String,
        now_ms: u64,
    ) -> Result<(), ControllerError> {
        let status = self.backup.status.clone().unwrap_or_default();
        let Some(mut drill) = status.drill.clone() else { return Ok(()) };
        let message: String = message.chars().take(WORDS).collect();
        tracing::info!(backup = %self.backup.name_any(), succeeded, message, "restore test finished");
        (drill.succeeded, drill.message) = (Some(succeeded), message.clone());
        if succeeded {
            drill.last_success_date = Some(clock::rfc3339(now_ms));
        }
        let note = format!("{} on {}: {message}", drill.path, drill.node);
        let mut new = status.clone();
        new.drill = Some(drill);
        self.write(&status, new).await?;
        self.event(if succeeded { "DrillSucceeded" } else { "DrillFailed" }, &note, succeeded)
            .await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use etcd_operator_api::cluster::MemberState;
    use etcd_operator_api::member::BackupTaken;

    use super::*;

    const HOUR: u64 = 3_600_000;

    fn copy(node: &str) -> Copy {
        Copy {
            node: node.into(),
            taken: BackupTaken { path: format!("/b/{node}"), ..BackupTaken::default() },
        }
    }

    fn cluster(voters: &[(&str, bool, bool)]) -> EtcdClusterStatus {
        let state = |(node, leader, healthy): &(&str, bool, bool)| MemberState {
            id: (*node).into(),
            name: (*node).into(),
            node: (*node).into(),
            role: MemberRole::Voter,
            healthy: *healthy,
            message: String::new(),
            leader: *leader,
            version: String::new(),
            db_size_mib: None,
            last_defragmentation_time: None,
            last_transition_time: String::new(),
        };
        EtcdClusterStatus {
            member_states: voters.iter().map(state).collect(),
            ..EtcdClusterStatus::default()
        }
    }

    #[test]
    fn a_drill_begins_when_it_is_due_on_a_follower_with_the_backup() {
        let three = cluster(&[("cp1", true, true), ("cp2", false, true), ("cp3", false, true)]);
        let now = 100 * HOUR;
        let begin = |node: &str, of: &str| Next::Begin(node.into(), copy(of).taken.path);
        let due = |last: Option<&Drill>, newest: &[Copy]| {
            next(last, 24 * HOUR, newest, &three, Err(()), now)
        };
        assert_eq!(due(None, &[copy("cp1"), copy("cp2")]), begin("cp2", "cp2"));
        assert_eq!(due(None, &[copy("cp1")]), begin("cp1", "cp1"));
        assert_eq!(due(None, &[copy("cp9")]), Next::NotNow);
        assert_eq!(due(None, &[]), Next::NotNow);
        // In a bucket: any node can fetch it.
        assert_eq!(due(None, &[copy("")]), begin("cp2", ""));
        // Not beside one that is unwell, nor while members come and go.
        let mut odd = three.clone();
        odd.member_states[0].healthy = false;
        assert_eq!(next(None, HOUR, &[copy("cp2")], &odd, Err(()), now), Next::NotNow);
        let busy = EtcdClusterStatus { restore: Some(Default::default()), ..three.clone() };
        assert_eq!(next(None, HOUR, &[copy("cp2")], &busy, Err(()), now), Next::NotNow);
        let over = |hours: u64| Drill {
            began: clock::rfc3339(hours * HOUR),
            succeeded: Some(true),
            ..Drill::default()
        };
        // One that failed is tried again sooner.
        assert_eq!(
            due(Some(&Drill { succeeded: Some(false), ..over(99) }), &[copy("cp1")]),
            begin("cp1", "cp1")
        );
        assert_eq!(due(Some(&over(90)), &[copy("cp1")]), Next::At(114 * HOUR));
        assert_eq!(due(Some(&over(70)), &[copy("cp1")]), begin("cp1", "cp1"));
        // By a clock that was ahead.
        assert_eq!(due(Some(&over(900)), &[copy("cp1")]), begin("cp1", "cp1"));
    }

    #[test]
    fn a_drill_ends_by_its_own_report_or_by_time() {
        let at = |minutes: u64| Drill {
            id: "drill-1".into(),
            began: clock::rfc3339(minutes * 60_000),
            ..Drill::default()
        };
        let report =
            |id: &str| DrillReport { id: id.into(), succeeded: true, message: "7 keys".into() };
        let seen = |minutes, reported| {
            next(Some(&at(minutes)), HOUR, &[copy("cp1")], &cluster(&[]), reported, 100 * HOUR)
        };
        let (old, own) = (report("drill-0"), report("drill-1"));
        assert_eq!(seen(5_990, Ok(None)), Next::Wait);
        assert_eq!(seen(5_990, Ok(Some(&old))), Next::Wait);
        assert_eq!(seen(5_990, Ok(Some(&own))), Next::End(true, "7 keys".into()));
        assert!(matches!(seen(5_000, Ok(None)), Next::End(false, _)));
        assert!(matches!(seen(5_990, Err(())), Next::End(false, _)));
    }
}
