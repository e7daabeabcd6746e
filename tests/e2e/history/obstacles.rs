//! What is in the way of an undelete or a revert, and the advice for it, which is followed literally.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;

use etcd_operator_bed::node;
use serde_json::{Value, json};

use super::accidents::{adopted, deployment, object, plugin, printed, run};
use crate::support::kubeadm::LIMIT;
use crate::support::{Fixture, space, text_of};

#[test]
#[ignore = "needs a test bed; soak"]
fn the_advice_for_a_dead_webhook_a_retired_key_and_a_recreated_claim_works() {
    let fixture = adopted();
    a_stateful_set_waits_for_its_claim(&fixture);
    a_claim_that_was_created_again_gets_its_old_volume(&fixture);
    a_secret_under_a_retired_key_is_named(&fixture);
    a_webhook_for_pods_is_named_and_a_taken_address_is_replaced(&fixture);
    a_revert_is_refused(&fixture);
    a_pod_that_a_stateful_set_does_not_roll_back_is_named(&fixture);
    the_only_node_comes_back(&fixture);
}

fn apply(fixture: &Fixture, all: &[Value]) {
    all.iter().for_each(|it| fixture.bed.apply(it).unwrap());
}

/// The next revision, for `--since`.
fn next(fixture: &Fixture) -> i64 {
    space::revision(fixture) + 1
}

/// Its Service does not exist.
fn dead_webhook(name: &str, resource: &str) -> Value {
    let hook = json!({
        "name": "dead.example.com",
        "clientConfig": {"service": {"namespace": "default", "name": "gone"}},
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": [resource]}],
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
    });
    let (version, kind) = ("admissionregistration.k8s.io/v1", "ValidatingWebhookConfiguration");
    object(version, kind, "", name, json!({"webhooks": [hook]}))
}

fn volume(name: &str) -> Value {
    let spec = json!({"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/tmp/data"}});
    object("v1", "PersistentVolume", "", name, json!({"spec": spec}))
}

fn claim(volume: &str) -> Value {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}, "volumeName": volume});
    object("v1", "PersistentVolumeClaim", "default", "data-db-0", json!({"spec": spec}))
}

fn until_bound_to(fixture: &Fixture, volume: &str) {
    run(fixture, "wait --timeout=200s --for=jsonpath={.status.phase}=Bound pvc/data-db-0");
    assert_eq!(run(fixture, "get pvc data-db-0 -o jsonpath={.spec.volumeName}").trim(), volume);
}

fn a_stateful_set_waits_for_its_claim(fixture: &Fixture) {
    let mut set = deployment("default", "db", 0, json!([]));
    set["kind"] = "StatefulSet".into();
    set["spec"]["volumeClaimTemplates"] =
        json!([{"metadata": {"name": "data"}, "spec": claim("")["spec"]}]);
    // This kind is created after all others.
    apply(fixture, &[volume("old"), claim("old"), set, dead_webhook("last", "podtemplates")]);
    until_bound_to(fixture, "old");
    let since = next(fixture);
    run(fixture, "delete sts/db pvc/data-db-0 validatingwebhookconfiguration/last");
    run(fixture, "create quota none --hard=persistentvolumeclaims=0");
    run(fixture, "wait --for=jsonpath={.status.used.persistentvolumeclaims}=0 quota/none");
    let both = "undelete sts/db pvc/data-db-0 --yes";
    plugin(fixture, both, 3, &["exceeded quota", "a claim or a volume that it needs is missing"]);
    run(fixture, "patch quota none --type=json -p [{\"op\":\"remove\",\"path\":\"/spec/hard\"}]");
    apply(fixture, &[dead_webhook("claims", "persistentvolumeclaims")]);
    std::thread::scope(|scope| {
        let line = format!("undelete --since {since} -A --yes");
        let undelete = scope.spawn(move || plugin(fixture, &line, 0, &["Brought back"]));
        fixture.until("all was tried once", LIMIT, || {
            undelete.is_finished()
                || run(fixture, "get validatingwebhookconfigurations").contains("last")
        });
        let sets = run(fixture, "get statefulsets -o name");
        run(fixture, "delete validatingwebhookconfiguration claims");
        assert_eq!(sets.trim(), "", "it would have created an empty claim");
    });
    until_bound_to(fixture, "old");
}

fn a_claim_that_was_created_again_gets_its_old_volume(fixture: &Fixture) {
    run(fixture, "delete pvc data-db-0");
    apply(fixture, &[volume("new"), claim("new")]);
    until_bound_to(fixture, "new");
    let advice = plugin(fixture, "undelete pvc/data-db-0 --yes", 3, &["its volume was old"]);
    advice.split('`').filter(|it| it.starts_with("kubectl ")).for_each(|it| follow(fixture, it));
    until_bound_to(fixture, "old");

    let policy = |to: &str| {
        let patch = json!({"spec": {"persistentVolumeReclaimPolicy": to}});
        run(fixture, &format!("patch pv old -p {patch}"));
    };
    ["Delete", "Retain"].into_iter().for_each(policy);
    run(fixture, "delete pvc data-db-0");
    run(fixture, "wait --timeout=200s --for=jsonpath={.status.phase}=Released pv/old");
    plugin(fixture, "revert pv/old --yes", 1, &["would delete its data"]);
}

/// Runs a command that was advised.
fn follow(fixture: &Fixture, command: &str) {
    let Some(own) = command.strip_prefix("kubectl etcd ") else {
        return drop(run(fixture, command.strip_prefix("kubectl ").unwrap()));
    };
    plugin(fixture, &format!("{own} --yes"), 0, &["Brought back 1 object"]);
}

fn a_secret_under_a_retired_key_is_named(fixture: &Fixture) {
    let etcdctl = |args: &[&str]| fixture.bed.etcdctl(&fixture.endpoints()[0], args).unwrap();
    let key = "/registry/secrets/default/retired";
    run(fixture, "create configmap beside");
    etcdctl(&["put", key, "k8s:enc:aesgcm:v1:retired:0123456789abcdef0123456789abcdef"]);
    let since = next(fixture);
    etcdctl(&["del", key]);
    run(fixture, "delete configmap beside");
    plugin(fixture, &format!("at {} -- kubectl get cm beside", since - 1), 0, &[]);
    let says = ["secrets/retired", "back 1 object", "Not brought back: 1"];
    plugin(fixture, &format!("undelete --since {since} --yes"), 3, &says);
}

fn a_webhook_for_pods_is_named_and_a_taken_address_is_replaced(fixture: &Fixture) {
    let address =
        |name: &str| run(fixture, &format!("get svc {name} -o jsonpath={{.spec.clusterIP}}"));
    run(fixture, "create service clusterip web --tcp=80");
    let (old, since) = (address("web"), next(fixture));
    run(fixture, "delete service web");
    run(fixture, &format!("create service clusterip other --tcp=80 --clusterip={}", old.trim()));
    apply(fixture, &[dead_webhook("pods", "pods")]);
    let line = format!("undelete --since {since} --yes");
    plugin(fixture, &line, 1, &["dead.example.com", "set its failurePolicy to Ignore"]);
    let ignore = json!([{"op": "replace", "path": "/webhooks/0/failurePolicy", "value": "Ignore"}]);
    run(fixture, &format!("patch validatingwebhookconfiguration pods --type=json -p {ignore}"));
    plugin(fixture, &line, 3, &["it gets another address", "back 1 object"]);
    assert_ne!(address("web"), old);
}

fn a_revert_is_refused(fixture: &Fixture) {
    let value = || run(fixture, "get configmap fixed -o jsonpath={.data.a}").trim().to_owned();
    let patch = |patch: Value| run(fixture, &format!("patch configmap fixed -p {patch}"));
    run(fixture, "create configmap fixed --from-literal=a=first");
    let first = space::revision(fixture);
    patch(json!({"data": {"a": "second"}}));

    let mut command = fixture.operator_command(&["ctl", "revert", "cm/fixed"]);
    let path =
        format!("{}:{}", fixture.bed.layout.bin("").display(), std::env::var("PATH").unwrap());
    command.env("PATH", path).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut revert = command.spawn().unwrap();
    let mut lines = BufReader::new(revert.stdout.take().unwrap()).lines();
    assert!(lines.any(|it| it.unwrap().contains("first")));
    patch(json!({"data": {"a": "third"}, "immutable": true}));
    revert.stdin.take().unwrap().write_all(b"y\n").unwrap();
    let text = text_of(&revert.wait_with_output().unwrap());
    assert!(text.contains("has changed again") && value() == "third", "{text}");

    let advice = plugin(fixture, &format!("revert cm/fixed --to {first} --yes"), 1, &["immutable"]);
    assert!(printed(&advice, "To recreate it").starts_with("undelete"));
    advice.split('`').filter(|it| it.starts_with("kubectl ")).for_each(|it| follow(fixture, it));
    assert_eq!(value(), "first");
}

fn a_pod_that_a_stateful_set_does_not_roll_back_is_named(fixture: &Fixture) {
    let mut set = deployment("default", "queue", 1, json!([]));
    set["kind"] = "StatefulSet".into();
    set["spec"]["template"]["spec"]["containers"][0]["imagePullPolicy"] = "Never".into();
    apply(fixture, &[set]);
    let rollout = "rollout status statefulset/queue --timeout=200s";
    run(fixture, rollout);
    run(fixture, "set image statefulset/queue a=kube.test/missing:1");
    fixture.until("the pod has the wrong image", LIMIT, || {
        run(fixture, "get pods -l app=queue -o jsonpath={..spec..image}").contains("missing")
    });
    let advice = plugin(fixture, "revert sts/queue --yes", 3, &["Reverted", "pod queue-0"]);
    follow(fixture, advice.split('`').find(|it| it.starts_with("kubectl ")).unwrap());
    run(fixture, rollout);
}

fn the_only_node_comes_back(fixture: &Fixture) {
    run(fixture, "label node cp1 rack=seven");
    run(fixture, "delete node cp1");
    fixture.until("its pods are collected", LIMIT, || {
        !run(fixture, "get pods -n kube-system -o name").contains("agent")
    });
    let advice = plugin(fixture, "undelete node/cp1 --yes", 1, &["restart its kubelet"]);
    node::exec(&fixture.bed.options().all()[0], &["pkill", "-x", "kubelet"]).unwrap();
    fixture.until("it is registered", LIMIT, || run(fixture, "get nodes -o name").contains("cp1"));
    follow(fixture, advice.split('`').find(|it| it.starts_with("kubectl label")).unwrap());
    fixture.until("the past can be read", LIMIT, || {
        fixture.operator_command(&["ctl", "history"]).output().unwrap().status.success()
    });
    let advice = plugin(fixture, "undelete node/cp1 --yes", 3, &["differs"]);
    plugin(fixture, &format!("{} --yes", printed(&advice, "to overwrite it")), 0, &[]);
    assert!(run(fixture, "get nodes -l rack=seven -o name").contains("cp1"));
}
