//! A copy on a node, under seeded restarts, restores, moves, clock steps and a neighbour.

use etcd_operator_api::backup::{FormerRecording, Recording};
use etcd_operator_backup::history::{Cap, former_copy};
use etcd_operator_plan::backup::continuous::{Copy, has_expired};
use etcd_operator_types::Timestamp;

use crate::checks::{assert_current, assert_listed_moments, reaches_back_to, resident_mib};
use crate::clock::{self, DAY, HOUR, MINUTE, Ms, SECOND};
use crate::etcd::{DATABASE_BYTES, Etcd, Load};
use crate::owner::{NAME, Owner, UID, WINDOW};
use crate::store::Memory;
use crate::{Random, simulate};

/// 20 GB and 500 GB at the simulation's scale.
pub const SMALL: u64 = 20_000_000;
pub const LARGE: u64 = 500_000_000;
/// The budget does not count manifests.
const MANIFEST_BYTES: u64 = 1000;
/// A recorder that has room again takes a snapshot within this time, also after a failed one.
const RECOVERY: Ms = 4 * MINUTE;

/// A disk of which others use so many percent.
pub fn disk(total: u64, percent: u64) -> Memory {
    let memory = Memory::default();
    memory.content().disk = Some((total, total / 100 * percent));
    memory
}

struct Nodes {
    etcd: Etcd,
    /// The first one records.
    disks: [Memory; 2],
    total: u64,
    owner: Option<Owner>,
    random: Random,
    /// When the recorder began on this node, and when the cluster was last restored.
    since: Ms,
    /// The last revision of the other node's copy.
    former: Option<i64>,
    days: i64,
}

impl Nodes {
    fn start(&mut self) {
        self.owner = Some(Owner::start(&self.etcd, &self.disks[0], Cap::Tenth, &[]));
    }

    fn report(&self) -> Recording {
        self.owner.as_ref().unwrap().report()
    }

    /// The recorder has room, so it must keep up. It stays within its cap and off the threshold.
    async fn calm(&mut self, time: Ms) {
        let end = clock::elapsed() + time;
        while clock::elapsed() < end {
            clock::sleep(SECOND + self.random.below(MINUTE)).await;
            let content = self.disks[0].content();
            let least = self.etcd.revision_at(clock::elapsed() - 10 * SECOND);
            assert!(
                content.newest >= least,
                "{} is not {least}: {:?}",
                content.newest,
                self.report()
            );
            let spare = self.total * 85 / 100 - content.disk.unwrap().1 - 2 * DATABASE_BYTES;
            assert!(content.peak <= (self.total / 10).min(spare / 2), "{} bytes", content.peak);
            assert!(content.objects.len() < 500, "{} objects", content.objects.len());
        }
        // The report is then not in the middle of a change.
        while self.report().needs_snapshot {
            clock::sleep(SECOND).await;
        }
        clock::sleep(7 * SECOND).await;
        let (report, store) = (self.report(), self.disks[0].store());
        assert!(report.is_current(clock::wall()), "{report:?}");
        assert_current(&self.disks[0], &store, &self.etcd, 10 * SECOND).await;
        assert_listed_moments(&self.disks[0], &store, &self.etcd, &report, &mut self.random).await;
        let start = (clock::elapsed() - DAY).max(self.since + RECOVERY);
        assert!(report.shortened || reaches_back_to(&report, &self.etcd, start), "{report:?}");
        self.follow_former(&report).await;
    }

    /// Does what the controller and the other node's agent do.
    async fn follow_former(&mut self, report: &Recording) {
        let time = |text: &str| Timestamp::parse(text).unwrap();
        let windows = report
            .windows
            .iter()
            .map(|it| (it.first_revision, time(&it.until).since(time(&it.from))));
        let copies = [Copy { windows: windows.collect(), is_full: report.is_full() }];
        let expired_revision =
            self.former.filter(|it| has_expired(*it, &copies, WINDOW)).unwrap_or(0);
        let request =
            FormerRecording { name: NAME.into(), cluster_uid: UID.into(), expired_revision };
        let store = self.disks[1].store();
        let former = former_copy(&store, &request, Recording::default()).await.unwrap();
        self.former = former.as_ref().map(|it| it.windows.last().unwrap().last_revision);
        match former {
            Some(former) => {
                assert!(
                    clock::elapsed() < self.since + 3 * DAY
                        || report.limit_bytes < report.cap_bytes,
                    "{former:?} has not expired: {report:?}"
                );
                assert_listed_moments(
                    &self.disks[1],
                    &store,
                    &self.etcd,
                    &former,
                    &mut self.random,
                )
                .await;
            }
            None => assert_eq!(self.disks[1].content().bytes, 0),
        }
    }

    async fn stop_for(&mut self, time: Ms) {
        self.owner = None;
        clock::sleep(time).await;
    }

    /// The copy must not grow meanwhile, and must keep its history if that is brief.
    async fn fill_disk(&mut self, time: Ms) {
        let set = |nodes: &Self, others: u64| {
            let mut content = nodes.disks[0].content();
            let bytes = content.bytes;
            let peak = std::mem::replace(&mut content.peak, bytes);
            (content.disk.replace((nodes.total, others)).unwrap().1, peak, bytes)
        };
        // It may keep the most that it had in the last minutes.
        let usual = self.disks[0].content().disk.unwrap().1;
        set(self, usual);
        clock::sleep(12 * MINUTE).await;
        let (stored, percent) = (self.disks[0].content().bytes, *self.random.pick(&[86, 92, 99]));
        let (arrived, snapshots) = (clock::elapsed(), self.report().snapshots);
        let (_, most, _) = set(self, self.total / 100 * percent - stored);
        clock::sleep(time).await;
        let (others, peak, after) = set(self, usual);
        assert!(peak <= most, "it grew from {most} to {peak} bytes");
        assert!(self.report().snapshots > 0, "the last snapshot is gone");
        if time < 10 * MINUTE {
            // It pays for a burst with its oldest history, and keeps the newest.
            let (report, last) = (self.report(), self.etcd.revision_at(arrived - 6 * SECOND));
            let has_it = report.windows.iter().any(|it| {
                it.first_revision <= self.etcd.revision_at(arrived) && it.last_revision >= last
            });
            assert!(
                has_it && report.snapshots >= snapshots - 2,
                "{snapshots} snapshots before {report:?}"
            );
        } else {
            // What it has freed may give it some room again.
            let spare = (self.total * 85 / 100).saturating_sub(others + 2 * DATABASE_BYTES);
            assert!(after <= (self.total / 100).max(spare / 2) + MANIFEST_BYTES, "{after} bytes");
        }
        // After a restart the report no longer says that the window was shortened.
        self.since = clock::elapsed();
    }

    async fn disturb(&mut self) {
        let (kind, pause) = (self.random.below(7), *self.random.pick(&[SECOND, 30 * SECOND, HOUR]));
        println!("{} s: disturbance {kind}", clock::elapsed() / SECOND);
        if self.report().shortened {
            self.since = clock::elapsed();
        }
        match kind {
            0 => self.stop_for(pause).await,
            1 => {
                self.stop_for(MINUTE).await;
                self.etcd.restore();
                self.since = clock::elapsed();
            }
            2 => {
                self.stop_for(pause).await;
                self.disks.reverse();
                (self.since, self.former) = (clock::elapsed(), None);
            }
            3 => self.fill_disk(5 * MINUTE).await,
            4 => self.fill_disk(2 * HOUR).await,
            _ => {
                // A hardware clock may be wrong at the start, or be corrected at any time.
                if kind == 5 {
                    self.stop_for(pause).await;
                }
                clock::set_error(*self.random.pick(&[
                    0,
                    0,
                    MINUTE,
                    -MINUTE,
                    8 * HOUR,
                    -8 * HOUR,
                    400 * DAY,
                    -DAY,
                ]));
            }
        }
        if self.owner.is_none() {
            self.start();
        }
        clock::sleep(RECOVERY).await;
    }

    /// Runs until this day ends, and returns the number of snapshots that it took.
    async fn day(&mut self) -> u64 {
        let snapshots =
            |nodes: &Self| nodes.disks.iter().map(|it| it.content().counts.snapshots).sum::<u64>();
        let before = snapshots(self);
        self.days += 1;
        while clock::elapsed() < self.days * DAY {
            // Some days are quiet, so that the window fills.
            let (is_quiet, time) = (self.days % 5 > 2, HOUR + self.random.below(3 * HOUR));
            self.calm(time).await;
            if !is_quiet {
                self.disturb().await;
            }
        }
        snapshots(self) - before
    }
}

fn run(load: Load, total: u64, days: i64) {
    simulate(async |random| {
        let disks = [disk(total, 50), disk(total, 75)];
        let (etcd, owner) = (Etcd::new(load), None);
        let mut nodes =
            Nodes { etcd, disks, total, owner, random, since: 0, former: None, days: 0 };
        nodes.start();
        clock::sleep(RECOVERY).await;
        // No step of the clock causes a loop. A tight limit needs a snapshot after changes of a
        // quarter of its size.
        let changed = load.writes_by(DAY + 7 * HOUR) as u64 * 600 + 17_280 * 200;
        let most =
            20 + if total == SMALL { changed * 4 / DATABASE_BYTES } else { changed / 5_000_000 };
        let mut memory = None;
        for day in 1..=days {
            let snapshots = nodes.day().await;
            assert!(snapshots <= most, "{snapshots} snapshots on day {day}");
            // Only a long run has its process to itself.
            if day % 30 == 0 {
                let (first, now) = (*memory.get_or_insert(resident_mib()), resident_mib());
                println!(
                    "day {day}: {now} MiB, {snapshots} snapshots, {:?}",
                    nodes.disks[0].content().counts
                );
                assert!(now < first + 32, "the memory has grown from {first} to {now} MiB");
            }
        }
    });
}

#[test]
fn a_busy_cluster_on_a_small_disk_for_two_days() {
    run(Load::Busy, SMALL, 2);
}

#[test]
fn a_bursty_cluster_on_a_large_disk_for_two_days() {
    run(Load::Bursty, LARGE, 2);
}

#[test]
#[ignore = "slow: run with make year"]
fn a_bursty_cluster_on_a_small_disk_for_a_year() {
    run(Load::Bursty, SMALL, 365);
}

#[test]
#[ignore = "slow: run with make year"]
fn the_other_loads_and_disks_for_two_weeks_each() {
    for (load, total) in
        [(Load::Idle, SMALL), (Load::Idle, LARGE), (Load::Busy, SMALL), (Load::Busy, LARGE)]
    {
        run(load, total, 14);
    }
}
