//! The true time of a simulation, and the wall clock of its machines, which may be set.
//!
//! The true time is that of tokio's paused clock. Every setting of the wall clock is remembered, so
//! that a check can tell when the wall clock showed a given time.

use std::cell::RefCell;
use std::time::Duration;

use etcd_operator_types::Timestamp;
use tokio::time::Instant;

/// Milliseconds since the start of the simulation.
pub type Ms = i64;
pub const SECOND: Ms = 1000;
pub const MINUTE: Ms = 60 * SECOND;
pub const HOUR: Ms = 60 * MINUTE;
pub const DAY: Ms = 24 * HOUR;
/// 2026-01-01.
const START: Ms = 1_767_225_600_000;

/// From the true time `since` on, the wall clock shows the true time plus `offset`.
#[derive(Clone, Copy)]
struct Setting {
    since: Ms,
    offset: Ms,
}

struct Clock {
    started: Instant,
    /// Oldest first.
    settings: Vec<Setting>,
}

thread_local! {
    /// A simulation runs on one thread.
    static CLOCK: RefCell<Clock> =
        RefCell::new(Clock { started: Instant::now(), settings: Vec::new() });
}

pub fn start() {
    let settings = vec![Setting { since: 0, offset: START }];
    CLOCK.set(Clock { started: Instant::now(), settings });
}

pub fn elapsed() -> Ms {
    CLOCK.with_borrow(|clock| clock.started.elapsed().as_millis() as Ms)
}

pub fn wall() -> Timestamp {
    let offset = CLOCK.with_borrow(|clock| clock.settings.last().unwrap().offset);
    Timestamp::from_millis((elapsed() + offset) as u64)
}

/// Makes the wall clock wrong by this much from now on.
pub fn set_error(error: Ms) {
    let setting = Setting { since: elapsed(), offset: START + error };
    CLOCK.with_borrow_mut(|clock| clock.settings.push(setting));
}

/// The true times at which the wall clock showed this one, give or take `slack`.
pub fn readings(time: Timestamp, slack: Ms) -> Vec<Ms> {
    let settings = CLOCK.with_borrow(|clock| clock.settings.clone());
    let ends = settings.iter().skip(1).map(|next| next.since).chain([elapsed()]);
    let reading = |(setting, until): (&Setting, Ms)| {
        let true_time = time.as_millis() as Ms - setting.offset;
        (setting.since - slack..=until + slack).contains(&true_time).then_some(true_time)
    };
    settings.iter().zip(ends).filter_map(reading).collect()
}

pub async fn sleep(time: Ms) {
    tokio::time::sleep(Duration::from_millis(time as u64)).await;
}
