//! A power cut damages the only member, and one command brings the API back with every write.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use etcd_operator_bed::layout::Node;
use etcd_operator_bed::node;

use crate::support::backups::create_marker;
use crate::support::kubeadm::LIMIT;
use crate::support::on_node::{doctor, until_keeper_reports};
use crate::support::{Fixture, text_of};

const DATABASE: &str = "var/lib/etcd/member/snap/db";
const PAGE: usize = 4096;
const MARKERS: usize = 20;
const OPERATOR: &str = "/run/bed/shared/etcd-operator";

/// Cuts the power during writes. Of the pages that these have changed, those that `is_lost` selects
/// keep their old content, as on a disk that lies about fsync.
fn cut(fixture: &Fixture, node: &Node, round: usize, is_lost: fn(usize, &[u8]) -> bool) {
    let db = fixture.bed.layout.disk(node, DATABASE);
    let old = fs::read(&db).unwrap();
    (0..MARKERS).for_each(|number| create_marker(fixture, &format!("marker-{round}-{number}")));
    fixture.bed.power_cut(std::slice::from_ref(node)).unwrap();
    let mut disk = fs::read(&db).unwrap();
    for (id, page) in disk.chunks_mut(PAGE).enumerate().filter(|(id, page)| is_lost(*id, page)) {
        page.copy_from_slice(old.get(id * PAGE..(id + 1) * PAGE).unwrap_or(&[0; PAGE]));
    }
    fs::write(db, disk).unwrap();
}

fn has_a_marker(_: usize, page: &[u8]) -> bool {
    page.windows(7).any(|bytes| bytes == b"marker-")
}

fn assert_has_markers(fixture: &Fixture, rounds: usize) {
    let names =
        fixture.bed.kubectl(&["get", "configmaps", "-n", "kube-system", "-o", "name"]).unwrap();
    let found = BTreeSet::from_iter(names.lines().filter(|name| name.contains("/marker-")));
    assert_eq!(found.len(), rounds * MARKERS, "{found:?}");
    create_marker(fixture, &format!("afterwards-{rounds}"));
}

fn says((code, text): (i32, String), expected: i32, phrases: &[&str]) -> String {
    assert!(
        code == expected && phrases.iter().all(|phrase| text.contains(phrase)),
        "{phrases:?}: {text}"
    );
    text
}

fn kept(fixture: &Fixture, node: &Node) -> Vec<String> {
    let all = fixture.files(node, "var/lib/etcd");
    all.into_iter().filter(|name| name.starts_with("member.damaged-")).collect()
}

#[test]
#[ignore = "needs a test bed; soak"]
fn doctor_brings_back_stock_kubeadm_also_when_it_is_interrupted() {
    let fixture = Fixture::kubeadm(1);
    let node = &fixture.bed.options().all()[0];
    let on_node = |args: &[&str]| doctor(node, &fixture, args);
    says(on_node(&[]), 0, &["Healthy"]);
    cut(&fixture, node, 0, has_a_marker);
    fixture.bed.start(std::slice::from_ref(node)).unwrap();
    fixture.until("etcd has tried to start", LIMIT, || {
        node::exec(node, &["sh", "-c", "ls /var/log/pods/*_etcd-*/etcd/1.log"]).is_ok()
    });
    says(on_node(&[]), 3, &["is damaged", "--fix", "Failed: Members, Files"]);
    says(on_node(&["--fix"]), 1, &["not confirmed"]);

    let interrupted = format!(
        "{OPERATOR} doctor --fix --yes > /run/told 2>&1 & until grep -q ^Salvaging /run/told; do kill -0 $! \
         && sleep 0.02 || break; done; kill -9 $!; cat /run/told"
    );
    assert!(node::exec(node, &["bash", "-c", &interrupted]).unwrap().contains("Salvaging"));
    says(on_node(&[]), 3, &["RepairUnfinished"]);
    says(on_node(&["--fix", "--yes"]), 0, &["The API serves", "Healthy"]);
    assert_has_markers(&fixture, 1);
    assert_eq!(kept(&fixture, node).len(), 1);
    assert!(!fixture.bed.layout.disk(node, "etc/kubernetes/stopped-by-doctor").exists());

    // This key is older than the new log, so that nothing has it any more.
    cut(&fixture, node, 1, has_a_marker);
    let db = fixture.bed.layout.disk(node, DATABASE);
    destroy(&db, b"/marker-0-7");
    fixture.bed.start(std::slice::from_ref(node)).unwrap();
    fixture
        .until("the kubelet runs", LIMIT, || node::exec(node, &["pgrep", "-x", "kubelet"]).is_ok());
    says(on_node(&["--fix", "--yes"]), 1, &["partial", "In doubt", "--accept-partial"]);
    assert_eq!(kept(&fixture, node).len(), 1);
    let accepted = on_node(&["--fix", "--yes", "--accept-partial"]);
    says(accepted, 3, &["The API serves", "kube-controller-manager stays stopped"]);
    fixture.assert_has_marker("marker-1-19");
    says(on_node(&["--fix", "--yes"]), 0, &["Healthy"]);
    assert_eq!(fixture.files(node, "etc/kubernetes/manifests").len(), 4);
}

/// Zeroes each page that has this text.
fn destroy(db: &Path, text: &[u8]) {
    let mut bytes = fs::read(db).unwrap();
    let pages =
        bytes.chunks_mut(PAGE).filter(|page| page.windows(text.len()).any(|bytes| bytes == text));
    pages.for_each(|page| page.fill(0));
    fs::write(db, bytes).unwrap();
}

#[test]
#[ignore = "needs a test bed; soak"]
fn under_the_operator_etcd_is_not_started_and_the_printed_command_recovers() {
    let fixture = Fixture::kubeadm(1);
    let node = &fixture.bed.options().all()[0];
    fixture.adopt(&["--allow-pause"]);
    crate::history::until_recorded(&fixture, "default", 1);
    cut(&fixture, node, 0, has_a_marker);
    // Only the backup and the log can bring this back.
    let db = fixture.bed.layout.disk(node, DATABASE);
    destroy(&db, b"/registry/clusterroles/");
    let damaged = fs::read(&db).unwrap();
    fixture.bed.start(std::slice::from_ref(node)).unwrap();
    until_keeper_reports(node, &fixture, "DataCorrupt");

    let advice = says(doctor(node, &fixture, &["--fix", "--yes"]), 3, &["is damaged"]);
    assert!(fs::read(&db).unwrap() == damaged, "etcd has written to the damaged file");
    assert!(advice.contains("/bin/keeper recover`"), "{advice}");
    let output = node::inside(node).unwrap().args([OPERATOR, "recover", "--yes"]).output().unwrap();
    let serves = ["etcd is serving", "The API server on this node serves"];
    says((output.status.code().unwrap(), text_of(&output)), 0, &serves);
    println!("{}", text_of(&output));
    fixture.until_api_servers_are_ready();
    assert_has_markers(&fixture, 1);
    fixture.bed.kubectl(&["get", "clusterrole", "view"]).unwrap();
    fixture.wait_for("Ready", LIMIT);
}
