//! `etcd-operator boot` on a directory that stands for a node's disk.

mod addresses;
mod config;
mod join;
mod join_commands;
mod reset;

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use etcd_operator_api::cluster::DEFAULT_VERSION;
use etcd_operator_client::clock;
use etcd_operator_etcd::yaml::decode_all;
use etcd_operator_pki::Ca;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::doctor::harness::{operator, text};

const MANIFEST: &str = "etc/kubernetes/manifests/boot-etcd.yaml";
const RELAY: &str = "etc/kubernetes/manifests/relay-etcd-kube-etcd.yaml";
const CONFIG: &str = "etc/kubernetes/kubeadm-boot.yaml";
const CA: &str = "etc/kubernetes/pki/etcd/ca.crt";
const OWN: &str = "var/lib/etcd-operator/kube-system/kube-etcd";
const KEYS: &str = "etc/kubernetes/pki/etcd-operator/kube-system/kube-etcd";
const LOG: &str = "var/lib/etcd-boot/member/wal/0.wal";
const ADDRESS: &str = "--apiserver-advertise-address=192.0.2.1";

struct Disk(TempDir);

impl Disk {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, file: &str) -> PathBuf {
        self.0.path().join(file)
    }

    /// Returns the file's path.
    fn write(&self, file: &str, content: &str) -> String {
        fs::create_dir_all(self.path(file).parent().unwrap()).unwrap();
        fs::write(self.path(file), content).unwrap();
        self.path(file).display().to_string()
    }

    /// The node has the programs in its directory `bin`, and no others.
    fn command(&self, args: &[&str]) -> Command {
        let mut boot = operator();
        boot.arg("boot").args(args).arg("--host-root").arg(self.0.path());
        boot.env("PATH", self.path("bin"));
        boot
    }

    #[track_caller]
    fn boot(&self, args: &[&str], code: i32, phrase: &str) -> String {
        let output = self.command(args).output().unwrap();
        let printed = text(&output);
        assert!(
            output.status.code() == Some(code) && printed.contains(phrase),
            "{args:?}: {printed}"
        );
        printed
    }

    #[track_caller]
    fn changes_nothing(&self, args: &[&str], code: i32, phrase: &str) -> String {
        let before = self.fingerprint();
        let printed = self.boot(args, code, phrase);
        assert_eq!(self.fingerprint(), before, "{args:?}");
        printed
    }

    fn fingerprint(&self) -> String {
        let script = "find . | sort; find . -type f ! -name relay -exec cksum {} + | sort";
        text(&Command::new("sh").args(["-c", script]).current_dir(&self.0).output().unwrap())
    }

    fn config(&self) -> Vec<Value> {
        decode_all(&fs::read(self.path(CONFIG)).unwrap()).unwrap()
    }

    /// Does what `kubeadm reset` does.
    fn reset(&self) {
        for dir in ["etc/kubernetes/manifests", "etc/kubernetes/pki", "var/lib/etcd"] {
            let _ = fs::remove_dir_all(self.path(dir));
        }
    }
}

#[test]
fn it_can_be_repeated_but_never_gives_a_used_node_an_empty_etcd() {
    let disk = Disk::new();
    disk.changes_nothing(&[ADDRESS, "--dry-run"], 0, "boot-etcd.yaml");
    disk.boot(&[ADDRESS, "--etcd-repository=typo.test/etcd"], 0, "kubeadm init --config");
    let ca = fs::read(disk.path(CA)).unwrap();
    disk.boot(&[ADDRESS], 0, "registry.k8s.io/etcd");
    assert_eq!(fs::read(disk.path(CA)).unwrap(), ca);
    assert!(!fs::read_to_string(disk.path(RELAY)).unwrap().contains("typo"));
    assert!(fs::read_to_string(disk.path(MANIFEST)).unwrap().contains(r#""cpu": "100m""#));

    disk.write(LOG, "boot etcd has started");
    disk.changes_nothing(&[ADDRESS], 0, "kubeadm init --config");
    disk.changes_nothing(
        &["--apiserver-advertise-address=192.0.2.2"],
        6,
        "https://192.0.2.1:12379",
    );
    disk.changes_nothing(&["--join=192.0.2.9"], 6, "prepared as a first node");
    let pair = ["crt", "key"].map(|ending| disk.path(&format!("{OWN}/api-server/client.{ending}")));
    fs::remove_file(&pair[0]).unwrap();
    let printed = disk.boot(&[ADDRESS], 0, "");
    assert!(pair.iter().all(|file| {
        printed.contains(&format!("client.{}\n", file.extension().unwrap().display()))
    }));

    // The administrator has deleted what the pivot has left of boot etcd.
    fs::remove_file(disk.path(MANIFEST)).unwrap();
    fs::remove_dir_all(disk.path("var/lib/etcd-boot")).unwrap();
    disk.write(&format!("{OWN}/order.json"), "{}");
    disk.changes_nothing(&[ADDRESS], 0, "has pivoted");
    disk.reset();
    disk.changes_nothing(&[ADDRESS], 6, "boot --join");
}

#[test]
fn the_default_etcd_follows_the_version_of_kubernetes_or_else_that_of_kubeadm() {
    let (etcd_3_6, etcd_3_7) = (format!("etcd:v{DEFAULT_VERSION} "), "etcd:v3.7.");
    let disk = Disk::new();
    disk.boot(&[ADDRESS], 0, &etcd_3_6);
    for newer in ["v1.37.0", "1.38.0-rc.0", "stable-1.38"] {
        disk.boot(&[ADDRESS, "--kubernetes-version", newer], 0, etcd_3_7);
    }

    let kubeadm = disk.write("bin/kubeadm", "#!/bin/sh\necho v1.38.0\n");
    assert!(Command::new("chmod").args(["+x", &kubeadm]).status().unwrap().success());
    disk.boot(&[ADDRESS, "--kubernetes-version=stable"], 0, etcd_3_7);
    disk.boot(&[ADDRESS, "--kubernetes-version=v1.36.8"], 0, &etcd_3_6);
    disk.boot(&[ADDRESS, "--etcd-version=3.6.16"], 0, "etcd:v3.6.16");
    disk.reset();
    disk.boot(&["--join=192.0.2.9", "--dry-run"], 0, etcd_3_7);
}

#[test]
fn a_damaged_key_is_not_quoted() {
    let disk = Disk::new();
    let (cert, key) = Ca::generate("own", clock::now()).unwrap();
    let secret = key.lines().nth(1).unwrap();
    let damaged = key.replace(secret, &format!("Comment: pasted\n{secret}\n"));
    let [cert, key] =
        [("ca.crt", &cert), ("ca.key", &damaged)].map(|(it, pem)| disk.write(it, pem));
    let refusal = disk.boot(&[ADDRESS, "--ca-cert", &cert, "--ca-key", &key], 2, "is damaged");
    assert!(!refusal.contains(secret), "{refusal}");
}

#[test]
fn it_ends_with_the_next_commands_ready_to_paste() {
    let printed =
        Disk::new().boot(&[ADDRESS, "--control-plane-endpoint=api.test", "--cluster=prod"], 0, "");
    let pivot =
        concat!("etcd-operator pivot --image localhost/etcd-operator:v", env!("CARGO_PKG_VERSION"));
    assert!(printed.ends_with(&format!("--upload-certs\n  {pivot} --cluster prod\n")), "{printed}");
}

#[test]
fn after_a_reset_it_names_the_leftovers_and_works_once_they_are_removed() {
    let files = Disk::new();
    let (cert, key) = Ca::generate("own", clock::now()).unwrap();
    let own_ca = format!("--ca-cert={}", files.write("ca.pem", &(cert + &key)));
    for args in [&[ADDRESS][..], &[ADDRESS, &own_ca]] {
        let disk = Disk::new();
        disk.boot(args, 0, "");
        disk.write(LOG, "boot etcd has started");
        disk.reset();
        let refusal = disk.changes_nothing(args, 6, "To start afresh");
        let remove = refusal.lines().last().unwrap().trim();
        let named =
            Vec::from_iter(remove.strip_prefix("rm -rf ").unwrap().split(' ').map(PathBuf::from));
        assert_eq!(named, [disk.path(OWN), disk.path("var/lib/etcd-boot")]);
        named.iter().for_each(|dir| fs::remove_dir_all(dir).unwrap());
        disk.boot(args, 0, "");
    }
}

#[test]
fn no_empty_etcd_is_put_under_what_another_cluster_has_left() {
    let own_data = json!({"spec": {"containers": [{"command": ["etcd", "--data-dir=/mnt/etcd"]}]}});
    for (file, content, phrase) in [
        ("etc/kubernetes/manifests/kube-apiserver.yaml", String::new(), "boot --join"),
        ("etc/kubernetes/manifests/relay-etcd-prod.yaml", String::new(), "--cluster"),
        (MANIFEST, own_data.to_string(), "/mnt/etcd"),
        ("var/lib/etcd-operator-rebuild/kubeadm-init.yaml", String::new(), "rebuild` again"),
        (&format!("{OWN}/api-server/ca.crt"), String::new(), "To start afresh"),
    ] {
        let disk = Disk::new();
        disk.write(file, &content);
        disk.changes_nothing(&[ADDRESS], 6, phrase);
    }
}

#[test]
fn another_etcd_and_unusable_input_are_refused() {
    let etcd = json!({"spec": {"containers": [{"command": ["etcd", "--listen-client-urls=https://[::1]:2379"]}]}});
    for (file, content) in [
        ("etc/kubernetes/manifests/old.bak", etcd.to_string()),
        ("var/lib/etcd/member/snap/db", String::new()),
    ] {
        let disk = Disk::new();
        disk.write(file, &content);
        disk.changes_nothing(&[ADDRESS], 6, "this node has another etcd");
        disk.changes_nothing(&["--join=192.0.2.9"], 6, "this node has another etcd");
    }

    let disk = Disk::new();
    let external = "{apiVersion: v, kind: ClusterConfiguration, etcd: {external: {endpoints: ['https://db:2379']}}}";
    disk.changes_nothing(
        &[ADDRESS, "--config", &disk.write("external.yaml", external)],
        2,
        "https://db:2379",
    );
    disk.changes_nothing(
        &[ADDRESS, "--config", &disk.write("list.yaml", "- a")],
        2,
        "apiVersion and kind",
    );
    disk.changes_nothing(&["--join=192.0.2.9:6443"], 2, "without the API's port");
    disk.changes_nothing(&[ADDRESS, "--control-plane-endpoint=https://api"], 2, "without a scheme");
    disk.write(CA, &Ca::generate("without-key", clock::now()).unwrap().0);
    disk.changes_nothing(&[ADDRESS], 6, "only one of ca.crt and ca.key");
    let (cert, key) = Ca::generate("other", clock::now()).unwrap();
    disk.changes_nothing(
        &[ADDRESS, "--ca-cert", &disk.write("ca.pem", &(cert + &key))],
        6,
        "another CA",
    );
}

#[test]
fn no_other_user_can_replace_a_file_under_any_umask() {
    let files = Disk::new();
    let (cert, key) = Ca::generate("own", clock::now()).unwrap();
    let ca = files.write("ca.pem", &(cert + &key));
    let install = "relay install --image=etcd --boot-endpoint=https://192.0.2.1:12379 --ca-cert";
    for line in
        [format!("boot {ADDRESS}"), "boot --join=192.0.2.1".into(), format!("{install} {ca}")]
    {
        let disk = Disk::new();
        let script = format!(
            "umask 022; mkdir -p etc/kubernetes/manifests
             umask 000; \"$0\" {line} --host-root . > /dev/null 2>&1
             find . -mindepth 1 ! -type l -perm /022"
        );
        let mut shell = Command::new("sh");
        shell.args(["-ec", &script, crate::operator_path()]).current_dir(&disk.0);
        let output = shell.output().unwrap();
        assert!(output.status.success() && disk.path(RELAY).exists(), "{line}");
        assert_eq!(text(&output), "", "{line}");
    }
}

#[test]
fn a_closed_pipe_ends_no_command_and_a_full_disk_is_no_success() {
    let closed_pipe = || std::io::pipe().unwrap().1;
    let exit_code = |command: &mut Command| {
        command.stdout(closed_pipe()).stderr(closed_pipe()).status().unwrap().code()
    };
    let disk = Disk::new();
    assert_eq!(exit_code(&mut disk.command(&[ADDRESS])), Some(0));
    assert!(disk.path(MANIFEST).exists());
    let mut plugin = operator();
    plugin.arg0("kubectl-etcd").arg("status").env("KUBECONFIG", disk.path("missing"));
    assert_eq!(exit_code(&mut plugin), Some(1));

    let full_disk = fs::File::create("/dev/full").unwrap();
    let output = disk.command(&[ADDRESS]).stdout(full_disk).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output).contains("cannot write the output"), "{}", text(&output));
}

#[test]
fn the_clusters_own_ca_is_taken_with_a_warning() {
    let disk = Disk::new();
    let (cert, key) = Ca::generate("kubernetes", clock::now()).unwrap();
    let cert = disk.write("etc/kubernetes/pki/ca.crt", &cert);
    let key = disk.write("etc/kubernetes/pki/ca.key", &key);
    let warning = "read and change all Secrets";
    let (other_cert, other_key) = Ca::generate("kubernetes", clock::now()).unwrap();
    let other = disk.write("other.pem", &(other_cert + &other_key));
    assert!(!disk.boot(&[ADDRESS, "--dry-run", "--ca-cert", &other], 0, "").contains(warning));
    disk.boot(&[ADDRESS, "--ca-cert", &cert, "--ca-key", &key], 0, warning);
}

#[test]
fn pivot_names_an_endpoint_that_does_not_respond() {
    let server = format!("https://127.0.0.1:{}", etcd_operator_test_etcd::ports::port());
    let kubeconfig = json!({
        "clusters": [{"name": "new", "cluster": {"server": server, "insecure-skip-tls-verify": true}}],
        "contexts": [{"name": "new", "context": {"cluster": "new"}}],
        "current-context": "new",
    });
    let disk = Disk::new();
    let mut pivot = operator();
    pivot.arg("pivot").env("KUBECONFIG", disk.write("admin.conf", &kubeconfig.to_string()));
    let output = pivot.env("https_proxy", &server).output().unwrap();
    let printed = text(&output);
    assert_eq!(output.status.code(), Some(1), "{printed}");
    assert!(printed.contains(&server) && printed.contains("NO_PROXY"), "{printed}");
}
