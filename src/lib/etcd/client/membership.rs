//! The calls that read and change the membership and the leadership.
//!
//! A change is sent once, even if etcd has provably dropped it. The caller has checked it against a
//! cluster that the election has changed, and must observe that again.

use std::time::Duration;

use etcd_client::MemberAddOptions;
use etcd_operator_types::{ClusterId, MemberId};

use super::{CALL_TIMEOUT, EtcdClient};
use crate::error::EtcdError;
use crate::member::Member;
use crate::rpc::{self, MemberListRequest, MemberListResponse};

/// A member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Members {
    /// The cluster that responded.
    pub cluster_id: ClusterId,
    /// The cluster's members.
    pub members: Vec<Member>,
}

impl EtcdClient {
    /// Reads the member list linearizably, which etcd-client's own call cannot do.
    ///
    /// # Errors
    /// When there is no quorum, no connection, or no response within `timeout`.
    pub async fn member_list(&self, timeout: Duration) -> Result<Members, EtcdError> {
        self.list_members(MemberListRequest { linearizable: true }, timeout).await
    }

    /// Reads the list that this member has in its memory. That needs no quorum, and may be stale.
    ///
    /// # Errors
    /// When there is no connection, or no response within `timeout`.
    pub async fn stale_member_list(&self, timeout: Duration) -> Result<Members, EtcdError> {
        self.list_members(MemberListRequest { linearizable: false }, timeout).await
    }

    async fn list_members(
        &self,
        request: MemberListRequest,
        timeout: Duration,
    ) -> Result<Members, EtcdError> {
        let path = "/etcdserverpb.Cluster/MemberList";
        let list = || rpc::unary(self.channel.clone(), path, request.clone(), self.token.clone());
        let response: MemberListResponse = self.read("MemberList", timeout, list).await?;
        Ok(Members {
            cluster_id: ClusterId(response.header.unwrap_or_default().cluster_id),
            members: response.members.into_iter().map(Member::from).collect(),
        })
    }

    /// Adds a learner.
    ///
    /// # Errors
    /// `UnhealthyCluster` for 5 s after each change, and `PeerUrlExists` if the member is already
    /// listed. After `Timeout` it may have been added.
    pub async fn member_add_learner(&self, peer_url: &str) -> Result<MemberId, EtcdError> {
        let mut client = self.client.clone();
        let add = client.member_add([peer_url], Some(MemberAddOptions::new().with_is_learner()));
        let response = self.once("MemberAdd", CALL_TIMEOUT, add).await?;
        Ok(MemberId(response.member().map_or(0, etcd_client::Member::id)))
    }

    /// Promotes a learner to a voter.
    ///
    /// # Errors
    /// `LearnerNotReady` until it has nine tenths of the leader's log.
    pub async fn member_promote(&self, id: MemberId) -> Result<(), EtcdError> {
        let mut client = self.client.clone();
        self.once("MemberPromote", CALL_TIMEOUT, client.member_promote(id.0)).await.map(drop)
    }

    /// Removes a member.
    ///
    /// # Errors
    /// `MemberNotFound` if it has already been removed. After `Timeout` it may have been removed.
    pub async fn member_remove(&self, id: MemberId) -> Result<(), EtcdError> {
        let mut client = self.client.clone();
        self.once("MemberRemove", CALL_TIMEOUT, client.member_remove(id.0)).await.map(drop)
    }

    /// Changes a voter's peer URL. Never use this on a learner: etcd before 3.5.31 and 3.6.12 would
    /// then treat it as a voter.
    ///
    /// # Errors
    /// `PeerUrlExists` if another member has the URL, and `MemberNotFound` if the member has been
    /// removed. After `Timeout` the URL may have been changed.
    pub async fn member_update(&self, id: MemberId, peer_url: &str) -> Result<(), EtcdError> {
        let mut client = self.client.clone();
        self.once("MemberUpdate", CALL_TIMEOUT, client.member_update(id.0, [peer_url.to_owned()]))
            .await
            .map(drop)
    }

    /// Transfers the leadership. This must be sent to the leader.
    ///
    /// # Errors
    /// `NotLeader` if this member is not the leader (any more).
    pub async fn move_leader(&self, to: MemberId) -> Result<(), EtcdError> {
        let mut client = self.client.clone();
        self.once("MoveLeader", CALL_TIMEOUT, client.move_leader(to.0)).await.map(drop)
    }
}
