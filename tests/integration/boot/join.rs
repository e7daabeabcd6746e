//! `boot --join`, and `doctor` on a node that has a relay and no member.

use std::fs;
use std::net::TcpListener;
use std::path::Path;

use etcd_operator_test_etcd::ports;
use serde_json::json;

use super::{ADDRESS, Disk, OWN, RELAY};
use crate::doctor::harness::doctor;

const API_SERVER: &str = "etc/kubernetes/manifests/kube-apiserver.yaml";

pub(super) fn write_api_server(disk: &Disk, relay_port: u16, certificate: &str) {
    let servers = format!("--etcd-servers=https://127.0.0.1:{relay_port}");
    let command = ["kube-apiserver", &servers, &format!("--etcd-certfile={certificate}")];
    let container = json!({"name": "kube-apiserver", "command": command});
    let pod = json!({"kind": "Pod", "spec": {"hostNetwork": true, "containers": [container]}});
    disk.write(API_SERVER, &pod.to_string());
}

#[test]
fn a_node_that_joins_again_can_correct_its_image() {
    let disk = Disk::new();
    let state =
        json!({"format": 1, "installation": "old", "endpoints": ["https://192.0.2.1:2379"]});
    disk.write(&format!("{OWN}/relay-state.json"), &state.to_string());
    let restart = "systemctl restart kubelet";
    let join = |flags: &[&str], image: &str| {
        disk.boot(&[&["--join=192.0.2.1"], flags].concat(), 0, &format!("image is {image}:v"))
    };
    assert!(!join(&[], "registry.k8s.io/etcd").contains(restart));
    assert!(join(&["--etcd-repository=mirror.test/etcd"], "mirror.test/etcd").contains(restart));
    assert!(!join(&["--image-repository=mirror.test"], "mirror.test/etcd").contains(restart));
    assert!(fs::read_to_string(disk.path(RELAY)).unwrap().contains("mirror.test"));
}

#[test]
fn doctor_names_the_relay_for_which_a_join_waits() {
    let disk = Disk::new();
    write_api_server(&disk, ports::port(), &format!("/{OWN}/api-server/client.crt"));
    doctor(disk.0.path(), &[], &[]).has(&["ApiServerCannotConnect"]).says(&[
        "which is not installed",
        "etcd-operator boot --join",
        "`kubeadm reset`",
    ]);

    disk.boot(&["--join=192.0.2.1,2001:db8::1"], 0, "kubeadm join");
    let relay = fs::read_to_string(disk.path(OWN).join("relay.json")).unwrap();
    assert!(
        relay.contains("https://192.0.2.1:2379") && relay.contains("https://[2001:db8::1]:2379")
    );
    assert!(!disk.path(OWN).join("pki/client.key").exists() && disk.path(RELAY).exists());
}

#[test]
fn a_worker_gets_no_relay_but_a_node_in_the_middle_of_its_join_does() {
    let disk = Disk::new();
    disk.write("etc/kubernetes/kubelet.conf", "");
    disk.changes_nothing(&["--join=192.0.2.1"], 6, "this node is a worker");
    disk.write(API_SERVER, "");
    disk.boot(&["--join=192.0.2.1"], 0, "kubeadm join");
}

#[test]
fn doctor_blames_the_relay_or_the_members_on_a_node_without_a_member() {
    for certificate in [&format!("/{OWN}/api-server/client.crt"), "/etc/installer/client.crt"] {
        let disk = Disk::new();
        let port = ports::port();
        disk.boot(&["--join=192.0.2.1", &format!("--port={port}")], 0, "");
        write_api_server(&disk, port, certificate);
        let assert_doctor_says = |phrase: &str| {
            let report = doctor(disk.0.path(), &["--command-timeout=1s"], &[]);
            report.has(&["ApiServerCannotConnect"]).says(&[phrase]);
            assert!(!report.text.contains("kubeadm init"), "{}", report.text);
        };
        assert_doctor_says(&format!("relay at https://127.0.0.1:{port} is down"));

        // A relay without a member holds the requests.
        let _relay = TcpListener::bind(("127.0.0.1", port)).unwrap();
        assert_doctor_says("reaches no member at https://192.0.2.1:2379");
        let state = json!({"format": 1, "endpoints": ["https://192.0.2.3:2379"]});
        disk.write(&format!("{OWN}/relay-state.json"), &state.to_string());
        assert_doctor_says("reaches no member at https://192.0.2.3:2379");
    }
}

#[test]
fn the_manual_names_the_directory_that_kubeadm_expects_among_copied_certificates() {
    let first = Disk::new();
    first.boot(&[ADDRESS], 0, "");
    let certificate = first.config()[1]["etcd"]["external"]["certFile"].clone();
    let dir = Path::new(certificate.as_str().unwrap()).parent().unwrap();
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/kubeadm-pivot.md");
    let step = format!("copy the directory `{}`", dir.display());
    assert!(fs::read_to_string(page).unwrap().contains(&step));
}
