//! No write fails or is applied twice, whatever happens to the members.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

use etcd_client::{Client, CompactionOptions, TxnOp, TxnOpResponse, WatchOptions};
use rustix::process::Signal;
use tokio::task::{JoinSet, block_in_place};

use super::harness::{Etcdctl, Relay, client, cluster, create, if_unchanged, leader, move_leader};
use super::overload::Counts;
use crate::keeper::common::Bed;

const KEY: &str = "/registry/contended";
const APPLIED: &str = r#"attempts_in_doubt_total{outcome="applied"}"#;
const VOIDED: &str = r#"attempts_in_doubt_total{outcome="voided"}"#;

/// Creates, updates and deletes one key with identical bytes. Returns the revisions of its
/// successes.
async fn contend(mut client: Client, stop: Arc<AtomicBool>) -> Vec<i64> {
    let (mut known, mut successes) = (0, Vec::new());
    while !stop.load(Ordering::Relaxed) {
        let deletes = known != 0 && successes.len() % 3 == 2;
        let write = if deletes { TxnOp::delete(KEY, None) } else { TxnOp::put(KEY, "same", None) };
        let response = client.txn(if_unchanged(KEY, known, write)).await.unwrap();
        let revision = response.header().unwrap().revision();
        known = match (response.succeeded(), response.op_responses().as_slice()) {
            (true, [TxnOpResponse::Put(_)]) if !deletes => revision,
            (true, [TxnOpResponse::Delete(deleted)]) if deletes && deleted.deleted() == 1 => 0,
            (false, [TxnOpResponse::Get(found)]) => {
                let found = found.kvs().first().map_or(0, |kv| kv.mod_revision());
                assert_ne!(found, known, "the client's comparison held, and it was told otherwise");
                found
            }
            other => panic!("not the response to this transaction: {other:?}"),
        };
        successes.extend(response.succeeded().then_some(revision));
        // A response that has begun cannot be sent again. etcd's Go client repeats such a read.
        while let Err(error) = client.get(KEY, None).await {
            assert!(error.to_string().contains("the member failed during its response"), "{error}");
        }
    }
    successes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd; heavy"]
async fn each_write_is_applied_once_through_leader_moves_freezes_crashes_and_lost_answers() {
    let bed = Bed::new();
    let mut members = cluster(&bed, 3, &[]);
    let relays = ["n0", "n1", "no-member"].map(|node| Relay::started(&bed, node, &members[2].url));
    let (stop, mut writers) = (Arc::new(AtomicBool::new(false)), JoinSet::new());
    for relay in &relays {
        relay.until("it reaches all members", |relay| relay.status().members.len() == 3);
        writers.spawn(contend(client(&bed, &relay.url()).await, Arc::clone(&stop)));
    }
    let total = |series: &str| relays.iter().map(|relay| relay.metric(series)).sum::<f64>();
    let all_reached = || {
        relays.iter().for_each(|relay| {
            relay.until("all are back", |relay| relay.status().members.len() == 3)
        })
    };
    block_in_place(|| {
        (0..10).for_each(|_| move_leader(&members));
        // The proposals that wait in a frozen leader are forwarded when it wakes.
        let frozen = &members[leader(&members)];
        frozen.signal(Signal::STOP);
        sleep(Duration::from_secs(4));
        frozen.signal(Signal::CONT);
        for signal in [Signal::KILL, Signal::TERM] {
            all_reached();
            let leader = leader(&members);
            members[leader].stop(signal);
            members[leader].start();
        }
        // A run without both outcomes has proved nothing.
        for round in 0.. {
            assert!(round < 100, "{} applied, {} voided", total(APPLIED), total(VOIDED));
            all_reached();
            members.iter().for_each(|member| member.loses_answers.store(true, Ordering::Relaxed));
            sleep(Duration::from_millis(50));
            members.iter().for_each(|member| member.loses_answers.store(false, Ordering::Relaxed));
            sleep(Duration::from_millis(300));
            if total(APPLIED) >= 3.0 && total(VOIDED) >= 3.0 {
                break;
            }
        }
    });
    stop.store(true, Ordering::Relaxed);
    let mut acknowledged = writers.join_all().await.concat();
    acknowledged.sort_unstable();

    let mut direct = client(&bed, &members[0].etcd.url).await;
    let end = direct.put(KEY, "end", None).await.unwrap().header().unwrap().revision();
    let mut history =
        direct.watch(KEY, Some(WatchOptions::new().with_start_revision(1))).await.unwrap();
    let mut applied = BTreeSet::new();
    while !applied.remove(&end) {
        applied.extend(
            history
                .message()
                .await
                .unwrap()
                .unwrap()
                .events()
                .iter()
                .map(|event| event.kv().unwrap().mod_revision()),
        );
    }
    assert!(acknowledged.len() > 30);
    assert_eq!(acknowledged, Vec::from_iter(applied));
    assert_eq!(total(r#"bare_writes_total{reason="shape"}"#), 0.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd; soak; heavy"]
async fn a_full_database_can_be_emptied_through_the_relay_also_after_its_cold_start() {
    let bed = Bed::new();
    let members = cluster(&bed, 1, &["--quota-backend-bytes=4194304"]);
    let mut relay = Relay::started(&bed, "n0", &members[0].url);
    let mut etcd = client(&bed, &relay.url()).await;
    let mut revisions = Vec::new();
    let full = loop {
        match etcd.txn(create(&format!("/{}", revisions.len()), vec![0; 100_000])).await {
            Ok(response) => revisions.push(response.header().unwrap().revision()),
            Err(error) => break error.to_string(),
        }
    };
    assert!(full.contains("etcdserver: mvcc: database space exceeded"), "{full}");

    // More than there are slots.
    for _ in 0..1500 {
        assert_eq!(etcd.txn(create("/refused", "x")).await.unwrap_err().to_string(), full);
    }
    let counts = || Counts::of(&[&members[0].etcd], &[&relay]);
    let before = counts();
    for (number, revision) in revisions.iter().enumerate().filter(|(number, _)| *number != 1) {
        let key = format!("/{number}");
        let delete = if_unchanged(&key, *revision, TxnOp::delete(key.as_str(), None));
        assert!(etcd.txn(delete).await.unwrap().succeeded());
    }
    // One delete each second finds out whether the alarm has ended.
    let deletes = counts().since(before);
    let refused = relay.metric(r#"bare_writes_total{reason="receipt_refused"}"#);
    assert_eq!(deletes.transactions, deletes.writes + refused);
    assert!(refused < deletes.writes / 2.0, "{deletes}");

    relay.kill();
    relay.start();
    let mut etcd = client(&bed, &relay.url()).await;
    assert_eq!(etcd.txn(create("/refused", "x")).await.unwrap_err().to_string(), full);
    assert!(
        etcd.txn(if_unchanged("/1", revisions[1], TxnOp::delete("/1", None)))
            .await
            .unwrap()
            .succeeded()
    );
    assert_eq!(etcd.get("/1", None).await.unwrap().count(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd; heavy"]
async fn what_cannot_have_a_receipt_is_sent_bare_and_etcds_errors_pass() {
    let bed = Bed::new();
    let members = cluster(&bed, 1, &["--max-request-bytes=10000"]);
    let relay = Relay::started(&bed, "n0", &members[0].url);
    let mut etcd = client(&bed, &relay.url()).await;
    assert!(
        etcd.txn(create("/k", vec![0; 9930])).await.unwrap().succeeded(),
        "it fits only without a receipt"
    );
    assert_eq!(relay.metric(r#"bare_writes_total{reason="receipt_refused"}"#), 1.0);
    etcd.put("/plain", "x", None).await.unwrap();
    assert_eq!(relay.metric(r#"bare_writes_total{reason="shape"}"#), 1.0);

    let lease = etcd.lease_grant(60, None).await.unwrap().id();
    let leased = |key, id| {
        if_unchanged(
            key,
            0,
            TxnOp::put(key, "x", Some(etcd_client::PutOptions::new().with_lease(id))),
        )
    };
    assert!(etcd.txn(leased("/leased", lease)).await.unwrap().succeeded());
    for (error, text) in [
        (etcd.txn(leased("/other", lease + 1)).await.unwrap_err(), "requested lease not found"),
        (etcd.txn(create("/large", vec![0; 20_000])).await.unwrap_err(), "request is too large"),
        (etcd.txn(create("/huge", vec![0; 40 << 20])).await.unwrap_err(), "relay: a request of"),
        (etcd.compact(1000, None).await.unwrap_err(), "future revision"),
        (etcd.defragment().await.unwrap_err(), "connect to a member"),
    ] {
        assert!(error.to_string().contains(text), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd; heavy"]
async fn requests_are_held_while_the_only_member_is_down_and_one_that_was_given_up_is_not_sent() {
    let bed = Bed::new();
    let mut members = cluster(&bed, 1, &[]);
    let relay = Relay::started(&bed, "n0", &members[0].url);
    let mut etcd = client(&bed, &relay.url()).await;
    etcd.txn(create("/before", "x")).await.unwrap();
    members[0].stop(Signal::KILL);
    relay.until("it holds requests", |relay| relay.status().home.is_none());
    assert!(relay.get("/readyz").contains(&members[0].url));

    assert!(
        tokio::time::timeout(Duration::from_millis(300), etcd.txn(create("/given-up", "x")))
            .await
            .is_err()
    );
    let (mut writer, mut reader) = (etcd.clone(), etcd.clone());
    let held = tokio::spawn(async move {
        tokio::join!(writer.txn(create("/held", "x")), reader.get("/before", None))
    });
    members[0].start();
    let (written, read) = held.await.unwrap();
    assert!(written.unwrap().succeeded() && read.unwrap().count() == 1);
    assert_eq!(etcd.get("/given-up", None).await.unwrap().count(), 0);
    assert!(relay.metric("held_seconds_total") > 0.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd; heavy"]
async fn a_compaction_that_outlasts_the_relays_timeout_succeeds() {
    let bed = Bed::new();
    let slow = ["--compaction-batch-limit=1", "--compaction-sleep-interval=100ms"];
    let members = cluster(&bed, 1, &slow);
    let relay = Relay::started(&bed, "n0", &members[0].url);
    let (mut etcd, mut revision) = (client(&bed, &relay.url()).await, 0);
    for _ in 0..25 {
        revision = etcd.put(KEY, "x", None).await.unwrap().header().unwrap().revision();
    }
    let physical = || Some(CompactionOptions::new().with_physical());
    let response = etcd.compact(revision, physical()).await.unwrap();
    assert_eq!(response.header().unwrap().revision(), revision);
    let log = members[0].etcd.log();
    assert!(log.contains("finished scheduled compaction"), "it has waited for that");
    let again = etcd.compact(revision, physical()).await.unwrap_err();
    assert!(again.to_string().contains("has been compacted"), "{again}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd; heavy"]
async fn a_write_in_doubt_ends_with_an_error_after_which_etcds_client_does_not_repeat_it() {
    let bed = Bed::new();
    let mut members = cluster(&bed, 1, &[]);
    let relay = Relay::started(&bed, "n0", &members[0].url);
    let mut etcd = client(&bed, &relay.url()).await;
    etcd.get(KEY, None).await.unwrap();
    members[0].signal(Signal::STOP);
    let own = tokio::spawn(async move { etcd.put(KEY, "bare", None).await });
    let mut of_go = Etcdctl::start(&bed, &relay.url(), &["put", KEY, "bare"], "put");
    let writes = |relay: &Relay| relay.metric(r#"requests_total{kind="write"}"#);
    relay.until("both are sent", |relay| writes(relay) == 2.0);
    members[0].stop(Signal::KILL);
    members[0].start();

    // It would repeat one that ends with Canceled or DeadlineExceeded.
    let error = own.await.unwrap().unwrap_err().to_string();
    assert!(error.contains("unavailable") && error.contains("may or may not"), "{error}");
    assert!(!of_go.0.wait().unwrap().success());
    assert_eq!(writes(&relay), 2.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd; long; heavy"]
async fn writes_beyond_the_relays_memory_are_rejected_and_the_others_keep_their_receipts() {
    let bed = Bed::new();
    let members = cluster(&bed, 1, &[]);
    let relay = Relay::started(&bed, "n0", &members[0].url);
    let (mut etcd, mut writes) = (client(&bed, &relay.url()).await, tokio::task::JoinSet::new());
    members[0].signal(Signal::STOP);
    for number in 0..8000 {
        let (mut kv, key) = (etcd.kv_client(), format!("/o/{number}"));
        writes.spawn(async move {
            let response = kv.txn(create(&key, vec![b'x'; 2000])).await;
            (key, response)
        });
    }
    let first = tokio::time::timeout(crate::keeper::common::PATIENCE, writes.join_next()).await;
    let (_, response) = first.unwrap().unwrap().unwrap();
    let error = response.unwrap_err();
    assert!(error.to_string().contains("too many requests"), "{error}");
    members[0].signal(Signal::CONT);
    let responses = writes.join_all().await;
    let acknowledged = responses.iter().filter(|(_, response)| response.is_ok()).count();
    let mut applied = 0_i64;
    for (key, response) in responses {
        match response {
            Ok(response) => assert!(response.succeeded(), "{key} conflicted with itself"),
            // The relay holds a write without a deadline for 30 s, and then promises neither
            // outcome. After a second create, the key exists in both cases.
            Err(error) if error.to_string().contains("may or may not be applied") => {
                etcd.txn(create(&key, "again")).await.unwrap();
            }
            Err(_) => continue,
        }
        applied += 1;
    }
    // No outcome was unknown for lack of a receipt.
    assert_eq!(relay.metric(r#"attempts_in_doubt_total{outcome="unknown"}"#), 0.0);
    let count = etcd_client::GetOptions::new().with_prefix().with_count_only();
    assert_eq!(etcd.get("/o/", Some(count)).await.unwrap().count(), applied);
    assert!(acknowledged > 3000, "{acknowledged}");
    assert_eq!(relay.metric(r#"bare_writes_total{reason="no_slot"}"#), 0.0);
}
