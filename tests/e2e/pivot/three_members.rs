//! Three members take over from boot etcd without API clients noticing. Then all nodes lose power
//! and come back.

use std::time::Duration;

use crate::support::{Fixture, pivot_that_loses_nothing};
use etcd_operator_bed::faults::{self, Process};

#[test]
fn a_pivot_to_three_loses_no_write_and_survives_a_power_cut() {
    let fixture = pivot_that_loses_nothing("cp1", 3);
    assert_eq!(fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);

    // A second run reports that the pivot is complete.
    fixture.pivot(3);

    // etcd's own logs show that boot etcd was removed exactly once.
    let boot = fixture.cluster()["status"]["pivot"]["bootMemberID"].as_str().unwrap().to_owned();
    assert_eq!(fixture.removals_logged(&boot), [1, 1, 1]);

    // The nodes come back from a power cut without an API server, and so without agents.
    let nodes = fixture.bed.options().all();
    fixture.bed.power_cut(&nodes).unwrap();
    let manifest =
        fixture.bed.layout.disk(&nodes[0], "etc/kubernetes/manifests/boot-kube-apiserver.yaml");
    let aside = fixture.bed.layout.path("boot-kube-apiserver.yaml");
    std::fs::rename(&manifest, &aside).unwrap();
    fixture.bed.start(&nodes).unwrap();
    fixture.until("all three serve", Duration::from_secs(120), || {
        nodes.iter().all(|n| {
            fixture
                .bed
                .etcdctl(&format!("https://{}:2379", n.ip()), &["get", "no-such-key"])
                .is_ok()
        })
    });
    for node in &nodes {
        assert!(
            faults::find(node, Process::Agent).unwrap().is_empty(),
            "an agent runs on {}",
            node.name
        );
    }
    std::fs::rename(&aside, &manifest).unwrap();
    fixture.bed.wait_api().unwrap();
    assert_eq!(fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);
    fixture.wait_for("Ready", Duration::from_secs(120));
}

#[test]
fn the_same_power_cut_with_plain_static_pods() {
    // Each variant runs twice, because start times vary by seconds.
    let mut lines = Vec::new();
    for (name, pivot) in [
        ("the operator's members", Fixture::pivot as fn(&Fixture, u32)),
        ("plain static pods", |s, size| s.by_hand(size, &[("WAIT_CLIENTS", "1")])),
    ] {
        let fixture = Fixture::with_boot_on("cp1");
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
