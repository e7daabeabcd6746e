//! More watches than etcd allows on one connection.

use etcd_client::{Client, WatchStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::harness::{Relay, client, cluster, watching};
use crate::keeper::common::{Bed, PATIENCE};

const LIMIT: usize = 10;
const LIMIT_FLAG: &str = "--max-concurrent-streams=10";

async fn open_watches(etcd: &Client, count: usize) -> Vec<WatchStream> {
    let open = |mut etcd: Client| async move { watching(&mut etcd).await };
    let opened = JoinSet::from_iter((0..count).map(|_| open(etcd.clone()))).join_all();
    timeout(PATIENCE, opened).await.expect("the watches are created")
}

async fn assert_each_gets_a_write(etcd: &Client, watches: &mut [WatchStream]) {
    etcd.clone().put("/any", "value", None).await.unwrap();
    for watch in watches {
        let response = timeout(PATIENCE, watch.message()).await.expect("an event");
        assert_eq!(response.unwrap().unwrap().events().len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn more_watches_than_a_connection_to_etcd_allows_get_their_events() {
    for transport in ["tls", "socket"] {
        let bed = Bed::new();
        let mut member = cluster(&bed, 1, &[LIMIT_FLAG]).remove(0);
        let mut relay = Relay::started(&bed, "n0", &member.url);
        if transport == "socket" {
            relay.give_socket(&mut member);
            relay.take_over(&member);
            relay.until("it uses the socket", |relay| {
                relay.log().contains(r#""is_on_socket":true"#) && relay.status().home.is_some()
            });
        }
        let etcd = client(&bed, &relay.url()).await;
        let further_connections = || relay.log().matches("another connection for watches").count();

        assert_each_gets_a_write(&etcd, &mut open_watches(&etcd, 35).await).await;
        assert_eq!(further_connections(), 3, "{transport}");

        let open_streams = || member.etcd.metric("etcd_debugging_mvcc_watch_stream_total");
        relay.until("the watches have ended", |_| open_streams() == 0.0);
        assert_each_gets_a_write(&etcd, &mut open_watches(&etcd, 35).await).await;
        assert_eq!(further_connections(), 3, "{transport}: the connections are used again");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn a_further_connection_that_breaks_ends_only_its_own_watches() {
    let bed = Bed::new();
    let member = cluster(&bed, 1, &[LIMIT_FLAG]).remove(0);
    let relay = Relay::started(&bed, "n0", &member.url);
    let etcd = client(&bed, &relay.url()).await;
    let mut watches = open_watches(&etcd, LIMIT).await;
    let first_connections = member.accepted_connections();
    let mut beyond_limit = open_watches(&etcd, 1).await.remove(0);

    member.cut_connections_after(first_connections);
    let end = timeout(PATIENCE, beyond_limit.message()).await.expect("the watch ends");
    assert!(format!("{end:?}").contains("Unavailable"), "{end:?}");

    watches.extend(open_watches(&etcd, 1).await);
    assert_each_gets_a_write(&etcd, &mut watches).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn a_watch_that_gets_no_further_connection_fails_and_the_others_go_on() {
    let bed = Bed::new();
    let member = cluster(&bed, 1, &[LIMIT_FLAG]).remove(0);
    let relay = Relay::started(&bed, "n0", &member.url);
    let mut etcd = client(&bed, &relay.url()).await;
    let mut watches = open_watches(&etcd, LIMIT).await;

    let _full_queue = member.ignore_new_connections();
    let beyond_limit = async { etcd.watch("/any", None).await?.message().await };
    let end = timeout(PATIENCE, beyond_limit).await.expect("the watch ends");
    assert!(format!("{end:?}").contains("Unavailable"), "{end:?}");
    assert!(relay.log().contains("cannot open another connection to etcd"), "{}", relay.log());

    assert_each_gets_a_write(&etcd, &mut watches).await;
}
