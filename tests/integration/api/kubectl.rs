//! Runs `kubectl etcd` through kubectl, first with the real controller and then on statuses that
//! the test writes.

use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use etcd_operator_etcd::yaml;
use serde_json::{Value, json};

use super::harness::{Api, BOOT_ENDPOINT, Running, cluster, self_hosted};
use crate::wait::{wait_for, wait_for_text};

/// A namespace that only this module uses.
const NAMESPACE: &str = "cli";

struct User<'a> {
    api: &'a Api,
    /// Contains the link through which kubectl finds the plugin.
    path: tempfile::TempDir,
    kubeconfig: PathBuf,
}

/// The plugin's exit code, stdout and stderr.
type Outcome = (i32, String, String);

impl User<'_> {
    fn command(&self, args: &[&str]) -> Command {
        let path = format!("{}:{}", self.path.path().display(), std::env::var("PATH").unwrap());
        let mut command = Command::new(&self.api.kubectl);
        command
            .arg("etcd")
            .args(args)
            .args(["-n", NAMESPACE])
            .env("PATH", path)
            .env("KUBECONFIG", &self.kubeconfig);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn run(&self, args: &[&str]) -> Outcome {
        outcome(self.command(args).output().unwrap())
    }

    #[track_caller]
    fn expect(&self, args: &[&str], code: i32, parts: &[&str]) -> String {
        let (exit_code, out, error) = self.run(args);
        let all = format!("{out}{error}");
        assert!(
            exit_code == code && parts.iter().all(|part| all.contains(part)),
            "{args:?}: {exit_code}, not {code} with {parts:?}:\n{all}"
        );
        out
    }

    fn set_status(&self, what: &[&str], status: &Value) {
        let patch = json!({"status": status}).to_string();
        let how = ["-n", NAMESPACE, "--subresource=status", "--type=merge", "-p", &patch];
        self.api.ok(&[&["patch"], what, &how].concat(), None);
    }
}

fn outcome(out: Output) -> Outcome {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (out.status.code().unwrap_or(-1), text(&out.stdout), text(&out.stderr))
}

pub fn the_plugin_reports_and_changes_objects(api: &Api) {
    let path = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(crate::operator_path(), path.path().join("kubectl-etcd")).unwrap();
    let admin = User { api, path, kubeconfig: api.folder.path().join("admin.kubeconfig") };
    api.ok(&["create", "namespace", NAMESPACE], None);
    admin.expect(&["status"], 1, &["there is no EtcdCluster in namespace cli"]);
    let mut object = cluster("c", self_hosted(BOOT_ENDPOINT));
    object["metadata"]["namespace"] = json!(NAMESPACE);
    api.ok(&["create", "-f", "-"], Some(&object));
    admin.expect(&["status"], 3, &["EtcdOperatorNotLed: no controller has renewed its Lease"]);
    let defragment = |how: Value| {
        let patch = json!({"spec": {"etcd": {"defragment": how}}}).to_string();
        api.ok(&["patch", "etcd", "c", "-n", NAMESPACE, "--type=merge", "-p", &patch], None);
    };
    admin.expect(&["defrag"], 1, &["so is etcd", "\"defragment\":\"Always\""]);
    defragment(json!("Always"));
    admin.expect(&["defrag"], 1, &["no controller is running"]);
    defragment(Value::Null);
    // Only one EtcdCluster can be the datastore, and another object has also reached this phase.
    admin.set_status(&["etcd", "c"], &json!({"phase": "Running", "lineage": 2}));
    a_blocked_cluster_is_explained(&admin);
    // No controller runs from here on, so only the test writes statuses.
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {"name": "etcd-operator", "namespace": NAMESPACE},
        "spec": {
            "holderIdentity": "test",
            "leaseDurationSeconds": 2_000_000_000,
            "renewTime": "2026-01-01T00:00:00.000000Z",
        },
    });
    api.ok(&["apply", "--server-side", "--force-conflicts", "-f", "-"], Some(&lease));
    a_healthy_cluster_is_shown(&admin);
    a_missing_default_backup_is_explained(&admin);
    a_recording_reaches_the_present_only_while_its_agent_runs(&admin);
    backup_waits_for_completion(&admin);
    move_leader_and_defrag_annotate_and_wait(&admin);
    restore_waits_until_the_restored_data_drops_its_object(&admin);
    the_support_bundle_contains_no_secrets(&admin);
    missing_permissions_are_reported(&admin);
    api.ok(&["delete", "namespace", NAMESPACE, "--wait=false"], None);
}

/// Uses the status that the real controller writes.
fn a_blocked_cluster_is_explained(admin: &User) {
    let mut controller = Command::new(crate::operator_path());
    controller.args([
        "controller",
        "--holder",
        "it",
        "--metrics-address",
        "off",
        "--namespace",
        NAMESPACE,
        "--kubeconfig",
    ]);
    controller.arg(&admin.kubeconfig).env("RUST_LOG", "warn").env_remove("KUBECONFIG");
    let _controller = Running(controller.spawn().unwrap());
    let is_blocked = |(code, out, _): &Outcome| *code == 3 && out.contains("CaSecretUnusable");
    let status = || admin.run(&["status"]);
    let (_, out, _) =
        wait_for("the blocking reason", || status().1, || Some(status()).filter(is_blocked));
    assert!(
        out.contains("Secret etcd-ca")
            && out.contains("CaSecretUnusable in docs/runbooks/reasons.md"),
        "{out}"
    );
    the_controller_confirms_a_status_without_writing_it(admin);
    let why = ["NoHealthyMember", "has no healthy voting member"];
    admin.expect(&["backup", "early"], 3, &why);
    admin.expect(&["backups"], 0, &why);
    let restore = ["restore", "--node", "cp1", "--path", "/b/x.db.zst", "--may-lose-writes"];
    admin.expect(&restore, 1, &["nothing was changed: c is not Ready", "CaSecretUnusable"]);
}

fn the_controller_confirms_a_status_without_writing_it(admin: &User) {
    let shown = || admin.run(&["status", "-o", "json"]).1;
    let report_after = |before: &Value| {
        let is_later = |shown: &Value| shown["isStale"] == false && shown["reported"] != *before;
        let later = || serde_json::from_str(&shown()).ok().filter(is_later);
        wait_for("a new report", shown, later)["reported"].take()
    };
    let get = ["get", "etcd", "c", "-n", NAMESPACE, "-o", "jsonpath={.metadata.resourceVersion}"];
    let first = report_after(&Value::Null);
    let version = admin.api.ok(&get, None);
    report_after(&first);
    assert_eq!(admin.api.ok(&get, None), version);
}

fn a_healthy_cluster_is_shown(admin: &User) {
    let member = |n: u32| {
        json!({
            "id": format!("000000000000000{n}"),
            "name": format!("cp{n}-1"),
            "node": format!("cp{n}"),
            "role": "Voter",
            "healthy": true,
            "leader": n == 2,
            "version": "3.6.18",
            "dbSizeMiB": 120,
            "lastTransitionTime": "2025-12-29T00:00:00Z",
        })
    };
    let condition = |kind: &str, status: &str| {
        json!({
            "type": kind,
            "status": status,
            "reason": "x",
            "message": "",
            "lastTransitionTime": "2025-12-29T00:00:00Z",
        })
    };
    let status = json!({
        "phase": "Running",
        "reason": "",
        "message": "",
        "size": 3,
        "currentVersion": "3.6.18",
        "observedGeneration": 99,
        "memberStates": [member(1), member(2), member(3)],
        "conditions": [
            condition("Available", "True"),
            condition("Degraded", "False"),
            condition("Ready", "True"),
        ],
    });
    admin.set_status(&["etcd", "c"], &status);
    admin.expect(
        &["status"],
        0,
        &[
            "cli/c: Healthy",
            "3 of 3 members ready, etcd 3.6.18; tolerates 1 more failure",
            "cp2-1   voter, leader",
        ],
    );
    let seen: Value =
        serde_json::from_str(&admin.expect(&["status", "-o", "json"], 0, &[])).unwrap();
    assert_eq!((&seen["verdict"], &seen["tolerance"]), (&json!("Well"), &json!(1)));
    let members: Value =
        serde_json::from_str(&admin.expect(&["members", "-o", "json"], 0, &[])).unwrap();
    assert_eq!((members.as_array().unwrap().len(), &members[2]["node"]), (3, &json!("cp3")));
    admin.expect(&["logs", "cp9"], 1, &["c has no member or node named cp9"]);
}

fn a_missing_default_backup_is_explained(admin: &User) {
    let both_say = |why: &str| {
        for command in ["status", "backups"] {
            admin.expect(&[command], 0, &["DefaultBackupNotCreated", why]);
        }
    };
    admin.set_status(&["etcd", "c"], &json!({"defaultBackup": "Pending"}));
    both_say("the controller's log");
    let uid = ["get", "etcd", "c", "-n", NAMESPACE, "-o", "jsonpath={.metadata.uid}"];
    let uid = admin.api.ok(&uid, None);
    for (name, second, note) in [("a", 2, "exceeded quota"), ("b", 1, "an earlier cause")] {
        admin.api.create(&json!({
            "apiVersion": "events.k8s.io/v1",
            "kind": "Event",
            "metadata": {"name": name, "namespace": NAMESPACE},
            "regarding": {"kind": "EtcdCluster", "namespace": NAMESPACE, "uid": uid},
            "eventTime": format!("2026-01-01T00:00:0{second}.000000Z"),
            "reportingController": "etcd-operator",
            "reportingInstance": "test",
            "type": "Warning",
            "action": "DefaultBackupNotCreated",
            "reason": "DefaultBackupNotCreated",
            "note": note,
        }));
    }
    both_say("exceeded quota");
    admin.set_status(&["etcd", "c"], &json!({"defaultBackup": "Created"}));
    assert!(!admin.expect(&["status"], 0, &[]).contains("DefaultBackupNotCreated"));
}

/// The test stands in for the controller and the kubelet.
fn a_recording_reaches_the_present_only_while_its_agent_runs(admin: &User) {
    let api = admin.api;
    api.create(&json!({
        "apiVersion": "etcd.database.coreos.com/v1beta2",
        "kind": "EtcdBackup",
        "metadata": {"name": "default", "namespace": NAMESPACE},
        "spec": {"clusterName": "c", "continuous": {}, "node": {"copies": 1}},
    }));
    // The report cannot grow too old, however long the test takes.
    let (past, future) = ("2020-01-01T00:00:00Z", "2100-01-01T00:00:00Z");
    let window = json!({"from": past, "until": past, "firstRevision": 1, "lastRevision": 2});
    let copy = json!({"name": "default", "node": "cp1", "path": "/b", "time": future, "windows": [window]});
    admin.set_status(&["etcdbackup", "default"], &json!({"recordings": [copy]}));
    let down = ["AgentSilent: no agent is running on cp1"];
    assert!(!admin.expect(&["backups"], 0, &down).contains(" to now"));
    admin.expect(&["status"], 0, &down);

    api.ok(&["create", "serviceaccount", "agent", "-n", NAMESPACE], None);
    let labels =
        json!({"app.kubernetes.io/name": "etcd-operator", "app.kubernetes.io/component": "agent"});
    api.create(&json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "agent", "namespace": NAMESPACE, "labels": labels},
        "spec": {
            "nodeName": "cp1",
            "serviceAccountName": "agent",
            "containers": [{"name": "agent", "image": "agent"}],
        },
    }));
    let ready = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
    admin.set_status(&["pod", "agent"], &ready);
    admin.expect(&["backups"], 0, &[" to now"]);
    api.ok(&["delete", "pod", "agent", "-n", NAMESPACE, "--force"], None);
}

/// The test stands in for the controller, because there is no etcd.
fn backup_waits_for_completion(admin: &User) {
    let command = admin.command(&["backup", "now"]).spawn().unwrap();
    until(admin, &["get", "etcdbackup", "now", "-o", "name"], |name| !name.is_empty());
    let time = "2026-01-01T00:00:00Z";
    let copy = json!({
        "node": "cp1",
        "path": "/backups/now/x.db.zst",
        "time": time,
        "etcdVersion": "3.6.18",
        "clusterID": "1",
        "revision": 4711,
        "bytes": 1 << 20,
        "dbBytes": 2 << 20,
        "sha256": "0",
    });
    let verified = json!({
        "succeeded": true,
        "reason": "Verified",
        "message": "revision 4711 on cp1",
        "lastSuccessDate": time,
        "newest": [copy],
    });
    admin.set_status(&["etcdbackup", "now"], &verified);
    let (code, out, error) = outcome(command.wait_with_output().unwrap());
    assert!(code == 0 && out.contains("cp1:/backups/now/x.db.zst"), "{code}: {out}{error}");
    admin.expect(&["backup", "now"], 1, &["EtcdBackup now already exists"]);
    admin.expect(&["status"], 0, &["(revision 4711), from now on cp1"]);
}

/// Runs kubectl until its output is accepted, and returns that output.
#[track_caller]
fn until(admin: &User, args: &[&str], is_wanted: impl Fn(&str) -> bool) -> String {
    let args = [args, &["-n", NAMESPACE]].concat();
    let output = || String::from_utf8(admin.api.kubectl(&args, None).stdout).unwrap();
    wait_for_text(&format!("the output of {args:?}"), output, is_wanted)
}

fn move_leader_and_defrag_annotate_and_wait(admin: &User) {
    let annotation = |name: &str| {
        format!("jsonpath={{.metadata.annotations.etcd\\.database\\.coreos\\.com/{name}}}")
    };
    let (leader, defragment) = (annotation("leader"), annotation("defragment"));
    let states = |change: &dyn Fn(usize, &mut Value)| {
        let all = admin.api.ok(
            &["get", "etcd", "c", "-n", NAMESPACE, "-o", "jsonpath={.status.memberStates}"],
            None,
        );
        let mut states: Vec<Value> = serde_json::from_str(&all).unwrap();
        states.iter_mut().enumerate().for_each(|(n, state)| change(n, state));
        admin.set_status(&["etcd", "c"], &json!({"memberStates": states}));
    };
    admin.expect(&["move-leader", "cp9"], 1, &["cp9 has no healthy voting member of c"]);
    let command = admin.command(&["move-leader", "cp3"]).spawn().unwrap();
    until(admin, &["get", "etcd", "c", "-o", &leader], |node| node == "cp3");
    states(&|n, state| state["leader"] = json!(n == 2));
    let (code, out, error) = outcome(command.wait_with_output().unwrap());
    assert!(code == 0 && error.contains("cp3 is the leader"), "{code}: {out}{error}");
    until(admin, &["get", "etcd", "c", "-o", &leader], str::is_empty);
    // A request that times out is withdrawn too.
    admin.expect(
        &["move-leader", "cp1", "--timeout", "1"],
        4,
        &["waiting for the leadership transfer", "was cancelled"],
    );
    until(admin, &["get", "etcd", "c", "-o", &leader], str::is_empty);

    let command = admin.command(&["defrag"]).spawn().unwrap();
    let requested_at =
        until(admin, &["get", "etcd", "c", "-o", &defragment], |time| !time.is_empty());
    states(&|_, state| state["lastDefragmentationTime"] = json!(requested_at));
    let (code, out, error) = outcome(command.wait_with_output().unwrap());
    assert!(
        code == 0 && out.contains("cp3-1") && error.contains("to be defragmented: cp1, cp2, cp3"),
        "{code}: {out}{error}"
    );
}

/// The test stands in for the controller and etcd.
fn restore_waits_until_the_restored_data_drops_its_object(admin: &User) {
    admin.expect(&["restore", "never"], 1, &["\"never\" not found"]);
    let theirs = json!({
        "apiVersion": "etcd.database.coreos.com/v1beta2",
        "kind": "EtcdBackup",
        "metadata": {"name": "theirs", "namespace": NAMESPACE},
        "spec": {"clusterName": "other"},
    });
    admin.api.ok(&["create", "-f", "-"], Some(&theirs));
    admin.expect(
        &["restore", "theirs", "--may-lose-writes"],
        1,
        &["nothing was changed", "belongs to other, not c. Use --cluster other"],
    );
    admin.expect(
        &["restore", "now"],
        1,
        &["nothing was changed", "the latest backup of now (revision 4711", "--may-lose-writes"],
    );
    a_dry_run_restores_nothing(admin);
    let restore = ["restore", "now", "--may-lose-writes"];
    admin.expect(&[&restore[..], &["--to", "5m"]].concat(), 1, &["now is not continuous"]);
    let key = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/format-3/test-key.txt");
    admin.expect(&[&restore[..], &["--identity", key]].concat(), 1, &["no agent can receive"]);
    let other = json!({
        "name": "other",
        "uid": "u",
        "id": "restore-other-1",
        "node": "cp1",
        "path": "/b",
        "proven": false,
    });
    admin.set_status(&["etcd", "c"], &json!({"restore": other}));
    let in_progress = "another restore is in progress (restore-other-1)";
    admin.expect(
        &["restore", "now", "--may-lose-writes"],
        1,
        &["nothing was changed", in_progress, "get etcdrestores"],
    );
    admin.expect(&["restore", "now", "--dry-run"], 1, &[in_progress]);
    admin.set_status(&["etcd", "c"], &json!({"restore": null}));
    let log = tempfile::NamedTempFile::new().unwrap();
    let progress = || std::fs::read_to_string(&log).unwrap();
    let mut command = admin.command(&["restore", "now", "--may-lose-writes"]);
    let command = command.stderr(log.reopen().unwrap()).spawn().unwrap();
    let name = until(
        admin,
        &["get", "etcdrestores", "-o", "jsonpath={.items[0].metadata.name}"],
        |name| !name.is_empty(),
    );
    let object = admin.api.ok(&["get", "etcdrestore", &name, "-n", NAMESPACE, "-o", "json"], None);
    let spec = serde_json::from_str::<Value>(&object).unwrap()["spec"].clone();
    assert_eq!(
        (&spec["etcdCluster"]["name"], &spec["node"]["backupName"]),
        (&json!("c"), &json!("now"))
    );
    admin.set_status(
        &["etcdrestore", &name],
        &json!({"phase": "Running", "reason": "Restoring", "message": "the data is replaced"}),
    );
    wait_for_text("the progress", progress, |text| {
        text.contains("Restoring: the data is replaced")
    });
    let id = etcd_operator_api::restore::restore_id(&serde_json::from_str(&object).unwrap());
    admin.set_status(&["etcd", "c"], &json!({"restored": [id]}));
    admin.api.ok(&["delete", "etcdrestore", &name, "-n", NAMESPACE], None);
    let (code, out, _) = outcome(command.wait_with_output().unwrap());
    let error = progress();
    assert!(code == 0 && error.contains("c is restored"), "{code}: {out}{error}");
}

fn the_support_bundle_contains_no_secrets(admin: &User) {
    admin.api.ok(
        &[
            "create",
            "secret",
            "generic",
            "etcd-ca",
            "-n",
            NAMESPACE,
            "--from-literal=tls.key=hush-hush",
        ],
        None,
    );
    let applied = "kubectl.kubernetes.io/last-applied-configuration=hush-hush";
    admin.api.ok(&["annotate", "etcd", "c", "-n", NAMESPACE, applied], None);
    let env = r#"{"spec":{"pod":{"etcdEnv":[{"name":"PASSWORD","value":"hush-hush"}]}}}"#;
    admin.api.ok(&["patch", "etcd", "c", "-n", NAMESPACE, "--type=merge", "-p", env], None);
    let file = admin.path.path().join("x.tar");
    let file = file.to_str().unwrap();
    admin.expect(&["support-bundle", file], 0, &["Review it before you share it"]);
    let text = String::from_utf8_lossy(&std::fs::read(file).unwrap()).into_owned();
    for part in [
        "etcdclusters.yaml",
        "etcdmembers.yaml",
        "etcdbackups.yaml",
        "events.yaml",
        "pods.yaml",
        "versions.txt",
        "cli/c: Healthy",
    ] {
        assert!(text.contains(part), "{part}");
    }
    assert!(!text.contains("hush-hush"));
    admin.expect(&["support-bundle", file], 1, &["File exists"]);
}

/// Uses a real token, first without permissions and then with the documented ones.
fn missing_permissions_are_reported(admin: &User) {
    let api = admin.api;
    api.ok(&["create", "serviceaccount", "jane", "-n", NAMESPACE], None);
    let token = api.ok(&["create", "token", "jane", "-n", NAMESPACE], None);
    let mut config: Value = yaml::decode(&std::fs::read(&admin.kubeconfig).unwrap()).unwrap();
    config["users"][0]["user"] = json!({"token": token.trim()});
    let kubeconfig = api.folder.path().join("jane.kubeconfig");
    std::fs::write(&kubeconfig, config.to_string()).unwrap();
    let path = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(crate::operator_path(), path.path().join("kubectl-etcd")).unwrap();
    let jane = User { api, path, kubeconfig };
    jane.expect(&["status"], 1, &["cannot list resource \"etcdclusters\"", "docs/security.md"]);
    let role = "--resource=etcdclusters.etcd.database.coreos.com,\
        etcdmembers.etcd.database.coreos.com,etcdbackups.etcd.database.coreos.com,\
        leases.coordination.k8s.io";
    api.ok(&["create", "role", "reader", "-n", NAMESPACE, "--verb=get,list", role], None);
    api.ok(
        &[
            "create",
            "rolebinding",
            "jane",
            "-n",
            NAMESPACE,
            "--role=reader",
            "--serviceaccount=cli:jane",
        ],
        None,
    );
    // RBAC changes take a moment to apply.
    let status = || jane.run(&["status"]);
    wait_for("the role to apply", || status().2, || (status().0 == 0).then_some(()));
    jane.expect(&["backups"], 0, &["now", "RecorderUnknown", "cannot list resource \"pods\""]);
}

fn a_dry_run_restores_nothing(admin: &User) {
    let plan =
        ["the latest backup of now (revision 4711", "Remove 2 members", "API is unavailable"];
    admin.expect(&["restore", "now", "--dry-run"], 0, &plan);
    admin.expect(&["restore", "now", "--dry-run", "--may-lose-writes"], 0, &plan);
    let encrypted = ["restore", "--dry-run", "--node", "cp1", "--path", "/b/x.db.zst.age"];
    admin.expect(&encrypted, 1, &["is encrypted", "--identity"]);
    assert_eq!(admin.api.ok(&["get", "etcdrestores", "-n", NAMESPACE, "-o", "name"], None), "");
}
