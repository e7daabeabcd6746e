//! What administrators do to `etcd.yaml` and the data directory, knowing nothing of the operator.

use etcd_operator_bed::faults::{self, Process, Signal};
use etcd_operator_bed::layout::Node;
use etcd_operator_bed::node;

use crate::support::Fixture;
use crate::support::backups::{assert_has_backup, create_marker};
use crate::support::kubeadm::LIMIT;
use crate::support::on_node::OPERATOR;

const MANIFEST: &str = "/etc/kubernetes/manifests/etcd.yaml";
const RESTORE: &str = "etcdutl snapshot restore /var/lib/snapshot.db --data-dir";

fn shell(node: &Node, script: &str) -> String {
    node::exec(node, &["sh", "-ec", script]).unwrap()
}

fn until_etcd_stops(fixture: &Fixture, node: &Node) {
    fixture.until("etcd stops", LIMIT, || faults::find(node, Process::Etcd).unwrap().is_empty());
}

/// Runs `script` while `etcd.yaml` is moved away, which stops etcd.
fn while_stopped(fixture: &Fixture, node: &Node, script: &str) {
    shell(node, &format!("mv {MANIFEST} /etc/kubernetes/"));
    until_etcd_stops(fixture, node);
    shell(node, &format!("{script}; mv /etc/kubernetes/etcd.yaml {MANIFEST}"));
}

fn save_snapshot(fixture: &Fixture, node: &Node) {
    create_marker(fixture, "before-the-backup");
    let snapshot = fixture.bed.layout.disk(node, "var/lib/snapshot.db");
    let endpoint = format!("https://{}:2379", node.ip());
    fixture.bed.etcdctl(&endpoint, &["snapshot", "save", snapshot.to_str().unwrap()]).unwrap();
    create_marker(fixture, "after-the-backup");
}

fn until_keeper_names_the_way_out(fixture: &Fixture, node: &Node) {
    let state = format!("cat /{OPERATOR}/state.json");
    fixture.until("the keeper names the way out", LIMIT, || {
        shell(node, &state).contains("release --local")
    });
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn a_restore_into_another_directory_stops_the_keepers_etcd_and_ends_with_a_local_release() {
    let fixture = Fixture::adopted(1);
    let node = &fixture.bed.options().all()[0];
    save_snapshot(&fixture, node);

    shell(node, &format!("{RESTORE}=/var/lib/restored"));
    shell(node, &format!("sed -i 's|path: /var/lib/etcd$|path: /var/lib/restored|' {MANIFEST}"));
    until_keeper_names_the_way_out(&fixture, node);
    until_etcd_stops(&fixture, node);

    let release = format!("/{OPERATOR}/bin/keeper release --local");
    shell(node, &format!("sed -i 's|--data-dir=/var/lib/etcd|--data-dir=/typo|' {MANIFEST}"));
    let refusal = node::exec(node, &["sh", "-c", &release]).unwrap_err().to_string();
    assert!(refusal.contains("empty cluster"), "{refusal}");
    shell(node, &format!("sed -i 's|--data-dir=/typo|--data-dir=/var/lib/etcd|' {MANIFEST}"));

    assert!(shell(node, &release).contains("kubeadm's pod runs etcd"));
    fixture.power_cut_and_back();
    assert_has_backup(&fixture);
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn a_local_release_needs_no_working_keeper() {
    let fixture = Fixture::adopted(1);
    let node = &fixture.bed.options().all()[0];
    create_marker(&fixture, "before-the-release");

    faults::signal(node, Process::Keeper, Signal::Pause).unwrap();
    let release = format!("/{OPERATOR}/bin/keeper release --local");
    let undone = format!(
        "cp {MANIFEST} /var/lib/stand-in; {release} & \
         while grep -q stand-in {MANIFEST}; do sleep 1; done; \
         cp /var/lib/stand-in {MANIFEST}; wait $!"
    );
    let refusal = node::exec(node, &["sh", "-c", &undone]).unwrap_err().to_string();
    assert!(refusal.contains("has changed"), "{refusal}");
    let mut pods = fixture.files(node, "etc/kubernetes/manifests");
    // This pod comes and goes by itself.
    pods.retain(|name| !name.contains("expiry-etcd-"));
    assert_eq!(pods.len(), 6, "{pods:?}");

    let output = shell(node, &format!("{release} 2>&1"));
    assert!(output.contains("was not seen to start"), "{output}");
    assert_eq!(fixture.files(node, "etc/kubernetes/manifests").len(), 4);
    fixture.power_cut_and_back();
    fixture.assert_has_marker("before-the-release");
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn an_interrupted_local_release_serves_until_the_data_is_moved_away() {
    let fixture = Fixture::adopted(1);
    let node = &fixture.bed.options().all()[0];

    faults::signal(node, Process::Kubelet, Signal::Pause).unwrap();
    shell(node, &format!("! timeout 10 /{OPERATOR}/bin/keeper release --local"));
    fixture.until("the keeper gives the member up", LIMIT, || !fixture.is_held(node));
    create_marker(&fixture, "during-the-release");

    // Without the copy, etcd would exit by itself.
    shell(node, "mv /var/lib/etcd/member /var/lib/member; cp -a /var/lib/member /var/lib/etcd/");
    until_etcd_stops(&fixture, node);
    let state = shell(node, &format!("cat /{OPERATOR}/state.json"));
    assert!(state.contains("Releasing"), "etcd ran until the keeper gave up waiting: {state}");
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn no_write_goes_to_data_that_was_moved_away_under_the_running_etcd() {
    let fixture = Fixture::adopted(1);
    let node = &fixture.bed.options().all()[0];

    shell(node, "mv /var/lib/etcd/member /var/lib/member");
    until_etcd_stops(&fixture, node);
    shell(node, "mv /var/lib/member /var/lib/etcd/member");
    fixture.until_api_servers_are_ready();

    save_snapshot(&fixture, node);
    shell(node, &format!("{RESTORE}=/var/lib/restored"));
    shell(node, "mv /var/lib/etcd /var/lib/etcd.old; mv /var/lib/restored /var/lib/etcd");
    until_keeper_names_the_way_out(&fixture, node);
    until_etcd_stops(&fixture, node);
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn the_manifest_is_moved_and_edited_and_a_restore_by_hand_ends_with_a_local_release() {
    let fixture = Fixture::adopted(1);
    let node = &fixture.bed.options().all()[0];

    while_stopped(&fixture, node, "true");
    fixture.until_api_servers_are_ready();

    shell(node, &format!("sed -i s/snapshot-count=10000/snapshot-count=9000/ {MANIFEST}"));
    fixture.until("the keeper's etcd runs with the edited flag", LIMIT, || {
        let has_flag = faults::find(node, Process::Etcd).unwrap().iter().any(|pid| {
            let flags = std::fs::read_to_string(format!("/proc/{pid}/cmdline"));
            flags.is_ok_and(|flags| flags.contains("--snapshot-count=9000"))
        });
        has_flag && fixture.has_stand_in(node)
    });
    fixture.until_adopted(1, LIMIT);

    save_snapshot(&fixture, node);
    let restore = format!("mv /var/lib/etcd /var/lib/etcd.old; {RESTORE}=/var/lib/etcd");
    while_stopped(&fixture, node, &restore);
    until_keeper_names_the_way_out(&fixture, node);

    println!("{}", shell(node, &format!("/{OPERATOR}/bin/keeper release --local")));
    assert_eq!(faults::find(node, Process::Etcd).unwrap().len(), 1);
    fixture.until_api_servers_are_ready();
    // The Kubernetes documentation has all components restarted, because their caches are ahead.
    fixture.power_cut_and_back();
    assert_has_backup(&fixture);
    assert!(fixture.manifests()[0].contains("--snapshot-count=9000"));
    fixture.release(&[]);
    fixture.assert_left_to_kubeadm(node);
}
