//! `undelete` never says that everything is back if a gap in the recording may hide a part.

use serde_json::json;

use super::accidents::{plugin, printed, run};
use super::until_recorded;
use crate::support::kubeadm::LIMIT;
use crate::support::objects::{NAMESPACE, status};
use crate::support::{Fixture, space};

fn patch_backup(fixture: &Fixture, spec: &serde_json::Value) {
    let patch = json!({"spec": spec});
    run(fixture, &format!("patch etcdbackup default -n {NAMESPACE} --type=merge -p {patch}"));
}

/// Stops the recorder, and lets it return only after etcd has compacted what it has missed.
fn leave_gap(fixture: &Fixture) {
    // This command waits until the present is recorded.
    plugin(fixture, "history -A", 0, &[]);
    patch_backup(fixture, &json!({"suspend": true}));
    let recording = || status(fixture, "etcdbackup", "default")["recordings"][0].clone();
    fixture.until("the recorder has stopped", LIMIT, || {
        let member = run(fixture, &format!("get etcdmembers -n {NAMESPACE} -o json"));
        let member: serde_json::Value = serde_json::from_str(&member).unwrap();
        let reports = member["items"][0]["status"]["recordings"].as_array().cloned();
        reports.into_iter().flatten().all(|report| !report["reason"].is_null())
    });
    for name in ["first", "second"] {
        run(fixture, &format!("create configmap {name}-in-the-gap"));
    }
    let compacted = space::revision(fixture);
    space::compact(fixture, compacted);
    patch_backup(fixture, &json!({"suspend": false}));
    fixture.until("a window after the gap", LIMIT, || {
        let windows = recording()["windows"].clone();
        let last = windows.as_array().and_then(|windows| windows.last());
        last.is_some_and(|window| window["firstRevision"].as_i64() >= Some(compacted))
    });
    until_recorded(fixture, "default", 1);
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn a_deletion_across_a_gap_is_undone_from_both_windows_and_stays_in_doubt() {
    let fixture = &Fixture::kubeadm(1);
    fixture.adopt(&["--allow-pause"]);
    until_recorded(fixture, "default", 1);
    let set_finalizers = |finalizers: serde_json::Value| {
        let patch = json!({"metadata": {"finalizers": finalizers}});
        run(fixture, &format!("patch configmap held -n shop -p {patch}"));
    };
    run(fixture, "create configmap before");
    run(fixture, "delete configmap before");
    run(fixture, "create namespace shop");
    run(fixture, "create secret generic password -n shop --from-literal=value=swordfish");
    run(fixture, "create configmap held -n shop");
    set_finalizers(json!(["example.com/slow"]));
    run(fixture, "delete namespace shop --wait=false");
    let has_secret = || run(fixture, "get secrets -n shop").contains("password");
    fixture.until("the Secret is deleted", LIMIT, || !has_secret());

    leave_gap(fixture);
    set_finalizers(json!(null));
    fixture.until("the namespace is gone", LIMIT, || !run(fixture, "get ns").contains("shop"));

    let doubt = "is not recorded in full";
    let output = plugin(fixture, "undelete ns/shop --yes", 3, &["began before a gap", doubt]);
    assert!(has_secret());
    let (_, advice) = output.split_once("The deletion of namespaces/shop").unwrap();
    let command = printed(advice, doubt).trim_end_matches("`.");
    plugin(fixture, &format!("{command} --yes"), 0, &[]);

    plugin(fixture, "undelete configmap/before --yes", 3, &["may hide a newer version"]);
}
