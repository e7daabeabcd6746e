//! All nodes lose power after boot etcd was told to stop and before it was removed. It comes back
//! by itself, and the pivot completes. `faults_by_phase.rs` has the same cut with three members.

use std::time::Duration;

use crate::support::Fixture;
use crate::support::on_node::OPERATOR;
use etcd_operator_crash_plan::When;

/// Boot etcd is one of two voters, so there is no quorum without it.
#[test]
#[ignore = "needs a test bed; soak; one core"]
fn boot_etcd_comes_back_while_the_only_member_needs_it() {
    let fixture = Fixture::with_crashing_operator();
    let (nodes, boot) = (fixture.bed.options().all(), fixture.bed.options().boot().unwrap());
    let held = fixture.hold_next(When::Before, "MemberRemove");
    let pivot = fixture.start_pivot(1);
    fixture.until_held(held, "boot is signalled, not removed");
    fixture.bed.power_cut(&nodes).unwrap();
    drop(pivot);
    let journal = fixture.bed.layout.disk(&boot, &format!("{OPERATOR}/boot/drain.json"));
    let journal = std::fs::read_to_string(journal).unwrap();
    assert!(journal.contains("Signalled"), "{journal}");

    fixture.faults().release(held).unwrap();
    fixture.bed.start(&nodes).unwrap();
    fixture.bed.wait_api().unwrap();
    assert_eq!(fixture.members(), ["boot", "cp1-1"]);
    // The pivot completes without a second run of the command.
    fixture.wait_for("PivotComplete", Duration::from_secs(300));
    assert_eq!(fixture.members(), ["cp1-1"]);
}
