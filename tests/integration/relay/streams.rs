//! Lists and watches.

use std::time::Duration;

use etcd_client::{GetOptions, WatchOptions};
use procfs_core::FromRead as _;
use rustix::process::Signal;
use tokio::task::JoinSet;

use super::harness::{Etcdctl, Relay, client, cluster, cluster_of, create, move_leader};
use crate::keeper::common::{Bed, PATIENCE, etcd_bin, kill, other_etcd, wait_for};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd; heavy"]
async fn a_watch_requiring_a_leader_gets_each_event_once_through_elections_and_member_loss() {
    let bed = Bed::new();
    let mut members = cluster(&bed, 3, &[]);
    let relay = Relay::started(&bed, "n0", &members[0].url);
    relay.until("it reaches all members", |relay| relay.status().members.len() == 3);
    let _watch =
        Etcdctl::start(&bed, &relay.url(), &["watch", "--prefix", "/w/", "--rev=1"], "events");
    let seen = || {
        let events = std::fs::read_to_string(bed.tmp.path().join("events")).unwrap();
        events.lines().filter(|line| line.starts_with("/w/")).map(str::to_owned).collect::<Vec<_>>()
    };
    let (mut etcd, mut written) = (client(&bed, &relay.url()).await, Vec::new());
    for fault in 0..5 {
        match fault {
            1 => move_leader(&members),
            2 => members[0].signal(Signal::STOP),
            3 => {
                members[0].signal(Signal::CONT);
                relay.until("it is back", |relay| relay.status().members.len() == 3);
                members[1].stop(Signal::KILL);
            }
            4 => {
                members[1].start();
                relay.until("it is back", |relay| relay.status().members.len() == 3);
                members[2].stop(Signal::KILL);
            }
            _ => {}
        }
        for _ in 0..20 {
            written.push(format!("/w/{}", written.len()));
            assert!(
                etcd.txn(create(written.last().unwrap(), vec![b'x'; 100_000]))
                    .await
                    .unwrap()
                    .succeeded()
            );
        }
        wait_for("the events", || relay.log(), || (seen().len() >= written.len()).then_some(()));
    }
    assert_eq!(seen(), written);
    assert!(relay.metric(r#"requests_total{kind="watch"}"#) >= 3.0, "the watch has moved");
}

#[test]
#[ignore = "needs etcd; long; heavy"]
fn a_watch_outlasts_reads_that_are_not_answered_and_ends_only_without_a_leader() {
    let bed = Bed::new();
    let mut members = cluster(&bed, 3, &[]);
    let relay = Relay::started(&bed, "n0", &members[0].url);
    relay.until("it reaches all members", |relay| relay.status().members.len() == 3);
    let admin = |arguments: &[&str]| drop(bed.etcdctl(&members[0].etcd.url, arguments));
    for user in ["root", "client"] {
        admin(&["user", "add", user, "--no-password"]);
        admin(&["user", "grant-role", user, "root"]);
    }
    let mut watch = Etcdctl::start(&bed, &relay.url(), &["watch", "/w", "--rev=1"], "events");
    let is_passed_on = |value: &str| {
        admin(&["put", "/w", value]);
        let events = || std::fs::read_to_string(bed.tmp.path().join("events")).unwrap();
        relay.until("the event", |_| events().contains(value));
    };
    is_passed_on("before");
    // The relay's certificate names no user, so its probes fail although there is a leader.
    admin(&["auth", "enable"]);
    relay.until("no probe is answered", |relay| relay.status().home.is_none());
    // A new watch waits until a read has shown that its member is not behind.
    let _later = Etcdctl::start(&bed, &relay.url(), &["watch", "/w", "--rev=1"], "later");
    std::thread::sleep(Duration::from_secs(5));
    is_passed_on("meanwhile");
    admin(&["auth", "disable"]);
    let later = || std::fs::read_to_string(bed.tmp.path().join("later")).unwrap();
    relay.until("the new watch is served", |_| later().contains("meanwhile"));
    assert!(watch.0.try_wait().unwrap().is_none());

    members[1..].iter_mut().for_each(|member| member.stop(Signal::KILL));
    wait_for("the watch to end", || relay.log(), || watch.0.try_wait().unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd; long; heavy"]
async fn a_silent_watch_gets_progress_only_if_it_asked_for_it() {
    let bed = Bed::new();
    let members = cluster(&bed, 1, &[]);
    let relay = Relay::started(&bed, "n0", &members[0].url);
    let mut etcd = client(&bed, &relay.url()).await;
    let mut plain = etcd.watch("/quiet", None).await.unwrap();
    let mut asking =
        etcd.watch("/quiet", Some(WatchOptions::new().with_progress_notify())).await.unwrap();
    for watch in [&mut plain, &mut asking] {
        assert!(watch.message().await.unwrap().unwrap().created());
    }
    let revision = etcd.put("/elsewhere", "x", None).await.unwrap().header().unwrap().revision();
    // etcd's own interval is 10 min.
    let progress =
        tokio::time::timeout(PATIENCE, asking.message()).await.unwrap().unwrap().unwrap();
    assert_eq!((progress.events().len(), progress.header().unwrap().revision()), (0, revision));
    assert!(tokio::time::timeout(Duration::from_secs(1), plain.message()).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd; heavy"]
async fn memory_does_not_grow_with_lists_and_a_stalled_reader_blocks_nobody() {
    const MIB: usize = 40;
    let bed = Bed::new();
    let members = cluster(&bed, 1, &[]);
    let relay = Relay::started(&bed, "n0", &members[0].url);
    let mut direct = client(&bed, &members[0].etcd.url).await;
    for key in 0..MIB {
        direct.put(format!("/big/{key}"), vec![b'x'; 1 << 20], None).await.unwrap();
    }
    let peak_kib = || -> usize {
        let status =
            procfs_core::process::Status::from_file(format!("/proc/{}/status", relay.workers()[0]));
        status.unwrap().vmhwm.unwrap().try_into().unwrap()
    };
    let etcd = client(&bed, &relay.url()).await;
    etcd.clone().get("/big/0", None).await.unwrap();
    let before = peak_kib();

    let stalled = Etcdctl::start(&bed, &relay.url(), &["get", "--prefix", "/big/"], "list");
    relay
        .until("its list has begun", |relay| relay.metric(r#"requests_total{kind="list"}"#) == 1.0);
    kill(stalled.0.id(), Signal::STOP);
    let mut lists = JoinSet::new();
    for _ in 0..5 {
        let mut kv = etcd.kv_client().max_decoding_message_size(usize::MAX);
        lists.spawn(async move {
            kv.get("/big/", Some(GetOptions::new().with_prefix())).await.unwrap().kvs().len()
        });
    }
    assert!(etcd.clone().txn(create("/small", "x")).await.unwrap().succeeded());
    assert_eq!(lists.join_all().await, [MIB; 5]);
    let grown = (peak_kib() - before) >> 10;
    assert!(grown < MIB / 2, "six lists of {MIB} MiB took {grown} MiB");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd and etcd 3.7; soak; heavy"]
async fn a_streamed_list_is_relayed_and_an_older_etcd_makes_its_client_fall_back() {
    for (program, can_stream) in [(other_etcd("etcd-3.7"), true), (etcd_bin("etcd"), false)] {
        let bed = Bed::new();
        let members = cluster_of(&program, &bed, 1, &[]);
        let relay = Relay::started(&bed, "n0", &members[0].url);
        let mut etcd = client(&bed, &relay.url()).await;
        let written = Vec::from_iter((100..300).map(|number| format!("/s/{number}")));
        for key in &written {
            etcd.txn(create(key, vec![b'x'; 50_000])).await.unwrap();
        }
        let mut kv = etcd.kv_client().max_decoding_message_size(1 << 30);
        let (mut keys, mut chunks) = (Vec::new(), 0);
        match kv.get_stream("/s/", Some(GetOptions::new().with_prefix())).await {
            Ok(mut stream) => {
                while let Some(chunk) = stream.message().await.unwrap() {
                    keys.extend(chunk.kvs().iter().map(|it| it.key_str().unwrap().to_owned()));
                    chunks += 1;
                }
                assert!(can_stream && chunks > 1 && keys == written, "{chunks} chunks");
            }
            Err(error) => {
                assert!(!can_stream && format!("{error:?}").contains("Unimplemented"), "{error}")
            }
        }
    }
}
