//! Queries the cluster's members for the member list. The queries are linearizable and run in
//! parallel, and only a response from the expected cluster is accepted.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use etcd_operator_etcd::client::{EtcdClient, Member, Members, Tls};
use etcd_operator_etcd::error::EtcdError;
use etcd_operator_types::{ClusterId, MemberId, quorum_of};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::clock::sleep;
use crate::contract::{Order, State};

/// The pause before each check whether a member has a leader. A pending response arrives within a
/// tenth of it.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(300);

/// The cluster whose member list is accepted.
///
/// The ID alone does not identify it, because etcd derives the ID from the first member's name and
/// URLs. A boot etcd on a reinstalled or rolled-back machine has the ID of the cluster that once
/// grew from it, and lists only itself.
#[derive(Clone, Debug)]
pub struct ExpectedCluster {
    pub(crate) cluster: ClusterId,
    /// This node's member.
    pub(crate) member: Option<MemberId>,
    /// The client URLs in the last member list. With `None` any list is accepted.
    pub(crate) known_endpoints: Option<Vec<String>>,
}

impl ExpectedCluster {
    /// The cluster as this node last saw it.
    #[must_use]
    pub fn new(cluster: ClusterId, member: Option<MemberId>, state: &State) -> Self {
        let known_endpoints = Some(state.known_endpoints.clone()).filter(|known| !known.is_empty());
        Self { cluster, member, known_endpoints }
    }

    /// Only a list of one member is suspect. A longer one is accepted even if all its members are
    /// new to this node.
    fn accepts(&self, members: &[Member]) -> bool {
        let (Some(known), [only]) = (&self.known_endpoints, members) else { return true };
        Some(only.id) == self.member || only.client_urls.iter().any(|url| known.contains(url))
    }
}

/// The node's client certificate, its key or the CA is unreadable.
#[derive(Debug, thiserror::Error)]
#[error("cannot read the client certificate: {0}")]
pub struct CertificateError(#[source] io::Error);

/// Why no member list was obtained.
#[derive(Debug, thiserror::Error)]
pub enum MemberListError {
    /// No member can be queried.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// There is no member to query.
    #[error("no endpoint of another member is known")]
    NoEndpoint,
    /// The query failed at each endpoint.
    #[error("{}", join_sorted(.0))]
    AllFailed(Vec<EndpointError>),
}

/// Why one endpoint gave no acceptable member list.
#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    /// The request failed.
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    /// The member at this endpoint has no leader.
    #[error("{0}: is up but has no leader")]
    NoLeader(String),
    /// The response has another cluster ID.
    #[error("{endpoint}: belongs to cluster {found}, not {expected}")]
    OtherCluster {
        /// The endpoint.
        endpoint: String,
        /// The ID in the response.
        found: ClusterId,
        /// The ID of this node's cluster.
        expected: ClusterId,
    },
    /// The member at this endpoint belongs to another cluster with the same ID.
    #[error(
        "{0}: lists only itself and was not in the last member list that this node saw: it is \
         another cluster with the same ID"
    )]
    SameClusterId(String),
}

/// The failures arrive in any order. Sorting keeps the message in the state file stable.
fn join_sorted(errors: &[EndpointError]) -> String {
    let messages: BTreeSet<String> = errors.iter().map(ToString::to_string).collect();
    Vec::from_iter(messages).join("; ")
}

/// Reads the node's client certificate.
///
/// # Errors
/// When a file is unreadable.
pub fn client_tls(pki: &Path) -> Result<Tls, CertificateError> {
    Tls::read(pki).map_err(CertificateError)
}

/// The client URLs of the other members, from the order and from the last member list.
#[must_use]
pub fn other_endpoints(order: &Order, state: &State) -> Vec<String> {
    let all: BTreeSet<&String> = order.peers.iter().chain(&state.known_endpoints).collect();
    all.into_iter().filter(|url| **url != order.etcd.client_url).cloned().collect()
}

/// Queries all endpoints in parallel, and returns the first list that includes this node's member.
///
/// A list without that member is only returned if no endpoint lists it. Another cluster with the
/// same ID may respond first, and a member that is considered removed never runs again.
///
/// # Errors
/// When no endpoint gives an acceptable list. The call returns as soon as all have failed.
pub async fn member_list(
    pki: &Path,
    endpoints: &[String],
    expected: &ExpectedCluster,
    timeout: Duration,
) -> Result<Members, MemberListError> {
    let own = expected.clone();
    let query = move |client: EtcdClient| async move {
        tokio::select! {
            list = checked_list(&client, &own, timeout) => list,
            () = until_leaderless(&client, timeout) => {
                Err(EndpointError::NoLeader(client.endpoint().to_owned()))
            }
        }
    };
    first_list(pki, endpoints, expected, query).await
}

/// Like [`member_list`], but if enough members run to elect a leader, they get `timeout` to do so.
///
/// # Errors
/// When no endpoint gives an acceptable list.
pub async fn member_list_after_election(
    pki: &Path,
    endpoints: &[String],
    expected: &ExpectedCluster,
    timeout: Duration,
) -> Result<Members, MemberListError> {
    let list = member_list(pki, endpoints, expected, timeout).await;
    let Err(MemberListError::AllFailed(errors)) = &list else { return list };
    let leaderless = errors.iter().filter(|error| matches!(error, EndpointError::NoLeader(_)));
    if leaderless.count() < quorum_of(endpoints.len()) {
        return list;
    }
    let own = expected.clone();
    let query = move |client: EtcdClient| async move { checked_list(&client, &own, timeout).await };
    let is_unanswered = |error: &EndpointError| matches!(error, EndpointError::Etcd(_));
    match first_list(pki, endpoints, expected, query).await {
        // "No leader" says more than this query's timeouts would.
        Err(MemberListError::AllFailed(errors)) if errors.iter().all(is_unanswered) => list,
        answered => answered,
    }
}

async fn first_list<F: Future<Output = Result<Members, EndpointError>> + Send>(
    pki: &Path,
    endpoints: &[String],
    expected: &ExpectedCluster,
    query: impl FnOnce(EtcdClient) -> F + Clone + Send + 'static,
) -> Result<Members, MemberListError> {
    let tls = client_tls(pki)?;
    if endpoints.is_empty() {
        return Err(MemberListError::NoEndpoint);
    }
    let is_listed =
        |list: &Members| expected.member.is_none_or(|own| list.members.iter().any(|m| m.id == own));
    let mut responses = Responses::request(endpoints, &tls, query);
    let without_member = match responses.next().await {
        Some(list) if !is_listed(&list) => list,
        first => return first.ok_or(MemberListError::AllFailed(responses.failures)),
    };
    Ok(responses.find(is_listed).await.unwrap_or(without_member))
}

/// The responses of several endpoints to one request, in the order in which they arrive. Dropping
/// it cancels the pending requests.
pub struct Responses<T, E> {
    tasks: JoinSet<Result<T, E>>,
    /// The errors of the requests that have failed so far.
    pub failures: Vec<E>,
}

impl<T: Send + 'static, E: From<EtcdError> + Send + 'static> Responses<T, E> {
    /// Connects to all endpoints in parallel, and runs `request` on each connection.
    pub fn request<F: Future<Output = Result<T, E>> + Send>(
        endpoints: &[String],
        tls: &Tls,
        request: impl FnOnce(EtcdClient) -> F + Clone + Send + 'static,
    ) -> Self {
        let call = |endpoint: &String| {
            let endpoint = endpoint.clone();
            let tls = tls.clone();
            let request = request.clone();
            async move { request(EtcdClient::new(&endpoint, &tls).await?).await }
        };
        Self { tasks: endpoints.iter().map(call).collect(), failures: Vec::new() }
    }

    /// The next successful response, or `None` once all requests have finished.
    pub async fn next(&mut self) -> Option<T> {
        self.find(|_| true).await
    }

    /// The next successful response that is wanted. Others are discarded.
    pub async fn find(&mut self, is_wanted: impl Fn(&T) -> bool) -> Option<T> {
        loop {
            match self.tasks.join_next().await? {
                Ok(Ok(response)) if is_wanted(&response) => return Some(response),
                Ok(Err(error)) => self.failures.push(error),
                // The tasks are not aborted here, so a join error is a panic, which was logged.
                Ok(Ok(_)) | Err(_) => {}
            }
        }
    }
}

/// Makes a removal durable by writing through another member.
///
/// etcd only syncs its commit index together with the next entry. A member that lost power before
/// that would still need the vote of the removed member.
pub async fn persist_removal(pki: &Path, endpoints: &[String], timeout: Duration) {
    let Ok(tls) = client_tls(pki) else { return };
    let write = |client: EtcdClient| async move { client.write_and_read("removal").await };
    let mut writes = Responses::request(endpoints, &tls, write);
    if !matches!(tokio::time::timeout(timeout, writes.next()).await, Ok(Some(_))) {
        tracing::warn!("no member has committed a write since the removal");
    }
}

/// Returns once a member has reported twice in a row that it has no leader, which means that no
/// linearizable response is pending. Without this, members that start together after a power loss
/// would wait for each other until the timeout.
async fn until_leaderless(client: &EtcdClient, timeout: Duration) {
    let mut in_a_row = 0;
    while in_a_row < 2 {
        sleep(LEADER_CHECK_INTERVAL).await;
        in_a_row = match client.status(timeout).await {
            Ok(status) if status.leader.is_none() => in_a_row + 1,
            Ok(_) | Err(_) => 0,
        };
    }
}

async fn checked_list(
    client: &EtcdClient,
    expected: &ExpectedCluster,
    timeout: Duration,
) -> Result<Members, EndpointError> {
    let list = client.member_list(timeout).await?;
    if list.cluster_id != expected.cluster {
        return Err(EndpointError::OtherCluster {
            endpoint: client.endpoint().to_owned(),
            found: list.cluster_id,
            expected: expected.cluster,
        });
    }
    if !expected.accepts(&list.members) {
        return Err(EndpointError::SameClusterId(client.endpoint().to_owned()));
    }
    Ok(list)
}

/// Polls each endpoint for the member list on a persistent connection, until it is dropped.
pub struct MemberListPoller {
    lists: mpsc::Receiver<Members>,
    _tasks: JoinSet<()>,
}

impl MemberListPoller {
    /// Starts polling.
    #[must_use]
    pub fn start(
        pki: &Path,
        endpoints: &[String],
        expected: &ExpectedCluster,
        interval: Duration,
        timeout: Duration,
    ) -> Self {
        let (sender, lists) = mpsc::channel(16);
        let poll = |endpoint: &String| {
            let pki = pki.to_owned();
            let endpoint = endpoint.clone();
            let expected = expected.clone();
            poll_endpoint(pki, endpoint, expected, interval, timeout, sender.clone())
        };
        Self { lists, _tasks: endpoints.iter().map(poll).collect() }
    }

    /// The next acceptable list. Never returns if there is no endpoint.
    pub async fn next(&mut self) -> Members {
        match self.lists.recv().await {
            Some(list) => list,
            None => std::future::pending().await,
        }
    }
}

async fn poll_endpoint(
    pki: PathBuf,
    endpoint: String,
    expected: ExpectedCluster,
    interval: Duration,
    timeout: Duration,
    sender: mpsc::Sender<Members>,
) {
    loop {
        // The certificate is read for each connection, because it is renewed in place.
        if let Ok(tls) = client_tls(&pki)
            && let Ok(client) = EtcdClient::new(&endpoint, &tls).await
        {
            while let Ok(list) = checked_list(&client, &expected, timeout).await {
                if sender.send(list).await.is_err() {
                    return;
                }
                sleep(interval).await;
            }
        }
        sleep(interval).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_with_only_an_unknown_member_is_not_accepted() {
        let member = |id: u64| Member {
            id: MemberId(id),
            name: String::new(),
            peer_urls: Vec::new(),
            client_urls: vec![format!("https://10.0.0.{id}:2379")],
            is_learner: false,
        };
        let known = State {
            known_endpoints: vec!["https://10.0.0.1:2379".into(), "https://10.0.0.2:2379".into()],
            ..State::default()
        };
        let expected = ExpectedCluster::new(ClusterId(1), Some(MemberId(9)), &known);
        assert!(!expected.accepts(&[member(7)]));
        assert!(expected.accepts(&[member(2)]) && expected.accepts(&[member(9)]));
        // All machines were replaced while this one was powered off.
        assert!(expected.accepts(&[member(5), member(6), member(7)]));
        assert!(
            ExpectedCluster::new(ClusterId(1), Some(MemberId(9)), &State::default())
                .accepts(&[member(7)])
        );
    }
}
