//! The calls that read and change the membership and the leadership.

use std::time::Duration;

use etcd_client::MemberAddOptions;
use etcd_operator_types::{ClusterId, MemberId, url};

use super::{CALL_TIMEOUT, EtcdClient};
use crate::error::EtcdError;
use crate::rpc;

/// An entry of the member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member's ID.
    pub id: MemberId,
    /// The member's name. It is empty until the member has started and published it.
    pub name: String,
    /// The URLs at which its peers reach the member.
    pub peer_urls: Vec<String>,
    /// The URLs at which clients reach the member. It has none until it has started. Those on
    /// the address of a peer URL come first.
    pub client_urls: Vec<String>,
    /// Whether the member is a learner.
    pub is_learner: bool,
}

/// A linearizable member list.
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
        let response =
            self.call("MemberList", timeout, rpc::member_list(self.channel.clone())).await?;
        let header = response.header.unwrap_or_default();
        Ok(Members {
            cluster_id: ClusterId(header.cluster_id),
            members: response
                .members
                .into_iter()
                .map(|m| Member {
                    id: MemberId(m.id),
                    name: m.name,
                    client_urls: own_host_first(m.client_urls, &m.peer_urls),
                    peer_urls: m.peer_urls,
                    is_learner: m.is_learner,
                })
                .collect(),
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
        let response = self.call("MemberAdd", CALL_TIMEOUT, add).await?;
        Ok(MemberId(response.member().map_or(0, etcd_client::Member::id)))
    }

    /// Promotes a learner to a voter.
    ///
    /// # Errors
    /// `LearnerNotReady` until it has nine tenths of the leader's log.
    pub async fn member_promote(&self, id: MemberId) -> Result<(), EtcdError> {
        let mut client = self.client.clone();
        self.call("MemberPromote", CALL_TIMEOUT, client.member_promote(id.0)).await.map(drop)
    }

    /// Removes a member.
    ///
    /// # Errors
    /// `MemberNotFound` if it has already been removed. After `Timeout` it may have been removed.
    pub async fn member_remove(&self, id: MemberId) -> Result<(), EtcdError> {
        let mut client = self.client.clone();
        self.call("MemberRemove", CALL_TIMEOUT, client.member_remove(id.0)).await.map(drop)
    }

    /// Changes a voter's peer URL. Never use this on a learner: etcd before 3.5.31 and 3.6.12 would
    /// then treat it as a voter.
    ///
    /// # Errors
    /// `PeerUrlExists` if another member has the URL, and `MemberNotFound` if the member has been
    /// removed. After `Timeout` the URL may have been changed.
    pub async fn member_update(&self, id: MemberId, peer_url: &str) -> Result<(), EtcdError> {
        let mut client = self.client.clone();
        self.call("MemberUpdate", CALL_TIMEOUT, client.member_update(id.0, [peer_url.to_owned()]))
            .await
            .map(drop)
    }

    /// Transfers the leadership. This must be sent to the leader.
    ///
    /// # Errors
    /// `NotLeader` if this member is not the leader (any more).
    pub async fn move_leader(&self, to: MemberId) -> Result<(), EtcdError> {
        let mut client = self.client.clone();
        self.call("MoveLeader", CALL_TIMEOUT, client.move_leader(to.0)).await.map(drop)
    }
}

/// etcd sorts a member's URLs, and the first may be one such as `https://127.0.0.1:2379`, which
/// leads to another member from another node.
fn own_host_first(mut client_urls: Vec<String>, peer_urls: &[String]) -> Vec<String> {
    let ip = |url: &String| url::address(url).map(|it| it.ip()).filter(|ip| !ip.is_loopback());
    client_urls
        .sort_by_key(|url| ip(url).is_none() || peer_urls.iter().all(|it| ip(it) != ip(url)));
    client_urls
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_first_client_url_is_on_the_members_own_address() {
        let urls = ["127.0.0.1", "172.16.0.1", "192.0.2.1"].map(|ip| format!("https://{ip}:2379"));
        let sorted = super::own_host_first(urls.to_vec(), &["https://192.0.2.1:2380".into()]);
        assert_eq!(sorted, [2, 0, 1].map(|index| urls[index].clone()));
    }
}
