//! Which files of a node are saved.

use std::fs;
use std::path::Path;

use etcd_operator_backup::keys::{self, Bundle, Unsaved};
use etcd_operator_node::ca_keys::{self, CaKeys};
use serde_json::json;

use super::harness::{API_SERVER, Machine, fixture_bundle, provider, rule};

fn names_below(bundle: &Bundle, directory: &str) -> String {
    let below = bundle.files.iter().filter_map(|file| file.path.strip_prefix(directory).ok());
    below.map(|path| path.to_str().unwrap()).collect::<Vec<_>>().join(" ")
}

#[test]
#[ignore = "needs kubeadm and root"]
fn shared_keys_and_named_files_are_saved_through_mounts_and_links() {
    let machine = Machine::with_certificates_in("/opt/pki");
    fs::rename(machine.path("/opt/pki"), machine.path("/ssl")).unwrap();
    machine.link("/opt/pki", "/ssl");
    // The kubelet would also read this copy, which lacks the flags below.
    machine.write("/etc/kubernetes/manifests/backup.yaml", machine.read(API_SERVER));
    for flag in [
        "--admission-control-config-file",
        "/extra/admission.yaml",
        "--authentication-config=/extra/authentication.yaml",
        "--audit-policy-file=/extra/audit.yaml",
        "--audit-log-path=/extra/audit.log",
        "--tls-sni-cert-key=/extra/sni.crt,/extra/sni.key:a.example,b.example",
        "--runtime-config=api/all=true",
        "--oidc-ca-file=/etc/ssl/certs/ca-certificates.crt",
    ] {
        machine.add_flag(flag);
    }
    for (name, content) in [
        ("admission.yaml", "kind: AdmissionConfiguration\nplugins: [{path: hooks/image.yaml}]"),
        ("hooks/image.yaml", "imagePolicy: {kubeConfigFile: /extra/hooks/kubeconfig}"),
        ("hooks/kubeconfig", "users: [{user: {client-key: ../hook.key}}]"),
        ("authentication.yaml", "anonymous: {conditions: [{path: /livez}]}"),
        ("audit-2.yaml", "rules: []"),
        ("audit.log", ""),
        ("hook.key", ""),
        ("sni.crt", ""),
        ("sni.key", ""),
    ] {
        machine.write(&format!("/srv/extra/{name}"), content);
    }
    machine.link("/srv/extra/audit.yaml", "/extra/audit-2.yaml");

    let bundle = machine.collect();
    assert_eq!(bundle.unsaved, []);
    assert_eq!(bundle.certificates_dir.as_deref(), Some(Path::new("/opt/pki")));
    assert_eq!(
        names_below(&bundle, "/opt/pki"),
        "ca.crt ca.key etcd/ca.crt etcd/ca.key front-proxy-ca.crt front-proxy-ca.key sa.key sa.pub"
    );
    assert_eq!(
        names_below(&bundle, "/srv/extra"),
        "admission.yaml audit.yaml authentication.yaml hook.key hooks/image.yaml hooks/kubeconfig \
         sni.crt sni.key"
    );
    assert_eq!(names_below(&bundle, "/etc"), "");
    assert_eq!(bundle.file(Path::new("/srv/extra/audit.yaml")).unwrap().content(), b"rules: []");
}

#[test]
#[ignore = "needs kubeadm and root"]
fn the_keys_of_etcds_cas_are_saved_with_any_certificates_dir_and_a_new_one_is_a_new_version() {
    let machine = Machine::with_certificates_in("/opt/pki");
    let on_node = CaKeys::new(machine.path(ca_keys::DIR));
    on_node.store("old", b"old key").unwrap();
    let before = machine.collect().fingerprint(&[]);
    on_node.store("new", b"new key").unwrap();

    let bundle = machine.collect();
    assert_eq!(names_below(&bundle, ca_keys::DIR), "new.pem old.pem");
    assert_ne!(bundle.fingerprint(&[]), before);
}

#[test]
#[ignore = "needs kubeadm and root"]
fn what_cannot_be_saved_is_named() {
    let kms = json!({ "kms": { "apiVersion": "v2", "name": "vault" } });
    let machine = Machine::encrypting(json!([rule("secrets", &[&kms])]));
    fs::remove_file(machine.path("/etc/kubernetes/pki/front-proxy-ca.key")).unwrap();
    machine.add_flag("--service-account-signing-endpoint=/extra/signer.sock");
    machine.add_flag("--oidc-ca-file=/extra/loop");
    machine.link("/srv/extra/loop", "loop");
    machine.add_flag("--audit-policy-file=/extra/large");
    machine.write("/srv/extra/large", vec![b'#'; 1 << 20]);

    let bundle = machine.collect();
    let expected = [
        Unsaved::Kms { provider: "vault".into() },
        Unsaved::CaKey { certificate: "/etc/kubernetes/pki/front-proxy-ca.crt".into() },
        Unsaved::ExternalSigner,
        Unsaved::Missing { path: "/srv/extra/loop".into() },
        Unsaved::TooLarge { path: "/srv/extra/large".into() },
    ];
    assert_eq!(bundle.unsaved, expected);
    // Without its CA's key, kubeadm cannot issue this one again.
    assert!(bundle.file(Path::new("/etc/kubernetes/pki/front-proxy-client.key")).is_some());
}

#[test]
#[ignore = "needs kubeadm and root"]
fn the_fingerprint_changes_only_with_what_a_new_node_needs() {
    let rules = |letter| json!([rule("secrets", &[&provider("aescbc", "key1", letter, 32)])]);
    let machine = Machine::encrypting(rules("a"));
    let fingerprint = || machine.collect().fingerprint(&[]);
    let first = fingerprint();
    machine.write("/etc/kubernetes/pki/apiserver.crt", "renewed");
    machine.add_flag("--etcd-servers=https://127.0.0.1:2479");
    machine.encrypt(rules("a"));
    assert_eq!(fingerprint(), first);
    assert_ne!(machine.collect().fingerprint(&["age1other".into()]), first);

    machine.encrypt(rules("b"));
    let rotated = fingerprint();
    assert_ne!(rotated, first);
    machine.add_flag("--profiling=false");
    assert_ne!(fingerprint(), rotated);
}

#[test]
fn an_api_server_that_is_a_service_is_found_and_one_in_a_pod_without_secrets_is_not() {
    let machine = Machine::blank();
    let refusal = || keys::collect(machine.node()).unwrap_err().to_string();
    let command =
        "/usr/bin/kube-apiserver\0--client-ca-file\0/ssl/ca.pem\0--tls-cert-file=/ssl/api.pem\0";
    machine.write("/proc/70/cmdline", command);
    machine.write("/proc/70/mountinfo", "9 8 8:1 /log /dev/termination-log rw - ext4 /dev/sda rw");
    assert!(refusal().contains("found no kube-apiserver"));

    machine.write("/proc/70/mountinfo", "8 1 8:1 / / rw - ext4 /dev/sda rw");
    assert!(refusal().contains("no private key"));

    let source = fixture_bundle();
    for (name, like) in [("ca.pem", "ca.crt"), ("ca-key.pem", "ca.key"), ("api.pem", "ca.crt")] {
        let file = source.file(&Path::new("/etc/kubernetes/pki").join(like)).unwrap();
        machine.write(&format!("/ssl/{name}"), file.content());
    }
    let bundle = machine.collect();
    assert_eq!(names_below(&bundle, "/ssl"), "api.pem ca-key.pem ca.pem");
    assert_eq!(bundle.unsaved, []);
    assert_eq!(bundle.certificates_dir, None);
}

#[test]
fn a_self_hosted_api_server_has_its_secret_saved_and_another_clusters_does_not() {
    let machine = Machine::blank();
    let volume = "/var/lib/kubelet/pods/7f3a/volumes/kubernetes.io~secret/secrets";
    let (disk, memory) = ("rw - ext4 /dev/sda rw\n", "ro - tmpfs tmpfs rw\n");
    machine.write("/proc/1/mountinfo", format!("2 1 8:1 / / {disk}3 2 0:52 / {volume} {memory}"));
    machine.write("/proc/70/cmdline", "kube-apiserver\0--client-ca-file=/secrets/ca.crt\0");
    let mounts = format!("8 7 8:1 /log /dev/termination-log {disk}9 7 0:52 / /secrets {memory}");
    machine.write("/proc/70/mountinfo", mounts);
    machine.link(&format!("{volume}/..data"), "..2026");
    let source = fixture_bundle();
    let content = |name: &str| {
        source.file(&Path::new("/etc/kubernetes/pki").join(name)).unwrap().content().to_vec()
    };
    for name in ["ca.crt", "ca.key"] {
        machine.write(&format!("{volume}/..2026/{name}"), content(name));
        machine.link(&format!("{volume}/{name}"), &format!("..data/{name}"));
        machine.write(&format!("/secrets/{name}"), "the node's file of that name");
    }
    machine.write("/var/log/pods/kube-system_coredns_11b0/0.log", "");
    machine.write("/var/log/pods/tenant_kube-apiserver_7f3a/0.log", "");
    let refusal = keys::collect(machine.node()).unwrap_err().to_string();
    assert!(refusal.contains("found no kube-apiserver"), "{refusal}");

    fs::remove_dir_all(machine.path("/var/log/pods")).unwrap();
    machine.write("/var/log/pods/kube-system_kube-apiserver_7f3a/0.log", "");
    let bundle = machine.collect();
    assert_eq!(bundle.unsaved, []);
    let new_machine = Machine::blank();
    bundle.unpack(new_machine.root()).unwrap();
    for name in ["ca.crt", "ca.key"] {
        assert_eq!(new_machine.read(&format!("/secrets/{name}")).into_bytes(), content(name));
    }
}

#[test]
#[ignore = "needs kubeadm and root"]
fn a_mounted_file_is_saved_unless_it_is_a_log_or_the_machines_own() {
    let machine = Machine::with_certificates_in("/opt/pki");
    for (name, path) in [("ca", "/srv/ca.pem"), ("audit", "/srv/audit"), ("zone", "/etc/localtime")]
    {
        machine.write(path, name);
        machine.mount(name, path);
    }
    machine.add_flag("--audit-log-path=/audit");
    let bundle = machine.collect();
    assert_eq!(names_below(&bundle, "/srv"), "ca.pem");
    assert_eq!(names_below(&bundle, "/etc"), "");
    assert_eq!(bundle.unsaved, []);
}
