//! Fuzzes a backup schedule and its time zone. A backup that is due must be due since a time in the
//! past, and the next one must be in the future.
#![no_main]

use std::time::Duration;

use etcd_operator_plan::backup::schedule::{Due, Policy};
use etcd_operator_types::Timestamp;
use libfuzzer_sys::fuzz_target;

/// The start of 2026.
const NOW: Timestamp = Timestamp::from_millis(1_767_225_600_000);
const HOUR: Duration = Duration::from_secs(3600);

fuzz_target!(|input: &str| {
    let (line, zone) = input.split_once('\n').unwrap_or((input, ""));
    let policy = Policy {
        schedule: Some(line.to_owned()),
        time_zone: Some(zone.to_owned()).filter(|zone| !zone.is_empty()),
        interval_seconds: None,
    };
    let Ok(schedule) = policy.parse() else { return };
    for last in [None, Some(NOW - 24 * HOUR), Some(NOW)] {
        match schedule.due(NOW - 25 * HOUR, last, NOW) {
            Due::Since(at) => assert!(at <= NOW, "{line:?} is due since {at}, in the future"),
            Due::At(at) => assert!(at > NOW, "{line:?} is due at {at}, in the past"),
            Due::Never => {}
        }
    }
});
