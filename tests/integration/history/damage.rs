//! A damaged snapshot does not keep `snapshot get` from the times that intact files lead to.

use etcd_operator_backup::Request;

use super::commands::{snapshot, text};
use super::harness::{History, Writes, assert_serves, runtime};
use super::past::take_snapshot;
use crate::backup::common::request;
use crate::doctor::harness::Cluster;
use crate::keeper::common::{etcd_bin, wait_for};

#[test]
#[ignore = "needs etcd"]
fn the_first_time_after_a_snapshot_is_restored_although_the_earlier_snapshot_is_damaged() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    let history = History::new();
    let mut writes = Writes::new();
    let recording = history.record(&cluster);
    history.reaches(1, &recording);
    // A new segment begins when this wait ends, and stays open while the snapshot is taken.
    history.reaches(writes.make(member, 10).revision, &recording);
    let expected = writes.make(member, 10);
    take_snapshot(&history, member, &Request { cluster_id: None, ..request("later") });
    let is_one_window = || (history.catalog().windows().len() == 1).then_some(());
    wait_for("the segment that leads to the snapshot", || recording.log(), is_one_window);
    drop(recording);

    let mut catalog = history.catalog();
    for earlier in catalog.backups.iter().rev().skip(1) {
        history.damage_snapshot(&earlier.name);
    }
    runtime().block_on(catalog.drop_damaged(&history.store())).unwrap();
    let start = catalog.windows()[0].from.to_jiff().unwrap().to_string();

    let out = member.root.join("out.db");
    snapshot(&["get", text(history.path()), text(&out), "--to", &start], 0, "");
    assert_serves(&out, &expected, &etcd_bin("etcd"));
}
