//! Where the key of etcd's CA is, and where it must not be.

use std::process::Command;

use etcd_operator_bed::faults::{self, Process, Signal};
use etcd_operator_bed::layout::Node;
use etcd_operator_types::hex;

use super::page::{Admin, LIMIT};
use crate::support::objects::kubectl;
use crate::support::on_node::OPERATOR;
use crate::support::space;

const OF_KUBEADM: &str = "etc/kubernetes/pki/etcd";

/// Waits until each node has the key of the CA that signs, also where kubeadm expects it. Returns the
/// key as the first node has it.
pub fn until_nodes_have_key(admin: &Admin, nodes: &[Node]) -> String {
    let fixture = &admin.fixture;
    let read = |node: &Node, path: &str| std::fs::read(fixture.bed.layout.disk(node, path));
    fixture.until("each control-plane node has the CA's key", LIMIT, || {
        let cluster = fixture.cluster();
        let Some(signer) = cluster["status"]["ca"]["chain"][0].as_str() else { return false };
        nodes.iter().all(|node| {
            let key = read(node, &format!("etc/kubernetes/pki/etcd-operator/ca/{signer}.pem"));
            let certificate = read(node, &format!("{OF_KUBEADM}/ca.crt")).unwrap_or_default();
            key.is_ok()
                && key.ok() == read(node, &format!("{OF_KUBEADM}/ca.key")).ok()
                && etcd_operator_tls::ca_ids(&certificate) == [signer]
        })
    });
    String::from_utf8(read(&nodes[0], &format!("{OF_KUBEADM}/ca.key")).unwrap()).unwrap()
}

/// Searches all Secrets, and a new backup, which also has etcd's history.
pub fn assert_in_no_secret_or_backup(admin: &Admin, nodes: &[Node], keys: &[String]) {
    let fixture = &admin.fixture;
    let decoded = "{{range .items}}{{range .data}}{{base64decode .}}{{end}}{{end}}";
    let secrets =
        kubectl(fixture, &["get", "secrets", "-A", "-o", &format!("go-template={decoded}")]);
    let name = format!("search-{}", keys.len());
    admin.run_with_kubectl(&nodes[0], &format!("kubectl etcd backup {name}"));
    let dir = |node| fixture.bed.layout.disk(node, OPERATOR).join("backups").join(&name);
    let files = nodes.iter().flat_map(|node| dir(node).read_dir().into_iter().flatten());
    let mut files = files.map(|entry| entry.unwrap().path());
    let backup = files.find(|file| file.to_string_lossy().ends_with(".db.zst")).unwrap();
    let backup = Command::new("zstd").arg("-dc").arg(backup).output().unwrap().stdout;

    let certificate = fixture.bed.layout.disk(&nodes[0], OF_KUBEADM).join("ca.crt");
    let certificate = std::fs::read_to_string(certificate).unwrap();
    for (place, text) in
        [("a Secret", secrets.into()), ("the backup", String::from_utf8_lossy(&backup))]
    {
        assert!(text.contains(private_line(&certificate)), "the search finds nothing in {place}");
        for line in keys.iter().map(|key| private_line(key)) {
            let is_found = text.contains(line) || text.contains(&hex(line.as_bytes()));
            assert!(!is_found, "the key of a CA is in {place}");
        }
    }
}

/// The last full line of a key in PEM format has a part that the certificate lacks.
fn private_line(pem: &str) -> &str {
    pem.lines().rfind(|line| line.len() == 64).unwrap()
}

/// While an alarm refuses all writes, a controller can get no key through the API.
pub fn assert_new_controllers_end_an_alarm(admin: &Admin, nodes: &[Node]) {
    let (fixture, node) = (&admin.fixture, &nodes[0]);
    let signal = |signal| {
        let signalled =
            nodes.iter().flat_map(|node| faults::signal(node, Process::Controller, signal));
        assert_eq!(signalled.flatten().count(), 2);
    };
    admin.until_controllers_are_spread();
    let member = &fixture.endpoint_status(&node.url(2379))["header"]["member_id"];
    signal(Signal::Pause);
    admin.run(
        node,
        &format!(
            "cd /{OPERATOR}/pki
             /usr/bin/curl -fsS --cacert ca.crt --cert client.crt --key client.key \
               https://127.0.0.1:2382/v3/maintenance/alarm \
               -d '{{\"action\": \"ACTIVATE\", \"alarm\": \"NOSPACE\", \"memberID\": \"{member}\"}}'"
        ),
    );
    assert!(space::create(fixture, 0).unwrap_err().contains("database space exceeded"));
    signal(Signal::Kill);
    fixture.until("the API takes writes again", LIMIT, || space::create(fixture, 0).is_ok());
}
