//! What a change of `ca.crt` does to the connections that are open.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use etcd_client::Client;
use etcd_operator_node::files::write_text;
use etcd_operator_test_etcd::pki::{self, Ca};
use rustix::process::Signal;

use super::harness::{Relay, client, cluster, watching};
use crate::keeper::common::Bed;

fn trust(relay: &Relay, bundle: &str) {
    give_cas(relay, bundle);
    until_reported(relay, bundle);
}

fn give_cas(relay: &Relay, bundle: &str) {
    let reloads = |relay: &Relay| relay.log().matches("using new certificates").count();
    let before = reloads(relay);
    write_text(&relay.paths.pki().join("ca.crt"), bundle.as_bytes()).unwrap();
    relay.until("it has read the file", |relay| reloads(relay) > before);
}

/// Waits until the relay reports these CAs and no others.
fn until_reported(relay: &Relay, bundle: &str) {
    let ids = BTreeSet::from_iter(etcd_operator_tls::ca_ids(bundle.as_bytes()));
    relay.until("it reports the CAs", |relay| relay.status().trusted_cas == ids);
}

fn copy_certificate(name: &str, from: &Path, to: &Path) {
    for file in [format!("{name}.crt"), format!("{name}.key")] {
        fs::copy(from.join(&file), to.join(&file)).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn the_removal_of_a_ca_closes_the_connections_of_that_ca_and_no_others() {
    let bed = Bed::new();
    let new_ca = Ca::new();
    let both = format!("{}{}", bed.ca.certificate, new_ca.certificate);
    let old_pki = bed.client_pki();
    let new_pki = bed.tmp.path().join("new-pki");
    new_ca.write(&new_pki, &["127.0.0.1".parse().unwrap()]);
    for pki in [&old_pki, &new_pki] {
        fs::write(pki.join("ca.crt"), &both).unwrap();
    }
    let trusts_both = format!("--trusted-ca-file={}", new_pki.join("ca.crt").display());
    let members = cluster(&bed, 1, &[&trusts_both]);
    let relay = Relay::started(&bed, "n0", &members[0].url);
    let connect = |pki: &Path| Client::connect([relay.url()], Some(pki::client_options(pki)));
    let mut old_client = connect(&old_pki).await.unwrap();
    let mut old_watch = watching(&mut old_client).await;

    trust(&relay, &both);
    let mut new_client = connect(&new_pki).await.unwrap();
    let mut new_watch = watching(&mut new_client).await;
    copy_certificate("server", &new_pki, &members[0].etcd.pki());
    copy_certificate("server", &new_pki, &relay.paths.pki());
    copy_certificate("client", &new_pki, &relay.paths.pki());
    trust(&relay, &format!("{}{}", bed.ca.reissue(2020, 2100), new_ca.certificate));
    new_client.put("/any", "nothing is closed", None).await.unwrap();
    for watch in [&mut old_watch, &mut new_watch] {
        assert_eq!(watch.message().await.unwrap().unwrap().events().len(), 1);
    }

    // An API server's connections are older than its new certificate, and have calls in flight.
    let reads = |relay: &Relay| relay.metric(r#"requests_total{kind="read"}"#);
    let reads_before = reads(&relay);
    members[0].signal(Signal::STOP);
    let mut caller = old_client.clone();
    let in_flight = tokio::spawn(async move { caller.get("/any", None).await });
    relay.until("the call has arrived", |relay| reads(relay) > reads_before);
    give_cas(&relay, &new_ca.certificate);
    assert!(old_watch.message().await.is_err());
    assert_eq!(relay.status().trusted_cas.len(), 2, "a connection of the old CA is still open");
    members[0].signal(Signal::CONT);
    assert_eq!(in_flight.await.unwrap().unwrap().count(), 1);

    until_reported(&relay, &new_ca.certificate);
    assert_eq!(relay.status().connections, 1);
    assert!(old_client.get("/any", None).await.is_err());
    // The member had shown its old certificate, so the relay has connected to it again.
    let moved = new_watch.message().await.unwrap_err().to_string();
    assert!(moved.contains("resume the watch"), "{moved}");
    new_client.get("/any", None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn a_watch_that_outlives_the_removal_of_an_unused_ca_does_not_keep_that_ca_in_the_status() {
    let bed = Bed::new();
    let members = cluster(&bed, 1, &[]);
    let relay = Relay::started(&bed, "n0", &members[0].url);
    trust(&relay, &format!("{}{}", bed.ca.certificate, Ca::new().certificate));
    let mut etcd = client(&bed, &relay.url()).await;
    let mut watch = watching(&mut etcd).await;

    trust(&relay, &bed.ca.certificate);

    etcd.put("/any", "value", None).await.unwrap();
    assert_eq!(watch.message().await.unwrap().unwrap().events().len(), 1);
}
