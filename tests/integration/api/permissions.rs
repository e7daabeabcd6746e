//! What the service accounts may do, according to RBAC and the admission policy for agents.

use std::io::Write as _;

use serde_json::{Value, json};

use super::harness::Api;
use crate::wait::until;

/// Verb, resource, and whether the agent may do it in `kube-system`.
const AGENT: &[(&str, &str, bool)] = &[
    ("list", "etcdmembers", true),
    ("patch", "etcdmembers/status", true),
    ("update", "etcdmembers/status", false),
    ("update", "etcdmembers", false),
    ("delete", "etcdmembers", false),
    ("get", "etcdclusters", false),
    ("get", "secrets", false),
    ("list", "secrets", false),
    ("get", "secrets/etcd-ca", false),
    ("create", "pods", false),
    ("get", "configmaps", false),
    ("get", "etcdbackups", false),
    ("get", "etcdrestores", false),
];

/// Verb, resource, and whether the controller may do it in `kube-system`.
const CONTROLLER: &[(&str, &str, bool)] = &[
    ("get", "secrets/etcd-ca", true),
    ("get", "secrets/etcd-backup", true),
    ("update", "etcdmembers", true),
    ("update", "etcdclusters/status", true),
    ("update", "etcdbackups/status", true),
    ("update", "etcdbackups", false),
    ("delete", "etcdbackups", false),
    ("update", "etcdrestores/status", true),
    ("delete", "etcdrestores", false),
    ("create", "leases", true),
    ("update", "leases/etcd-operator", true),
    ("patch", "configmaps/kube-etcd-endpoints", true),
    ("get", "namespaces/kube-system", true),
    ("list", "namespaces", false),
    ("list", "secrets", false),
    ("get", "secrets/other", false),
    ("patch", "etcdmembers/status", false),
    ("delete", "etcdmembers", false),
    ("delete", "etcdclusters", false),
    ("update", "etcdclusters", false),
    ("update", "leases/kube-scheduler", false),
    // This ConfigMap holds the agents' list of allowed images.
    ("patch", "configmaps/etcd-operator", false),
    ("create", "pods", false),
    ("delete", "pods", false),
];

/// Uses real tokens of the two service accounts.
pub fn service_accounts_have_minimal_permissions(api: &Api) {
    let token = |account: &str| api.ok(&["create", "token", account, "-n", "kube-system"], None);
    let (agent, controller) = (token("etcd-operator-agent"), token("etcd-operator-controller"));
    let may = |token: &str, verb: &str, what: &str, namespace: &str| {
        // `kubectl auth can-i` reads TYPE/NAME, and a subresource as a flag.
        let subresource = what.ends_with("/status").then_some("--subresource=status");
        let mut args =
            vec!["auth", "can-i", verb, what.trim_end_matches("/status"), "-n", namespace];
        args.extend(subresource);
        String::from_utf8_lossy(&api.as_token(token, &args).stdout).trim() == "yes"
    };
    for (who, token, table) in [("agent", &agent, AGENT), ("controller", &controller, CONTROLLER)] {
        for &(verb, what, allowed) in table {
            assert_eq!(may(token, verb, what, "kube-system"), allowed, "the {who}: {verb} {what}");
        }
    }
    assert!(
        may(&controller, "update", "etcdclusters/status", "default"),
        "the controller needs this to reject an EtcdCluster in another namespace"
    );
    assert!(!may(&controller, "get", "secrets/etcd-ca", "default"));
}

/// Uses real tokens of the agent: one that is bound to a node and one that is not.
pub fn agents_write_only_their_own_nodes_status(api: &Api) {
    for node in ["cp1", "cp2"] {
        api.create(&json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": node}}));
        api.create(&member(node));
    }
    let bind_to_cp1 = [
        "create",
        "token",
        "etcd-operator-agent",
        "-n",
        "kube-system",
        "--bound-object-kind=Node",
        "--bound-object-name=cp1",
    ];
    let cp1_token = api.ok(&bind_to_cp1, None);
    let unbound_token =
        api.ok(&["create", "token", "etcd-operator-agent", "-n", "kube-system"], None);
    let write = |token: &str, node: &str, fields| write_status(api, token, node, fields);
    let nonce_status = |nonce: &str| json!({"status": {"observedNonce": nonce}});
    // A policy takes effect a moment after it was created.
    until("the agents' policy is in force", || !write(&unbound_token, "cp1", nonce_status("n")).0);
    let (accepted, error) = write(&cp1_token, "cp1", nonce_status("n"));
    assert!(accepted, "its own node: {error}");
    let (accepted, error) = write(&cp1_token, "cp2", nonce_status("n"));
    assert!(!accepted && error.contains("its token is of cp1, the EtcdMember of cp2"), "{error}");
    // The node name in the request is not trusted.
    let (accepted, error) = write(
        &cp1_token,
        "cp2",
        json!({"spec": {"nodeName": "cp1"}, "status": {"observedNonce": "n"}}),
    );
    assert!(!accepted && error.contains("the EtcdMember of cp2"), "{error}");
    let (accepted, error) = write(&unbound_token, "cp1", nonce_status("n"));
    assert!(!accepted && error.contains("its token is of no node"), "{error}");
    // The policy does not apply to other users.
    let admin = [
        "patch",
        "etcdmember",
        "kube-etcd-cp2",
        "-n",
        "kube-system",
        "--subresource=status",
        "--type=merge",
        "-p",
    ];
    api.ok(&[&admin[..], &[&nonce_status("n").to_string()]].concat(), None);
    // Negative control: only the policy rejects the write.
    api.ok(&["delete", "validatingadmissionpolicybinding", "etcd-operator-agents"], None);
    until("the write succeeds without the policy binding", || {
        write(&cp1_token, "cp2", nonce_status("m")).0
    });
}

/// Writes as the agent does: by server-side apply, without reading first. Returns whether the write
/// was accepted, and the error output.
fn write_status(api: &Api, token: &str, node: &str, fields: Value) -> (bool, String) {
    let mut object = member(node);
    object["spec"] = fields["spec"].clone();
    object["status"] = fields["status"].clone();
    let mut file = tempfile::NamedTempFile::new().unwrap();
    write!(file, "{object}").unwrap();
    let path = file.path().to_str().unwrap();
    let apply = [
        "apply",
        "--server-side",
        "--force-conflicts",
        "--validate=false",
        "--subresource=status",
        "-f",
        path,
    ];
    let out = api.as_token(token, &apply);
    (out.status.success(), String::from_utf8_lossy(&out.stderr).into_owned())
}

fn member(node: &str) -> Value {
    json!({
        "apiVersion": "etcd.database.coreos.com/v1beta2",
        "kind": "EtcdMember",
        "metadata": {"name": format!("kube-etcd-{node}"), "namespace": "kube-system"},
        "spec": {
            "clusterName": "kube-etcd",
            "nodeName": node,
            "role": "Candidate",
            "generation": 0,
            "lineage": 0,
            "nonce": "n",
        },
    })
}
