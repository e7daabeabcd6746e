//! Drain, remove, kill: how a running member leaves (see `docs/design/membership.md`).
//!
//! The controller holds a watch open, so that the member keeps voting while it drains. Its keeper,
//! or boot etcd's agent or command, sends SIGTERM. The closed listener shows that. If the others are
//! a quorum then, the controller lets the member exit, which shows that its requests have finished.
//! MemberRemove follows. The sender kills the process once it is no longer listed, or restarts it
//! after 10 s. Nothing between the signal and the kill goes through the API.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_client::clock::{self, Instant};
use etcd_operator_etcd::client::{HeldWatch, MemberStatus};
use etcd_operator_etcd::dial::{Dial, Endpoint};
use etcd_operator_etcd::error::ErrorKind;
use etcd_operator_types::{MemberId, Vote, url};
use futures::future::join_all;

use super::etcd::{Applied, StepResult, applied, voter_urls};
use crate::cluster::view::View;
use crate::error::{ControllerError, Result};
use crate::state::{Connections, Listed};

/// How long the signal may take after it was requested.
pub(super) const SIGNAL_TIMEOUT: Duration = Duration::from_secs(10);
/// MemberRemove must be done this long after the signal, because the drain ends after 7 s.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(20);
/// The time for requests in flight, if the member does not exit sooner. A removed member stops its
/// Raft node at once, whether or not it is draining. On an overloaded machine, a request can still
/// be in flight after half a second.
const FINISH_REQUESTS: Duration = Duration::from_secs(1);
const SYNC_TIMEOUT: Duration = Duration::from_secs(2);

/// A member that is being removed.
pub(super) struct Leaving {
    pub(super) client: Arc<dyn Endpoint>,
    id: MemberId,
    /// The number of voters, with this one.
    voters: usize,
    client_address: SocketAddr,
    /// The port that closes last, if this controller reaches it.
    peer_address: Option<SocketAddr>,
    /// The voters that stay.
    others: Vec<Arc<dyn Endpoint>>,
    dial: Arc<dyn Dial>,
}

impl Leaving {
    pub(super) async fn new(
        view: &View,
        connections: &mut Connections,
        id: MemberId,
    ) -> Result<Self> {
        view.reading()?;
        let others = connections.clients(&voter_urls(view, Some(id))).await?;
        let url = view.by_id(id).and_then(Listed::remote_client_url);
        let (url, client_address) = url
            .and_then(|url| Some((url, url::address(url)?)))
            .ok_or(ControllerError::NoClientAddress(id))?;
        Ok(Self {
            client: connections.client(url).await?,
            id,
            voters: view.listed().iter().filter(|member| !member.is_learner).count(),
            client_address,
            peer_address: open_peer_address(view, connections.dial.as_ref(), id).await,
            others,
            dial: connections.dial.clone(),
        })
    }

    /// The endpoints that the sender of the signal queries.
    pub(super) fn peers(&self) -> Vec<String> {
        self.others.iter().map(|client| client.url().to_owned()).collect()
    }

    pub(super) async fn listener_closed(&self) {
        self.closed(self.client_address).await;
    }

    async fn closed(&self, address: SocketAddr) {
        while !self.dial.is_closed(address).await {
            clock::sleep(POLL).await;
        }
    }

    /// Removes the member that has just been signalled, once it has finished its requests. `watch`
    /// has kept the member from exiting.
    pub(super) async fn remove_drained(&self, mut watch: Option<HeldWatch>) -> StepResult {
        let signalled = clock::instant();
        let until_exit = async {
            // A voter may have died between the request and the signal.
            let (Some(address), Vote::Spare) = (self.peer_address, self.vote().await) else {
                return std::future::pending().await;
            };
            drop(watch.take());
            self.closed(address).await;
        };
        clock::within(FINISH_REQUESTS, until_exit).await;
        self.remove(signalled).await
    }

    async fn vote(&self) -> Vote {
        let answers = join_all(self.others.iter().map(|other| other.status(FINISH_REQUESTS))).await;
        let healthy_others = answers.into_iter().flatten().filter(MemberStatus::is_healthy);
        Vote::among(self.voters, healthy_others.count())
    }

    /// Tries MemberRemove through each of the others, until one succeeds or the time from `since`
    /// is up.
    pub(super) async fn remove(&self, since: Instant) -> StepResult {
        let mut last_error = None;
        while since.elapsed() < REMOVE_TIMEOUT {
            for other in &self.others {
                let left = REMOVE_TIMEOUT.saturating_sub(since.elapsed());
                if left.is_zero() {
                    break;
                }
                match clock::within(left, other.member_remove(self.id)).await {
                    Some(Ok(())) => {
                        let ms = since.elapsed().as_millis();
                        tracing::info!(member = %self.id, ms, "member removed");
                        sync_commit(other.as_ref()).await;
                        return Ok(Applied::Done);
                    }
                    Some(Err(error)) if error.kind() == ErrorKind::MemberNotFound => {
                        return Ok(Applied::Done);
                    }
                    Some(Err(error)) => last_error = Some(error),
                    None => {}
                }
            }
            clock::sleep(POLL).await;
        }
        last_error.map_or(Ok(Applied::NotYet), |error| applied("MemberRemove", Err(error)))
    }
}

/// A port that a firewall rejects, or that is on another node's loopback, looks closed although etcd runs.
async fn open_peer_address(view: &View, dial: &dyn Dial, id: MemberId) -> Option<SocketAddr> {
    let address = url::address(view.by_id(id)?.peer_urls.first()?)?;
    (!dial.is_closed(address).await).then_some(address)
}

/// etcd syncs its commit index only with the next entry. A last voter that lost power before that
/// would need the removed member's vote for ever.
async fn sync_commit(client: &dyn Endpoint) {
    // The keeper writes at the same moment, and deletes its own key.
    let write = client.write_and_read("removal-by-controller");
    if let Some(Err(error)) = clock::within(SYNC_TIMEOUT, write).await {
        tracing::debug!(%error, "the write that follows the removal failed");
    }
}
