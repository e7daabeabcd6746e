//! Other clusters ask for more than the node has. None of them is forgotten, and the datastore comes back after a power cut all the same.

use std::time::Duration;

use crate::support::Stage;
use crate::support::others::{get, host, post, status};
use etcd_operator_bed::faults::{self, Process};
use serde_json::json;

const LIMIT: Duration = Duration::from_secs(240);
/// More than the controller keeps up with while they wait.
const CLUSTERS: u32 = 30;

#[test]
fn clusters_without_room_displace_nobody() {
    let stage = Stage::pivoted(1);
    host(&stage);
    let nodes = stage.bed.options().all();
    let all = get(&stage, "node", &nodes[0].name)["status"]["allocatable"]["cpu"].take();
    let names = || (1..=CLUSTERS).map(|number| format!("c{number}"));
    names().for_each(|name| {
        post(&stage, &name, json!({"size": 1, "pod": {"resources": {"requests": {"cpu": all}}}}))
    });
    for name in names() {
        stage.until(&format!("{name} waits for its pod"), LIMIT, || {
            status(&stage, "etcd", &name)["reason"] == "MembersPrepared"
        });
    }
    println!("== all {CLUSTERS} say what they wait for");

    // A kubelet that starts admits static pods in any order. This is the worst.
    stage.bed.power_cut(&nodes).unwrap();
    let [manifests, aside] = ["manifests", "aside"]
        .map(|folder| stage.bed.layout.disk(&nodes[0], &format!("etc/kubernetes/{folder}")));
    std::fs::rename(&manifests, &aside).unwrap();
    std::fs::create_dir(&manifests).unwrap();
    let put_back =
        |name: &std::ffi::OsStr| std::fs::rename(aside.join(name), manifests.join(name)).unwrap();
    put_back("etcd-c1.yaml".as_ref());
    stage.bed.start(&nodes).unwrap();
    stage.until("one of them has the whole node", LIMIT, || {
        !faults::find(&nodes[0], Process::Keeper).unwrap().is_empty()
    });
    std::fs::read_dir(&aside).unwrap().for_each(|file| put_back(&file.unwrap().file_name()));
    println!("== /readyz after {:.1} s", stage.bed.wait_api().unwrap().as_secs_f32());
    assert_eq!(stage.members(), ["cp1-1"]);
}
