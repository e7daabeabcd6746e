//! Without relays, three members take over from boot etcd, and API clients do not notice. Then all
//! nodes lose power and come back, and the cluster is scaled in.

use std::time::Duration;

use crate::support::{Fixture, assert_unharmed};
use etcd_operator_bed::faults::{self, Process};

#[test]
#[ignore = "needs a test bed; soak"]
fn without_relays_a_pivot_and_scaling_in_lose_no_write_and_a_power_cut_is_survived() {
    let fixture = Fixture::direct(3);
    assert_unharmed(&fixture.under_witness(Some(3), |_| {}, || fixture.pivot(3)));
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

    let scale_in = || fixture.scale(1, Duration::from_secs(600));
    assert_unharmed(&fixture.under_witness(None, |_| {}, scale_in));
}
