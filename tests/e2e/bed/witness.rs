//! The witness must detect a manual pivot that does not wait for clients. Otherwise a clean verdict
//! would mean nothing.

use crate::support::Fixture;

/// A gap between writes that no careful pivot has (a careful manual one has 30 to 143 ms).
const BLUNT_GAP_MS: f64 = 1000.0;

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn the_witness_sees_a_pivot_that_does_not_wait_for_clients() {
    let fixture = Fixture::direct(3);
    // A minute of refused connections puts the API server's channels to the seats into a long
    // backoff.
    std::thread::sleep(std::time::Duration::from_secs(60));
    let verdict = fixture.under_witness(
        Some(3),
        |_| {},
        || fixture.by_hand(3, &[("BLUNT", "1"), ("PARALLEL", "1")]),
    );
    let blind = verdict.writes.failed == 0 && verdict.writes.longest_gap_ms < BLUNT_GAP_MS;
    assert!(!blind, "the witness saw nothing: longest gap {} ms", verdict.writes.longest_gap_ms);
}
