//! An impossible pivot is rejected or blocked with a reason and a remedy, and boot etcd is
//! untouched.

use std::process::Command;
use std::time::Duration;

use crate::support::{Fixture, KillOnDrop, text_of};
use etcd_operator_bed::binaries;
use serde_json::{Value, json};

/// Creates an EtcdCluster, waits for the reason, and deletes the object again.
fn assert_blocked(fixture: &Fixture, spec: Value, reason: &str, expected: &str) {
    let mut object = fixture.etcd_cluster(3);
    object["spec"] = spec;
    fixture.bed.apply(&object).unwrap();
    fixture
        .until(reason, Duration::from_secs(60), || fixture.cluster()["status"]["reason"] == reason);
    let message = fixture.cluster()["status"]["message"].as_str().unwrap_or_default().to_owned();
    assert!(message.contains(expected), "{reason}: wanted {expected:?} in {message:?}");
    fixture.bed.kubectl(&["delete", "etcd", "kube-etcd", "-n", "kube-system"]).unwrap();
    fixture.bed.kubectl(&["delete", "etcdmembers", "--all", "-n", "kube-system"]).unwrap();
}

fn with(mut spec: Value, pointer: &str, value: Value) -> Value {
    let (parent, field) = pointer.rsplit_once('/').unwrap();
    spec.pointer_mut(parent).unwrap()[field] = value;
    spec
}

#[test]
#[ignore = "needs a test bed and an old etcd; soak; one core"]
fn what_cannot_be_done_is_refused_with_a_reason_and_boot_is_untouched() {
    let fixture = Fixture::relayed(3);
    let good = fixture.etcd_cluster(3)["spec"].take();
    let ip = fixture
        .boot_endpoint()
        .trim_start_matches("https://")
        .split(':')
        .next()
        .unwrap()
        .to_owned();

    assert_blocked(
        &fixture,
        with(good.clone(), "/size", json!(5)),
        "NotEnoughNodes",
        "only 3 node(s)",
    );
    assert_blocked(
        &fixture,
        with(good.clone(), "/pod", json!({"nodeSelector": {"no-such": "label"}})),
        "NoControlNode",
        "no-such=label",
    );
    assert_blocked(
        &fixture,
        with(good.clone(), "/version", json!("3.5.26")),
        "InvalidSpec",
        "the same minor version",
    );
    let closed = format!("https://{ip}:12399");
    assert_blocked(
        &fixture,
        with(good.clone(), "/selfHosted/bootMemberClientEndpoint", json!(closed)),
        "BootUnreachable",
        "12399",
    );
    assert_blocked(
        &fixture,
        with(good.clone(), "/TLS", json!({"ca": {"secretName": "no-such-secret"}})),
        "CaSecretUnusable",
        "no-such-secret",
    );

    restricted_pods(&fixture, &good);
    another_ca(&fixture, &good);
    a_second_member(&fixture, &good);
    an_old_boot(&fixture, &good);

    // A port in use on one node.
    let layout = &fixture.bed.layout;
    let node = fixture.bed.options().all().remove(1);
    let address = format!("TCP-LISTEN:2380,bind={},fork", node.ip());
    let mut listener = Command::new(layout.path("bin/bed"))
        .args(["exec", &node.name, "--", "timeout", "20", "socat", &address, "/dev/null"])
        .spawn()
        .unwrap();
    assert_blocked(&fixture, good.clone(), "PreflightFailed", "2380");
    // The listener exits by its own timeout: a signal to `bed exec` does not reach into the node.
    listener.wait().unwrap();

    check_pivot_command(&fixture);
    assert_eq!(fixture.members(), ["boot"]);
}

fn check_pivot_command(fixture: &Fixture) {
    let layout = &fixture.bed.layout;
    // The command reports usage errors and API rejections, and a successful check leaves nothing
    // behind.
    let run = |args: &[&str]| {
        let mut command = fixture.pivot_command(3);
        let output = command.args(args).output().unwrap();
        (output.status.code().unwrap(), text_of(&output))
    };
    for (args, code, expected) in [
        (&["--name", "a/b"][..], 2, "--cluster"),
        (&["--namespace", "default"], 6, "only in namespace kube-system"),
        (&["--etcd-version", "latest"], 2, "--etcd-version"),
        (&["--abort"], 6, "no EtcdCluster"),
    ] {
        let (exit, text) = run(args);
        assert_eq!(exit, code, "{args:?}: {text}");
        assert!(text.contains(expected), "{args:?}: wanted {expected:?} in {text}");
    }
    let _ = fixture.bed.kubectl(&["delete", "etcd", "--all", "-n", "default"]);
    let (exit, text) = run(&["--check"]);
    assert_eq!(exit, 0, "{text}");
    assert_eq!(
        fixture
            .bed
            .kubectl(&["get", "etcd,etcdm", "-n", "kube-system", "-o", "name"])
            .unwrap()
            .trim(),
        ""
    );
    for node in fixture.bed.options().all() {
        assert!(!layout.disk(&node, "etc/kubernetes/manifests/etcd-kube-etcd.yaml").exists());
    }
}

/// A malicious EtcdCluster is rejected with a message that names the field, and nothing of it
/// reaches a node.
#[test]
#[ignore = "needs a test bed; soak; one core"]
fn an_enemys_cluster_reaches_no_node() {
    let fixture = Fixture::relayed(3);
    let good = fixture.etcd_cluster(3)["spec"].take();
    let on_nodes = || {
        let of = |node: &etcd_operator_bed::layout::Node| {
            ["etc/kubernetes/manifests", "var/lib/etcd", "var/lib/etcd-operator/kube-system"].map(
                |folder| {
                    let entries = std::fs::read_dir(fixture.bed.layout.disk(node, folder))
                        .into_iter()
                        .flatten();
                    let mut names: Vec<String> = entries
                        .map(|e| e.unwrap().file_name().to_string_lossy().into_owned())
                        .collect();
                    names.sort();
                    names
                },
            )
        };
        fixture.bed.options().all().iter().map(of).collect::<Vec<_>>()
    };
    // Each candidate node gets its key directory first, so that it is part of the baseline.
    assert_blocked(
        &fixture,
        with(good.clone(), "/size", json!(5)),
        "NotEnoughNodes",
        "only 3 node(s)",
    );
    fixture.until("each node has its key directory", Duration::from_secs(60), || {
        on_nodes().iter().all(|folders| folders.iter().flatten().any(|name| name == "kube-etcd"))
    });
    let before = on_nodes();
    for (pointer, value, reason, expected) in malicious_specs() {
        assert_blocked(&fixture, with(good.clone(), pointer, value), reason, expected);
        assert_eq!(on_nodes(), before, "{pointer} {expected}");
    }
    assert_eq!(fixture.members(), ["boot"]);

    // The API server admits this pod, but no kubelet can run it. Once it is corrected, the pivot
    // continues.
    fixture
        .bed
        .apply(&with(fixture.etcd_cluster(3), "/spec/pod", fixture.pod_that_does_not_fit()))
        .unwrap();
    fixture.until("members are prepared", Duration::from_secs(60), || {
        fixture.cluster()["status"]["reason"] == "MembersPrepared"
    });
    let smaller = r#"{"spec":{"pod":{"resources":{"requests":{"cpu":"50m"}}}}}"#;
    fixture
        .bed
        .kubectl(&[
            "patch",
            "etcd",
            "kube-etcd",
            "-n",
            "kube-system",
            "--type=merge",
            "-p",
            smaller,
        ])
        .unwrap();
    fixture.wait_for("PivotComplete", Duration::from_secs(300));
    assert_eq!(fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);
}

/// The JSON pointer and value of each malicious field, with the expected reason and message.
fn malicious_specs() -> Vec<(&'static str, Value, &'static str, &'static str)> {
    let yaml = "x\n  hostPID: true\n---\nkind: Pod";
    vec![
        ("/repository", json!("evil.example/etcd"), "PreflightFailed", "--allowed-image"),
        ("/repository", json!("etcd.test/../../etcd"), "InvalidSpec", "spec.repository"),
        ("/pod", json!({"labels": {"app": yaml}}), "InvalidSpec", "spec.pod.labels"),
        (
            "/pod",
            json!({"labels": {"../../../etc/cron.d/x": "y"}}),
            "InvalidSpec",
            "spec.pod.labels",
        ),
        (
            "/pod",
            json!({"labels": {"etcd.database.coreos.com/cluster": "other"}}),
            "InvalidSpec",
            "spec.pod.labels",
        ),
        (
            "/pod",
            json!({"annotations": {"note": "bell\u{7} and \u{1b}[31m"}}),
            "InvalidSpec",
            "spec.pod.annotations",
        ),
        (
            "/pod",
            json!({"annotations": {"note": "x".repeat(200_000)}}),
            "InvalidSpec",
            "spec.pod.annotations",
        ),
        (
            "/pod",
            json!({"resources": {"limits": {"memory": "1Gi; reboot"}}}),
            "InvalidSpec",
            "spec.pod.resources.limits",
        ),
        (
            "/pod",
            json!({"resources": {"limits": {"example.com/gpu": "1"}}}),
            "InvalidSpec",
            "spec.pod.resources.limits",
        ),
        ("/pod", json!({"resources": {"requests": {"cpu": "1000"}}}), "InvalidSpec", "allocatable"),
        ("/pod", json!({"nodeSelector": {"no-such": "label"}}), "NoControlNode", "no-such=label"),
        ("/pod", json!({"nodeSelector": {"a b": "c,(d"}}), "NoControlNode", "a b=c"),
        ("/TLS", json!({"ca": {"secretName": "../../secrets/other"}}), "CaSecretUnusable", "other"),
    ]
}

/// The namespace would refuse the members' pods.
fn restricted_pods(fixture: &Fixture, good: &Value) {
    let label = |label: &str| {
        fixture.bed.kubectl(&["label", "--overwrite", "namespace", "kube-system", label]).unwrap()
    };
    label("pod-security.kubernetes.io/enforce=baseline");
    assert_blocked(fixture, good.clone(), "PreflightFailed", "enforce=privileged");
    label("pod-security.kubernetes.io/enforce-");
}

/// The Secret holds a CA that did not sign boot etcd's certificate.
fn another_ca(fixture: &Fixture, good: &Value) {
    let secret = ["get", "secret", "etcd-ca", "-n", "kube-system", "-o", "json"];
    let mut before: Value = serde_json::from_str(&fixture.bed.kubectl(&secret).unwrap()).unwrap();
    before["metadata"] = json!({"name": "etcd-ca", "namespace": "kube-system"});
    let [crt, key] = ["other-ca.crt", "other-ca.key"].map(|f| fixture.bed.layout.path(f));
    let made = Command::new("openssl")
        .args([
            "req",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:P-256",
            "-nodes",
            "-days",
            "30",
            "-subj",
            "/CN=other",
        ])
        .arg("-out")
        .arg(&crt)
        .arg("-keyout")
        .arg(&key)
        .output()
        .unwrap();
    assert!(made.status.success(), "{}", text_of(&made));
    let mut other = before.clone();
    other.as_object_mut().unwrap().remove("data");
    let read = |path| std::fs::read_to_string(path).unwrap();
    other["stringData"] = json!({"tls.crt": read(&crt), "tls.key": read(&key)});
    fixture.bed.apply(&other).unwrap();
    assert_blocked(fixture, good.clone(), "CaNotTrustedByBoot", "etcd-ca");
    fixture.bed.apply(&before).unwrap();
}

/// Boot etcd has a second member.
fn a_second_member(fixture: &Fixture, good: &Value) {
    let endpoint = fixture.boot_endpoint();
    let add = [
        "member",
        "add",
        "stranger",
        "--learner",
        "--peer-urls",
        "https://10.83.0.99:2380",
        "-w",
        "json",
    ];
    let added: Value =
        serde_json::from_str(&fixture.bed.etcdctl(&endpoint, &add).unwrap()).unwrap();
    assert_blocked(fixture, good.clone(), "BootNotAlone", "10.83.0.99");
    let id = format!("{:x}", added["member"]["ID"].as_u64().unwrap());
    fixture.bed.etcdctl(&endpoint, &["member", "remove", &id]).unwrap();
}

/// A real etcd older than 3.5.26 runs beside the bed's boot etcd.
fn an_old_boot(fixture: &Fixture, good: &Value) {
    let layout = &fixture.bed.layout;
    let etcd =
        binaries::tool(layout, &["etcd-too-old"]).unwrap().join("etcd").display().to_string();
    let node = fixture.bed.options().boot().unwrap();
    let pki = layout.disk(&node, "etc/kubernetes/pki/etcd");
    let file = |name: &str| pki.join(name).display().to_string();
    let (client, peer) =
        (format!("https://{}:12389", node.ip()), format!("https://{}:12390", node.ip()));
    let data = tempfile::tempdir().unwrap();
    let _old = KillOnDrop(
        Command::new("nsenter")
            .arg(format!("--net=/run/netns/{}", node.netns()))
            .args([
                &etcd,
                "--name=old",
                "--log-level=error",
                "--client-cert-auth",
                "--peer-client-cert-auth",
            ])
            .arg(format!("--data-dir={}", data.path().display()))
            .args([
                format!("--listen-client-urls={client}"),
                format!("--advertise-client-urls={client}"),
            ])
            .args([
                format!("--listen-peer-urls={peer}"),
                format!("--initial-advertise-peer-urls={peer}"),
            ])
            .arg(format!("--initial-cluster=old={peer}"))
            .args([
                format!("--trusted-ca-file={}", file("ca.crt")),
                format!("--peer-trusted-ca-file={}", file("ca.crt")),
            ])
            .args([
                format!("--cert-file={}", file("server.crt")),
                format!("--key-file={}", file("server.key")),
            ])
            .args([
                format!("--peer-cert-file={}", file("peer.crt")),
                format!("--peer-key-file={}", file("peer.key")),
            ])
            .spawn()
            .unwrap(),
    );
    fixture.until("the old etcd serves", Duration::from_secs(30), || {
        fixture.bed.etcdctl(&client, &["endpoint", "status"]).is_ok()
    });
    assert_blocked(
        fixture,
        with(good.clone(), "/selfHosted/bootMemberClientEndpoint", json!(client)),
        "BootTooOld",
        "3.5.26",
    );
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn an_api_server_that_lists_only_boot_holds_the_pivot() {
    let fixture = Fixture::with_api_server_on_boot_only();
    let output = fixture.pivot_command(3).args(["--timeout", "400"]).output().unwrap();
    let text = text_of(&output);
    assert_eq!(output.status.code(), Some(3), "{text}");
    assert!(text.contains("ApiServerOnBootMember") && text.contains("--etcd-servers"), "{text}");
    assert_eq!(fixture.cluster()["status"]["reason"], "ApiServerOnBootMember");
    assert!(fixture.members().contains(&"boot".to_owned()));
}
