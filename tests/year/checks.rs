//! What must hold of a copy, judged by the cluster's true history.

use std::collections::BTreeMap;

use etcd_operator_api::backup::Recording;
use etcd_operator_backup::history::{Catalog, Moment, TimeZone, extract};
use etcd_operator_backup::{DiskReserve, Error, Store};
use etcd_operator_etcd::db::{Db, DbError};
use etcd_operator_types::Timestamp;
use procfs_core::FromRead as _;
use procfs_core::process::Status;

use crate::Random;
use crate::clock::{self, Ms, SECOND};
use crate::etcd::{Etcd, state_at};
use crate::store::Memory;

/// A revision that was caught up with after a pause of up to 15 s is dated that much too late, and
/// the last segment before that pause ends up to 8 s before it.
const TIME_SLACK: Ms = 25 * SECOND;

/// Folds a moment, compares it with the true state key by key, and returns its revision.
pub async fn fold(store: &Store, moment: Moment) -> Result<i64, Error> {
    let dir = etcd_operator_test_etcd::temp_dir();
    let space = DiskReserve { dir: dir.path().into(), percent: 0, bytes: 0 };
    let out = dir.path().join("db");
    let revision = extract(store, moment, &TimeZone::UTC, &out, &space).await?.revision;
    let mut records = BTreeMap::new();
    let visit = |name: &[u8], value: &[u8]| {
        records.extend((!name.ends_with(b"t")).then(|| (name.to_owned(), value.to_owned())));
        Ok(())
    };
    Db::open(&out).unwrap().records::<DbError>(b"key", visit).unwrap();
    assert!(records == state_at(revision), "{moment:?} has other keys than revision {revision}");
    Ok(revision)
}

/// Asserts that a time folds to the state that the cluster had when the wall clock showed that time.
/// The fold may be refused only if the clock showed it twice.
pub async fn assert_time(store: &Store, etcd: &Etcd, time: Timestamp) {
    let readings = clock::readings(time, TIME_SLACK);
    let revisions = Vec::from_iter(
        readings.iter().map(|at| etcd.revision_at(at - TIME_SLACK)..=etcd.revision_at(at + SECOND)),
    );
    match fold(store, Moment::Time(time)).await {
        Ok(found) => assert!(
            revisions.iter().any(|range| range.contains(&found)),
            "{time} gives {found}, not {revisions:?}"
        ),
        Err(error) => {
            assert!(readings.len() > 1 && matches!(error, Error::Config(_)), "{time}: {error}")
        }
    }
}

/// Folds a random revision and a random time of those that a report lists. Its requests do not count.
pub async fn assert_listed_moments(
    memory: &Memory,
    store: &Store,
    etcd: &Etcd,
    report: &Recording,
    random: &mut Random,
) {
    let counts = memory.content().counts;
    let window = random.pick(&report.windows);
    let revision =
        window.first_revision + random.below(window.last_revision - window.first_revision + 1);
    let folded = fold(store, Moment::Revision(revision)).await;
    assert_eq!(folded.map_err(|error| error.to_string()), Ok(revision), "{window:?}");
    let [from, until] =
        [&window.from, &window.until].map(|time| Timestamp::parse(time).unwrap().as_millis());
    if until > from + 2000 {
        let time = from + 1000 + random.below((until - from - 1000) as i64) as u64;
        assert_time(store, etcd, Timestamp::from_millis(time)).await;
    }
    memory.content().counts = counts;
}

/// Asserts that the copy's latest moment is at most `lag` old.
pub async fn assert_current(memory: &Memory, store: &Store, etcd: &Etcd, lag: Ms) {
    let counts = memory.content().counts;
    let least = etcd.revision_at(clock::elapsed() - lag);
    let catalog = Catalog::of(store).await.unwrap();
    // A clock that was set back after a restore may cause the question, whose last choice is right.
    let last = match catalog.ambiguity() {
        Some(_) => catalog.windows().pop().unwrap(),
        None => catalog.window_of(Moment::Latest, &TimeZone::UTC).unwrap(),
    };
    assert!(last.last >= least, "{last:?} ends before revision {least}");
    memory.content().counts = counts;
}

/// Whether a report has the revision of this true time, or an earlier one of the same lineage.
pub fn reaches_back_to(report: &Recording, etcd: &Etcd, time: Ms) -> bool {
    let revision = etcd.revision_at(time);
    report
        .windows
        .iter()
        .any(|window| (revision - 100_000_000..=revision).contains(&window.first_revision))
}

/// The resident memory of this process in MiB.
pub fn resident_mib() -> u64 {
    Status::from_file("/proc/self/status").unwrap().vmrss.unwrap() >> 10
}
