//! In a damaged backup, `snapshot get` restores the times that intact files lead to, and no others.

use etcd_operator_backup::Request;
use etcd_operator_backup::history::{Moment, reached};
use etcd_operator_past::Question;

use super::commands::{snapshot, text};
use super::harness::{History, State, Writes, assert_serves, runtime};
use super::past::{ask, take_snapshot};
use crate::backup::common::request;
use crate::doctor::harness::Cluster;
use crate::keeper::common::{etcd_bin, wait_for};

#[test]
#[ignore = "needs etcd; long"]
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

#[test]
#[ignore = "needs etcd"]
fn a_snapshot_is_not_returned_for_a_time_whose_segments_are_damaged() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    let history = History::new();
    let mut writes = Writes::new();
    let recording = history.record(&cluster);
    history.reaches(1, &recording);
    history.reaches(writes.make(member, 10).revision, &recording);
    take_snapshot(&history, member, &Request { cluster_id: None, ..request("later") });
    let snapshot_time = reached(history.catalog().backups.last().unwrap());
    while history.catalog().windows()[0].until <= snapshot_time {
        history.reaches(writes.make(member, 10).revision, &recording);
    }
    drop(recording);

    for segment in history.catalog().segments.keys() {
        std::fs::write(history.path().join(segment.name()), "damaged").unwrap();
    }
    let out = member.root.join("out.db");
    let time = snapshot_time.to_jiff().unwrap().to_string();
    snapshot(&["get", text(history.path()), text(&out), "--to", &time], 1, "history/");
    assert!(!out.exists());
}

#[test]
#[ignore = "needs etcd; long"]
fn the_past_and_a_restore_from_a_bucket_go_around_a_damaged_file() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    let history = History::new();
    let mut writes = Writes::new();
    let recording = history.record(&cluster);
    history.reaches(1, &recording);
    let earlier = writes.make(member, 10);
    history.reaches(earlier.revision, &recording);
    history.reaches(writes.make(member, 10).revision, &recording);
    take_snapshot(&history, member, &Request { cluster_id: None, ..request("later") });
    history.reaches(writes.make(member, 10).revision, &recording);
    drop(recording);
    let store = history.store();
    let base_of = |moment| {
        runtime()
            .block_on(history.catalog().intact_chain(&store, moment))
            .map(|chain| chain.snapshot)
    };
    let [first, later] = &history.catalog().backups[..] else {
        panic!("there are not two snapshots")
    };

    let file = history.path().join(later.name.data());
    let intact = std::fs::read(&file).unwrap();
    history.damage_snapshot(&later.name);
    assert_eq!(base_of(Moment::Latest).unwrap(), *first);
    std::fs::write(file, intact).unwrap();

    for segment in
        history.catalog().segments.keys().filter(|segment| segment.last <= earlier.revision)
    {
        std::fs::write(history.path().join(segment.name()), "damaged").unwrap();
    }
    let moment = Moment::Revision(earlier.revision);
    assert_eq!(base_of(moment).unwrap(), *later);
    let (_, mut past) = ask(&history, &Question::At(moment)).unwrap();
    past.start_all();
    assert!(State::of(&past.members[0], earlier.revision).records == earlier.records);

    history.damage_snapshot(&later.name);
    assert!(base_of(moment).is_err() && ask(&history, &Question::At(moment)).is_err());
}
