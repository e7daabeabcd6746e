//! The soak's power cuts. A round often has none left for its last operations, and seldom three nodes.

use super::round::Round;
use super::{back_up, restore, setting};
use crate::support::Fixture;

/// For each of the two operations.
const CUTS: u64 = 3;

#[test]
#[ignore = "needs a test bed and a loop device; core soak"]
fn in_a_restore_and_a_release_of_three_nodes() {
    let fixture = Fixture::kubeadm(3);
    let (nodes, manifests) = (fixture.bed.options().all(), fixture.manifests());
    let mut round = Round::new(&fixture, setting("TEST_SEED").unwrap_or(1), 0);
    round.run("adoption", 24, &mut [fixture.adopt_command()]);
    back_up(&mut round, &fixture);

    round.cuts_left = CUTS;
    restore(&mut round, &fixture);
    assert_eq!(fixture.members(), ["cp1", "cp2", "cp3"]);

    round.cuts_left = CUTS;
    round.run("release", 4, &mut [fixture.operator_command(&["release"])]);
    assert_eq!(fixture.manifests(), manifests);
    nodes.iter().for_each(|node| fixture.assert_left_to_kubeadm(node));
}
