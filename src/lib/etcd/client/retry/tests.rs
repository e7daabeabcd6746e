//! Counts the requests that reach a server, which fails them as no real etcd does on demand.
//! `tests/integration/elections` has the real elections.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use etcd_operator_types::MemberId;
use tokio::net::TcpListener;
use tonic::Status;

use super::*;

const LEADER_CHANGED: &str = "etcdserver: leader changed";
const DROPPED: &str = "raft proposal dropped";
const ERRORS: [&str; 6] = [
    LEADER_CHANGED,
    DROPPED,
    "etcdserver: no leader",
    "etcdserver: request timed out",
    "etcdserver: request timed out, possibly due to previous leader failure",
    "etcdserver: server stopped",
];
const TIMEOUT: Duration = Duration::from_secs(300);
const MEMBER: MemberId = MemberId(7);
const PEER_URL: &str = "https://192.0.2.1:2380";

/// A client whose requests fail with `first` and from then on with `later`, and their number.
/// Requests for the status do not count.
async fn failing(first: &'static str, later: &'static str) -> (EtcdClient, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let requests = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&requests);
    tokio::spawn(async move {
        let (socket, _) = listener.accept().await.unwrap();
        let mut connection = h2::server::handshake(socket).await.unwrap();
        // Dropping a request would reset its stream.
        let mut received = Vec::new();
        while let Some(Ok((request, mut responder))) = connection.accept().await {
            let counts = !request.uri().path().ends_with("/Status");
            let message = if counts && counter.fetch_add(1, SeqCst) == 0 { first } else { later };
            let _ = responder.send_response(Status::unavailable(message).into_http(), true);
            received.push(request);
        }
    });
    (EtcdClient::like_etcdctl(&address, None).await.unwrap(), requests)
}

/// Asserts after which errors a call sends its request a second time.
async fn assert_repeated_after<T>(
    expected: &[&str],
    call: impl AsyncFn(EtcdClient) -> Result<T, EtcdError>,
) {
    for message in ERRORS {
        let (client, requests) = failing(message, "a final error").await;
        let error = call(client).await.err().unwrap();
        let expected_requests = if expected.contains(&message) { 2 } else { 1 };
        assert_eq!(requests.load(SeqCst), expected_requests, "after {message:?}: {error}");
    }
}

#[tokio::test]
async fn a_change_of_membership_or_leadership_is_never_sent_twice() {
    assert_repeated_after(&[], async |etcd| etcd.member_add_learner(PEER_URL).await).await;
    assert_repeated_after(&[], async |etcd| etcd.member_promote(MEMBER).await).await;
    assert_repeated_after(&[], async |etcd| etcd.member_update(MEMBER, PEER_URL).await).await;
    assert_repeated_after(&[], async |etcd| etcd.member_remove(MEMBER).await).await;
    assert_repeated_after(&[], async |etcd| etcd.move_leader(MEMBER).await).await;
}

#[tokio::test]
async fn a_read_is_repeated_only_if_there_is_a_new_leader() {
    let errors = &[LEADER_CHANGED];
    assert_repeated_after(errors, async |etcd| etcd.member_list(TIMEOUT).await).await;
    assert_repeated_after(errors, async |etcd| etcd.revision(TIMEOUT).await).await;
    assert_repeated_after(errors, async |etcd| etcd.get("key", TIMEOUT).await).await;
    assert_repeated_after(errors, async |etcd| etcd.keys(1, TIMEOUT).await).await;
    assert_repeated_after(errors, async |etcd| etcd.entries("key", 1, TIMEOUT).await).await;
    assert_repeated_after(errors, async |etcd| etcd.granted_ttl(1, TIMEOUT).await).await;
}

#[tokio::test]
async fn a_write_with_an_unknown_outcome_is_not_repeated() {
    let errors = &[DROPPED];
    assert_repeated_after(errors, async |etcd| etcd.put("key", Vec::new(), TIMEOUT).await).await;
    assert_repeated_after(errors, async |etcd| etcd.write_and_read("token").await).await;
    assert_repeated_after(errors, async |etcd| etcd.disarm_corrupt(MEMBER).await).await;
}

#[tokio::test]
async fn an_idempotent_write_is_repeated_after_an_election_but_not_without_a_quorum() {
    let errors = &[LEADER_CHANGED, DROPPED];
    assert_repeated_after(errors, async |etcd| etcd.compact(1, TIMEOUT).await).await;
    assert_repeated_after(errors, async |etcd| etcd.disarm_no_space(MEMBER).await).await;
    assert_repeated_after(errors, async |etcd| etcd.accepts_writes().await).await;
    assert_repeated_after(errors, async |etcd| etcd.log_in("root", "password").await).await;
}

#[tokio::test]
async fn a_repeated_compaction_may_find_its_work_done() {
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    let (client, _) = failing(LEADER_CHANGED, compacted).await;
    client.compact(1, TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn the_timeout_covers_all_attempts() {
    let (client, _) = failing(LEADER_CHANGED, LEADER_CHANGED).await;
    let error = client.revision(LONGEST_PAUSE).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Timeout);
}

#[tokio::test]
async fn a_timeout_names_the_error_of_the_last_attempt() {
    let (client, _) = failing(DROPPED, DROPPED).await;
    let dropped = || async {
        Err::<(), _>(CallError { kind: ErrorKind::ProposalDropped, message: DROPPED.into() })
    };
    let error = client.write("Put", FIRST_PAUSE, dropped).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Timeout);
    assert!(error.to_string().ends_with(DROPPED), "{error}");
}
