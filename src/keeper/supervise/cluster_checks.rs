//! The periodic requests to the cluster while etcd runs: membership, lineage and high-water mark.

use std::ops::ControlFlow::{self, Break, Continue};
use std::time::Instant;

use etcd_operator_etcd::client::Members;
use etcd_operator_etcd::error::EtcdError;
use etcd_operator_node::lineage::Record;
use etcd_operator_node::peers::{self, ExpectedCluster, MemberListError};
use etcd_operator_types::KeeperReason;
use tokio::task::JoinHandle;

use super::poller::Poller;
use super::stop::StopCause;
use crate::clock::{instant, now};
use crate::keeper::Keeper;
use crate::process::running::Running;
use crate::records::lineage::{self, PeerLineage};
use crate::records::watermark::{self, Sample};

type MemberList = Result<Members, MemberListError>;

/// The pending requests, and what earlier ones have found.
pub struct ClusterChecks {
    membership: Poller<MemberList>,
    /// Since when the member list has been unavailable.
    no_quorum_since: Option<Instant>,
    /// Polls faster than `membership`, while there is no quorum or a recovery is requested.
    quorum: Poller<MemberList>,
    successor: Poller<Option<Record>>,
    /// The peers that have not confirmed their lineage since a cold start.
    unconfirmed: Vec<String>,
    peer_lineages: Poller<Vec<(String, PeerLineage)>>,
    lineage_record: Poller<Result<(), EtcdError>>,
    watermark: Poller<Result<Sample, EtcdError>>,
    /// The applied index in the last [`Sample`].
    applied: Option<u64>,
}

impl ClusterChecks {
    pub fn new(keeper: &Keeper, running: &Running) -> Self {
        let (timing, state) = (&keeper.args.timing, &keeper.file.state);
        let unconfirmed = if state.peers_unconfirmed {
            peers::other_endpoints(&running.order, state)
        } else {
            Vec::new()
        };
        Self {
            membership: Poller::new(timing.members_poll),
            no_quorum_since: None,
            quorum: Poller::new(timing.order_poll * 5),
            successor: Poller::new(timing.members_poll),
            unconfirmed,
            peer_lineages: Poller::new(timing.retry),
            lineage_record: Poller::new(timing.retry),
            watermark: Poller::new(timing.watermark),
            applied: None,
        }
    }
}

impl Keeper {
    /// Stops etcd for a requested recovery, or rejects the request, depending on whether a quorum
    /// responds. This also notices quickly when a lost quorum returns.
    pub(super) async fn check_recovery_request(
        &mut self,
        running: &Running,
        checks: &mut ClusterChecks,
    ) -> ControlFlow<StopCause> {
        let recovery = self.pending_recovery();
        let has_waited = recovery.as_ref().is_some_and(|recovery| {
            !recovery.while_serving && self.has_waited_for_quorum(recovery)
        });
        if recovery.is_none() && checks.no_quorum_since.is_none() {
            // An old response must not be used for the next request.
            checks.quorum.restart();
            return Continue(());
        }
        let must_stop = match checks.quorum.poll(|| self.spawn_member_list(running)).await {
            Some(Ok(list)) => {
                checks.no_quorum_since = None;
                checks.successor.restart();
                recovery.is_some_and(|recovery| {
                    self.admit_while_serving(&recovery, &list, running.owner.member)
                })
            }
            Some(Err(_)) => has_waited,
            None => false,
        };
        if must_stop { Break(StopCause::Stop(KeeperReason::Recovering)) } else { Continue(()) }
    }

    /// Writes the record of a lineage that was started on this node, until that has succeeded.
    pub(super) async fn write_lineage_record(
        &mut self,
        running: &Running,
        checks: &mut ClusterChecks,
    ) {
        let state = &self.file.state;
        let Some(started) = &state.started_lineage else { return };
        if started.is_recorded || started.lineage != running.order.lineage {
            return;
        }
        let write = || {
            let (pki, owner, timeout) = (self.paths.pki(), running.owner, self.args.timing.request);
            let url = running.order.etcd.client_url.clone();
            let (started, superseded) = (started.clone(), state.superseded_clusters.clone());
            tokio::spawn(async move {
                lineage::write(&pki, &url, owner, &started, &superseded, timeout).await
            })
        };
        match checks.lineage_record.poll(write).await {
            Some(Ok(())) => {
                if let Some(started) = &mut self.file.state.started_lineage {
                    started.is_recorded = true;
                }
                self.save("recovery recorded in etcd");
            }
            Some(Err(error)) => tracing::debug!(%error, "the recovery is not recorded in etcd yet"),
            None => {}
        }
    }

    pub(super) async fn advance_watermark(
        &mut self,
        running: &Running,
        checks: &mut ClusterChecks,
    ) {
        let previous = checks.applied;
        let advance = || {
            let (pki, owner, timeout) = (self.paths.pki(), running.owner, self.args.timing.request);
            let etcd = running.order.etcd.clone();
            tokio::spawn(
                async move { watermark::advance(&pki, &etcd, owner, previous, timeout).await },
            )
        };
        match checks.watermark.poll(advance).await {
            Some(Ok(sample)) => {
                let peer_url = &running.order.etcd.peer_url;
                let recorded_url = &mut self.file.state.watermark_peer_url;
                if sample.is_written && recorded_url.as_ref() != Some(peer_url) {
                    *recorded_url = Some(peer_url.clone());
                    self.save("peer URL of the high-water mark");
                }
                // The first sample writes nothing, so the second should follow soon.
                if previous.is_none() {
                    checks.watermark.expedite();
                }
                checks.applied = Some(sample.applied);
            }
            Some(Err(error)) => tracing::debug!(%error, "failed to write the high-water mark"),
            None => {}
        }
    }

    /// Records the members' endpoints, and stops etcd if its member has been removed.
    pub(super) async fn check_membership(
        &mut self,
        running: &Running,
        checks: &mut ClusterChecks,
    ) -> ControlFlow<StopCause> {
        match checks.membership.poll(|| self.spawn_member_list(running)).await {
            Some(Ok(list)) => {
                checks.no_quorum_since = None;
                self.record_endpoints(&list);
                self.save("member endpoints");
                if !list.members.iter().any(|member| member.id == running.owner.member) {
                    tracing::warn!(
                        "the cluster no longer lists this member, but its etcd is still running"
                    );
                    return Break(StopCause::Stop(KeeperReason::MemberRemoved));
                }
            }
            Some(Err(_)) => {
                checks.no_quorum_since.get_or_insert_with(instant);
            }
            None => {}
        }
        Continue(())
    }

    /// After a cold start, queries each peer until it has confirmed its lineage. A quorum is not
    /// enough, because it may consist of members that were all down during a recovery.
    pub(super) async fn confirm_peers(
        &mut self,
        running: &Running,
        checks: &mut ClusterChecks,
    ) -> ControlFlow<StopCause> {
        if checks.unconfirmed.is_empty() {
            return Continue(());
        }
        let query = || {
            let (pki, endpoints) = (self.paths.pki(), checks.unconfirmed.clone());
            let (cluster, timeout) = (running.owner.cluster, self.args.timing.request);
            tokio::spawn(
                async move { lineage::query_all(&pki, &endpoints, cluster, timeout).await },
            )
        };
        let Some(responses) = checks.peer_lineages.poll(query).await else { return Continue(()) };
        if responses.iter().any(|(_, lineage)| matches!(lineage, PeerLineage::Successor(_))) {
            // Each such response is logged as an error, so the next query is delayed.
            checks.peer_lineages.reschedule(self.args.timing.watermark);
        }
        // The start time is derived from the current time, because the clock of a machine without a
        // battery was wrong when etcd started.
        let started = now() - running.etcd.started.elapsed();
        if let Some(record) = lineage::confirm(&mut checks.unconfirmed, responses, started) {
            return Break(StopCause::Superseded(record));
        }
        if checks.unconfirmed.is_empty() {
            self.file.state.peers_unconfirmed = false;
            self.save("all peers contacted");
        }
        Continue(())
    }

    /// While there is no quorum, checks whether the cluster has been recovered on another node.
    /// This member could otherwise form a quorum again with another member of the old lineage.
    pub(super) async fn check_for_successor(
        &self,
        running: &Running,
        checks: &mut ClusterChecks,
    ) -> ControlFlow<StopCause> {
        let search = || {
            let others = peers::other_endpoints(&running.order, &self.file.state);
            let (pki, cluster) = (self.paths.pki(), running.owner.cluster);
            let timeout = self.args.timing.request;
            tokio::spawn(
                async move { lineage::find_successor(&pki, &others, cluster, timeout).await },
            )
        };
        if checks.no_quorum_since.is_some_and(|since| since.elapsed() >= self.quorum_loss_timeout())
            && let Some(record) = checks.successor.poll(search).await.flatten()
            && self.spawn_member_list(running).await.is_ok_and(|list| list.is_err())
        {
            return Break(StopCause::Superseded(record));
        }
        Continue(())
    }

    /// Requests the member list from all members, including this one, which may be the only one.
    fn spawn_member_list(&self, running: &Running) -> JoinHandle<MemberList> {
        let state = &self.file.state;
        let mut endpoints = peers::other_endpoints(&running.order, state);
        endpoints.push(running.order.etcd.client_url.clone());
        let expected =
            ExpectedCluster::new(running.owner.cluster, Some(running.owner.member), state);
        let (pki, timeout) = (self.paths.pki(), self.args.timing.request);
        tokio::spawn(async move { peers::member_list(&pki, &endpoints, &expected, timeout).await })
    }
}
