//! On a kubeadm node, tools find the node's own member at the port that the relay has taken over.

use std::process::Command;

use rustix::process::Signal;

use super::harness::{Relay, cluster};
use crate::keeper::common::Bed;

#[test]
#[ignore = "needs etcd; long"]
fn etcdctl_reports_the_health_of_the_nodes_own_member_and_the_api_server_does_not_depend_on_it() {
    let bed = Bed::new();
    let mut members = cluster(&bed, 3, &[]);
    let mut relay = Relay::started(&bed, "n0", &members[1].url);
    let url = relay.take_over(&members[0]);
    relay.until("it reaches all members", |relay| relay.status().members.len() == 3);
    bed.etcdctl(&url, &["endpoint", "health"]);
    for signal in [Signal::STOP, Signal::KILL] {
        members[0].signal(signal);
        // The API server's own health check, with the default prefix and with none.
        for key in ["/registry/health", "/health"] {
            bed.etcdctl(&url, &["get", key]);
        }
        bed.etcdctl(&url, &["endpoint", "status"]);
        assert!(bed.try_etcdctl(&url, &["endpoint", "health"]).is_err(), "{signal:?}");
    }
    members[0].stop(Signal::KILL);
    members[0].start();
    bed.etcdctl(&url, &["endpoint", "health"]);
}

#[test]
#[ignore = "needs etcd"]
fn a_snapshot_is_saved_from_localhost() {
    let bed = Bed::new();
    let members = cluster(&bed, 1, &[]);
    let mut relay = Relay::started(&bed, "n0", &members[0].url);
    let url = relay.take_over(&members[0]);
    let mut save = Command::new(crate::operator_path());
    save.args(["snapshot", "save", "--cacert=ca.crt", "--cert=client.crt", "--key=client.key"]);
    save.arg("--endpoint").arg(url.replace("https://127.0.0.1", "localhost")).arg(bed.tmp.path());
    let saved = save.current_dir(relay.paths.pki()).output().unwrap();
    assert!(saved.status.success(), "{saved:?}");
}
