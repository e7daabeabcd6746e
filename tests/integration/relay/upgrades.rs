//! A new worker is installed only if it serves what the old one did.

use std::fs;
use std::path::PathBuf;

use etcd_operator_relay::files::{failure_of, verdict_of};
use rustix::process::Signal;

use super::harness::{Etcdctl, Member, Relay, api_server, client, cluster, create};
use crate::keeper::common::{Bed, kill};

fn relay(bed: &Bed, trial_seconds: u32) -> (Relay, Vec<Member>) {
    let members = cluster(bed, 1, &[]);
    let mut relay = Relay::started(bed, "n0", &members[0].url);
    relay.trial_seconds = trial_seconds;
    relay.restart();
    (relay, members)
}

/// Stages the same binary, and waits until it has replaced the worker.
fn upgrade(relay: &Relay) -> PathBuf {
    let staged = relay.paths.staged("new");
    fs::hard_link(relay.paths.binary(), &staged).unwrap();
    relay.until("its trial begins", |relay| relay.log().contains("upgrading"));
    staged
}

/// Waits until the previous binary is back, and returns the reason.
fn rolled_back(bed: &Bed, relay: &Relay) -> String {
    let staged = relay.paths.staged("new");
    relay.until("it has gone back", |relay| relay.log().contains("restarting the worker"));
    assert!(!staged.exists() && failure_of(&staged).exists());
    assert!(!relay.log().contains("the upgrade is complete"));
    bed.etcdctl(&relay.url(), &["get", "any"]);
    fs::read_to_string(verdict_of(&staged)).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd; long"]
async fn a_worker_that_serves_the_api_server_is_installed_although_strangers_are_refused() {
    let bed = Bed::new();
    let (relay, _members) = relay(&bed, 35);
    let _watch = Etcdctl::start(&bed, &relay.url(), &["watch", "/any"], "events");
    client(&bed, &relay.url()).await.txn(create("/lease", "x")).await.unwrap();
    relay.until("it is served", |relay| relay.status().serves_api_server);
    let staged = upgrade(&relay);
    relay.until("the old worker has gone", |relay| relay.workers().len() == 1);
    client(&bed, &relay.url()).await.txn(create("/lease", "x")).await.unwrap();
    assert!(Bed::new().try_etcdctl(&relay.url(), &["get", "any"]).is_err());
    relay.until("it is installed", |relay| relay.log().contains("the upgrade is complete"));
    assert!(!failure_of(&staged).exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd; long"]
async fn a_worker_to_which_the_api_server_does_not_come_goes_back() {
    let bed = Bed::new();
    let (relay, _members) = relay(&bed, 60);
    // This client does not resume its watch.
    let _served = api_server(&bed, &relay.url()).await;
    upgrade(&relay);
    assert!(rolled_back(&bed, &relay).contains("has not served the node's API server"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn a_worker_that_refuses_a_client_of_the_old_one_goes_back_although_the_api_server_is_served()
{
    let (bed, other) = (Bed::new(), Bed::new());
    let (mut relay, _members) = relay(&bed, 60);
    let (trusted, pki) = (relay.paths.pki().join("ca.crt"), other.tmp.path().join("ctl-pki"));
    fs::write(&trusted, format!("{}{}", bed.ca.certificate, other.ca.certificate)).unwrap();
    relay.restart();
    other.ca.write(&pki, &[]);
    fs::write(pki.join("ca.crt"), &bed.ca.certificate).unwrap();
    other.etcdctl(&relay.url(), &["get", "any"]);

    fs::write(&trusted, &bed.ca.certificate).unwrap();
    upgrade(&relay);
    relay.until("the old worker has gone", |relay| relay.workers().len() == 1);
    let _served = api_server(&bed, &relay.url()).await;
    assert!(other.try_etcdctl(&relay.url(), &["get", "any"]).is_err());
    assert!(rolled_back(&bed, &relay).contains("previous binary served: CN=client"));
}

#[test]
#[ignore = "needs etcd; long"]
fn a_worker_that_refuses_an_api_server_which_starts_during_its_trial_goes_back() {
    let bed = Bed::new();
    let (relay, _members) = relay(&bed, 60);
    upgrade(&relay);
    relay.until("the old worker has gone", |relay| relay.workers().len() == 1);
    assert!(Bed::new().try_etcdctl(&relay.url(), &["get", "any"]).is_err());
    assert!(rolled_back(&bed, &relay).contains("serves no API server, and refused a client"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd; long"]
async fn many_connections_are_closed_slowly_only_if_a_new_worker_accepts_them() {
    let bed = Bed::new();
    let (relay, _members) = relay(&bed, 60);
    let connect_many = async || {
        let mut clients = Vec::new();
        for _ in 0..200 {
            let mut etcd = client(&bed, &relay.url()).await;
            etcd.status().await.unwrap();
            clients.push(etcd);
        }
        clients
    };
    let spreads = || -> Vec<String> {
        let spread_of = |line: &str| {
            let entry: serde_json::Value = serde_json::from_str(line).ok()?;
            entry["spread"].as_str().map(str::to_owned)
        };
        relay.log().lines().filter_map(spread_of).collect()
    };

    let _clients_of_old = connect_many().await;
    upgrade(&relay);
    relay.until("the old worker has gone", |relay| relay.workers().len() == 1);
    assert_eq!(spreads(), ["3s"], "{}", relay.log());

    // The new worker's own binary is still staged.
    let _clients_of_new = connect_many().await;
    assert!(kill(relay.workers()[0], Signal::TERM));
    relay.until("it has stopped", |relay| relay.log().contains("restarting the worker"));
    assert_eq!(spreads(), ["3s", "2s"], "{}", relay.log());
}
