//! Exit codes, and the shape and enum values of each `-o json`, observed on the binary.

use std::io::{BufRead as _, BufReader, Read as _};
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::binary::{self, Running, StubApi};
use super::facts::Facts;
use super::repository;

const TIME: &str = "2026-01-01T00:00:00Z";

#[test]
fn pivot() {
    const ENUMS: &[&str] = &["outcome", "exitCode"];
    let mut facts = Facts::default();
    let api = |status: Value, hold_fails: bool| {
        StubApi::start(move |path, body| match path {
            _ if hold_fails && body.contains(r#""holdBootRemoval":true"#) => Err(403),
            "etcdclusters/kube-etcd" => Ok(cluster(&status)),
            _ => Err(404),
        })
    };
    let in_phase = |phase: &str| json!({"pivot": {"phase": phase, "since": TIME}});
    for (case, status, args) in [
        ("complete", json!({}), ""),
        (
            "blocked",
            json!({"pivot": {"phase": "Preflight", "since": TIME}, "reason": "PreflightFailed"}),
            "",
        ),
        ("refused", json!({"reason": "WrongNamespace"}), ""),
        ("timeout before boot is stopped", in_phase("Joining"), "--timeout=0"),
        ("timeout after boot is stopped", in_phase("RemovingBoot"), "--timeout=0"),
        (
            "timeout without a controller",
            json!({"observedGeneration": 0, "pivot": null}),
            "--timeout=0",
        ),
        ("invalid size", json!({}), "--size=0"),
    ] {
        observe(
            &mut facts,
            "pivot",
            case,
            api(status, false).command(&format!("pivot -o json {args}")),
            ENUMS,
        );
    }
    let hold_fails = api(in_phase("Joining"), true);
    observe(
        &mut facts,
        "pivot",
        "timeout and the hold fails",
        hold_fails.command("pivot -o json --timeout=0"),
        ENUMS,
    );
    for code in [401, 403] {
        observe(
            &mut facts,
            "pivot",
            &format!("HTTP {code}"),
            StubApi::start(move |_, _| Err(code)).command("pivot -o json"),
            ENUMS,
        );
    }

    let joining = api(in_phase("Joining"), false);
    let mut pivot =
        Running(joining.command("pivot -o json").stdout(Stdio::piped()).spawn().unwrap());
    let (mut stdout, mut printed) = (BufReader::new(pivot.0.stdout.take().unwrap()), String::new());
    // The signal handler is installed before the first line is printed.
    stdout.read_line(&mut printed).unwrap();
    kill_process(Pid::from_child(&pivot.0), Signal::INT).unwrap();
    stdout.read_to_string(&mut printed).unwrap();
    record(
        &mut facts,
        "pivot",
        "SIGINT",
        pivot.0.wait().unwrap().code(),
        printed.as_bytes(),
        ENUMS,
    );
    facts.assert_compatible("output-pivot");
}

#[test]
fn plugin() {
    const ENUMS: &[&str] = &["verdict", "role", "usage", "store", "reason", "schedule"];
    let mut facts = Facts::default();
    let healthy = plugin_api(json!({}));
    for args in [
        "status -o json",
        "members -o json",
        "backups -o json",
        "backup node -o json",
        "backup s3 -o json",
        "backup abs -o json --timeout=0",
        "defrag -o json",
        "move-leader cp1",
        "move-leader cp2 --timeout=0",
        "move-leader nowhere",
        "restore node",
        "restore node --may-lose-writes --timeout=0",
        "status --no-such-flag",
    ] {
        let verb = format!("ctl {}", args.split(' ').next().unwrap());
        observe(&mut facts, &verb, args, healthy.command(&format!("ctl {args}")), ENUMS);
    }
    for (case, status) in [
        ("blocked", json!({"reason": "MemberDown"})),
        (
            "pivoting",
            json!({"pivot": {"phase": "Joining", "since": TIME}, "conditions": [], "memberStates": []}),
        ),
    ] {
        observe(
            &mut facts,
            "ctl status",
            case,
            plugin_api(status).command("ctl status -o json"),
            ENUMS,
        );
    }
    let no_lease = StubApi::start(|path, _| match path {
        "etcdclusters" => Ok(list(&[cluster(&json!({}))])),
        "etcdmembers" | "etcdbackups" => Ok(list(&[])),
        _ => Err(404),
    });
    for verb in ["ctl status", "ctl members"] {
        observe(
            &mut facts,
            verb,
            "no controller",
            no_lease.command(&format!("{verb} -o json")),
            ENUMS,
        );
        observe(&mut facts, verb, "HTTP 403", StubApi::start(|_, _| Err(403)).command(verb), ENUMS);
    }
    facts.assert_compatible("output-plugin");
}

/// The node has no keys, so these commands connect to nothing. The report of `recover inspect` is pinned in full in `formats.rs`.
#[test]
fn commands_on_a_node() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("kube-system/kube-etcd");
    std::fs::create_dir_all(&dir).unwrap();
    let mut facts = Facts::default();
    let mut run = |name: &str, case: &str, args: &str| {
        let mut command = binary::command(&format!("{name} {args}"));
        command
            .current_dir(&dir)
            .env("ETCD_OPERATOR_ROOT", root.path())
            .env("ETCD_OPERATOR_DATA_ROOT", root.path().join("data"));
        observe(
            &mut facts,
            name,
            case,
            command,
            &["decision", "phase", "step", "takesOver", "stateReadable"],
        );
    };
    let self_check = "--self-check --dir=. --data=. --probe-port=1";
    run("keeper", "no data directory", self_check);
    write(&dir.join(".etcd-operator"), &"marker".into());
    run("keeper", "no order", self_check);
    write(&dir.join("order.json"), &json!({"format": 999}));
    run("keeper", "order of an unknown format", self_check);
    std::fs::remove_file(dir.join("order.json")).unwrap();
    run("recover status", "no state", "-o json");
    write(&dir.join("state.json"), &"torn".into());
    run("keeper", "unreadable state", self_check);

    write(&dir.join("state.json"), &json!({"format": 1, "phase": "Waiting"}));
    run("recover status", "no recovery", "-o json");
    run("recover resume", "no recovery", "");
    let recovery =
        json!({"id": "r", "lineage": 2, "step": "Switching", "message": "m", "moved": true});
    write(&dir.join("state.json"), &json!({"format": 1, "phase": "Running", "recovery": recovery}));
    run("recover status", "recovering", "-o json");
    run("recover inspect", "this node", "-o json");
    run("recover inspect", "unknown cluster", "-o json --cluster=other");
    run("recover from-survivor", "no data", "--dry-run");
    let mut report = json!({"format": 1, "node": "cp1", "time": jiff::Timestamp::now(), "namespace": "kube-system",
        "cluster": "kube-etcd", "lineage": 1, "clusterID": "c", "memberID": "a", "removed": false, "phase": "Running", "reason": "",
        "message": "", "etcdVersion": "3.6.16", "endpoints": [], "quorum": null, "noQuorum": "timeout", "data": []});
    write(&dir.join("report.json"), &report);
    run("recover inspect", "reports without a survivor", "-o json report.json");
    report["data"] = json!([{"name": "cp1-1", "isOwn": true, "clusterID": "c", "memberID": "a", "lastTerm": 2, "lastIndex": 9,
        "commit": 9, "dbMib": 1, "problem": ""}]);
    write(&dir.join("report.json"), &report);
    run("recover inspect", "reports with a survivor", "-o json report.json");
    run("no-such-command", "usage error", "");
    facts.assert_compatible("output-node");
}

/// `snapshot save` needs an etcd; it prints the same rows as `list`.
#[test]
fn snapshot() {
    let mut facts = Facts::default();
    for (name, case, args) in [
        ("snapshot list", "a backup", "-o json backups"),
        ("snapshot verify", "a backup", "-o json backups"),
        ("snapshot verify", "not a backup", "-o json README.md"),
        ("snapshot verify", "usage error", ""),
    ] {
        let mut command = binary::command(&format!("{name} {args}"));
        command.current_dir(repository("tests/fixtures/format-1"));
        observe(&mut facts, name, case, command, &[]);
    }
    facts.assert_compatible("output-snapshot");
}

fn observe(facts: &mut Facts, name: &str, case: &str, mut command: Command, enums: &[&str]) {
    let output = command.output().unwrap();
    println!("{name} ({case}): {output:?}");
    record(facts, name, case, output.status.code(), &output.stdout, enums);
}

fn record(
    facts: &mut Facts,
    name: &str,
    case: &str,
    code: Option<i32>,
    stdout: &[u8],
    enums: &[&str],
) {
    facts.add(format!("{name} ({case}) exits with {}", code.unwrap()));
    for document in serde_json::Deserializer::from_slice(stdout).into_iter::<Value>() {
        let document =
            document.unwrap_or_else(|error| panic!("{name} ({case}) does not print JSON: {error}"));
        facts.add_shape(&format!("{name} $"), &document, enums);
    }
}

fn write(file: &Path, document: &Value) {
    std::fs::write(file, document.to_string()).unwrap();
}

fn object(kind: &str, name: &str, spec: Value, status: Value) -> Value {
    json!({"apiVersion": "etcd.database.coreos.com/v1beta2", "kind": kind,
        "metadata": {"name": name, "namespace": "kube-system", "generation": 0}, "spec": spec, "status": status})
}

fn list(items: &[Value]) -> Value {
    json!({"apiVersion": "v1", "kind": "List", "metadata": {}, "items": items})
}

/// A healthy cluster after the pivot, with some fields of its status replaced.
fn cluster(changes: &Value) -> Value {
    let member = |(node, role): (&str, &str)| {
        json!({"id": node, "name": node, "node": node, "role": role, "healthy": true, "message": "m", "leader": node == "cp1",
            "version": "3.6.16", "dbSizeMib": 1, "lastDefragmentationTime": "2200-01-01T00:00:00Z", "lastTransitionTime": TIME})
    };
    let roles = [
        ("cp1", "Voter"),
        ("cp2", "Voter"),
        ("cp3", "Voter"),
        ("cp4", "Learner"),
        ("cp5", "Boot"),
        ("cp6", "Foreign"),
    ];
    let mut status = json!({"observedGeneration": 1, "phase": "Running", "size": 3, "currentVersion": "3.6.16",
        "members": {"ready": ["cp1-1"], "unready": ["cp2-1"]}, "memberStates": roles.map(member),
        "pivot": {"phase": "Complete", "since": TIME, "bootRemoved": TIME},
        "conditions": [{"type": "Ready", "status": "True", "reason": "AsWanted", "lastTransitionTime": TIME}]});
    status.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    let spec =
        json!({"size": 3, "selfHosted": {"bootMemberClientEndpoint": "https://192.0.2.11:12379"}});
    object("EtcdCluster", "kube-etcd", spec, status)
}

/// One EtcdBackup per kind of store: successful, failed, running and suspended.
fn backups() -> [Value; 4] {
    let backup = |name: &str, mut spec: Value, status: Value| {
        spec["clusterName"] = "kube-etcd".into();
        object("EtcdBackup", name, spec, status)
    };
    let copy = json!({"node": "cp1", "path": "/b.db.zst", "time": TIME, "etcdVersion": "3.6.16", "clusterID": "c", "revision": 1,
        "bytes": 1, "dbBytes": 1, "sha256": "0", "kept": 1, "notCleared": "m"});
    let drill =
        json!({"id": "d", "path": "/b.db.zst", "node": "cp1", "began": TIME, "succeeded": false});
    let taken = json!({"succeeded": true, "reason": "Verified", "lastSuccessDate": TIME, "newest": [copy], "drill": drill});
    [
        backup("node", json!({}), taken),
        backup(
            "s3",
            json!({"storageType": "S3", "backupPolicy": {"schedule": "0 3 * * *"}}),
            json!({"reason": "StoreDenied"}),
        ),
        backup(
            "abs",
            json!({"storageType": "ABS", "backupPolicy": {"backupIntervalInSecond": 60}}),
            json!({"run": {"id": "r", "due": TIME}}),
        ),
        backup("gcs", json!({"storageType": "GCS", "suspend": true}), json!({})),
    ]
}

fn plugin_api(status: Value) -> StubApi {
    let pem = rcgen::generate_simple_self_signed([]).unwrap().cert.pem();
    let spec = json!({"clusterName": "kube-etcd", "nodeName": "cp1", "role": "Member",
        "certificates": {"ca": pem, "peer": pem, "server": pem, "client": pem}});
    let member = object("EtcdMember", "kube-etcd-cp1", spec, json!({"certificatesEnd": 1}));
    StubApi::start(move |path, body| match path {
        "etcdclusters" => Ok(list(&[cluster(&status)])),
        "etcdclusters/kube-etcd" => Ok(cluster(&status)),
        "etcdmembers" => Ok(list(std::slice::from_ref(&member))),
        "etcdbackups" if body.is_empty() => Ok(list(&backups())),
        "etcdbackups" | "etcdrestores" if !body.is_empty() => {
            Ok(serde_json::from_str(body).unwrap())
        }
        _ if path.starts_with("etcdrestores/") => Err(500),
        "events" => Ok(list(&[])),
        "leases/etcd-operator" => {
            Ok(json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {},
            "spec": {"holderIdentity": "a", "leaseDurationSeconds": 600, "renewTime": format!("{:.6}", jiff::Timestamp::now())}}))
        }
        "pods/a:23791/proxy/metrics" => {
            Ok(r#"etcd_operator_member_lag_entries{cluster="kube-etcd",node="cp1"} 7"#.into())
        }
        _ => backups()
            .into_iter()
            .find(|backup| path.strip_prefix("etcdbackups/") == backup["metadata"]["name"].as_str())
            .ok_or(404),
    })
}
