//! Exit codes, and the shape and enum values of each `-o json`, observed on the binary.

use std::io::{BufRead as _, BufReader, Read as _};
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::binary::{self, Running, StubApi};
use super::facts::Facts;
use super::repository;
use super::stub_objects::{TIME, cluster, list, plugin_api};

/// The fields of `pivot -o json` whose values are pinned.
const PIVOT_ENUMS: &[&str] = &["outcome", "exitCode"];

#[test]
fn pivot() {
    let mut facts = Facts::default();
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
        let api = StubApi::start(move |path, _| serve_cluster(path, &status));
        observe(
            &mut facts,
            "pivot",
            case,
            api.command(&format!("pivot -o json {args}")),
            PIVOT_ENUMS,
        );
    }
    let joining = in_phase("Joining");
    let hold_fails = StubApi::start(move |path, body| {
        if body.contains(r#""holdBootRemoval":true"#) {
            Err(403)
        } else {
            serve_cluster(path, &joining)
        }
    });
    let command = hold_fails.command("pivot -o json --timeout=0");
    observe(&mut facts, "pivot", "timeout and the hold fails", command, PIVOT_ENUMS);
    for code in [401, 403] {
        let api = StubApi::start(move |_, _| Err(code));
        observe(
            &mut facts,
            "pivot",
            &format!("HTTP {code}"),
            api.command("pivot -o json"),
            PIVOT_ENUMS,
        );
    }
    interrupt_pivot(&mut facts, in_phase("Joining"));
    facts.assert_compatible("output-pivot");
}

fn serve_cluster(path: &str, status: &Value) -> Result<Value, u16> {
    if path == "etcdclusters/kube-etcd" { Ok(cluster(status)) } else { Err(404) }
}

fn interrupt_pivot(facts: &mut Facts, status: Value) {
    let api = StubApi::start(move |path, _| serve_cluster(path, &status));
    let mut pivot = Running(api.command("pivot -o json").stdout(Stdio::piped()).spawn().unwrap());
    let (mut stdout, mut printed) = (BufReader::new(pivot.0.stdout.take().unwrap()), String::new());
    // The signal handler is installed before the first line is printed.
    stdout.read_line(&mut printed).unwrap();
    kill_process(Pid::from_child(&pivot.0), Signal::INT).unwrap();
    stdout.read_to_string(&mut printed).unwrap();
    record(
        facts,
        "pivot",
        "SIGINT",
        pivot.0.wait().unwrap().code(),
        printed.as_bytes(),
        PIVOT_ENUMS,
    );
}

#[test]
fn adopt_and_release() {
    let mut facts = Facts::default();
    let forbidden = StubApi::start(|_, _| Err(403));
    for (name, case, command) in [
        ("adopt", "usage error", binary::command("adopt --timeout=never")),
        ("adopt", "HTTP 403", forbidden.command("adopt --image=example.com/operator:1")),
        ("release", "HTTP 403", forbidden.command("release")),
        ("release", "no manifest", binary::command("release --local --static-pod-path=/none")),
    ] {
        observe(&mut facts, name, case, command, &[]);
    }
    facts.assert_compatible("output-kubeadm");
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
            json!({
                "pivot": {"phase": "Joining", "since": TIME},
                "conditions": [],
                "memberStates": [],
            }),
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

/// The node has no keys, so these commands connect to nothing. The report of `recover inspect` is
/// pinned in full in `formats.rs`.
#[test]
fn commands_on_a_node() {
    const ENUMS: &[&str] = &["decision", "phase", "step", "takesOver", "stateReadable"];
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
        observe(&mut facts, name, case, command, ENUMS);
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
    let mut report = report_without_data();
    write(&dir.join("report.json"), &report);
    run("recover inspect", "reports without a survivor", "-o json report.json");
    report["data"] = json!([{
        "name": "cp1-1",
        "isOwn": true,
        "clusterID": "c",
        "memberID": "a",
        "lastTerm": 2,
        "lastIndex": 9,
        "commit": 9,
        "dbMib": 1,
        "problem": "",
    }]);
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
        ("snapshot list", "a continuous backup", "-o json ../format-3/continuous"),
        ("snapshot list", "an encrypted backup", "-o json ../format-3/encrypted"),
        ("snapshot verify", "a continuous backup", "-o json ../format-3/continuous"),
        ("snapshot list", "two histories", "-o json ../release-0.5.0/continuous"),
        ("snapshot verify", "two histories", "-o json ../release-0.5.0/continuous"),
        ("snapshot list", "an ambiguous store", "-o json ../release-0.6.0/ambiguous"),
        ("snapshot verify", "an ambiguous store", "-o json ../release-0.6.0/ambiguous"),
        ("snapshot list", "a settled store", "-o json ../release-0.6.0/settled"),
        ("snapshot verify", "a settled store", "-o json ../release-0.6.0/settled"),
        ("snapshot list", "saved keys", "-o json ../release-0.5.0/with-keys"),
        (
            "snapshot verify",
            "saved keys",
            "-o json -i ../format-3/test-key.txt ../release-0.5.0/with-keys",
        ),
        (
            "snapshot usage",
            "a backup",
            "-o json backups/20261226T012002Z-manual-0dc3da6cd45d0625.db.zst",
        ),
    ] {
        let mut command = binary::command(&format!("{name} {args}"));
        command.current_dir(repository("tests/fixtures/format-1"));
        observe(&mut facts, name, case, command, &["fits", "verdict"]);
    }
    facts.assert_compatible("output-snapshot");
}

/// A report of `recover inspect` from a node that has no member data.
fn report_without_data() -> Value {
    json!({
        "format": 1,
        "node": "cp1",
        "time": jiff::Timestamp::now(),
        "namespace": "kube-system",
        "cluster": "kube-etcd",
        "lineage": 1,
        "clusterID": "c",
        "memberID": "a",
        "removed": false,
        "phase": "Running",
        "reason": "",
        "message": "",
        "etcdVersion": "3.6.16",
        "endpoints": [],
        "quorum": null,
        "noQuorum": "timeout",
        "data": [],
    })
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
