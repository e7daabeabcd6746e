//! The objects that the stub API server returns to the commands.

use serde_json::{Value, json};

use super::binary::StubApi;

pub const TIME: &str = "2026-01-01T00:00:00Z";

fn object(kind: &str, name: &str, spec: Value, status: Value) -> Value {
    json!({
        "apiVersion": "etcd.database.coreos.com/v1beta2",
        "kind": kind,
        "metadata": {"name": name, "namespace": "kube-system", "generation": 0},
        "spec": spec,
        "status": status,
    })
}

pub fn list(items: &[Value]) -> Value {
    json!({"apiVersion": "v1", "kind": "List", "metadata": {}, "items": items})
}

/// A healthy cluster after the pivot, with some fields of its status replaced.
pub fn cluster(changes: &Value) -> Value {
    let member = |(node, role): (&str, &str)| {
        json!({
            "id": node,
            "name": node,
            "node": node,
            "role": role,
            "healthy": true,
            "message": "m",
            "leader": node == "cp1",
            "version": "3.6.16",
            "dbSizeMib": 1,
            "lastDefragmentationTime": "2200-01-01T00:00:00Z",
            "lastTransitionTime": TIME,
        })
    };
    let roles = [
        ("cp1", "Voter"),
        ("cp2", "Voter"),
        ("cp3", "Voter"),
        ("cp4", "Learner"),
        ("cp5", "Boot"),
        ("cp6", "Foreign"),
    ];
    let mut status = json!({
        "observedGeneration": 1,
        "phase": "Running",
        "size": 3,
        "currentVersion": "3.6.16",
        "members": {"ready": ["cp1-1"], "unready": ["cp2-1"]},
        "memberStates": roles.map(member),
        "pivot": {"phase": "Complete", "since": TIME, "bootRemoved": TIME},
        "conditions": [{
            "type": "Ready",
            "status": "True",
            "reason": "AsWanted",
            "lastTransitionTime": TIME,
        }],
    });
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
    let copy = json!({
        "node": "cp1",
        "path": "/b.db.zst",
        "time": TIME,
        "etcdVersion": "3.6.16",
        "clusterID": "c",
        "revision": 1,
        "bytes": 1,
        "dbBytes": 1,
        "sha256": "0",
        "kept": 1,
        "notCleared": "m",
    });
    let drill =
        json!({"id": "d", "path": "/b.db.zst", "node": "cp1", "began": TIME, "succeeded": false});
    let taken = json!({
        "succeeded": true,
        "reason": "Verified",
        "lastSuccessDate": TIME,
        "newest": [copy],
        "drill": drill,
    });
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

pub fn plugin_api(status: Value) -> StubApi {
    let pem = rcgen::generate_simple_self_signed([]).unwrap().cert.pem();
    let spec = json!({
        "clusterName": "kube-etcd",
        "nodeName": "cp1",
        "role": "Member",
        "certificates": {"ca": pem, "peer": pem, "server": pem, "client": pem},
    });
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
        "/api/v1/nodes/cp1" => Ok(json!({"apiVersion": "v1", "kind": "Node", "metadata": {}})),
        "events" => Ok(list(&[])),
        "leases/etcd-operator" => Ok(json!({
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": {},
            "spec": {
                "holderIdentity": "a",
                "leaseDurationSeconds": 600,
                "renewTime": format!("{:.6}", jiff::Timestamp::now()),
            },
        })),
        "pods/a:23791/proxy/metrics" => {
            Ok(r#"etcd_operator_member_lag_entries{cluster="kube-etcd",node="cp1"} 7"#.into())
        }
        _ => backups()
            .into_iter()
            .find(|backup| path.strip_prefix("etcdbackups/") == backup["metadata"]["name"].as_str())
            .ok_or(404),
    })
}
