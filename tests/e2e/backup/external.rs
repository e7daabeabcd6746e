//! A kubeadm cluster whose etcd is a service of the host, as kubespray installs it by default. The
//! chart's controller backs it up, and it is restored with the commands of the manual.

use std::fs;
use std::path::Path;
use std::time::Duration;

use etcd_operator_bed::layout::{HOST_IP, Node, OPERATOR_IMAGE};
use etcd_operator_bed::node;
use etcd_operator_bed::stores::{BUCKET, Server};
use serde_json::{Value, json};

use crate::support::Fixture;
use crate::support::backups::{
    KEY_FILE, RECIPIENT, bucket, can_restore, catalog_of, create_marker,
};
use crate::support::objects::{get, kubectl, object};
use crate::support::runbook::Runbook;

const LIMIT: Duration = Duration::from_secs(300);
/// The namespace that the manual uses.
const NAMESPACE: &str = "etcd-backup";
const SERVICE: &str = "/run/bed/shared/kubespray/etcd-service.sh";

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn the_controller_alone_backs_up_kubesprays_etcd_across_a_restore_by_hand() {
    let fixture = Fixture::kubeadm(1);
    let node = &fixture.bed.options().all()[0];
    init_with_external_etcd(&fixture, node);
    install_chart(&fixture, node);
    let server = Server::up(HOST_IP);
    let stored = server.path(&format!("data/{BUCKET}/datastore"));
    create_backup(&fixture, node, &server);
    record_marker(&fixture, &stored, "first");

    // The API is down meanwhile, and with it the controller's Lease and Secrets.
    node::exec(node, &["sh", "-ec", "systemctl stop etcd; systemctl start etcd"]).unwrap();
    fixture.bed.wait_api().unwrap();
    let moment = record_marker(&fixture, &stored, "kept");
    record_marker(&fixture, &stored, "discarded");

    restore(&fixture, node, &stored, moment);
    assert!(get(&fixture, "configmap", "kept").is_object());
    assert!(get(&fixture, "configmap", "discarded").is_null());

    // The first may be in the new snapshot, so only the second shows that changes are recorded.
    record_marker(&fixture, &stored, "restored");
    record_marker(&fixture, &stored, "last");
    let mut verify = fixture.operator_command(&["snapshot", "verify", "--identity", KEY_FILE]);
    fixture.succeed(verify.arg(&stored));
    println!("{}", as_admin(&fixture, &format!("etcd-operator ctl backups -n {NAMESPACE}")));
}

/// Replaces the bed's cluster. The new one has the same CA, so the bed's kubeconfigs stay valid.
fn init_with_external_etcd(fixture: &Fixture, node: &Node) {
    let shared = fixture.bed.layout.shared();
    as_admin(fixture, &format!("cp -r tests/fixtures/kubespray {}", shared.display()));
    node::exec(node, &["sh", "-c", "cp /etc/kubernetes/pki/ca.* /run"]).unwrap();
    fixture.run_kubeadm(node, &["reset", "--force"]);
    node::exec(node, &["sh", "-c", "cp /run/ca.* /etc/kubernetes/pki"]).unwrap();
    node::exec(node, &[SERVICE, "install", &node.ip()]).unwrap();
    node::exec(node, &["install", "-D", SERVICE, "/etc/init.d/etcd"]).unwrap();
    node::exec(node, &["systemctl", "start", "etcd"]).unwrap();

    let with_external_etcd = |document: &str| {
        let mut document: Value = serde_json::from_str(document).unwrap();
        if document["kind"] == "ClusterConfiguration" {
            document["etcd"] = json!({"external": {
                "endpoints": [endpoint(node)],
                "caFile": "/etc/ssl/etcd/ssl/ca.pem",
                "certFile": format!("/etc/ssl/etcd/ssl/node-{}.pem", node.name),
                "keyFile": format!("/etc/ssl/etcd/ssl/node-{}-key.pem", node.name),
            }});
        }
        format!("{document:#}\n")
    };
    let file = fixture.bed.layout.disk(node, "etc/kubernetes/kubeadm.yaml");
    let stacked = fs::read_to_string(&file).unwrap();
    let documents: Vec<String> = stacked.split("\n---\n").map(with_external_etcd).collect();
    fs::write(&file, documents.join("---\n")).unwrap();
    fixture.run_kubeadm(node, &["init", "--config=/etc/kubernetes/kubeadm.yaml"]);
    fixture.bed.wait_nodes_ready(std::slice::from_ref(node), None).unwrap();
    assert!(!fixture.bed.layout.disk(node, "etc/kubernetes/manifests/etcd.yaml").exists());

    // The S3 server runs on the host, which has no route back to the pods.
    let masquerade = format!("iptables -w -t nat -A POSTROUTING -d {HOST_IP} -j MASQUERADE");
    node::exec(node, &["sh", "-c", &masquerade]).unwrap();
}

/// Installs into a namespace that admits no root, no host path and no host network.
fn install_chart(fixture: &Fixture, node: &Node) {
    kubectl(fixture, &["create", "namespace", NAMESPACE]);
    let restricted = "pod-security.kubernetes.io/enforce=restricted";
    kubectl(fixture, &["label", "namespace", NAMESPACE, restricted]);
    let (repository, tag) = OPERATOR_IMAGE.split_once(':').unwrap();
    let install = manual(fixture, "Install the controller")
        .script()
        .replace("<repository>", repository)
        .replace("<tag>", tag)
        .replace("10.0.0.0", &node.ip());
    as_admin(fixture, &format!("PATH=$(tests/tools.sh helm):$PATH\n{install}"));
}

fn create_backup(fixture: &Fixture, node: &Node, server: &Server) {
    manual(fixture, "Create the client certificate's Secret")
        .run_all(node, &[("<node>", &node.name)])
        .unwrap();
    let (secret, s3) = bucket(server, &format!("{BUCKET}/datastore"));
    let spec = json!({
        "etcdEndpoints": [endpoint(node)],
        "clientTLSSecret": "etcd-client",
        "encryption": {"recipients": [RECIPIENT]},
        "continuous": {},
        "storageType": "S3",
        "s3": s3,
    });
    for mut manifest in [secret, object("EtcdBackup", "datastore", &spec)] {
        manifest["metadata"]["namespace"] = NAMESPACE.into();
        fixture.bed.apply(&manifest).unwrap();
    }
}

/// Creates a ConfigMap, waits until the bucket has it, and returns its revision.
fn record_marker(fixture: &Fixture, stored: &Path, name: &str) -> i64 {
    create_marker(fixture, name);
    let marker = get(fixture, "configmap", name);
    let revision = marker["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap();
    fixture.until(&format!("the bucket has ConfigMap {name}"), LIMIT, || {
        catalog_of(stored).is_some_and(|catalog| can_restore(&catalog, revision))
    });
    revision
}

fn restore(fixture: &Fixture, node: &Node, stored: &Path, revision: i64) {
    let shared = fixture.bed.layout.shared();
    fs::copy(KEY_FILE, shared.join("identity")).unwrap();
    as_admin(fixture, &format!("cp -r {} {}", stored.display(), shared.display()));
    let step = |heading: &str, placeholders: &[(&str, &str)]| {
        manual(fixture, heading).run_all(node, placeholders).unwrap();
    };
    let moment = revision.to_string();
    let source = [
        ("<backup>", "/run/bed/shared/datastore"),
        ("4711", moment.as_str()),
        ("<key>", "/run/bed/shared/identity"),
    ];
    step("2. Write the new data directories", &source);
    step("3. Stop the API servers and etcd", &[]);
    step("4. Start etcd on the restored data", &[]);
    step("5. Start the API servers", &[]);
    fixture.bed.wait_api().unwrap();
}

fn endpoint(node: &Node) -> String {
    format!("https://{}:2379", node.ip())
}

fn manual(fixture: &Fixture, heading: &str) -> Runbook {
    Runbook::of_manual(fixture, "external-etcd.md").section(heading)
}

/// Runs a script in the checkout, with the bed's programs and its kubeconfig.
fn as_admin(fixture: &Fixture, script: &str) -> String {
    let layout = &fixture.bed.layout;
    let path = format!("{}:{}", layout.path("bin").display(), std::env::var("PATH").unwrap());
    let output = std::process::Command::new("bash")
        .args(["-ec", script])
        .current_dir(&layout.checkout)
        .env("PATH", path)
        .env("KUBECONFIG", layout.kubeconfig())
        .output()
        .unwrap();
    let text = crate::support::text_of(&output);
    assert!(output.status.success(), "{script}: {text}");
    text
}
