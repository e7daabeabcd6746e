//! Where `boot` puts the private keys, and what `kubeadm reset` leaves of them.

use std::fs;
use std::process::Command;

use etcd_operator_client::clock;
use etcd_operator_pki::Ca;

use super::config::kubeadm_path;
use super::join::write_api_server;
use super::{ADDRESS, Disk, KEYS, OWN, RELAY};
use crate::doctor::harness::{doctor, operator, text};

const JOIN: [&str; 1] = ["--join=192.0.2.1"];
const RELAY_PORT: u16 = 2384;

fn files_with_keys(disk: &Disk) -> String {
    let mut grep = Command::new("grep");
    grep.args(["-rl", "--exclude=relay", "PRIVATE KEY", "."]).current_dir(&disk.0);
    text(&grep.output().unwrap())
}

/// Writes the file as `kubeadm join` does. Returns its content.
fn write_api_server_key(disk: &Disk) -> String {
    let (_, key) = Ca::generate("any", clock::now()).unwrap();
    disk.write(&format!("{OWN}/api-server/client.key"), &key);
    key
}

fn api_server_key(disk: &Disk) -> String {
    fs::read_to_string(disk.path(OWN).join("api-server/client.key")).unwrap()
}

/// kubeadm runs with the disk as its root and without a network, so it reaches nothing of this machine.
fn reset_with_kubeadm(disk: &Disk) {
    fs::create_dir_all(disk.path("var/lib/kubelet")).unwrap();
    disk.write("proc/mounts", "");
    let mut reset = Command::new("unshare");
    reset.arg("--net").arg(kubeadm_path()).arg("--rootfs").arg(disk.0.path());
    let output = reset.args(["reset", "--force", "--cri-socket=unix:///none"]).output().unwrap();
    assert!(output.status.success(), "{}", text(&output));
}

#[test]
#[ignore = "needs kubeadm and root"]
fn kubeadm_reset_leaves_no_private_key() {
    let first = |disk: &Disk| drop(disk.boot(&[ADDRESS], 0, ""));
    let joined = |disk: &Disk| {
        disk.boot(&JOIN, 0, "");
        write_api_server_key(disk);
    };
    let prepared_during_the_join = |disk: &Disk| {
        let key = write_api_server_key(disk);
        write_api_server(disk, RELAY_PORT, "");
        disk.boot(&JOIN, 0, "");
        assert_eq!(api_server_key(disk), key);
    };
    let rebuilt = |disk: &Disk| {
        write_api_server_key(disk);
        first(disk);
    };
    let with_own_boot_etcd = |disk: &Disk| {
        let (certificate, key) = Ca::generate("own", clock::now()).unwrap();
        let ca = disk.write("etc/kubernetes/pki/etcd/ca.pem", &(certificate + &key));
        fs::create_dir(disk.path("etc/kubernetes/manifests")).unwrap();
        let mut install = operator();
        install.args(["relay", "install", "--image=etcd", "--ca-cert", &ca]);
        install.args(["--boot-endpoint=https://192.0.2.1:12379", "--host-root"]);
        assert!(install.arg(disk.0.path()).output().unwrap().status.success());
    };
    let nodes: [&dyn Fn(&Disk); 5] =
        [&first, &joined, &prepared_during_the_join, &rebuilt, &with_own_boot_etcd];
    for set_up in nodes {
        let disk = Disk::new();
        set_up(&disk);
        assert_ne!(files_with_keys(&disk), "");
        let relay = fs::read_to_string(disk.path(RELAY)).unwrap();
        reset_with_kubeadm(&disk);
        assert_eq!(files_with_keys(&disk), "");
        assert!(relay.contains(&format!("\"mountPath\": \"/{KEYS}\"")), "{relay}");
    }
}

#[test]
fn a_node_that_was_reset_joins_again_and_keeps_its_backups() {
    let disk = Disk::new();
    disk.boot(&[ADDRESS], 0, "");
    let backup = disk.write(&format!("{OWN}/backups/default/1.db"), "the last copy");
    disk.reset();
    assert!(!disk.path(OWN).join("pki").exists());
    let report = doctor(disk.0.path(), &[], &[]);
    assert!(!report.text.contains("pki"), "{}", report.text);

    disk.boot(&JOIN, 0, "kubeadm join");
    write_api_server_key(&disk);
    assert_eq!(files_with_keys(&disk), format!("./{KEYS}/api-server/client.key\n"));
    assert_eq!(fs::read_to_string(backup).unwrap(), "the last copy");
}

#[test]
fn a_move_that_was_interrupted_is_finished() {
    for kept in [&["ca.crt", "client.key"][..], &["ca.crt"], &[]] {
        let disk = Disk::new();
        for name in ["ca.crt", "client.key"] {
            disk.write(&format!("{KEYS}/api-server/{name}"), name);
        }
        for name in kept {
            disk.write(&format!("{OWN}/api-server/{name}"), name);
        }
        disk.boot(&JOIN, 0, "");
        assert!(disk.path(OWN).join("api-server").is_symlink());
        assert_eq!(api_server_key(&disk), "client.key");
    }
}

#[test]
fn an_api_server_that_may_be_serving_keeps_its_directory() {
    let disk = Disk::new();
    let key = write_api_server_key(&disk);
    write_api_server(&disk, 2379, "");
    disk.boot(&JOIN, 0, "");
    assert!(!disk.path(OWN).join("api-server").is_symlink());
    assert_eq!(api_server_key(&disk), key);
}
