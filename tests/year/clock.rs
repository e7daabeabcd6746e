//! The true time of a simulation, and the wall clock of its machines, which may be set.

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

thread_local! {
    /// A simulation runs on one thread. Each setting is a true time, and the wall clock's offset since.
    static CLOCK: RefCell<(Instant, Vec<(Ms, Ms)>)> = RefCell::new((Instant::now(), Vec::new()));
}

pub fn start() {
    CLOCK.set((Instant::now(), vec![(0, START)]));
}

pub fn elapsed() -> Ms {
    CLOCK.with_borrow(|(start, _)| start.elapsed().as_millis() as Ms)
}

pub fn wall() -> Timestamp {
    let offset = CLOCK.with_borrow(|(_, settings)| settings.last().unwrap().1);
    Timestamp::from_millis((elapsed() + offset) as u64)
}

/// Makes the wall clock wrong by this much from now on.
pub fn set_error(error: Ms) {
    let now = elapsed();
    CLOCK.with_borrow_mut(|(_, settings)| settings.push((now, START + error)));
}

/// The true times at which the wall clock showed this one, give or take `slack`.
pub fn readings(time: Timestamp, slack: Ms) -> Vec<Ms> {
    let settings = CLOCK.with_borrow(|(_, settings)| settings.clone());
    let ends = settings.iter().skip(1).map(|(since, _)| *since).chain([elapsed()]);
    let reading = |(&(since, offset), until): (&(Ms, Ms), Ms)| {
        Some(time.as_millis() as Ms - offset)
            .filter(|at| (since - slack..=until + slack).contains(at))
    };
    settings.iter().zip(ends).filter_map(reading).collect()
}

pub async fn sleep(time: Ms) {
    tokio::time::sleep(Duration::from_millis(time as u64)).await;
}
