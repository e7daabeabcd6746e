//! How many clients a relay takes, and what it reports about them.

use std::net::TcpStream;

use etcd_operator_node::host::raise_open_files_limit;
use rustix::process::Signal;

use super::harness::{Relay, api_server, client, cluster, create, watching};
use crate::keeper::common::{Bed, kill};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd; soak"]
async fn a_relay_takes_more_connections_than_the_soft_limit_that_it_was_started_with() {
    raise_open_files_limit();
    let bed = Bed::new();
    let members = cluster(&bed, 1, &[]);
    let relay = Relay::started(&bed, "n0", &members[0].url);
    let mut clients = Vec::new();
    for _ in 0..1200 {
        let mut etcd = client(&bed, &relay.url()).await;
        etcd.status().await.unwrap();
        clients.push(etcd);
    }
    assert_eq!(relay.metric("connections"), 1200.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn at_its_hard_limit_a_relay_refuses_new_clients_and_still_dials_the_members() {
    let bed = Bed::new();
    let mut members = cluster(&bed, 1, &[]);
    let mut relay = Relay::started(&bed, "n0", &members[0].url);
    relay.kill();
    relay.open_files = "200:200";
    relay.start();
    let mut etcd = client(&bed, &relay.url()).await;
    etcd.txn(create("/before", "x")).await.unwrap();
    members[0].stop(Signal::KILL);
    relay.until("it has no member", |relay| relay.status().home.is_none());

    // The worker is paused, so that it finds the whole crowd in its backlog at once.
    let worker = relay.workers()[0];
    assert!(kill(worker, Signal::STOP));
    let _crowd: Vec<_> =
        (0..300).map(|_| TcpStream::connect(("127.0.0.1", relay.port)).unwrap()).collect();
    assert!(kill(worker, Signal::CONT));
    relay.until("it says why", |relay| relay.status().refused.contains("200 open files"));
    members[0].start();
    assert!(etcd.txn(create("/after", "x")).await.unwrap().succeeded());
    assert!(!relay.log().contains("Too many open files"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn an_api_server_counts_as_served_once_it_has_a_watch_and_has_written_on_its_port() {
    let bed = Bed::new();
    let members = cluster(&bed, 1, &[]);
    let mut relay = Relay::started(&bed, "n0", &members[0].url);
    let mut etcd = client(&bed, &relay.url()).await;
    let watch = watching(&mut etcd).await;
    assert!(!relay.status().serves_api_server);
    etcd.txn(create("/lease", "x")).await.unwrap();
    assert!(relay.status().serves_api_server);
    drop(watch);
    relay.until("the watch has ended", |relay| !relay.status().serves_api_server);

    let taken_over = relay.take_over(&members[0]);
    let _on_own_port = api_server(&bed, &relay.url()).await;
    assert!(Bed::new().try_etcdctl(&taken_over, &["get", "any"]).is_err());
    let status = relay.status();
    assert!(!status.serves_api_server && status.refused.contains("TLS handshake"), "{status:?}");
    let _on_etcds_port = api_server(&bed, &taken_over).await;
    let status = relay.status();
    assert_eq!((status.serves_api_server, status.connections, &*status.refused), (true, 1, ""));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn connections_outlive_a_takeover_unless_it_has_failed() {
    let bed = Bed::new();
    let members = cluster(&bed, 1, &[]);
    let mut relay = Relay::started(&bed, "n0", &members[0].url);
    let taken_over = relay.take_over(&members[0]);
    let (mut etcd, _watch) = api_server(&bed, &taken_over).await;
    relay.set_held(false);
    etcd.get("/any", None).await.unwrap();

    relay.set_held(true);
    assert!(!relay.status().serves_api_server, "it has not written since");
    let held = bed.tmp.path().join("n0/held");
    std::fs::rename(&held, held.with_extension("failed")).unwrap();
    relay.until("they are closed", |relay| relay.status().connections == 0);
}
