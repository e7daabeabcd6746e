//! A member's status and alarms.

use std::time::Duration;

use etcd_client::DowngradeInfo;
use etcd_operator_types::{ClusterId, EtcdVersion, MemberId};

use super::{CallError, EtcdClient};
use crate::error::{ErrorKind, EtcdError};

/// The status that a member reports about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// The cluster that responded.
    pub cluster_id: ClusterId,
    /// The member that responded.
    pub member_id: MemberId,
    /// The version of etcd, such as `3.6.16`.
    pub version: String,
    /// The leader, if the member knows one.
    pub leader: Option<MemberId>,
    /// The Raft term.
    pub raft_term: u64,
    /// The commit index, which etcd calls `raftIndex`.
    pub raft_index: u64,
    /// The index of the last applied entry.
    pub applied_index: u64,
    /// The revision of the keyspace.
    pub revision: i64,
    /// The size of the database in bytes.
    pub db_size: i64,
    /// The bytes of the database that are in use. Defragmentation frees the rest.
    pub db_in_use: i64,
    /// The quota of the database in bytes. It is 0 before etcd 3.6.
    pub db_quota: i64,
    /// Whether the member is a learner.
    pub is_learner: bool,
    /// The reported errors and alarms (NOSPACE, CORRUPT).
    pub errors: Vec<String>,
    /// The storage version, such as `3.6.0`. It is never newer than the cluster's version, and it
    /// is empty before etcd 3.6.
    pub storage_version: String,
    /// The target of an enabled downgrade, such as `3.5.0`. etcd reports it since 3.6.
    pub downgrade: Option<String>,
}

impl MemberStatus {
    /// The version that the member runs, if it can be parsed.
    #[must_use]
    pub fn etcd_version(&self) -> Option<EtcdVersion> {
        EtcdVersion::parse(&self.version)
    }

    /// Whether the member has a leader and reports no problem of its own. Each member reports the
    /// alarms of all members. NOSPACE does not count: such a member still votes, and the alarm must
    /// not block its own remediation.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        let is_own_problem = |error: &String| {
            parse_alarm(error).is_none_or(|(id, kind)| id == self.member_id && kind != "NOSPACE")
        };
        self.leader.is_some() && !self.errors.iter().any(is_own_problem)
    }

    /// The members that have a CORRUPT alarm. ID 0 means that etcd cannot tell which member is
    /// corrupt. etcd rejects all writes during this alarm.
    #[must_use]
    pub fn corrupt_members(&self) -> Vec<MemberId> {
        self.alarmed_members("CORRUPT")
    }

    /// The members that have a NOSPACE alarm because their database has reached its quota. During
    /// this alarm etcd rejects puts, transactions with a put in either branch, and lease grants.
    /// Deletes, compactions, lease revocations, membership changes and reads still work.
    #[must_use]
    pub fn full_members(&self) -> Vec<MemberId> {
        self.alarmed_members("NOSPACE")
    }

    fn alarmed_members(&self, alarm_type: &str) -> Vec<MemberId> {
        self.errors
            .iter()
            .filter_map(|error| parse_alarm(error))
            .filter(|(_, kind)| *kind == alarm_type)
            .map(|(id, _)| id)
            .collect()
    }
}

/// Parses an alarm in protobuf's text format, such as `memberID:77 alarm:CORRUPT`. An ID of 0 is
/// omitted, and newer versions separate the fields by one or two spaces.
fn parse_alarm(error: &str) -> Option<(MemberId, &str)> {
    let field = |name: &str| {
        error.split_whitespace().find_map(|word| word.strip_prefix(name)?.strip_prefix(':'))
    };
    Some((MemberId(field("memberID").unwrap_or("0").parse().ok()?), field("alarm")?))
}

impl EtcdClient {
    /// Reads this member's status. It is not linearizable: a member without quorum responds too.
    ///
    /// # Errors
    /// When the member is unreachable or does not respond in time.
    pub async fn status(&self, timeout: Duration) -> Result<MemberStatus, EtcdError> {
        self.once("Status", timeout, self.request_status()).await
    }

    /// Reads this member's status once it has a leader. Use it only if the cluster is known to have
    /// a quorum, to tell a member in an election from one that is cut off.
    ///
    /// # Errors
    /// When the member is unreachable, or has no leader within `timeout`.
    pub async fn status_with_leader(&self, timeout: Duration) -> Result<MemberStatus, EtcdError> {
        let attempt = || async {
            let status = self.request_status().await?;
            if status.leader.is_none() {
                return Err(CallError { kind: ErrorKind::NoLeader, message: "no leader".into() });
            }
            Ok(status)
        };
        self.repeat_after(&[ErrorKind::NoLeader], "Status", timeout, attempt).await
    }

    async fn request_status(&self) -> Result<MemberStatus, CallError> {
        let status = self.client.maintenance_client().status().await?;
        let header = status.header();
        Ok(MemberStatus {
            cluster_id: ClusterId(header.map_or(0, |header| header.cluster_id())),
            member_id: MemberId(header.map_or(0, |header| header.member_id())),
            version: status.version().to_owned(),
            leader: (status.leader() != 0).then(|| MemberId(status.leader())),
            raft_term: status.raft_term(),
            raft_index: status.raft_index(),
            applied_index: status.raft_applied_index(),
            revision: header.map_or(0, |header| header.revision()),
            db_size: status.db_size(),
            db_in_use: status.raft_used_db_size(),
            db_quota: status.db_size_quota(),
            is_learner: status.is_learner(),
            errors: status.errors().to_vec(),
            storage_version: status.storage_version().to_owned(),
            downgrade: status
                .downgrade_info()
                .filter(|info| info.enabled())
                .map(|info| DowngradeInfo::target_version(info).to_owned()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(errors: &[&str]) -> MemberStatus {
        MemberStatus {
            cluster_id: ClusterId(1),
            member_id: MemberId(7),
            version: "3.6.16".into(),
            leader: Some(MemberId(7)),
            raft_term: 2,
            raft_index: 9,
            applied_index: 9,
            revision: 3,
            db_size: 0,
            db_in_use: 0,
            db_quota: 0,
            is_learner: false,
            errors: errors.iter().map(ToString::to_string).collect(),
            storage_version: String::new(),
            downgrade: None,
        }
    }

    #[test]
    fn only_its_own_problems_make_a_member_unhealthy() {
        assert!(status(&[]).is_healthy());
        assert!(status(&["memberID:77 alarm:CORRUPT "]).is_healthy());
        assert!(!status(&["memberID:7 alarm:CORRUPT "]).is_healthy());
        assert!(status(&["memberID:7 alarm:NOSPACE "]).is_healthy());
        assert!(!status(&["memberID:7  alarm:CORRUPT"]).is_healthy());
        // This alarm names no member.
        assert!(status(&["alarm:CORRUPT "]).is_healthy());
        assert!(!status(&["etcdserver: no leader"]).is_healthy());
        assert!(!MemberStatus { leader: None, ..status(&[]) }.is_healthy());
    }

    #[test]
    fn alarmed_members_are_parsed_from_the_status_errors() {
        assert_eq!(
            status(&["etcdserver: no leader", "memberID:7 alarm:NOSPACE "]).corrupt_members(),
            []
        );
        let corrupt_members = status(&[
            "memberID:77 alarm:CORRUPT ",
            "memberID:7 alarm:NOSPACE ",
            "memberID:0 alarm:CORRUPT",
        ])
        .corrupt_members();
        assert_eq!(corrupt_members, [MemberId(77), MemberId(0)]);
        assert_eq!(
            status(&[
                "memberID:77 alarm:CORRUPT ",
                "memberID:7 alarm:NOSPACE ",
                "memberID:9  alarm:NOSPACE"
            ])
            .full_members(),
            [MemberId(7), MemberId(9)]
        );
        // etcd omits an ID of 0.
        assert_eq!(status(&["alarm:CORRUPT "]).corrupt_members(), [MemberId(0)]);
    }
}
