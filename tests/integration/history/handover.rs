//! A node verifies another node's copy before it gives up its own.

use std::fs;
use std::io;

use etcd_operator_backup::NoLimit;
use etcd_operator_backup::handover::{Owner, Received, receive, send};

use super::harness::{History, Writes, runtime};
use crate::backup::common::request;
use crate::doctor::harness::Cluster;

#[test]
#[ignore = "needs etcd"]
fn a_damaged_copy_does_not_replace_the_own_one() {
    let cluster = Cluster::start(1, &[]);
    let mut writes = Writes::new();
    let [source, own] = [History::new(), History::new()].map(|history| {
        let recording = history.record(&cluster);
        history.reaches(writes.make(&cluster.members[0], 1).revision, &recording);
        history.reaches(writes.make(&cluster.members[0], 5).revision, &recording);
        history
    });
    let contents = |history: &History| {
        let catalog = history.catalog();
        let snapshots = catalog.backups.iter().map(|backup| backup.name.data());
        Vec::from_iter(snapshots.chain(catalog.segments.keys().map(|segment| segment.name())))
    };
    let before = contents(&own);

    for name in contents(&source) {
        let file = source.path().join(&name);
        let intact = fs::read(&file).unwrap();
        fs::write(&file, Vec::from_iter(intact.iter().rev().copied())).unwrap();
        let error = transfer(&source, &own).err().unwrap().to_string();
        assert!(error.contains(&name) && error.contains("keeps its own"), "{error}");
        assert_eq!(contents(&own), before);
        fs::write(&file, intact).unwrap();
    }

    let received = transfer(&source, &own).unwrap();
    assert_eq!(contents(&own), before, "no reader takes the received files for the own copy");
    runtime().block_on(received.install()).unwrap();
    assert_eq!(contents(&own), contents(&source));
}

fn transfer(from: &History, to: &History) -> io::Result<Received> {
    let recorded = request("continuous");
    let owner = |history: &History| Owner {
        dir: history.path().into(),
        backup: recorded.backup.clone(),
        cluster_uid: recorded.cluster_uid.clone(),
    };
    runtime().block_on(async {
        let mut stream = Vec::new();
        send(&owner(from), &mut stream).await?;
        receive(owner(to), &mut &stream[..], &NoLimit).await
    })
}
