//! A pivot on nodes that have a kubelet and little else: no DNS (the bed has none), no pod network,
//! no kube-proxy, and kubelets that are killed as the manifests appear. Boot etcd is on the
//! last node.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::support::{Fixture, assert_clean, light_load};
use etcd_operator_bed::faults::{self, Process, Signal};
use etcd_operator_bed::layout::Node;
use etcd_operator_bed::node::exec;

fn remove_pod_network(fixture: &Fixture, node: &Node) {
    faults::signal(node, Process::KubeProxy, Signal::Pause).unwrap();
    for table in ["nat", "filter", "mangle"] {
        exec(node, &["iptables", "-w", "-t", table, "-F"]).unwrap();
    }
    // containerd watches this directory, so it loses the pod network at once.
    std::fs::remove_file(fixture.bed.layout.disk(node, "etc/kubernetes/cni/10-bed.conflist"))
        .unwrap();
}

#[test]
#[ignore = "needs a test bed; soak"]
fn a_pivot_needs_no_network_addon_and_outlives_its_kubelets() {
    let fixture = Fixture::with_boot_on("cp3");
    let nodes = fixture.bed.options().all();
    for node in &nodes {
        remove_pod_network(&fixture, node);
    }
    let ready = || {
        fixture.bed.kubectl(&[
            "get",
            "nodes",
            "-o",
            "jsonpath={.items[*].status.conditions[?(@.type=='Ready')].status}",
        ])
    };
    fixture.until("no node is Ready without a pod network", Duration::from_secs(60), || {
        ready().is_ok_and(|text| text.split_whitespace().all(|status| status == "False"))
    });
    let verdict = fixture.under_witness(Some(3), light_load, || {
        let mut pivot = fixture.start_pivot(3);
        let mut killed = BTreeSet::new();
        let status = loop {
            if let Some(status) = pivot.0.try_wait().unwrap() {
                break status;
            }
            for node in nodes
                .iter()
                .filter(|node| !killed.contains(&node.index))
                .cloned()
                .collect::<Vec<_>>()
            {
                if fixture
                    .bed
                    .layout
                    .disk(&node, "etc/kubernetes/manifests/etcd-kube-etcd.yaml")
                    .exists()
                {
                    faults::signal(&node, Process::Kubelet, Signal::Kill).unwrap();
                    println!("the kubelet on {} was killed as the manifest appeared", node.name);
                    killed.insert(node.index);
                }
            }
            std::thread::sleep(Duration::from_millis(2));
        };
        assert!(status.success(), "the pivot exited with {status}; {}", fixture.explain());
        assert_eq!(killed.len(), nodes.len());
    });
    assert_clean(&verdict);
    assert_eq!(fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);
    // Each node runs exactly one etcd despite the kubelet's restart.
    for node in &nodes {
        assert_eq!(faults::find(node, Process::Etcd).unwrap().len(), 1, "{}", node.name);
    }
}
