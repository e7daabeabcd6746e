//! All nodes lose power after boot etcd was told to stop and before it was removed. It comes back
//! by itself, and the pivot completes.

use std::process::{Child, Stdio};
use std::time::Duration;

use crate::support::Fixture;
use crate::support::objects::status;
use etcd_operator_bed::faults::{self, Process, Signal};

/// Pauses the boot node's agent and the controllers between the request to stop boot etcd and its
/// removal. Returns `None` if they were too fast.
fn at_the_window(size: u32) -> Option<(Fixture, Child)> {
    let fixture = Fixture::direct(3);
    let nodes = fixture.bed.options().all();
    let boot_node = &nodes[0];
    let mut pivot = fixture.pivot_command(size).stdout(Stdio::null()).spawn().unwrap();
    // The command may not have created the EtcdCluster yet.
    let phase = || status(&fixture, "etcd", "kube-etcd")["pivot"]["phase"].clone();
    // The agent is paused once only boot etcd's removal is left, which keeps the window open.
    let near = ["WaitingForClients", "Gate", "MovingLeader", "RemovingBoot"];
    fixture.until("the pivot waits for clients", Duration::from_secs(300), || {
        near.contains(&phase().as_str().unwrap_or_default())
    });
    fixture.until("the drain is requested", Duration::from_secs(300), || {
        faults::signal(boot_node, Process::Agent, Signal::Pause).unwrap();
        let text = fixture.bed.kubectl(&[
            "get",
            "etcdm",
            "kube-etcd--boot",
            "-n",
            "kube-system",
            "-o",
            "jsonpath={.spec.boot.drain.id}",
        ]);
        let ordered = text.is_ok_and(|t| !t.is_empty());
        if !ordered {
            faults::signal(boot_node, Process::Agent, Signal::Resume).unwrap();
            std::thread::sleep(Duration::from_millis(20));
        }
        ordered
    });
    for node in &nodes {
        let _ = faults::signal(node, Process::Controller, Signal::Pause);
    }
    // The agent may have seen and completed the request while it was running.
    if !fixture.members().contains(&"boot".to_owned()) {
        println!("BOOT ETCD WAS REMOVED BEFORE ITS AGENT WAS PAUSED; retrying from the start");
        let _ = pivot.kill();
        let _ = pivot.wait();
        return None;
    }
    Some((fixture, pivot))
}

fn cut_in_the_window(size: u32, members: &[&str]) {
    let (fixture, mut pivot) = (0..3).find_map(|_| at_the_window(size)).unwrap();
    let nodes = fixture.bed.options().all();
    let boot_node = nodes[0].clone();
    faults::signal(&boot_node, Process::Agent, Signal::Resume).unwrap();
    let journal = fixture
        .bed
        .layout
        .disk(&boot_node, "var/lib/etcd-operator/kube-system/kube-etcd/boot/drain.json");
    fixture.until("boot is signalled", Duration::from_secs(9), || {
        std::fs::read_to_string(&journal).is_ok_and(|t| t.contains("Signalled"))
    });
    fixture.bed.power_cut(&nodes).unwrap();
    let _ = pivot.kill();
    let _ = pivot.wait();

    fixture.bed.start(&nodes).unwrap();
    fixture.bed.wait_api().unwrap();
    assert!(fixture.members().contains(&"boot".to_owned()), "boot was not removed before the cut");
    // The pivot completes without a second run of the command.
    fixture.wait_for("PivotComplete", Duration::from_secs(300));
    assert_eq!(fixture.members(), members);
}

#[test]
fn with_three_members() {
    cut_in_the_window(3, &["cp1-1", "cp2-1", "cp3-1"]);
}

#[test]
fn with_one_member() {
    cut_in_the_window(1, &["cp1-1"]);
}
