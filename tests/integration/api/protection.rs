//! The admission policy that protects the objects on which the datastore depends from deletion.

use serde_json::json;

use super::harness::{Api, BOOT_ENDPOINT, cluster, self_hosted};

const CREATE_CA: [&str; 7] =
    ["create", "secret", "generic", "etcd-ca", "-n", "kube-system", "--from-literal=tls.crt=x"];

pub fn datastore_dependencies_cannot_be_deleted_by_mistake(api: &Api) {
    api.ok(&CREATE_CA, None);
    api.ok(&["create", "namespace", "precious"], None);
    api.ok(&["label", "namespace", "precious", "etcd.database.coreos.com/protected="], None);
    api.create(&cluster("hosting", self_hosted(BOOT_ENDPOINT)));
    // Nothing depends on the EtcdCluster before the pivot has started.
    api.ok(&["delete", "etcd", "hosting", "-n", "kube-system"], None);
    api.create(&cluster("hosting", self_hosted(BOOT_ENDPOINT)));
    let started = r#"{"status":{"pivot":{"phase":"Joining","preflightID":"p1"}}}"#;
    api.patch_cluster_status("hosting", started);
    // A preflight-only cluster stays deletable, because deletion is what cleans it up.
    let mut only_checked = self_hosted(BOOT_ENDPOINT);
    only_checked["selfHosted"]["preflightOnly"] = json!(true);
    api.create(&cluster("checked", only_checked));
    api.patch_cluster_status("checked", started);
    let crd = "etcdmembers.etcd.database.coreos.com";
    let all: [(&[&str], &str); 4] = [
        (&["etcd", "hosting", "-n", "kube-system"], "hosting"),
        (&["crd", crd], crd),
        (&["namespace", "precious"], "precious"),
        (&["secret", "etcd-ca", "-n", "kube-system"], "etcd-ca"),
    ];
    for (what, name) in all {
        let delete = [&["delete", "--wait=false"], what].concat();
        let message = format!("annotate it first: etcd.database.coreos.com/allow-deletion={name}");
        api.assert_rejected(&delete, None, &message);
        let key = "etcd.database.coreos.com/allow-deletion";
        api.ok(&[&["annotate"], what, &[&format!("{key}=another")]].concat(), None);
        api.assert_rejected(&delete, None, &message);
    }
    // A request to delete a collection carries no object name.
    api.assert_rejected(
        &["delete", "--raw", "/api/v1/namespaces/kube-system/secrets"],
        None,
        "allow-deletion=etcd-ca",
    );
    api.ok(&["delete", "etcd", "checked", "-n", "kube-system"], None);
    api.assert_rejected(
        &["delete", "etcd", "--all", "-n", "kube-system", "--wait=false"],
        None,
        "allow-deletion=hosting",
    );
    for (what, name) in all {
        let annotation = format!("etcd.database.coreos.com/allow-deletion={name}");
        api.ok(&[&["annotate", "--overwrite"], what, &[annotation.as_str()]].concat(), None);
        api.ok(&[&["delete", "--wait=false"], what].concat(), None);
    }
    unprotected_objects_can_be_deleted(api);
}

fn unprotected_objects_can_be_deleted(api: &Api) {
    api.ok(&["create", "namespace", "usual"], None);
    api.ok(&["create", "secret", "generic", "etcd-ca", "-n", "usual", "--from-literal=a=x"], None);
    api.ok(&["delete", "--raw", "/api/v1/namespaces/usual/secrets"], None);
    api.ok(&["delete", "namespace", "usual", "--wait=false"], None);
    api.ok(&[&CREATE_CA[..3], &["other"], &CREATE_CA[4..]].concat(), None);
    api.ok(&["delete", "secret", "other", "-n", "kube-system"], None);
}
