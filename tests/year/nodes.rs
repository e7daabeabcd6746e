//! A copy on a node, under seeded restarts, restores, moves, clock steps and a neighbour.
//!
//! Calm hours alternate with one random [`Disturbance`] each. While it is calm, the recorder must
//! keep up and stay within its limits. Afterwards, random moments from its report are restored and
//! compared with the true history. There are two nodes: one records, and the other keeps its
//! *former* copy until that expires.

use std::ops::Range;

use etcd_operator_api::backup::{FormerRecording, Recording};
use etcd_operator_backup::history::{Cap, former_copy};
use etcd_operator_plan::backup::continuous::{Copy, has_expired};
use etcd_operator_types::Timestamp;

use crate::checks::{assert_current, assert_listed_moments, reaches_back_to, resident_mib};
use crate::clock::{self, DAY, HOUR, MINUTE, Ms, SECOND};
use crate::etcd::{DATABASE_BYTES, Etcd, Load};
use crate::owner::{NAME, Owner, UID, WINDOW};
use crate::store::{Memory, SharedDisk};
use crate::{Random, simulate};

/// 20 GB and 500 GB at the simulation's scale.
pub const SMALL: u64 = 20_000_000;
pub const LARGE: u64 = 500_000_000;
/// A recorder that has room again takes a snapshot within this time, also after a failed one.
const RECOVERY: Ms = 4 * MINUTE;

/// The errors that the wall clock may get. 0 corrects it.
const CLOCK_ERRORS: [Ms; 8] = [0, 0, MINUTE, -MINUTE, 8 * HOUR, -8 * HOUR, 400 * DAY, -DAY];

#[derive(Clone, Copy, Debug)]
enum Disturbance {
    Restart,
    Restore,
    MoveToOtherNode,
    /// A neighbour fills the disk for this long.
    FullDisk(Ms),
    /// The node starts with another error of its hardware clock.
    RestartWithClockStep,
    ClockStep,
}

const DISTURBANCES: [Disturbance; 7] = [
    Disturbance::Restart,
    Disturbance::Restore,
    Disturbance::MoveToOtherNode,
    Disturbance::FullDisk(5 * MINUTE),
    Disturbance::FullDisk(2 * HOUR),
    Disturbance::RestartWithClockStep,
    Disturbance::ClockStep,
];

/// A store on a disk of `total` bytes, of which other programs use `percent`.
pub fn disk(total: u64, percent: u64) -> Memory {
    let memory = Memory::default();
    memory.content().disk = Some(SharedDisk { total, used_by_others: total / 100 * percent });
    memory
}

struct Nodes {
    etcd: Etcd,
    /// The disk of the node that records.
    disk: Memory,
    /// The disk of the other node.
    former_disk: Memory,
    /// The size of each disk.
    total: u64,
    /// `None` while the recorder is stopped.
    owner: Option<Owner>,
    random: Random,
    /// The time of the last move, restore or shortage of space. The copy need not reach back further.
    since: Ms,
    /// The last revision of the other node's copy.
    former_revision: Option<i64>,
    /// The number of days that have begun.
    days: i64,
    /// The times of this day in which a neighbour has filled the disk.
    shortages: Vec<Range<Ms>>,
}

impl Nodes {
    fn start(&mut self) {
        self.owner = Some(Owner::start(&self.etcd, &self.disk, Cap::Tenth, &[]));
    }

    fn report(&self) -> Recording {
        self.owner.as_ref().unwrap().report()
    }

    /// Lets undisturbed time pass, and checks the copies during and after it.
    async fn calm(&mut self, time: Ms) {
        let end = clock::elapsed() + time;
        while clock::elapsed() < end {
            clock::sleep(SECOND + self.random.below(MINUTE)).await;
            self.assert_keeps_up_within_limits();
        }
        let report = self.settled_report().await;
        self.assert_restorable(&report).await;
        self.follow_former(&report).await;
    }

    /// The recorder has room, so it must keep up. The copy takes at most a tenth of the disk, and half
    /// of the space below the kubelet's eviction threshold.
    fn assert_keeps_up_within_limits(&self) {
        let content = self.disk.content();
        let least = self.etcd.revision_at(clock::elapsed() - 10 * SECOND);
        assert!(content.newest >= least, "{} is not {least}: {:?}", content.newest, self.report());
        let spare =
            self.total * 85 / 100 - content.disk.unwrap().used_by_others - 2 * DATABASE_BYTES;
        assert!(content.peak <= (self.total / 10).min(spare / 2), "{} bytes", content.peak);
        assert!(content.objects.len() < 500, "{} objects", content.objects.len());
    }

    /// Waits for any snapshot that is due, so that the report is not in the middle of a change.
    async fn settled_report(&self) -> Recording {
        while self.report().needs_snapshot {
            clock::sleep(SECOND).await;
        }
        clock::sleep(7 * SECOND).await;
        self.report()
    }

    /// The report covers the whole window up to now, and the copy has the moments that it lists.
    async fn assert_restorable(&mut self, report: &Recording) {
        let store = self.disk.store();
        assert!(report.is_current(clock::wall()), "{report:?}");
        assert_current(&self.disk, &store, &self.etcd, 10 * SECOND).await;
        assert_listed_moments(&self.disk, &store, &self.etcd, report, &mut self.random).await;
        let start = (clock::elapsed() - DAY).max(self.since + RECOVERY);
        assert!(report.shortened || reaches_back_to(report, &self.etcd, start), "{report:?}");
    }

    /// Removes the former copy once it has expired, as the controller and the other node's agent do.
    /// Until then it must stay restorable.
    async fn follow_former(&mut self, report: &Recording) {
        let time = |text: &str| Timestamp::parse(text).unwrap();
        let windows = report
            .windows
            .iter()
            .map(|window| (window.first_revision, time(&window.until).since(time(&window.from))));
        let copies = [Copy { windows: windows.collect(), is_full: report.is_full() }];
        let expired_revision = self
            .former_revision
            .filter(|revision| has_expired(*revision, &copies, WINDOW))
            .unwrap_or(0);
        let request =
            FormerRecording { name: NAME.into(), cluster_uid: UID.into(), expired_revision };
        let store = self.former_disk.store();
        let former = former_copy(&store, &request, Recording::default()).await.unwrap();
        self.former_revision =
            former.as_ref().map(|copy| copy.windows.last().unwrap().last_revision);
        match former {
            Some(former) => {
                assert!(
                    clock::elapsed() < self.since + 3 * DAY
                        || report.limit_bytes < report.cap_bytes,
                    "{former:?} has not expired: {report:?}"
                );
                assert_listed_moments(
                    &self.former_disk,
                    &store,
                    &self.etcd,
                    &former,
                    &mut self.random,
                )
                .await;
            }
            None => assert_eq!(self.former_disk.content().bytes, 0),
        }
    }

    async fn stop_for(&mut self, time: Ms) {
        self.owner = None;
        clock::sleep(time).await;
    }

    fn set_used_by_others(&self, used_by_others: u64) {
        self.disk.content().disk = Some(SharedDisk { total: self.total, used_by_others });
    }

    /// Lets a neighbour fill the disk beyond the eviction threshold. The copy must not grow
    /// meanwhile. It keeps its history through a brief shortage, and shrinks in a long one.
    async fn fill_disk(&mut self, time: Ms) {
        let usual = self.disk.content().disk.unwrap().used_by_others;
        // The copy may keep the largest size that it had in the minutes before the shortage.
        self.disk.content().take_peak();
        clock::sleep(12 * MINUTE).await;
        let most = self.disk.content().take_peak();

        let filled_at = clock::elapsed();
        let snapshots = self.report().snapshots;
        let percent = *self.random.pick(&[86, 92, 99]);
        let others = self.total / 100 * percent - self.disk.content().bytes;
        self.set_used_by_others(others);
        clock::sleep(time).await;
        self.set_used_by_others(usual);
        self.shortages.push(filled_at..clock::elapsed());

        let peak = self.disk.content().take_peak();
        assert!(peak <= most, "it grew from {most} to {peak} bytes");
        assert!(self.report().snapshots > 0, "the last snapshot is gone");
        if time < 10 * MINUTE {
            // A burst of writes may displace the oldest history, but not the newest.
            let report = self.report();
            assert!(
                self.covers(&report, filled_at) && report.snapshots >= snapshots - 2,
                "{snapshots} snapshots before {report:?}"
            );
        } else {
            // Shrinking may have taken the disk below the threshold, which leaves the copy some room.
            let spare = (self.total * 85 / 100).saturating_sub(others + 2 * DATABASE_BYTES);
            let after = self.disk.content().budgeted_bytes();
            assert!(after <= (self.total / 100).max(spare / 2), "{after} bytes");
        }
        // After a restart the report no longer says that the window was shortened.
        self.since = clock::elapsed();
    }

    /// Whether a window has this time, apart from the last seconds, which were not stored yet.
    fn covers(&self, report: &Recording, time: Ms) -> bool {
        let current = self.etcd.revision_at(time);
        let stored = self.etcd.revision_at(time - 6 * SECOND);
        report
            .windows
            .iter()
            .any(|window| window.first_revision <= current && window.last_revision >= stored)
    }

    fn step_clock(&mut self) {
        clock::set_error(*self.random.pick(&CLOCK_ERRORS));
    }

    /// Causes a random disturbance, and gives the recorder the time to recover.
    async fn disturb(&mut self) {
        let disturbance = *self.random.pick(&DISTURBANCES);
        let pause = *self.random.pick(&[SECOND, 30 * SECOND, HOUR]);
        println!("{} s: {disturbance:?}", clock::elapsed() / SECOND);
        if self.report().shortened {
            self.since = clock::elapsed();
        }
        match disturbance {
            Disturbance::Restart => self.stop_for(pause).await,
            Disturbance::Restore => {
                self.stop_for(MINUTE).await;
                self.etcd.restore();
                self.since = clock::elapsed();
            }
            Disturbance::MoveToOtherNode => {
                self.stop_for(pause).await;
                std::mem::swap(&mut self.disk, &mut self.former_disk);
                self.since = clock::elapsed();
                self.former_revision = None;
            }
            Disturbance::FullDisk(time) => self.fill_disk(time).await,
            Disturbance::RestartWithClockStep => {
                self.stop_for(pause).await;
                self.step_clock();
            }
            Disturbance::ClockStep => self.step_clock(),
        }
        if self.owner.is_none() {
            self.start();
        }
        clock::sleep(RECOVERY).await;
    }

    fn snapshots_taken(&self) -> u64 {
        self.disk.content().counts.snapshots + self.former_disk.content().counts.snapshots
    }

    /// Runs until this day ends, and returns the number of snapshots that it took.
    async fn day(&mut self) -> u64 {
        let before = self.snapshots_taken();
        self.days += 1;
        self.shortages.clear();
        while clock::elapsed() < self.days * DAY {
            // Some days are quiet, so that the window fills.
            let is_quiet = self.days % 5 > 2;
            let time = HOUR + self.random.below(3 * HOUR);
            self.calm(time).await;
            if !is_quiet {
                self.disturb().await;
            }
        }
        self.snapshots_taken() - before
    }
}

/// More snapshots than this would show a loop, such as after a step of the clock.
fn most_snapshots_per_day(load: Load, total: u64, shortages: &[Range<Ms>]) -> u64 {
    let all_bytes = changed_bytes(load.writes_by(DAY + 7 * HOUR), DAY);
    let bytes_in = |shortage: &Range<Ms>| {
        let writes = load.writes_by(shortage.end) - load.writes_by(shortage.start);
        changed_bytes(writes, shortage.end - shortage.start)
    };
    // A tight limit needs a snapshot after changes of a quarter of the database's size. On a large
    // disk the limit is tight only during a shortage.
    let tight_bytes = if total == SMALL { all_bytes } else { shortages.iter().map(bytes_in).sum() };
    20 + tight_bytes / (DATABASE_BYTES / 4) + (all_bytes - tight_bytes) / 5_000_000
}

/// The most bytes that the segments of these writes take, if they are made within `time`.
fn changed_bytes(writes: i64, time: Ms) -> u64 {
    let segments = (time / (5 * SECOND)) as u64;
    writes as u64 * 600 + segments * 200
}

fn run(load: Load, total: u64, days: i64) {
    simulate(async |random| {
        let mut nodes = Nodes {
            etcd: Etcd::new(load),
            disk: disk(total, 50),
            former_disk: disk(total, 75),
            total,
            owner: None,
            random,
            since: 0,
            former_revision: None,
            days: 0,
            shortages: Vec::new(),
        };
        nodes.start();
        clock::sleep(RECOVERY).await;
        let mut memory = None;
        for day in 1..=days {
            let snapshots = nodes.day().await;
            let most = most_snapshots_per_day(load, total, &nodes.shortages);
            assert!(snapshots <= most, "{snapshots} snapshots on day {day}");
            // Only a long run has its process to itself.
            if day % 30 == 0 {
                let first = *memory.get_or_insert(resident_mib());
                let now = resident_mib();
                println!(
                    "day {day}: {now} MiB, {snapshots} snapshots, {:?}",
                    nodes.disk.content().counts
                );
                assert!(now < first + 32, "the memory has grown from {first} to {now} MiB");
            }
        }
    });
}

#[test]
#[ignore = "long"]
fn a_busy_cluster_on_a_small_disk_for_two_days() {
    run(Load::Busy, SMALL, 2);
}

#[test]
#[ignore = "long"]
fn a_bursty_cluster_on_a_large_disk_for_two_days() {
    run(Load::Bursty, LARGE, 2);
}

#[test]
#[ignore = "on request"]
fn a_bursty_cluster_on_a_small_disk_for_a_year() {
    run(Load::Bursty, SMALL, 365);
}

#[test]
#[ignore = "soak"]
fn the_other_loads_and_disks_for_two_weeks_each() {
    for (load, total) in
        [(Load::Idle, SMALL), (Load::Idle, LARGE), (Load::Busy, SMALL), (Load::Busy, LARGE)]
    {
        run(load, total, 14);
    }
}
