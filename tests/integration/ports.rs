//! Loopback ports for tests that run side by side.

use std::net::TcpListener;
use std::sync::atomic::{AtomicU16, Ordering};

/// Below the kernel's ephemeral range, so that no outgoing connection takes a port before the test
/// binds it.
const FIRST: u16 = 11_000;
const PER_PROCESS: u16 = 1_000;

/// Returns the first of `count` consecutive free ports.
pub fn reserve(count: u16) -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    // nextest runs each test in a process of its own, and no two running tests have the same slot.
    let slot: u16 =
        std::env::var("NEXTEST_TEST_GLOBAL_SLOT").map_or(0, |slot| slot.parse().unwrap());
    loop {
        let first = FIRST + slot % 20 * PER_PROCESS + NEXT.fetch_add(count, Ordering::Relaxed);
        if (first..first + count).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok()) {
            return first;
        }
    }
}
