//! `kubectl etcd`, as kubectl finds it, beside the shipped controller, and on objects with a status as it writes it.

use super::*;

/// No other test's objects are there.
const NAMESPACE: &str = "asked";

struct Admin<'a> {
    api: &'a Api,
    /// Has the link by which kubectl finds the plugin.
    path: tempfile::TempDir,
    kubeconfig: PathBuf,
}

/// What the plugin ended with: exit code, stdout, stderr.
type Said = (i32, String, String);

impl Admin<'_> {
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

    fn asks(&self, args: &[&str]) -> Said {
        said(self.command(args).output().unwrap())
    }

    #[track_caller]
    fn hears(&self, args: &[&str], code: i32, words: &[&str]) -> String {
        let (ended, out, error) = self.asks(args);
        let all = format!("{out}{error}");
        assert!(
            ended == code && words.iter().all(|word| all.contains(word)),
            "{args:?}: {ended}, not {code} with {words:?}:\n{all}"
        );
        out
    }

    fn set(&self, what: &[&str], status: &Value) {
        let patch = json!({"status": status}).to_string();
        let how = ["-n", NAMESPACE, "--subresource=status", "--type=merge", "-p", &patch];
        self.api.ok(&[&["patch"], what, &how].concat(), None);
    }
}

fn said(out: Output) -> Said {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (out.status.code().unwrap_or(-1), text(&out.stdout), text(&out.stderr))
}

pub(super) fn finds_the_plugin_which_says_what_the_objects_do(api: &Api) {
    let path = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(
        env!("CARGO_BIN_EXE_etcd-operator"),
        path.path().join("kubectl-etcd"),
    )
    .unwrap();
    let admin = Admin { api, path, kubeconfig: api.folder.path().join("admin.kubeconfig") };
    api.ok(&["create", "namespace", NAMESPACE], None);
    admin.hears(&["status"], 1, &["there is no EtcdCluster in namespace asked"]);
    let mut object = cluster("c", hosted(GOOD));
    object["metadata"]["namespace"] = json!(NAMESPACE);
    api.ok(&["create", "-f", "-"], Some(&object));
    admin.hears(&["status"], 3, &["EtcdOperatorNotLed: no controller has renewed its Lease"]);
    let defragment = |how: Value| {
        let patch = json!({"spec": {"etcd": {"defragment": how}}}).to_string();
        api.ok(&["patch", "etcd", "c", "-n", NAMESPACE, "--type=merge", "-p", &patch], None);
    };
    admin.hears(&["defrag"], 1, &["so is etcd", "\"defragment\":\"Always\""]);
    defragment(json!("Always"));
    admin.hears(&["defrag"], 1, &["no controller is running"]);
    defragment(Value::Null);
    // There is one datastore, and another object has come as far as that.
    admin.set(&["etcd", "c"], &json!({"phase": "Running", "lineage": 2}));
    beside_a_controller(&admin);
    // Nobody else writes from here on.
    let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "etcd-operator", "namespace": NAMESPACE},
        "spec": {"holderIdentity": "test", "leaseDurationSeconds": 2_000_000_000, "renewTime": "2026-01-01T00:00:00.000000Z"}});
    api.ok(&["apply", "--server-side", "--force-conflicts", "-f", "-"], Some(&lease));
    a_healthy_cluster(&admin);
    a_backup_is_followed_to_its_end(&admin);
    wishes_are_written_down_and_followed(&admin);
    a_restore_is_followed_until_its_object_is_gone_with_the_data(&admin);
    a_bundle_has_no_secret(&admin);
    who_may_not_is_told_so(&admin);
    api.ok(&["delete", "namespace", NAMESPACE, "--wait=false"], None);
}

/// With the status that the shipped one writes.
fn beside_a_controller(admin: &Admin) {
    let mut controller = Command::new(env!("CARGO_BIN_EXE_etcd-operator"));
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
    let looks = |(code, out, _): &Said| *code == 3 && out.contains("CaSecretUnusable");
    let last = (0..150).map(|_| {
        std::thread::sleep(std::time::Duration::from_millis(200));
        admin.asks(&["status"])
    });
    let mut last = last.skip_while(|said| !looks(said));
    let (_, out, _) = last.next().expect("the hold is shown within 30 s");
    assert!(
        out.contains("Secret etcd-ca")
            && out.contains("CaSecretUnusable in docs/runbooks/reasons.md"),
        "{out}"
    );
    let why = ["NoHealthyMember", "has no healthy voting member"];
    admin.hears(&["backup", "early"], 3, &why);
    admin.hears(&["backups"], 0, &why);
    let restore = ["restore", "--node", "cp1", "--path", "/b/x.db.zst", "--may-lose-writes"];
    admin.hears(&restore, 1, &["nothing was changed: c is not Ready", "CaSecretUnusable"]);
}

fn a_healthy_cluster(admin: &Admin) {
    let member = |n: u32| {
        json!({"id": format!("000000000000000{n}"), "name": format!("cp{n}-1"), "node": format!("cp{n}"), "role": "Voter", "healthy": true,
               "leader": n == 2, "version": "3.6.16", "dbSizeMiB": 120, "lastTransitionTime": "2025-12-29T00:00:00Z"})
    };
    let condition = |kind: &str, status: &str| json!({"type": kind, "status": status, "reason": "x", "message": "", "lastTransitionTime": "2025-12-29T00:00:00Z"});
    let status = json!({"phase": "Running", "reason": "", "message": "", "size": 3, "currentVersion": "3.6.16", "observedGeneration": 99,
        "memberStates": [member(1), member(2), member(3)],
        "conditions": [condition("Available", "True"), condition("Degraded", "False"), condition("Ready", "True")]});
    admin.set(&["etcd", "c"], &status);
    admin.hears(
        &["status"],
        0,
        &[
            "asked/c: Healthy",
            "3 of 3 members ready, etcd 3.6.16; tolerates 1 more failure",
            "cp2-1   voter, leader",
        ],
    );
    let seen: Value =
        serde_json::from_str(&admin.hears(&["status", "-o", "json"], 0, &[])).unwrap();
    assert_eq!((&seen["verdict"], &seen["tolerance"]), (&json!("Well"), &json!(1)));
    let members: Value =
        serde_json::from_str(&admin.hears(&["members", "-o", "json"], 0, &[])).unwrap();
    assert_eq!((members.as_array().unwrap().len(), &members[2]["node"]), (3, &json!("cp3")));
    admin.hears(&["logs", "cp9"], 1, &["c has no member or node named cp9"]);
}

/// The test is the controller: there is no etcd.
fn a_backup_is_followed_to_its_end(admin: &Admin) {
    let command = admin.command(&["backup", "now"]).spawn().unwrap();
    until(admin, &["get", "etcdbackup", "now", "-o", "name"], |name| !name.is_empty());
    let time = "2026-01-01T00:00:00Z";
    let copy = json!({"node": "cp1", "path": "/backups/now/x.db.zst", "time": time, "etcdVersion": "3.6.16", "clusterID": "1", "revision": 4711,
                      "bytes": 1 << 20, "dbBytes": 2 << 20, "sha256": "0"});
    let proven = json!({"succeeded": true, "reason": "Verified", "message": "revision 4711 on cp1", "lastSuccessDate": time, "newest": [copy]});
    admin.set(&["etcdbackup", "now"], &proven);
    let (code, out, error) = said(command.wait_with_output().unwrap());
    assert!(code == 0 && out.contains("cp1:/backups/now/x.db.zst"), "{code}: {out}{error}");
    admin.hears(&["backup", "now"], 1, &["EtcdBackup now already exists"]);
    admin.hears(&["status"], 0, &["by now, revision 4711, on cp1"]);
}

/// Waits until kubectl prints something that is wanted.
#[track_caller]
fn until(admin: &Admin, args: &[&str], is_wanted: impl Fn(&str) -> bool) -> String {
    let mut last = String::new();
    for _ in 0..300 {
        last =
            String::from_utf8(admin.api.kubectl(&[args, &["-n", NAMESPACE]].concat(), None).stdout)
                .unwrap();
        if is_wanted(&last) {
            return last;
        }
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    panic!("{args:?} does not come to it within 30 s: {last}");
}

fn wishes_are_written_down_and_followed(admin: &Admin) {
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
        admin.set(&["etcd", "c"], &json!({"memberStates": states}));
    };
    admin.hears(&["move-leader", "cp9"], 1, &["cp9 has no healthy voting member of c"]);
    let command = admin.command(&["move-leader", "cp3"]).spawn().unwrap();
    until(admin, &["get", "etcd", "c", "-o", &leader], |node| node == "cp3");
    states(&|n, state| state["leader"] = json!(n == 2));
    let (code, out, error) = said(command.wait_with_output().unwrap());
    assert!(code == 0 && error.contains("cp3 is the leader"), "{code}: {out}{error}");
    until(admin, &["get", "etcd", "c", "-o", &leader], str::is_empty);
    // In vain, and taken back as well.
    admin.hears(
        &["move-leader", "cp1", "--timeout", "1"],
        4,
        &["waiting for the leadership transfer", "was cancelled"],
    );
    until(admin, &["get", "etcd", "c", "-o", &leader], str::is_empty);

    let command = admin.command(&["defrag"]).spawn().unwrap();
    let asked = until(admin, &["get", "etcd", "c", "-o", &defragment], |time| !time.is_empty());
    states(&|_, state| state["lastDefragmentationTime"] = json!(asked));
    let (code, out, error) = said(command.wait_with_output().unwrap());
    assert!(
        code == 0 && out.contains("cp3-1") && error.contains("to be defragmented: cp1, cp2, cp3"),
        "{code}: {out}{error}"
    );
}

/// The test is the controller, and etcd.
fn a_restore_is_followed_until_its_object_is_gone_with_the_data(admin: &Admin) {
    admin.hears(&["restore", "never"], 1, &["\"never\" not found"]);
    let theirs = json!({"apiVersion": "etcd.database.coreos.com/v1beta2", "kind": "EtcdBackup",
        "metadata": {"name": "theirs", "namespace": NAMESPACE}, "spec": {"clusterName": "other"}});
    admin.api.ok(&["create", "-f", "-"], Some(&theirs));
    admin.hears(
        &["restore", "theirs", "--may-lose-writes"],
        1,
        &["nothing was changed", "belongs to other, not c. Use --cluster other"],
    );
    admin.hears(
        &["restore", "now"],
        1,
        &["nothing was changed", "the latest backup of now (revision 4711", "--may-lose-writes"],
    );
    let other = json!({"name": "other", "uid": "u", "id": "restore-other-1", "node": "cp1", "path": "/b", "proven": false});
    admin.set(&["etcd", "c"], &json!({"restore": other}));
    let under_way = "another restore is in progress (restore-other-1)";
    admin.hears(
        &["restore", "now", "--may-lose-writes"],
        1,
        &["nothing was changed", under_way, "get etcdrestores"],
    );
    admin.set(&["etcd", "c"], &json!({"restore": null}));
    let command = admin.command(&["restore", "now", "--may-lose-writes"]).spawn().unwrap();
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
    admin.set(
        &["etcdrestore", &name],
        &json!({"phase": "Running", "reason": "Restoring", "message": "the data is replaced"}),
    );
    std::thread::sleep(std::time::Duration::from_secs(2));
    let id = etcd_operator_controller::restore_id(&serde_json::from_str(&object).unwrap());
    admin.set(&["etcd", "c"], &json!({"restored": [id]}));
    admin.api.ok(&["delete", "etcdrestore", &name, "-n", NAMESPACE], None);
    let (code, out, error) = said(command.wait_with_output().unwrap());
    assert!(
        code == 0
            && error.contains("Restoring: the data is replaced")
            && error.contains("c is restored"),
        "{code}: {out}{error}"
    );
}

fn a_bundle_has_no_secret(admin: &Admin) {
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
    admin.hears(&["support-bundle", file], 0, &["Review it before you share it"]);
    let text = String::from_utf8_lossy(&std::fs::read(file).unwrap()).into_owned();
    for part in [
        "etcdclusters.yaml",
        "etcdmembers.yaml",
        "etcdbackups.yaml",
        "events.yaml",
        "pods.yaml",
        "versions.txt",
        "asked/c: Healthy",
    ] {
        assert!(text.contains(part), "{part}");
    }
    assert!(!text.contains("hush-hush"));
    admin.hears(&["support-bundle", file], 1, &["File exists"]);
}

/// With a real token that has no rights, and then with those that README.md names.
fn who_may_not_is_told_so(admin: &Admin) {
    let api = admin.api;
    api.ok(&["create", "serviceaccount", "jane", "-n", NAMESPACE], None);
    let token = api.ok(&["create", "token", "jane", "-n", NAMESPACE], None);
    let mut config: Value =
        serde_yaml_ng::from_str(&std::fs::read_to_string(&admin.kubeconfig).unwrap()).unwrap();
    config["users"][0]["user"] = json!({"token": token.trim()});
    let kubeconfig = api.folder.path().join("jane.kubeconfig");
    std::fs::write(&kubeconfig, config.to_string()).unwrap();
    let path = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(
        env!("CARGO_BIN_EXE_etcd-operator"),
        path.path().join("kubectl-etcd"),
    )
    .unwrap();
    let jane = Admin { api, path, kubeconfig };
    jane.hears(
        &["status"],
        1,
        &["cannot list resource \"etcdclusters\"", "docs/reference/kubectl-plugin.md"],
    );
    let role = "--resource=etcdclusters.etcd.database.coreos.com,etcdmembers.etcd.database.coreos.com,etcdbackups.etcd.database.coreos.com,leases.coordination.k8s.io";
    api.ok(&["create", "role", "reader", "-n", NAMESPACE, "--verb=get,list", role], None);
    api.ok(
        &[
            "create",
            "rolebinding",
            "jane",
            "-n",
            NAMESPACE,
            "--role=reader",
            "--serviceaccount=asked:jane",
        ],
        None,
    );
    // Rights take a moment to be seen.
    let may = (0..150).any(|_| {
        std::thread::sleep(std::time::Duration::from_millis(100));
        jane.asks(&["status"]).0 == 0
    });
    assert!(may, "{:?}", jane.asks(&["status"]));
    jane.hears(&["backups"], 0, &["now"]);
}
