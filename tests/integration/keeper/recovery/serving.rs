//! A restore builds its data while the old etcd serves, and stops that etcd only for the switch.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use etcd_operator_etcd::db::{DbError, append_revisions};
use etcd_operator_etcd::restore::REVISION_BUMP;
use etcd_operator_node::contract::{Recovery, RecoveryStep, Source};
use rustix::fs::{CWD, Mode, mkfifoat};

use super::{recovery, request, revision, value, wait_step};
use crate::keeper::common::{Bed, Node, wait_for};

/// What the keeper logs at the start of each build.
const BUILD_STARTS: &str = "building the data of the new cluster";

/// A restore whose build hangs, because it opens a pipe without a writer in the snapshot's place.
struct HeldBuild {
    /// A second name of the pipe.
    pipe: PathBuf,
    snapshot: PathBuf,
}

impl HeldBuild {
    fn start(bed: &Bed, node: &Node, id: &str, lineage: u64) -> Self {
        let pipe = bed.tmp.path().join(format!("{id}.pipe"));
        let snapshot = node.paths.snapshot_to_recover(id);
        mkfifoat(CWD, &pipe, Mode::RWXU).unwrap();
        fs::create_dir_all(node.paths.recovery()).unwrap();
        fs::hard_link(&pipe, &snapshot).unwrap();
        request(node, &Recovery { lineage, while_serving: true, ..recovery(id, Source::Snapshot) });
        wait_step(node, id, RecoveryStep::Building);
        Self { pipe, snapshot }
    }

    /// Lets the build go on with a copy of `saved`. The build's first read, which is for the
    /// snapshot's revision, still gets the pipe and fails. The result keeps that pipe open.
    fn release(self, saved: &Path) -> File {
        let copy = self.pipe.with_extension("db");
        fs::copy(saved, &copy).unwrap();
        fs::create_dir_all(self.snapshot.parent().unwrap()).unwrap();
        fs::rename(&copy, &self.snapshot).unwrap();
        File::options().read(true).write(true).open(&self.pipe).unwrap()
    }
}

/// A ready member, and a snapshot from before its key got its present value.
fn member_with_snapshot(bed: &Bed) -> (Node, PathBuf) {
    let node = bed.bootstrapped("a");
    node.wait_ready();
    bed.etcdctl(&node.client(), &["put", "key", "in the snapshot"]);
    let saved = bed.tmp.path().join("saved.db");
    bed.etcdctl(&node.client(), &["snapshot", "save", saved.to_str().unwrap()]);
    bed.etcdctl(&node.client(), &["put", "key", "after it"]);
    (node, saved)
}

fn assert_still_serves(bed: &Bed, node: &Node, pid: u32) {
    assert_eq!(node.state().etcd_pid, Some(pid), "etcd was stopped\n{}", node.log());
    bed.put_all(&node.client(), (0..20).map(|number| format!("written/{number}")), "value");
    assert_eq!(value(node, "key").as_deref(), Some("after it"));
    node.wait_ready();
    assert_eq!(node.state().etcd_pid, Some(pid), "etcd was stopped\n{}", node.log());
}

fn wait_until_nothing_is_left(node: &Node) {
    let is_gone = || (!node.paths.recovery().exists()).then_some(());
    wait_for("the removal of the work directory", || node.log(), is_gone);
}

fn wait_for_failure(node: &Node, id: &str) -> String {
    wait_step(node, id, RecoveryStep::Failed).recovery.unwrap().message
}

#[test]
#[ignore = "needs etcd"]
fn etcd_serves_until_the_restored_data_is_built() {
    let bed = Bed::new();
    let (node, saved) = member_with_snapshot(&bed);
    let pid = node.etcd_pid();
    let build = HeldBuild::start(&bed, &node, "held", 2);
    assert_still_serves(&bed, &node, pid);
    let last = revision(&bed, &node);

    let _pipe = build.release(&saved);
    wait_step(&node, "held", RecoveryStep::Done);
    node.wait_ready();
    assert_eq!(value(&node, "key").as_deref(), Some("in the snapshot"));
    assert!(revision(&bed, &node) > last);
    assert_eq!(node.log().matches(BUILD_STARTS).count(), 1, "{}", node.log());
    wait_until_nothing_is_left(&node);
}

#[test]
#[ignore = "needs etcd"]
fn a_failed_build_leaves_etcd_running() {
    let bed = Bed::new();
    let (node, saved) = member_with_snapshot(&bed);
    let pid = node.etcd_pid();
    let mut damaged = fs::read(&saved).unwrap();
    *damaged.last_mut().unwrap() ^= 1;
    fs::create_dir_all(node.paths.recovery()).unwrap();
    fs::write(node.paths.snapshot_to_recover("damaged"), damaged).unwrap();
    request(&node, &Recovery { while_serving: true, ..recovery("damaged", Source::Snapshot) });
    assert!(wait_for_failure(&node, "damaged").contains("SHA-256"));
    wait_until_nothing_is_left(&node);
    assert_still_serves(&bed, &node, pid);
}

#[test]
#[ignore = "needs etcd"]
fn a_withdrawn_request_or_a_new_member_ends_the_build_and_leaves_etcd_running() {
    let bed = Bed::new();
    let (node, saved) = member_with_snapshot(&bed);
    let pid = node.etcd_pid();

    let build = HeldBuild::start(&bed, &node, "withdrawn", 2);
    fs::remove_file(node.paths.recovery_request()).unwrap();
    assert_eq!(
        wait_for_failure(&node, "withdrawn"),
        "the request was withdrawn before the data was replaced; if you still want to replace the \
         data, start the restore or the recovery again"
    );
    wait_until_nothing_is_left(&node);
    // The thread outlasts its recovery, and now builds a whole data directory.
    let _first_pipe = build.release(&saved);
    wait_until_nothing_is_left(&node);
    assert_still_serves(&bed, &node, pid);

    let _build = HeldBuild::start(&bed, &node, "joined", 2);
    bed.add_learner(&node.client(), "https://127.0.0.1:1");
    assert_eq!(wait_for_failure(&node, "joined"), "2 members are listed");
    wait_until_nothing_is_left(&node);
    assert_still_serves(&bed, &node, pid);
}

#[test]
#[ignore = "needs etcd"]
fn the_revision_never_goes_back_even_if_the_build_has_misjudged_it() {
    let bed = Bed::new();
    let (node, saved) = member_with_snapshot(&bed);
    // Data from another cluster takes the revision beyond the bump of the next lineage.
    let foreign = node.paths.snapshot_to_recover("foreign");
    fs::create_dir_all(node.paths.recovery()).unwrap();
    fs::copy(&saved, &foreign).unwrap();
    let name = [&(10 * REVISION_BUMP).to_be_bytes()[..], b"_", &[0; 8]].concat();
    append_revisions::<DbError>(&foreign, &BTreeMap::from([(name, Vec::new())])).unwrap();
    request(&node, &Recovery { while_serving: true, ..recovery("foreign", Source::Snapshot) });
    wait_step(&node, "foreign", RecoveryStep::Done);
    node.wait_ready();
    wait_until_nothing_is_left(&node);
    bed.etcdctl(&node.client(), &["put", "key", "after it"]);

    let pid = node.etcd_pid();
    let build = HeldBuild::start(&bed, &node, "back", 3);
    assert_still_serves(&bed, &node, pid);
    let last = revision(&bed, &node);
    assert!(last > 10 * REVISION_BUMP, "{last}");
    let _pipe = build.release(&saved);
    wait_step(&node, "back", RecoveryStep::Done);
    node.wait_ready();
    assert_eq!(value(&node, "key").as_deref(), Some("in the snapshot"));
    assert!(revision(&bed, &node) > last);
}
