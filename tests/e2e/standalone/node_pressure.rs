//! Standalone clusters request more than the node has. Each reports that it is waiting, and the
//! datastore still comes back after a power cut.

use std::time::Duration;

use crate::support::Fixture;
use crate::support::objects::{get, status};
use crate::support::standalone::{apply_standalone, enable_standalone};
use etcd_operator_bed::faults::{self, Process};
use serde_json::json;

const LIMIT: Duration = Duration::from_secs(240);
/// More clusters than the controller can keep up with while they wait.
const CLUSTERS: u32 = 30;

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn clusters_that_do_not_fit_do_not_displace_the_datastore() {
    let fixture = Fixture::pivoted(1);
    enable_standalone(&fixture);
    let nodes = fixture.bed.options().all();
    let all = get(&fixture, "node", &nodes[0].name)["status"]["allocatable"]["cpu"].take();
    let names = || (1..=CLUSTERS).map(|number| format!("c{number}"));
    names().for_each(|name| {
        apply_standalone(
            &fixture,
            &name,
            json!({"size": 1, "pod": {"resources": {"requests": {"cpu": all}}}}),
        )
    });
    for name in names() {
        fixture.until(&format!("{name} waits for its pod"), LIMIT, || {
            status(&fixture, "etcd", &name)["reason"] == "MembersPrepared"
        });
    }
    println!("== all {CLUSTERS} clusters report what they wait for");

    // A starting kubelet admits static pods in any order, and this is the worst one.
    fixture.bed.power_cut(&nodes).unwrap();
    let [manifests, aside] = ["manifests", "aside"]
        .map(|folder| fixture.bed.layout.disk(&nodes[0], &format!("etc/kubernetes/{folder}")));
    std::fs::rename(&manifests, &aside).unwrap();
    std::fs::create_dir(&manifests).unwrap();
    let put_back =
        |name: &std::ffi::OsStr| std::fs::rename(aside.join(name), manifests.join(name)).unwrap();
    put_back("etcd-c1.yaml".as_ref());
    fixture.bed.start(&nodes).unwrap();
    fixture.until("one standalone cluster has the whole node", LIMIT, || {
        !faults::find(&nodes[0], Process::Keeper).unwrap().is_empty()
    });
    std::fs::read_dir(&aside).unwrap().for_each(|file| put_back(&file.unwrap().file_name()));
    println!("== /readyz after {:.1} s", fixture.bed.wait_api().unwrap().as_secs_f32());
    assert_eq!(fixture.members(), ["cp1-1"]);
}
