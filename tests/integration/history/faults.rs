//! Interruptions leave either no trace or a named gap, and never a wrong snapshot.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use etcd_operator_backup::Bucket;
use etcd_operator_backup::history::Moment;
use etcd_operator_types::Timestamp;
use rustix::thread::{CapabilitySet, CapabilitySets, capabilities, set_capabilities};

use super::ambiguous::assert_gets;
use super::harness::{DAY, Disk, History, SHORT_WINDOW, State, Writes, now, put_megabytes};
use crate::doctor::harness::{Cluster, operator, text};
use crate::keeper::common::{etcd_bin, wait_for};

fn restores(history: &History, state: &State) {
    history.restore(Moment::Revision(state.revision), state, &etcd_bin("etcd"));
}

#[track_caller]
fn refuses(history: &History, moment: Moment, phrase: &str) {
    let error = history.extract(moment).unwrap_err().to_string();
    assert!(error.contains(phrase), "{error}");
}

/// `set_away` stops and starts the bucket's server.
pub fn outlast_an_outage(bucket: Bucket, mut set_away: impl FnMut(bool)) {
    let (cluster, mut history, mut writes) =
        (Cluster::start(1, &[]), History::new(), Writes::new());
    history.bucket = Some(bucket);
    let recording = history.record(&cluster);
    recording.says("took the snapshot");
    set_away(true);
    let during = writes.make(&cluster.members[0], 100);
    recording.says("cannot write");
    set_away(false);
    let after = writes.make(&cluster.members[0], 100);
    history.reaches(after.revision, &recording);
    [during, after].iter().for_each(|state| restores(&history, state));
}

#[test]
#[ignore = "needs etcd; long"]
fn no_revision_is_lost_to_a_restart_a_second_recorder_a_dead_member_or_a_full_disk() {
    let (mut cluster, history, mut writes) =
        (Cluster::start(3, &[]), History::new(), Writes::new());
    let first = history.record(&cluster);
    first.says("took the snapshot");
    let mut states = vec![writes.make(&cluster.members[0], 100)];
    drop(first);
    states.push(writes.make(&cluster.members[0], 100));

    let disk = Arc::new(Disk::default());
    let (one, other) =
        (history.record_with(&cluster, DAY, now, disk.clone()), history.record(&cluster));
    states.push(writes.make(&cluster.members[0], 100));
    history.reaches(states[2].revision, &other);
    drop(other);

    one.says("watching");
    let watched = cluster.members.iter().position(|it| one.log().contains(&it.url)).unwrap();
    assert_ne!(cluster.members[watched].name, cluster.leader().name);
    cluster.members[watched].stop();
    let alive = &cluster.members[(watched + 1) % 3];
    states.push(writes.make(alive, 100));
    history.reaches(states[3].revision, &one);

    disk.0.store(true, Relaxed);
    states.push(writes.make(alive, 100));
    one.says("may use 0 MiB");
    disk.0.store(false, Relaxed);
    history.reaches(states[4].revision, &one);
    assert_eq!(history.catalog().backups.len(), 1, "{}", one.log());
    states.iter().for_each(|state| restores(&history, state));
}

#[test]
#[ignore = "needs etcd; long"]
fn a_gap_and_a_torn_a_missing_or_a_foreign_segment_are_named() {
    let (cluster, history, mut writes) = (Cluster::start(1, &[]), History::new(), Writes::new());
    let member = &cluster.members[0];
    writes.make(member, 10);
    let recording = history.record(&cluster);
    recording.says("took the snapshot");
    let before = writes.make(member, 50);
    history.reaches(before.revision, &recording);
    drop(recording);
    let (lost, compacted) = (writes.make(member, 50), writes.make(member, 50));
    member.etcdctl(&["compact", "--physical", &compacted.revision.to_string()]);

    let recording = history.record(&cluster);
    recording.says("are not recorded");
    recording.says("took the snapshot");
    let [middle, after] = [(); 2].map(|()| {
        let state = writes.make(member, 50);
        history.reaches(state.revision, &recording);
        state
    });
    drop(recording);
    [&before, &after].iter().for_each(|state| restores(&history, state));
    let nearest = format!("to {}), and ", before.revision);
    refuses(&history, Moment::Revision(lost.revision), &nearest);
    refuses(&history, Moment::Revision(2), "before the first window");
    refuses(&history, Moment::Time(now() + DAY), "after the last window");

    let segments = history.catalog().segments;
    let has = |revision| {
        segments.keys().find(|it| it.after < revision && revision <= it.last).unwrap().name()
    };
    let (name, moment) = (has(middle.revision), Moment::Revision(after.revision));
    let (file, other) = (history.path().join(&name), history.path().join(has(before.revision)));
    let bytes = fs::read(&file).unwrap();
    fs::write(&file, &bytes[..bytes.len() - 9]).unwrap();
    refuses(&history, moment, &format!("{name} is truncated"));
    fs::copy(other, &file).unwrap();
    refuses(&history, moment, &format!("{name} was written as"));
    fs::remove_file(&file).unwrap();
    refuses(&history, moment, "after the last window");
    let verified = operator().args(["snapshot", "verify"]).arg(history.path()).output().unwrap();
    assert!(text(&verified).contains("cannot be restored"), "{}", text(&verified));
    assert_eq!(verified.status.code(), Some(1));
}

/// etcd reads the whole backlog of a watch again and again, and stalls its writes meanwhile.
#[test]
#[ignore = "needs etcd; long; heavy"]
fn a_burst_is_caught_up_with_and_a_large_backlog_is_skipped_for_a_new_snapshot() {
    let (cluster, history) = (Cluster::start(1, &[]), History::new());
    let member = &cluster.members[0];
    let write_megabytes = |count| {
        put_megabytes(member, count);
        Writes::new().make(member, 200)
    };
    let recording = history.record(&cluster);
    recording.says("took the snapshot");
    history.reaches(write_megabytes(0).revision, &recording);
    drop(recording);

    let after_burst = write_megabytes(40);
    let recording = history.record(&cluster);
    history.reaches(after_burst.revision, &recording);
    assert!(!recording.log().contains("are not recorded"), "{}", recording.log());
    drop(recording);

    let after_import = write_megabytes(250);
    let recording = history.record(&cluster);
    history.reaches(after_import.revision, &recording);
    assert!(recording.log().contains("are not recorded"), "{}", recording.log());
    let latest = write_megabytes(0);
    history.reaches(latest.revision, &recording);
    drop(recording);
    refuses(&history, Moment::Revision(after_burst.revision + 200), "in a gap");
    [&after_burst, &latest].iter().for_each(|state| restores(&history, state));
}

#[test]
#[ignore = "needs etcd"]
fn a_cluster_that_was_created_again_under_the_same_id_is_not_mixed_in() {
    let (mut cluster, history, mut writes) =
        (Cluster::start(1, &[]), History::new(), Writes::new());
    let recording = history.record(&cluster);
    recording.says("took the snapshot");
    let old = writes.make(&cluster.members[0], 50);
    history.reaches(old.revision, &recording);
    drop(recording);

    cluster.members[0].stop();
    fs::remove_dir_all(cluster.members[0].root.join("data")).unwrap();
    cluster.start_all();
    let new = writes.make(&cluster.members[0], 10);
    let recording = history.record(&cluster);
    recording.says("recording a new history");
    recording.says("took the snapshot");
    refuses(&history, Moment::Latest, "the latest state is ambiguous");
    let candidates = history.catalog().ambiguity().unwrap().candidates();
    for (name, state) in candidates.iter().zip([&old, &new]) {
        assert_gets(super::commands::text(history.path()), &["--history", name], state);
    }
    restores(&history, &old);
}

#[test]
#[ignore = "needs etcd; soak"]
fn old_segments_are_merged_and_the_window_moves_on() {
    static HOURS: AtomicU64 = AtomicU64::new(0);
    fn clock() -> Timestamp {
        now() + Duration::from_secs(3600 * HOURS.load(Relaxed))
    }
    let (cluster, history, mut writes) = (Cluster::start(1, &[]), History::new(), Writes::new());
    let mut record_at = |hours| {
        HOURS.store(hours, Relaxed);
        let recording = history.record_with(&cluster, DAY, clock, Arc::default());
        recording.says("took the snapshot");
        let [state, _] = [(); 2].map(|()| {
            let state = writes.make(&cluster.members[0], 50);
            history.reaches(state.revision, &recording);
            state
        });
        state
    };
    let first = record_at(0);
    // The first is empty, and is not merged across the snapshot.
    let recorded = Vec::from_iter(history.catalog().segments.into_keys().skip(1));
    let second = record_at(10);
    let left = || recorded.iter().filter(|it| history.path().join(it.name()).exists()).count();
    // The turn of an hour may fall between them, and leave one by itself.
    wait_for("the merge", String::new, || (left() <= 1).then_some(()));
    restores(&history, &first);

    // A clock that is set forward by more than the window prunes nothing.
    let third = record_at(36);
    assert_eq!(history.catalog().backups.len(), 3);
    [&first, &second, &third].into_iter().for_each(|state| restores(&history, state));

    let recording = history.record_with(&cluster, SHORT_WINDOW, clock, Arc::default());
    let has_moved =
        || history.catalog().windows().first().is_some_and(|it| it.first > third.revision);
    recording.says("took the snapshot");
    recording.prunes_until(has_moved);
    drop(recording);
    refuses(&history, Moment::Revision(first.revision), "before the first window");
    restores(&history, &State::of(&cluster.members[0], 0));
}

#[test]
#[ignore = "needs etcd; long"]
fn nothing_is_pruned_while_a_manifest_cannot_be_read() {
    static HOURS: AtomicU64 = AtomicU64::new(0);
    fn clock() -> Timestamp {
        now() + Duration::from_secs(3600 * HOURS.load(Relaxed))
    }
    let (cluster, history) = (Cluster::start(1, &[]), History::new());
    let record = || history.record_with(&cluster, DAY, clock, Arc::default());
    let recording = record();
    recording.says("took the snapshot");
    let state = Writes::new().make(&cluster.members[0], 50);
    history.reaches(state.revision, &recording);
    drop(recording);
    Writes::new().make(&cluster.members[0], 1);
    HOURS.store(10, Relaxed);
    record().says("took the snapshot");

    // Root can read any file. The recorder's thread inherits the capabilities of this one.
    let all = capabilities(None).unwrap();
    set_capabilities(None, CapabilitySets { effective: CapabilitySet::empty(), ..all }).unwrap();
    let manifest = history.path().join(history.catalog().backups[0].name.manifest());
    let set_mode = |mode| fs::set_permissions(&manifest, Permissions::from_mode(mode)).unwrap();
    set_mode(0);
    let recording = record();
    let has_it = || history.catalog().segments.keys().any(|it| it.after < state.revision);
    let has_run = || recording.log().contains("nothing is pruned") || !has_it();
    wait_for("a round", || recording.log(), || has_run().then_some(()));
    drop(recording);
    set_mode(0o600);
    restores(&history, &state);
}
