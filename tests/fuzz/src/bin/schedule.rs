//! Schedules of backups, a cron line and a time zone: what is taken is due at some time, and the next one lies ahead.
#![no_main]
#![allow(missing_docs, dead_code, reason = "the operator's own file")]

use etcd_operator_api::backup::BackupPolicy;
use libfuzzer_sys::fuzz_target;

#[path = "../../../../src/controller/backups/schedule.rs"]
mod schedule;

/// 2026.
const NOW: u64 = 1_767_225_600_000;

fuzz_target!(|input: &str| {
    let (line, zone) = input.split_once('\n').unwrap_or((input, ""));
    let policy = BackupPolicy {
        schedule: Some(line.to_owned()),
        time_zone: Some(zone.to_owned()).filter(|zone| !zone.is_empty()),
        ..BackupPolicy::default()
    };
    let Ok(schedule) = schedule::parse(Some(&policy)) else { return };
    for last in [None, Some(NOW - 86_400_000), Some(NOW)] {
        match schedule.due(NOW - 90_000_000, last, NOW) {
            schedule::Due::Since(at) => {
                assert!(at <= NOW, "{line:?} is due since {at}, which is to come")
            }
            schedule::Due::At(at) => assert!(at > NOW, "{line:?} is due at {at}, which is over"),
            schedule::Due::Never => {}
        }
    }
});
