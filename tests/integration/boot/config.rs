//! The user's own configuration for kubeadm.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use etcd_operator_pki::validity;
use serde_json::json;

use super::{ADDRESS, CA, CONFIG, Disk, KEYS, OWN};
use crate::doctor::harness::text;

pub(super) fn kubeadm_path() -> PathBuf {
    PathBuf::from(std::env::var("KUBE_BIN").unwrap()).join("kubeadm")
}

pub(super) fn kubeadm(args: &[&str]) -> String {
    let output = Command::new(kubeadm_path()).args(args).output().unwrap();
    assert!(output.status.success(), "{}", text(&output));
    String::from_utf8(output.stdout).unwrap()
}

pub(super) fn disk_with_kubeadm() -> Disk {
    let disk = Disk::new();
    fs::create_dir(disk.path("bin")).unwrap();
    std::os::unix::fs::symlink(kubeadm_path(), disk.path("bin/kubeadm")).unwrap();
    disk
}

fn document(kind: &str, fields: &str) -> String {
    format!("---\napiVersion: kubeadm.k8s.io/v1beta4\nkind: {kind}Configuration\n{fields}\n")
}

#[test]
fn settings_of_the_wrong_form_are_refused_and_never_dropped() {
    let disk = Disk::new();
    for (version, kind, fields, phrase) in [
        (
            "v1beta4",
            "Cluster",
            "apiServer: {extraArgs: {a: b}}",
            "apiServer.extraArgs must be a list",
        ),
        ("v1beta3", "Cluster", "apiServer: {extraArgs: [{name: a}]}", "extraArgs must be a map"),
        (
            "v1beta4",
            "Init",
            "nodeRegistration: {kubeletExtraArgs: {a: b}}",
            "kubeletExtraArgs must",
        ),
        ("v1beta4", "Init", "nodeRegistration: {ignorePreflightErrors: Swap}", "must be a list"),
        ("v1beta2", "Cluster", "clusterName: old", "kubeadm config migrate"),
        ("v1beta4", "Cluster", "encryptionAlgorithm: ML-DSA-65", "choose RSA or ECDSA"),
    ] {
        let config = format!(
            "{{apiVersion: kubeadm.k8s.io/{version}, kind: {kind}Configuration, {fields}}}"
        );
        disk.changes_nothing(&[ADDRESS, "--config", &disk.write("own.yaml", &config)], 2, phrase);
    }
}

#[test]
fn a_file_that_is_too_large_or_too_deeply_nested_is_refused() {
    let disk = Disk::new();
    for (config, phrase) in [
        ("#".repeat((1 << 20) + 1), "larger than 1 MiB"),
        ("[".repeat(100_000), "not valid YAML"),
        (format!("{}{}", "{a: ".repeat(65), "}".repeat(65)), "not valid YAML"),
    ] {
        disk.changes_nothing(&[ADDRESS, "--config", &disk.write("own.yaml", &config)], 2, phrase);
    }
}

#[test]
#[ignore = "needs kubeadm"]
fn kubeadm_accepts_its_own_defaults_with_the_settings_of_boot() {
    let disk = disk_with_kubeadm();
    let own = kubeadm(&[
        "config",
        "print",
        "init-defaults",
        "--component-configs=KubeProxyConfiguration",
    ])
    .replace("imageRepository: registry.k8s.io", "imageRepository: mirror.test/k8s")
    .replace("/etc/kubernetes/pki", "/etc/kubernetes/ssl")
    .replace("dataDir: /var/lib/etcd", "dataDir: /mnt/etcd");
    let own = disk.write("own.yaml", &format!("\u{feff}{}", own.replace('\n', "\r\n")));
    let flags = [
        ADDRESS,
        "--config",
        &own,
        "--control-plane-endpoint=api.test",
        "--pod-network-cidr=10.244.0.0/16",
        "--apiserver-cert-extra-sans=a.test,b.test",
        "--cri-socket=unix:///run/crio/crio.sock",
        "--apiserver-bind-port=6444",
        "--service-dns-domain=own.test",
    ];
    assert!(disk.boot(&flags, 0, "mirror.test/k8s/etcd:v").contains("etcd.local.dataDir"));

    kubeadm(&["config", "validate", "--config", &disk.path(CONFIG).display().to_string()]);
    let [init, cluster, proxy] = &disk.config()[..] else { panic!("{:?}", disk.config()) };
    assert_eq!(init["nodeRegistration"]["ignorePreflightErrors"], json!(["ExternalEtcdVersion"]));
    assert!(init["nodeRegistration"]["kubeletExtraArgs"].to_string().contains("192.0.2.1"));
    assert_eq!(cluster["etcd"]["external"]["certFile"], format!("/{OWN}/api-server/client.crt"));
    assert_eq!(cluster["networking"]["podSubnet"], "10.244.0.0/16");
    assert_eq!(cluster["apiServer"]["certSANs"], json!(["a.test", "b.test"]));
    assert_eq!(init["nodeRegistration"]["criSocket"], "unix:///run/crio/crio.sock");
    assert_eq!(init["localAPIEndpoint"]["bindPort"], 6444);
    assert_eq!(cluster["networking"]["dnsDomain"], "own.test");
    assert_eq!(proxy["kind"], "KubeProxyConfiguration");
    assert!(disk.path("etc/kubernetes/ssl/etcd/ca.key").exists());
}

#[test]
#[ignore = "needs kubeadm"]
fn what_kubeadm_init_would_reject_is_refused_and_nothing_else() {
    let disk = disk_with_kubeadm();
    let cluster = document("Cluster", "clusterName: first");
    for (config, code, phrase) in [
        (cluster.clone() + &document("Cluster", "clusterName: second"), 2, "specified twice"),
        (cluster.replace("v1beta4", "v1beta9"), 2, "kubeadm config validate"),
        (document("Cluster", "networking: {podSubnet: nonsense}"), 2, "podSubnet"),
        (document("Cluster", "typo: 1"), 0, "unknown field \"typo\""),
        (cluster.clone() + &document("Join", ""), 0, "dry run"),
    ] {
        let file = disk.write("own.yaml", &config);
        let printed =
            disk.changes_nothing(&[ADDRESS, "--dry-run", "--config", &file], code, phrase);
        assert!(!printed.contains("from the internet"), "{printed}");
    }
}

#[test]
fn a_setting_that_would_bypass_the_relay_or_get_lost_is_named_with_its_cure() {
    let disk = Disk::new();
    let flag = |name: &str, value: &str| {
        format!("apiServer: {{extraArgs: [{{name: {name}, value: '{value}'}}]}}")
    };
    let servers = |url: &str| flag("etcd-servers", url);
    let of_kubeadm = |name: &str, file: &str| flag(name, &format!("/etc/kubernetes/pki/{file}"));
    for (fields, code, phrase) in [
        (servers("https://db:2379"), 2, "etcd-servers in apiServer.extraArgs"),
        (servers("https://127.0.0.1:2384"), 0, "dry run"),
        (of_kubeadm("etcd-cafile", "etcd/ca.crt"), 2, "remove etcd-cafile"),
        (of_kubeadm("etcd-certfile", "apiserver-etcd-client.crt"), 2, "remove etcd-certfile"),
        (of_kubeadm("etcd-keyfile", "apiserver-etcd-client.key"), 2, "remove etcd-keyfile"),
        (flag("etcd-certfile", &format!("/{OWN}/api-server/client.crt")), 0, "dry run"),
        ("etcd: {local: {dataDir: /mnt/etcd}}".into(), 0, "--data-root"),
        ("etcd: {local: {extraArgs: [{name: metrics, value: basic}]}}".into(), 0, "spec.etcd"),
    ] {
        let file = disk.write("own.yaml", &document("Cluster", &fields));
        disk.changes_nothing(&[ADDRESS, "--dry-run", "--config", &file], code, phrase);
    }
}

#[test]
#[ignore = "needs kubeadm"]
fn all_checks_can_be_ignored_in_any_spelling() {
    let disk = disk_with_kubeadm();
    for all in ["all", "All"] {
        let fields = format!("nodeRegistration: {{ignorePreflightErrors: [{all}]}}");
        disk.boot(
            &[ADDRESS, "--config", &disk.write("own.yaml", &document("Init", &fields))],
            0,
            "",
        );
        assert_eq!(disk.config()[0]["nodeRegistration"]["ignorePreflightErrors"], json!([all]));
    }
}

#[test]
#[ignore = "needs kubeadm"]
fn the_printed_steps_give_etcds_ca_the_validity_of_the_configuration() {
    const YEAR: i64 = 365 * 24 * 3600;
    let disk = Disk::new();
    let of_100_years = "caCertificateValidityPeriod: 876000h";
    let own = disk.write("own.yaml", &document("Cluster", of_100_years));
    let printed = disk.boot(&[ADDRESS, "--config", &own], 0, "kubeadm init phase certs etcd-ca");

    for dir in ["etc/kubernetes/pki/etcd", KEYS, OWN].map(|dir| disk.path(dir)) {
        assert!(printed.contains(dir.to_str().unwrap()), "{printed}");
        fs::remove_dir_all(dir).unwrap();
    }
    // With a version, kubeadm looks none up on the internet.
    let on_disk = format!(
        "{of_100_years}\ncertificatesDir: {}\nkubernetesVersion: {}",
        disk.path("etc/kubernetes/pki").display(),
        kubeadm(&["version", "--output=short"]).trim()
    );
    let init = document("Init", "localAPIEndpoint: {advertiseAddress: 192.0.2.1}");
    let for_kubeadm = disk.write("on-disk.yaml", &(init + &document("Cluster", &on_disk)));
    kubeadm(&["init", "phase", "certs", "etcd-ca", "--config", &for_kubeadm]);
    assert!(!disk.boot(&[ADDRESS, "--config", &own], 0, "").contains("has no effect"));
    let valid = validity(&fs::read_to_string(disk.path(CA)).unwrap()).unwrap();
    assert_eq!((valid.end - valid.start) / YEAR, 100);
}

#[test]
fn the_first_nodes_address_in_the_flags_of_all_api_servers_gets_a_warning() {
    let disk = Disk::new();
    for (flag, value, has_warning) in [
        ("advertise-address", "192.0.2.1", true),
        ("bind-address", "192.0.2.1", true),
        ("bind-address", "0.0.0.0", false),
    ] {
        let fields = format!("apiServer: {{extraArgs: [{{name: {flag}, value: {value}}}]}}");
        let file = disk.write("own.yaml", &document("Cluster", &fields));
        let printed = disk.boot(&[ADDRESS, "--dry-run", "--config", &file], 0, "");
        let warning = format!("{flag} in apiServer.extraArgs");
        assert_eq!(printed.contains(&warning), has_warning, "{printed}");
    }
}

#[test]
fn a_flag_of_kubeadm_that_boot_does_not_take_is_refused_with_its_right_place() {
    let disk = Disk::new();
    for (flags, place) in [
        (&["--upload-certs", ADDRESS][..], "to `kubeadm init`"),
        (&[ADDRESS, "--ignore-preflight-errors=Swap"], "to `kubeadm init`"),
        (&[ADDRESS, "--token-ttl", "0"], "bootstrapTokens"),
    ] {
        disk.changes_nothing(flags, 2, place);
    }
}

/// kubeadm's own warning cannot come, because kubeadm reads only the copy.
#[test]
fn a_repeated_key_is_named() {
    let disk = Disk::new();
    let config = document("Cluster", "apiServer: {certSANs: [a]}\napiServer: {}");
    let file = disk.write("own.yaml", &config);
    disk.boot(&[ADDRESS, "--config", &file], 0, "repeats the key apiServer");
}
