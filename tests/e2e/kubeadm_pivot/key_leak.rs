//! etcd's CA is replaced by the commands of `docs/runbooks/key-leaked.md`, and the cluster lives on.

use std::fs;
use std::net::TcpStream;

use etcd_operator_bed::layout::Node;

use super::credentials::{Credentials, Port};
use super::page::{Admin, LIMIT};
use super::rotation::rotate_ca;
use crate::recovery::quorum_loss::restart_api_server;
use crate::support::Fixture;
use crate::support::backups::{assert_has_backup, create_marker};
use crate::support::objects::{NAMESPACE, kubectl, status, wait_ready};
use crate::support::on_node::{OPERATOR, recover};
use crate::support::runbook::Runbook;

const RUNBOOK: &str = "key-leaked.md";
const BACKUP_DIR: &str = "/run/bed/shared/backup";
/// The start of the keys of the markers whose names start with `watched-`.
const WATCHED: &str = "/registry/configmaps/kube-system/watched-";

#[test]
#[ignore = "needs a test bed, curl, iptables and openssl; soak"]
fn a_new_ca_locks_the_old_keys_out_also_after_a_join_a_restore_and_a_recovery() {
    let admin = Admin::with_blank_nodes("", 4);
    let _diagnostics = DiagnosticsOnFailure(&admin.fixture);
    let machines = admin.fixture.bed.options().all();
    let (later, nodes) = machines.split_last().unwrap();
    let join_commands = admin.create_first_node(&nodes[0]);
    nodes[1..].iter().for_each(|node| admin.join(node, &join_commands));
    wait_ready(&admin.fixture, "kube-etcd", 3, LIMIT);
    let old_revision = back_up(&admin, &nodes[0]);
    let old = Credentials::copy(&admin, "old", nodes);

    close_ports(&admin, nodes);
    let new = replace_ca_while_watched(&admin, nodes, &old);
    for node in nodes {
        admin.run(node, &script(&admin, "4. Open etcd's ports again"));
    }

    admin.unnoticed("the join", nodes, || {
        admin.join(later, &admin.new_join_commands(&nodes[1]));
    });
    until_settled(&admin.fixture, 1);
    assert_eq!(old.try_on(later, &nodes[0], &[Port::Relay]), []);
    assert_ne!(new.try_on(later, &nodes[0], &[Port::Relay]), []);
    remove_node(&admin.fixture, later);

    let restore = format!("kubectl etcd restore default --to {old_revision} --may-lose-writes");
    admin.run_with_kubectl(&nodes[0], &format!("{restore} --timeout 900"));
    until_settled(&admin.fixture, 2);
    nodes.iter().for_each(|node| admin.until_api_server_is_ready(node));
    assert_has_backup(&admin.fixture);
    old.assert_refused(nodes);

    admin.fixture.bed.power_cut(&nodes[1..]).unwrap();
    recover_from_old_backup(&admin, nodes);
    until_settled(&admin.fixture, 3);
    old.assert_refused(nodes);
    new.assert_accepted(nodes);
}

/// Saves a snapshot between the two markers of a backup. Returns the revision of the first.
fn back_up(admin: &Admin, on: &Node) -> String {
    let revision = create_marker_at(&admin.fixture, "before-the-backup");
    admin.run(on, &format!("mkdir {BACKUP_DIR} && etcd-operator snapshot save {BACKUP_DIR}"));
    create_marker(&admin.fixture, "after-the-backup");
    revision
}

/// Creates a marker, and returns its revision.
fn create_marker_at(fixture: &Fixture, name: &str) -> String {
    let revision = "--output=jsonpath={.metadata.resourceVersion}";
    kubectl(fixture, &["create", "configmap", name, "-n", NAMESPACE, revision]).trim().to_owned()
}

/// The commands of a section of the runbook, with the bed's addresses.
fn script(admin: &Admin, heading: &str) -> String {
    let addresses = Vec::from_iter(admin.fixture.bed.options().all().iter().map(Node::ip));
    let script = Runbook::page(&admin.fixture, RUNBOOK).section(heading).script();
    script.replace("10.0.0.1,10.0.0.2,10.0.0.3", &addresses[..3].join(","))
}

fn close_ports(admin: &Admin, nodes: &[Node]) {
    admin.unnoticed("the closed ports", nodes, || {
        for node in nodes {
            let is_open = |port: u16| TcpStream::connect((node.ip(), port)).is_ok();
            assert_eq!([2379, 2380].map(is_open), [true; 2]);
            admin.run(node, &script(admin, "1. Close etcd's ports"));
            assert_eq!([2379, 2380].map(is_open), [false; 2], "this host is no node");
        }
    });
}

/// Replaces the CA while connections with its certificates are open. Returns the new credentials.
fn replace_ca_while_watched<'a>(
    admin: &'a Admin,
    nodes: &[Node],
    old: &Credentials<'a>,
) -> Credentials<'a> {
    let revision = create_marker_at(&admin.fixture, "watched-before");
    let old_watches = old.watch(nodes, WATCHED, &revision);
    old_watches.iter().for_each(|watch| watch.until_seen(admin, "watched-before"));
    rotate_ca(admin, nodes);
    let last_revision = create_marker_at(&admin.fixture, "watched-after");

    let new = Credentials::copy(admin, "new", nodes);
    for watch in new.watch(nodes, WATCHED, &last_revision) {
        watch.until_seen(admin, "watched-after");
    }
    for watch in old_watches {
        assert!(!watch.has_seen("watched-after"), "{} is still served", watch.output.display());
    }
    new
}

/// Otherwise a restore could give this node a member, in place of one whose ports are tried.
fn remove_node(fixture: &Fixture, node: &Node) {
    fixture.bed.power_cut(std::slice::from_ref(node)).unwrap();
    for object in [format!("node/{}", node.name), format!("etcdmember/kube-etcd-{}", node.name)] {
        // The load balancer may still choose that node.
        fixture.until(&format!("{object} is deleted"), LIMIT, || {
            fixture.bed.kubectl(&["delete", &object, "-n", NAMESPACE, "--ignore-not-found"]).is_ok()
        });
    }
    until_settled(fixture, 1);
}

/// The backup has the old Secret, and EtcdMembers with the old certificates.
fn recover_from_old_backup(admin: &Admin, nodes: &[Node]) {
    let (first, others) = nodes.split_first().unwrap();
    let fixture = &admin.fixture;
    let trusted = || fs::read(fixture.bed.layout.disk(first, OPERATOR).join("pki/ca.crt")).unwrap();
    let trusted_before = trusted();
    let backup = admin.run(first, &format!("ls {BACKUP_DIR}/*.db.zst"));
    let gone = format!("--gone={},{}", others[0].ip(), others[1].ip());
    fixture.until("the quorum is lost", LIMIT, || {
        recover(first, &["inspect"]).is_ok_and(|report| report.contains("no quorum"))
    });
    let said = recover(first, &["from-snapshot", backup.trim(), &gone]).unwrap();
    assert!(said.contains("keeps the present certificates"), "{said}");
    restart_api_server(fixture, first);
    admin.until_api_server_is_ready(first);
    let entries = "--output=go-template={{range .data}}{{base64decode .}}{{end}}";
    let server = admin.api_server(first);
    let stored = kubectl(
        fixture,
        &["get", "secret", "etcd-ca", "-n", NAMESPACE, entries, "--server", &server],
    );
    assert_eq!(stored.trim(), String::from_utf8_lossy(&trusted_before).trim(), "and no key");
    assert!(trusted() == trusted_before, "the node has taken the CA of the backup");

    fixture.bed.start(others).unwrap();
}

/// Waits for three members in this lineage, with nothing left to do about the CA.
fn until_settled(fixture: &Fixture, lineage: u64) {
    fixture.until(&format!("lineage {lineage} is ready, with the current CA"), LIMIT, || {
        let status = status(fixture, "etcd", "kube-etcd");
        let conditions = status["conditions"].as_array().cloned().unwrap_or_default();
        let is_true = |name: &str| {
            conditions.iter().any(|found| found["type"] == name && found["status"] == "True")
        };
        let is_complete = status["lineage"] == lineage && status["size"] == 3;
        is_complete && is_true("Ready") && is_true("CaCurrent")
    });
}

/// The bed is removed with the fixture, so a failure must print all that explains it.
struct DiagnosticsOnFailure<'a>(&'a Fixture);

impl Drop for DiagnosticsOnFailure<'_> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let events = ["get", "events", "-n", NAMESPACE, "--sort-by=.lastTimestamp"];
        let events = self.0.bed.kubectl(&events).unwrap_or_else(|error| error.to_string());
        let since = jiff::Timestamp::now() - LIMIT * 2;
        println!("{}\n{events}\n{}", self.0.explain(), self.0.timeline(&since.to_string()));
    }
}
