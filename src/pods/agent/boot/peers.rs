//! Asks the other members whether boot etcd is still a member.

use std::num::ParseIntError;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use etcd_operator_api::member::BootDrain;
use etcd_operator_client::clock;
use etcd_operator_etcd::client::Tls;
use etcd_operator_etcd::dial::Endpoint;
use etcd_operator_etcd::error::EtcdError;
use etcd_operator_types::{ClusterId, MemberId};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use super::context::Context;

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Clients of the members other than boot etcd.
pub(super) struct Peers {
    clients: Vec<Arc<dyn Endpoint>>,
    boot: MemberId,
    cluster: ClusterId,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectError {
    #[error(
        "no client certificate for querying the other members ({0}); waiting for spec.certificates"
    )]
    NoCertificate(#[from] std::io::Error),
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    #[error("spec.boot.drain has an ID that is not hexadecimal: {0}")]
    InvalidId(#[from] ParseIntError),
}

/// Whether boot etcd is in the cluster's member list, by a linearizable read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Membership {
    Removed,
    Listed,
    /// No member responded.
    Unknown,
}

/// When polling stops before its timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Until {
    FirstResponse,
    Removed,
}

impl Peers {
    pub(super) async fn connect(
        context: &Context,
        drain: &BootDrain,
    ) -> Result<Self, ConnectError> {
        let tls = Tls::read(&context.pki)?;
        let mut clients = Vec::with_capacity(drain.peers.len());
        for endpoint in &drain.peers {
            clients.push(context.agent.host.dial().etcd(endpoint, &tls).await?);
        }
        Ok(Self { clients, boot: drain.member_id.parse()?, cluster: drain.cluster_id.parse()? })
    }

    /// Makes a write, because etcd syncs its commit index only with the next entry. Members that
    /// lost power before that would still need boot etcd's vote, and boot etcd cannot come back
    /// after this.
    pub(super) async fn persist_removal(&self) {
        for client in &self.clients {
            if clock::within(REQUEST_TIMEOUT, client.write_and_read("boot-removal"))
                .await
                .is_some_and(|done| done.is_ok())
            {
                return;
            }
        }
    }

    /// Polls all members in parallel, and returns the latest response.
    pub(super) async fn poll(&self, timeout: Duration, until: Until) -> Membership {
        let latest = Mutex::new(Membership::Unknown);
        let record = |membership: Membership| {
            *latest.lock().unwrap_or_else(PoisonError::into_inner) = membership
        };
        let poll_one = |client: &Arc<dyn Endpoint>| {
            let client = Arc::clone(client);
            let record = &record;
            async move {
                loop {
                    if let Ok(list) = client.member_list(REQUEST_TIMEOUT).await
                        // A response from another cluster is ignored.
                        && list.cluster_id == self.cluster
                    {
                        let listed = list.members.iter().any(|member| member.id == self.boot);
                        record(if listed { Membership::Listed } else { Membership::Removed });
                        if !listed || until == Until::FirstResponse {
                            return;
                        }
                    }
                    clock::sleep(POLL_INTERVAL).await;
                }
            }
        };
        let mut polls: FuturesUnordered<_> = self.clients.iter().map(poll_one).collect();
        let _ = clock::within(timeout, polls.next()).await;
        drop(polls);
        *latest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
