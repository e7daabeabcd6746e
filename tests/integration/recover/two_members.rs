//! `kubeadm reset` erases one of two members. `doctor` says on each node what to do.

use std::fs;
use std::os::unix::fs::symlink;

use super::harness::{count_keys, recover};
use crate::doctor::harness::{Report, doctor};
use crate::keeper::common::{Bed, Node, etcd_bin};

const RECOVER: &str = "`/var/lib/etcd-operator/kube-system/kube-etcd/bin/keeper recover`";

/// Runs `doctor` on a machine that has the node's directories in their usual places.
fn doctor_on(node: &Node) -> Report {
    let root = node.paths.dir.ancestors().nth(3).unwrap();
    fs::create_dir_all(root.join("var/lib")).unwrap();
    symlink(root.join("operator"), root.join("var/lib/etcd-operator")).unwrap();
    symlink(root.join("etcd"), root.join("var/lib/etcd")).unwrap();
    let report = doctor(root, &[], &[]);
    println!("{}: {:#}", node.name, report.json["findings"]);
    report
}

fn first_advice(report: &Report) -> &str {
    report.json["findings"][0]["next"].as_str().unwrap()
}

#[test]
#[ignore = "needs etcd; long"]
fn the_command_that_doctor_names_on_the_survivor_keeps_every_acknowledged_write() {
    // The first node leads. A follower may not know yet that the last write is committed.
    for (left, erased) in [(0, 1), (1, 0)] {
        let bed = Bed::new();
        let mut nodes = bed.voters(2, &etcd_bin("etcd"));
        for node in &nodes {
            node.wait_state("both endpoints", |state| state.known_endpoints.len() == 2);
        }
        bed.put_all(&nodes[0].client(), (0..20).map(|number| format!("key-{number}")), "value");
        nodes[erased].power_off();
        fs::remove_dir_all(&nodes[erased].paths.data).unwrap();

        let on_survivor = doctor_on(&nodes[left]);
        let on_erased = doctor_on(&nodes[erased]);
        let advice = first_advice(&on_survivor);
        assert!(advice.contains(&format!("gone for good, run {RECOVER} on this machine")));
        assert_eq!(advice.matches('`').count(), 2, "it names one command");
        let survivor = nodes[left].client().replace("https://", "");
        assert!(first_advice(&on_erased).contains(&format!("run this command on {survivor}")));

        recover(&nodes[erased], &["--yes"]).unwrap_err();
        assert!(recover(&nodes[left], &["--yes"]).unwrap().contains("every acknowledged write"));
        assert_eq!(count_keys(&bed, &nodes[left]), 20);
    }
}
