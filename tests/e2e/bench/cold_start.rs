//! The time from a power cut of all nodes to a ready API, with and without the operator.

use crate::support::Fixture;

#[test]
#[ignore = "needs a test bed; on request"]
fn the_operators_members_and_plain_static_pods_come_back() {
    // Each variant runs twice, because start times vary by seconds.
    let mut lines = Vec::new();
    for (name, pivot) in [
        ("the operator's members", Fixture::pivot as fn(&Fixture, u32)),
        ("plain static pods", |s, size| s.by_hand(size, &[("WAIT_CLIENTS", "1")])),
    ] {
        let fixture = Fixture::direct(3);
        pivot(&fixture, 3);
        let took =
            [fixture.power_cut_and_back(), fixture.power_cut_and_back()].map(|d| d.as_secs_f32());
        assert_eq!(fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);
        lines.push(format!(
            "power cut of all nodes, then /readyz: {name}: {:.1} s and {:.1} s",
            took[0], took[1]
        ));
    }
    println!("{}", lines.join("\n"));
}
