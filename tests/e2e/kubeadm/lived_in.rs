//! A cluster that has been restored, hardened and edited over the years.

use etcd_operator_bed::faults::{self, Process};
use etcd_operator_bed::layout::Node;
use etcd_operator_bed::node;
use serde_json::Value;

use crate::support::Fixture;
use crate::support::backups::create_marker;
use crate::support::kubeadm::{ADOPT, LIMIT};
use crate::support::objects::NAMESPACE;
use crate::support::on_node::OPERATOR;
use crate::support::workload::{RATE, assert_unnoticed};

const MANIFEST: &str = "/etc/kubernetes/manifests/etcd.yaml";
const DATA: &str = "/var/lib/etcd-from-backup";
const PKI: &str = "/etc/kubernetes/etcd-tls";

fn shell(node: &Node, script: &str) -> String {
    node::exec(node, &["sh", "-ec", script]).unwrap()
}

fn get(fixture: &Fixture, object: &str) -> Value {
    let json = fixture.bed.kubectl(&["get", object, "-n", NAMESPACE, "-o", "json"]);
    serde_json::from_str(&json.unwrap()).unwrap()
}

/// `cpu` is etcd's request.
fn edited(manifest: &str, node: &Node, cpu: &str) -> String {
    let ip = node.ip();
    let tls = "--name=etcd-one # since the restore
    - --tls-min-version
    - TLS1.2
    - --cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384";
    let edits: [(&str, &str); 12] = [
        ("path: /var/lib/etcd\n", &format!("path: {DATA}/\n")),
        ("path: /etc/kubernetes/pki/etcd\n", &format!("path: {PKI}\n")),
        ("etcd/server.", "etcd/etcd-one."),
        ("--name=cp1", tls),
        (&format!("https://127.0.0.1:2379,https://{ip}:2379"), "https://0.0.0.0:2379"),
        (&format!("--listen-peer-urls=https://{ip}"), "--listen-peer-urls=https://[::]"),
        ("--advertise-client-urls=", "--advertise-client-urls=https://127.0.0.1:2379,"),
        ("http://127.0.0.1:2381", &format!("http://{ip}:2381")),
        ("host: 127.0.0.1", &format!("host: {ip}")),
        ("cpu: 100m", &format!("cpu: {cpu}")),
        ("    seccompProfile:", "    seLinuxOptions: {type: spc_t}\n    seccompProfile:"),
        ("hostNetwork: true", "hostNetwork: yes"),
    ];
    let text = edits.into_iter().fold(manifest.to_owned(), |text, (from, to)| {
        assert!(text.contains(from), "{from}");
        text.replace(from, to)
    });
    format!("\u{feff}# Ask before you change this.\n---\n{text}").replace('\n', "\r\n")
}

/// Restores etcd into another directory, and renews the API server's certificate as version 1.
fn live_in(fixture: &Fixture, node: &Node) {
    // etcd then fits onto the node once, and not twice.
    let cpus = get(fixture, "node/cp1")["status"]["allocatable"]["cpu"].clone();
    let cpu = cpus.as_str().unwrap().parse::<u32>().unwrap() - 1;
    let manifest = edited(&fixture.manifests()[0], node, &cpu.to_string());

    shell(node, &format!("rm {MANIFEST}"));
    fixture.until("etcd stops", LIMIT, || faults::find(node, Process::Etcd).unwrap().is_empty());
    let peer = format!("https://{}:2380", node.ip());
    let script = format!(
        "etcdutl snapshot restore /var/lib/etcd/member/snap/db --skip-hash-check --data-dir={DATA} \
           --name=etcd-one --initial-cluster=etcd-one={peer} --initial-advertise-peer-urls={peer}
         cd /etc/kubernetes/pki
         cp -a etcd {PKI}
         for type in crt key; do mv {PKI}/server.$type {PKI}/etcd-one.$type; done
         openssl req -new -key apiserver-etcd-client.key -subj /CN=kube-apiserver-etcd-client |
           openssl x509 -req -CA etcd/ca.crt -CAkey etcd/ca.key -out apiserver-etcd-client.crt"
    );
    shell(node, &script);
    std::fs::write(fixture.manifest_path(node), manifest).unwrap();
    shell(node, "sync");
    fixture.power_cut_and_back();
}

/// Whether a pod may run a program from a directory that is mounted `noexec` depends on the
/// runtime.
fn check_on_noexec(fixture: &Fixture, node: &Node) {
    let root = "/var/lib/etcd-operator";
    let remount = |option: &str| {
        shell(node, &format!("mount --bind {root} {root} && mount -o remount,bind,{option} {root}"))
    };
    shell(node, &format!("mkdir -p {root}"));
    remount("noexec");
    let check = fixture.operator_command(&ADOPT).arg("--check").output().unwrap();
    let output = String::from_utf8_lossy(&[check.stdout, check.stderr].concat()).into_owned();
    println!("{output}");
    if !check.status.success() {
        assert!(output.contains(&format!("remount,bind,exec {root}")), "{output}");
        remount("exec");
        let agents = "--selector=app.kubernetes.io/component=agent";
        fixture.bed.kubectl(&["delete", "pods", "-n", NAMESPACE, agents]).unwrap();
        fixture.until("the new agent has reported", LIMIT, || {
            !get(fixture, "etcdmembers").to_string().contains("noexec")
        });
    }
}

#[test]
#[ignore = "needs a test bed; soak"]
fn a_restored_hardened_and_edited_node_is_adopted_and_released() {
    let fixture = Fixture::kubeadm(1);
    let node = &fixture.bed.options().all()[0];
    live_in(&fixture, node);
    create_marker(&fixture, "after-the-restore");
    let (manifests, members) = (fixture.manifests(), fixture.untouched().members);
    check_on_noexec(&fixture, node);

    let adopt = || drop(fixture.succeed(&mut fixture.operator_command(&ADOPT)));
    assert_unnoticed("adopt", &fixture.under_workload(None, RATE, adopt));
    assert!(fixture.has_stand_in(node) && fixture.is_held(node));
    assert_eq!(fixture.untouched().members, members);
    for pod in ["pod/etcd-kube-etcd-cp1", "pod/relay-etcd-kube-etcd-cp1"] {
        let container = &get(&fixture, pod)["spec"]["containers"][0];
        assert_eq!(container["securityContext"]["seLinuxOptions"]["type"], "spc_t", "{pod}");
    }
    // etcd still has the addresses of its wildcard that the relay does not have.
    let tls = format!("-k --cert {PKI}/peer.crt --key {PKI}/peer.key");
    assert!(
        shell(node, &format!("curl -sS {tls} https://127.0.0.2:2379/version")).contains("etcd")
    );
    assert_eq!(shell(node, &format!("cat /{OPERATOR}/kubeadm")), DATA);

    fixture.power_cut_and_back();
    fixture.assert_has_marker("after-the-restore");
    fixture.until_adopted(1, LIMIT);

    assert_unnoticed("release", &fixture.under_workload(None, RATE, || fixture.release(&[])));
    assert_eq!((fixture.manifests(), fixture.untouched().members), (manifests, members));
    assert_eq!(fixture.files(node, &DATA[1..]), ["member"]);
    fixture.assert_left_to_kubeadm(node);
}
