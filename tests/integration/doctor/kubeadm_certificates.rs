//! The certificates that the real kubeadm generates are read as it reads them itself.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use etcd_operator_node::kubeadm::Manifest;
use etcd_operator_node::kubeadm::expiry::{CertificateFile, certificates_dir, read_all};
use serde_json::Value;

use super::harness::{Cluster, Machine as _};

/// kubeadm on the machine whose file system is at `root`.
struct Kubeadm<'a> {
    root: &'a Path,
    certificates_dir: &'a str,
}

impl Kubeadm<'_> {
    /// Runs a command that issues certificates for so many days. It has no network.
    fn run(&self, command: &str, days: usize) -> String {
        let program = Path::new(&std::env::var("KUBE_BIN").expect("KUBE_BIN")).join("kubeadm");
        let version = Command::new(&program).args(["version", "-o", "short"]).output().unwrap();
        let config = format!(
            "apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {{advertiseAddress: 192.0.2.10}}
nodeRegistration: {{name: cp1, criSocket: 'unix:///none.sock'}}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
encryptionAlgorithm: ECDSA-P256
certificatesDir: {}
certificateValidityPeriod: {}h
kubernetesVersion: {}",
            self.certificates_dir,
            days * 24,
            String::from_utf8_lossy(&version.stdout)
        );
        fs::write(self.root.join("kubeadm.yaml"), config).unwrap();
        let mut kubeadm = Command::new("unshare");
        kubeadm.arg("--net").arg(program).arg("--rootfs").arg(self.root);
        let output =
            kubeadm.args(command.split(' ')).arg("--config=/kubeadm.yaml").output().unwrap();
        assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    fn init(&self) {
        for phase in ["certs all", "kubeconfig all", "control-plane apiserver"] {
            self.run(&format!("init phase {phase}"), 365);
        }
        self.use_rotated_certificate();
    }

    /// Edits `kubelet.conf` as the last phase of `kubeadm init` does, with the runbook's command.
    fn use_rotated_certificate(&self) {
        let runbook = include_str!("../../../docs/runbooks/certificates-expired.md");
        let line = runbook.lines().find(|line| line.contains("sed -i")).unwrap();
        let line = line.replace(" /etc/kubernetes", " etc/kubernetes");
        let status = Command::new("sh").args(["-c", &line]).current_dir(self.root).status();
        assert!(status.unwrap().success());
    }

    /// The expiries in these lists of `kubeadm certs check-expiration`, by name.
    fn listed(&self, lists: &[&str]) -> BTreeMap<String, i64> {
        let output = self.run("certs check-expiration -o json", 365);
        let output: Value = serde_json::from_str(&output[output.find('{').unwrap()..]).unwrap();
        let expiry = |row: &Value| {
            let date: jiff::Timestamp = row["expirationDate"].as_str().unwrap().parse().unwrap();
            (row["name"].as_str().unwrap().to_owned(), date.as_second())
        };
        lists.iter().flat_map(|list| output[*list].as_array().unwrap()).map(expiry).collect()
    }
}

const API_SERVER: &str = "etc/kubernetes/manifests/kube-apiserver.yaml";

fn read(root: &Path) -> Vec<CertificateFile> {
    let api_server = Manifest::read(&root.join(API_SERVER)).unwrap().unwrap();
    read_all(root, &certificates_dir(&api_server))
}

#[test]
#[ignore = "needs kubeadm and root; long"]
fn every_certificate_that_kubeadm_lists_is_read_with_its_own_date() {
    for certificates_dir in ["/etc/kubernetes/pki", "/srv/ssl"] {
        let root = tempfile::tempdir().unwrap();
        let kubeadm = Kubeadm { root: root.path(), certificates_dir };
        kubeadm.init();
        // Different dates show whether two files are mixed up.
        for (index, name) in kubeadm.listed(&["certificates"]).keys().enumerate() {
            kubeadm.run(&format!("certs renew {name}"), 100 + index);
        }
        let files = read(root.path()).into_iter();
        let found: BTreeMap<String, i64> =
            files.map(|file| (file.name.to_owned(), file.expires_at.unwrap())).collect();
        assert_eq!(found, kubeadm.listed(&["certificates", "certificateAuthorities"]));
    }
}

#[test]
#[ignore = "needs kubeadm and root"]
fn a_missing_kubeconfig_is_left_out_and_a_broken_one_is_not_quoted() {
    let root = tempfile::tempdir().unwrap();
    Kubeadm { root: root.path(), certificates_dir: "/etc/kubernetes/pki" }.init();
    let dir = root.path().join("etc/kubernetes");
    fs::remove_file(dir.join("super-admin.conf")).unwrap();
    let admin = fs::read_to_string(dir.join("admin.conf")).unwrap();
    fs::write(dir.join("admin.conf"), admin.replace("client-key-data: ", "client-key-data: ["))
        .unwrap();

    let files = read(root.path());
    assert_eq!(files.len(), 13);
    let error = |file: CertificateFile| Some(format!("{} {}", file.name, file.expires_at.err()?));
    let errors: Vec<String> = files.into_iter().filter_map(error).collect();
    assert_eq!(errors, ["admin.conf is not a kubeconfig with a current user"]);
}

#[test]
#[ignore = "needs etcd, kubeadm, openssl and root; long"]
fn doctor_finds_any_expiring_certificate_and_its_advice_renews_them_all() {
    let mut cluster = Cluster::new(1, "http", &[]);
    cluster.start_all();
    let member = &cluster.members[0];
    let kubeadm = Kubeadm { root: &member.root, certificates_dir: "/etc/kubernetes/pki" };
    kubeadm.init();
    let manifest = fs::read_to_string(member.root.join(API_SERVER)).unwrap();
    member.write(API_SERVER, &manifest.replace("https://127.0.0.1:2379", &member.url));
    // No API server runs here, which is a finding of its own.
    let expiring = || {
        let report = member.doctor(&[]);
        let findings = report.json["findings"].as_array().unwrap().iter();
        let expiring = findings.filter(|finding| finding["problem"] == "CertificateExpires");
        expiring.map(Value::to_string).collect::<String>()
    };
    assert_eq!(expiring(), "");

    for name in ["scheduler.conf", "front-proxy-client"] {
        kubeadm.run(&format!("certs renew {name}"), 20);
        let finding = expiring();
        assert!(
            finding.contains(name) && finding.contains("`kubeadm certs renew all`"),
            "{finding}"
        );
    }
    kubeadm.run("certs renew all", 365);
    assert_eq!(expiring(), "");

    fs::remove_file(member.root.join("etc/kubernetes/kubelet.conf")).unwrap();
    kubeadm.run("init phase kubeconfig kubelet", 20);
    kubeadm.run("certs renew all", 365);
    let finding = expiring();
    assert!(finding.contains("kubelet.conf") && !finding.contains("renew all"), "{finding}");
    kubeadm.use_rotated_certificate();
    assert_eq!(expiring(), "");

    // The kubelet would still rotate this one in time.
    write_rotated_certificate(&member.root, 40);
    assert_eq!(expiring(), "");
    write_rotated_certificate(&member.root, 0);
    let finding = expiring();
    assert!(finding.contains("kubelet-client-current.pem expired"), "{finding}");
}

/// Writes a certificate and its key into one file behind an absolute symlink, as the kubelet does.
fn write_rotated_certificate(root: &Path, days: usize) {
    let script = format!(
        "key=etc/kubernetes/pki/apiserver.key
         dir=var/lib/kubelet/pki
         mkdir -p $dir
         openssl req -new -key $key -subj /CN=system:node:cp1 |
             openssl x509 -req -signkey $key -days {days} -out $dir/rotated.pem
         cat $key >> $dir/rotated.pem
         ln -sfn /$dir/rotated.pem $dir/kubelet-client-current.pem"
    );
    let status = Command::new("sh").args(["-ec", &script]).current_dir(root).status();
    assert!(status.unwrap().success());
}

#[test]
#[ignore = "needs kubeadm and root"]
fn the_runbook_replaces_every_copied_certificate_that_names_a_node() {
    let root = tempfile::tempdir().unwrap();
    let kubeadm = Kubeadm { root: root.path(), certificates_dir: "/etc/kubernetes/pki" };
    let naming_the_node =
        || kubeadm.run("init phase certs all", 365).matches("is signed for DNS names").count();
    let at_first = naming_the_node();
    assert!(at_first > 0);

    let runbook = include_str!("../../../docs/runbooks/certificates-expired.md");
    let line = runbook.lines().find(|line| line.contains(".copied")).unwrap();
    let dir = root.path().join("etc/kubernetes/pki");
    assert!(Command::new("bash").args(["-ec", line]).current_dir(dir).status().unwrap().success());
    assert_eq!(naming_the_node(), at_first);
}
