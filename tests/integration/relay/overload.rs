//! The relay adds next to nothing to the work of an etcd that cannot keep up.

use std::fmt;
use std::sync::atomic::Ordering;

use etcd_operator_test_etcd::Member;
use futures::StreamExt as _;
use rustix::process::Signal;

use super::harness::{Relay, api_server, client, cluster, create, watching};
use crate::keeper::common::Bed;

/// What the clients have asked of the relays, and what those have asked of etcd.
#[derive(Clone, Copy)]
pub struct Counts {
    pub writes: f64,
    pub transactions: f64,
    probes: f64,
    watches: f64,
}

impl Counts {
    pub fn of(members: &[&Member], relays: &[&Relay]) -> Self {
        let total = |series: &str| relays.iter().map(|relay| relay.metric(series)).sum();
        Self {
            writes: total(r#"requests_total{kind="write"}"#),
            transactions: members.iter().map(|member| transactions(member)).sum(),
            probes: total("probes_total"),
            watches: total(r#"requests_total{kind="watch"}"#),
        }
    }

    pub fn since(self, earlier: Self) -> Self {
        Self {
            writes: self.writes - earlier.writes,
            transactions: self.transactions - earlier.transactions,
            probes: self.probes - earlier.probes,
            watches: self.watches - earlier.watches,
        }
    }

    /// The relays' probes, settles, claims and repeated attempts.
    fn own_calls(self) -> f64 {
        self.probes + (self.transactions - self.writes).max(0.0)
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} writes, {:.2} transactions for each, the relays' own calls add {:.1}%, {} watches moved",
            self.writes,
            self.transactions / self.writes,
            100.0 * self.own_calls() / self.writes,
            self.watches
        )
    }
}

fn transactions(member: &Member) -> f64 {
    member.metric(r#"grpc_server_started_total{grpc_method="Txn""#)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd; long; alone"]
async fn a_queue_of_seconds_causes_no_more_transactions_few_probes_and_no_moved_watch() {
    let bed = Bed::new();
    let members = cluster(&bed, 3, &[]);
    let relay = Relay::started(&bed, "n0", &members[0].url);
    relay.until("it reaches all members", |relay| relay.status().members.len() == 3);
    // A relay that has begun with another member returns to its own, and its watches follow.
    let own = format!("{:016x}", members[0].etcd.id());
    relay.until("it uses its own member", |relay| relay.status().home.as_ref() == Some(&own));
    let (etcd, mut watch) = api_server(&bed, &relay.url()).await;
    let etcds = Vec::from_iter(members.iter().map(|member| &member.etcd));
    let before = Counts::of(&etcds, &[&relay]);
    let home_changes = relay.metric("home_changes_total");

    // The 256 writes that the relay sends at once take about 2 s.
    members.iter().for_each(|member| member.is_slow.store(true, Ordering::Relaxed));
    let write = |number: u32| {
        let mut kv = etcd.kv_client();
        async move { kv.txn(create(&format!("/queued/{number}"), vec![b'x'; 2000])).await }
    };
    let writes = futures::stream::iter(0..1500).map(write).buffer_unordered(400);
    let responses = tokio::select! {
        responses = writes.collect::<Vec<_>>() => responses,
        message = watch.message() => panic!("the watch has ended: {message:?}"),
    };
    let counts = Counts::of(&etcds, &[&relay]).since(before);
    println!("{counts}");
    assert!(responses.into_iter().all(|response| response.unwrap().succeeded()));
    assert_eq!(relay.metric("home_changes_total"), home_changes);
    assert!(counts.transactions <= 1.05 * counts.writes, "{counts}");
    assert!(counts.own_calls() <= 0.1 * counts.writes, "{counts}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn watches_that_wait_together_share_one_read() {
    let bed = Bed::new();
    let members = cluster(&bed, 1, &[]);
    let relay = Relay::started(&bed, "n0", &members[0].url);
    let mut etcd = client(&bed, &relay.url()).await;
    etcd.get("/any", None).await.unwrap();
    let counts = || Counts::of(&[], &[&relay]);
    let before = counts();
    members[0].signal(Signal::STOP);
    let open = |mut etcd: etcd_client::Client| async move { watching(&mut etcd).await };
    let watches = tokio::task::JoinSet::from_iter((0..1000).map(|_| open(etcd.clone())));
    relay.until("all have arrived", |_| counts().watches == 1000.0);
    members[0].signal(Signal::CONT);
    watches.join_all().await;
    let probes = counts().since(before).probes;
    assert!(probes < 100.0, "{probes} reads for 1000 watches");
}
