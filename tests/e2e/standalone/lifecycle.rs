//! Standalone clusters on the datastore's nodes. Each bootstraps once, has its own ports and CA,
//! serves clients through a Service, heals its members, and is archived on its nodes when deleted.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use crate::support::objects::{NAMESPACE, get, kubectl, object, status, wait_ready};
use crate::support::standalone::{apply_standalone, enable_standalone};
use crate::support::{Fixture, assert_clean, light_load};
use etcd_operator_bed::faults::{self, Process};
use etcd_operator_bed::layout::Node;
use serde_json::json;

const LIMIT: Duration = Duration::from_secs(240);
/// The name that is most easily mistaken for the datastore's.
const ETCD: &str = "etcd";

/// A client that uses the cluster's client Secret and the addresses of its EndpointSlice.
struct Client<'a> {
    fixture: &'a Fixture,
    files: PathBuf,
    endpoints: Vec<String>,
}

impl<'a> Client<'a> {
    fn of(fixture: &'a Fixture, name: &str) -> Self {
        let object = format!("{name}-client");
        let files = fixture.bed.layout.path(&object);
        std::fs::create_dir_all(&files).unwrap();
        for file in ["ca.crt", "tls.crt", "tls.key"] {
            let path = format!("go-template={{{{index .data \"{file}\" | base64decode}}}}");
            std::fs::write(
                files.join(file),
                kubectl(fixture, &["get", "secret", &object, "-n", NAMESPACE, "-o", &path]),
            )
            .unwrap();
        }
        let slice = get(fixture, "endpointslice", &object);
        let port = slice["ports"][0]["port"].as_u64().unwrap();
        let hosts = slice["endpoints"]
            .as_array()
            .unwrap()
            .iter()
            .map(|e| e["addresses"][0].as_str().unwrap().to_owned());
        Self {
            fixture,
            files,
            endpoints: hosts.map(|host| format!("https://{host}:{port}")).collect(),
        }
    }

    fn http(&self, path: &str, body: &str) -> String {
        let mut curl = Command::new("curl");
        curl.args([
            "-sS",
            "--noproxy",
            "*",
            "--cacert",
            "ca.crt",
            "--cert",
            "tls.crt",
            "--key",
            "tls.key",
            "-d",
            body,
        ]);
        crate::support::text_of(
            &curl
                .arg(format!("{}{path}", self.endpoints[0]))
                .current_dir(&self.files)
                .output()
                .unwrap(),
        )
    }

    fn run(&self, args: &[&str]) -> Result<String, String> {
        let file = |name: &str| self.files.join(name).display().to_string();
        let output = Command::new(self.fixture.bed.layout.bin("etcdctl"))
            .args(["--endpoints", &self.endpoints.join(",")])
            .args([
                "--cacert",
                &file("ca.crt"),
                "--cert",
                &file("tls.crt"),
                "--key",
                &file("tls.key"),
            ])
            .args(args)
            .output()
            .unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }
}

fn data(fixture: &Fixture, node: &Node, cluster: &str, folder: &str) -> PathBuf {
    fixture.bed.layout.disk(node, &format!("var/lib/etcd/{NAMESPACE}/{cluster}/{folder}"))
}

fn archived(fixture: &Fixture, cluster: &str) -> usize {
    let entries = |node: &Node| {
        std::fs::read_dir(data(fixture, node, cluster, "archive")).into_iter().flatten().count()
    };
    fixture.bed.options().all().iter().map(entries).sum()
}

/// Deletes the data of a running member of the cluster `etcd` and kills it.
fn wipe(fixture: &Fixture, node: &Node, member: &str) {
    std::fs::remove_dir_all(data(fixture, node, ETCD, member)).unwrap();
    let is_its = |pid: &i32| {
        let arguments = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        arguments.contains(&format!("{NAMESPACE}/{ETCD}/{member}"))
    };
    let pids = faults::find(node, Process::Etcd).unwrap();
    let pid = pids.into_iter().find(is_its).expect("its etcd");
    assert!(Command::new("kill").args(["-KILL", &pid.to_string()]).status().unwrap().success());
}

#[test]
#[ignore = "needs a test bed; core soak; light load"]
fn standalone_clusters_run_beside_the_datastore_and_are_archived_on_deletion() {
    let fixture = Fixture::pivoted(3);
    let verdict = fixture.under_witness(Some(3), light_load, || run_lifecycle(&fixture));
    assert_clean(&verdict);
    assert_eq!(fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);
}

/// A backup of one cluster is restored into a new one, and the source is untouched. The datastore
/// rejects that backup.
fn restore_into_a_new_cluster(fixture: &Fixture, source: &Client) {
    let cluster_of = |name: &str| get(fixture, ETCD, name)["status"]["clusterID"].clone();
    let before = cluster_of("one");
    // v1beta2 clients identify the cluster by its endpoints.
    fixture
        .bed
        .apply(&object("EtcdBackup", "of-one", &json!({"etcdEndpoints": source.endpoints})))
        .unwrap();
    fixture
        .until("a backup", LIMIT, || status(fixture, "etcdbackup", "of-one")["succeeded"] == true);
    source.run(&["put", "who", "still second"]).unwrap();
    let restore = |name: &str, into: &str| {
        let spec = json!({"etcdCluster": {"name": into}, "node": {"backupName": "of-one"}});
        fixture.bed.apply(&object("EtcdRestore", name, &spec)).unwrap();
    };
    restore("mistake", "kube-etcd");
    fixture.until("the datastore refuses it", LIMIT, || {
        status(fixture, "etcdrestore", "mistake")["reason"] == "RestoreFailed"
    });
    let why = status(fixture, "etcdrestore", "mistake")["message"].to_string();
    assert!(why.contains("not from this cluster's datastore"), "{why}");

    apply_standalone(fixture, "again", json!({"size": 3}));
    wait_ready(fixture, "again", 3, LIMIT);
    restore("again", "again");
    // A new member must be up for 145 s before another one is removed.
    fixture.until("the new cluster has the backup's data", LIMIT * 2, || {
        status(fixture, "etcdrestore", "again")["succeeded"] == true
    });
    wait_ready(fixture, "again", 3, LIMIT);
    assert!(Client::of(fixture, "again").run(&["get", "who"]).unwrap().contains("\nsecond"));
    assert!(source.run(&["get", "who"]).unwrap().contains("still second"));
    assert_eq!(cluster_of("one"), before);
    kubectl(fixture, &["delete", "etcd", "again", "-n", NAMESPACE, "--timeout=120s"]);
}

fn run_lifecycle(fixture: &Fixture) {
    create_first_cluster(fixture);
    create_more_clusters(fixture);
    assert_datastore_ca_is_rejected(fixture);
    let (first, second) = (Client::of(fixture, ETCD), Client::of(fixture, "one"));
    assert_isolated(fixture, &first, &second);
    // The new member must be up for 145 s before the cluster scales in. The restore takes as long.
    replace_a_member(fixture, &first);
    restore_into_a_new_cluster(fixture, &second);
    scale_in_and_out(fixture);
    delete_and_recreate(fixture, &first, &second);
}

fn create_first_cluster(fixture: &Fixture) {
    // Without the permissions, the operator reports that and changes nothing.
    apply_standalone(fixture, ETCD, json!({"size": 3}));
    fixture.until("the cluster is rejected with a remedy", LIMIT, || {
        get(fixture, ETCD, ETCD)["status"]["message"]
            .as_str()
            .is_some_and(|m| m.contains("deploy/standalone.yaml"))
    });
    assert_eq!(
        kubectl(
            fixture,
            &[
                "get",
                "etcdmembers",
                "-n",
                NAMESPACE,
                "-l",
                "etcd.database.coreos.com/cluster=etcd",
                "-o",
                "name"
            ]
        ),
        ""
    );
    enable_standalone(fixture);
    wait_ready(fixture, ETCD, 3, LIMIT);
}

fn create_more_clusters(fixture: &Fixture) {
    // Three more clusters are created at once: with default ports, with chosen ports, and with
    // conflicting ports.
    let given = get(fixture, ETCD, ETCD)["status"]["firstPort"].as_u64().unwrap();
    apply_standalone(fixture, "one", json!({"size": 1}));
    apply_standalone(fixture, "other", json!({"size": 1, "firstPort": 23_000}));
    apply_standalone(fixture, "clash", json!({"size": 1, "firstPort": given + 1}));
    wait_ready(fixture, "one", 1, LIMIT);
    wait_ready(fixture, "other", 1, LIMIT);
    fixture.until("the clash is refused", LIMIT, || {
        get(fixture, ETCD, "clash")["status"]["message"]
            .as_str()
            .is_some_and(|m| m.contains("spec.firstPort"))
    });
    kubectl(fixture, &["delete", "etcd", "clash", "-n", NAMESPACE, "--timeout=60s"]);
}

fn assert_datastore_ca_is_rejected(fixture: &Fixture) {
    // A standalone cluster cannot be used to get certificates for the datastore.
    let mut copy = get(fixture, "secret", "etcd-ca");
    copy["metadata"] = json!({"name": "copy", "namespace": NAMESPACE});
    let file = fixture.bed.layout.path("copy.json");
    std::fs::write(&file, copy.to_string()).unwrap();
    kubectl(fixture, &["apply", "-f", &file.to_string_lossy()]);
    apply_standalone(fixture, "thief", json!({"size": 1, "TLS": {"ca": {"secretName": "copy"}}}));
    fixture.until("the datastore's CA is refused", LIMIT, || {
        get(fixture, ETCD, "thief")["status"]["message"]
            .as_str()
            .is_some_and(|m| m.contains("CA of EtcdCluster kube-etcd"))
    });
    std::thread::sleep(Duration::from_secs(5));
    assert_eq!(get(fixture, "secret", "thief-client"), json!(null));
    kubectl(fixture, &["delete", "etcd", "thief", "-n", NAMESPACE, "--timeout=60s"]);
}

fn assert_isolated(fixture: &Fixture, first: &Client, second: &Client) {
    // Each cluster has its own data and rejects the clients of other clusters.
    assert_eq!(first.endpoints.len(), 3);
    first.run(&["put", "who", "first"]).unwrap();
    second.run(&["put", "who", "second"]).unwrap();
    assert!(first.run(&["get", "who"]).unwrap().contains("first"));
    assert!(
        first.http("/v3/kv/range", r#"{"key": "d2hv"}"#).contains(r#""value":"Zmlyc3Q=""#),
        "the JSON gateway"
    );
    let foreign = Client { endpoints: second.endpoints.clone(), ..Client::of(fixture, ETCD) };
    assert!(
        foreign.run(&["get", "who", "--command-timeout=3s"]).is_err(),
        "another cluster's certificate is accepted"
    );
    assert!(
        fixture.bed.etcdctl(&second.endpoints[0], &["get", "who", "--command-timeout=3s"]).is_err(),
        "the datastore's certificate is accepted"
    );
}

fn replace_a_member(fixture: &Fixture, first: &Client) {
    // A member with a lost disk is replaced.
    wipe(fixture, &fixture.bed.options().node("cp2").unwrap(), "cp2-1");
    fixture.until("the member is replaced", LIMIT, || {
        first
            .run(&["member", "list"])
            .is_ok_and(|list| list.contains("cp2-2") && !list.contains("cp2-1"))
    });
    wait_ready(fixture, ETCD, 3, LIMIT);
}

fn scale_in_and_out(fixture: &Fixture) {
    kubectl(fixture, &["scale", "etcd/etcd", "-n", NAMESPACE, "--replicas=1"]);
    wait_ready(fixture, ETCD, 1, LIMIT);
    assert!(Client::of(fixture, ETCD).run(&["get", "who"]).unwrap().contains("first"));
    kubectl(fixture, &["scale", "etcd/etcd", "-n", NAMESPACE, "--replicas=3"]);
    wait_ready(fixture, ETCD, 3, LIMIT);
}

fn delete_and_recreate(fixture: &Fixture, first: &Client, second: &Client) {
    // A foreground deletion removes all of the cluster's API objects. Its data is archived, and
    // other clusters are unaffected.
    let before = get(fixture, ETCD, ETCD)["status"]["clusterID"].clone();
    let kept = archived(fixture, ETCD);
    kubectl(
        fixture,
        &["delete", "etcd", ETCD, "-n", NAMESPACE, "--cascade=foreground", "--timeout=120s"],
    );
    fixture.until("the cluster's API objects are gone", LIMIT, || {
        let label = format!("etcd.database.coreos.com/cluster={ETCD}");
        let kinds =
            "etcdmembers,services,endpointslices,configmaps,deployments,poddisruptionbudgets,pods";
        kubectl(fixture, &["get", kinds, "-n", NAMESPACE, "-l", &label, "-o", "name"]).is_empty()
    });
    assert_eq!(
        archived(fixture, ETCD),
        kept + 3,
        "each member's data is in the archive of its node"
    );
    assert!(
        first.run(&["get", "who", "--command-timeout=3s"]).is_err(),
        "the deleted cluster does not serve"
    );
    assert!(second.run(&["get", "who"]).unwrap().contains("second"));

    // Reusing the name creates a new cluster.
    apply_standalone(fixture, ETCD, json!({"size": 3}));
    wait_ready(fixture, ETCD, 3, LIMIT);
    assert_ne!(get(fixture, ETCD, ETCD)["status"]["clusterID"], before);
    assert_eq!(Client::of(fixture, ETCD).run(&["get", "who"]).unwrap(), "");
    for name in [ETCD, "one", "other"] {
        kubectl(fixture, &["delete", "etcd", name, "-n", NAMESPACE, "--timeout=120s"]);
    }
}
