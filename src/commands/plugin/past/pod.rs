//! The pod of a temporary API server and its etcd.
//!
//! It has a network of its own and listens only on loopback. None of the cluster's certificates,
//! tokens or roles opens it. It requests nothing, so that a node under pressure ends it first.
//!
//! The init container `prepare` writes etcd's data and the server's certificate to a shared directory,
//! from which `etcd` and `kube-apiserver` start. A summary reads no objects, and needs only `prepare`.

use std::path::Path;

use etcd_operator_client::unique_id;
use etcd_operator_past::Question;
use etcd_operator_past::pod::{Request, Source};
use etcd_operator_types::names::{KEYS_ROOT, keys_dir};
use k8s_openapi::api::core::v1::{Pod, PodSpec, Volume, VolumeMount};
use serde_json::{Value, json};

use super::Place;
use crate::error::KubectlError;

pub(super) const PREPARE: &str = "prepare";
/// The volume through which the agent keeps kubeadm's copy of the CA current. The certificates of an
/// adopted member come through another volume.
const KUBEADM_CA_VOLUME: &str = "etcd-pki";
pub(super) const PORT: u16 = 6443;
const FILE_DIR: &str = "/from";
/// The annotation with the secrets that a backup needs, and the directory in which it appears.
pub(super) const IDENTITY: &str = "etcd.database.coreos.com/sealed-identity";
const IDENTITY_DIR: &str = "/identity";
const WORK: &str = "/past";
/// A socket in the working directory, which port forwarding does not reach. etcd 3.5 needs the port.
const ETCD_URL: &str = "unix://localhost:2379";
/// The pod's `activeDeadlineSeconds`, which ends it if the plugin was killed before deleting it.
const DEADLINE_SECONDS: u32 = 4 * 3600;
const ENCRYPTION: &str = "encryption-provider-config";
/// The flags that decide how objects are stored, and which are served.
const COPIED_FLAGS: [&str; 6] = [
    "etcd-prefix",
    "feature-gates",
    "runtime-config",
    "emulated-version",
    "service-cluster-ip-range",
    ENCRYPTION,
];

/// Returns the pod with its name. With `host_port` it listens there on the node's loopback address,
/// and has the node's network.
pub(super) fn manifest(
    place: &Place,
    question: Question,
    client_certificate: &str,
    host_port: Option<u16>,
) -> Result<(String, Pod), KubectlError> {
    let has_server = !matches!(question, Question::Summary(..));
    let mut volumes = vec![json!({"name": "work", "emptyDir": {}})];
    let prepare = prepare_container(place, question, client_certificate, &mut volumes)?;
    let api_server = api_server_container(place, host_port.unwrap_or(PORT), &mut volumes);
    let mut etcd = container("etcd", place.etcd.image.as_deref(), "2Gi", Vec::new());
    extend(&mut etcd, json!({"command": etcd_command()}));

    let (init_containers, containers) = if has_server {
        (vec![prepare], vec![etcd, api_server])
    } else {
        (Vec::new(), vec![prepare])
    };

    let name = unique_id("etcd-past");
    let pull_secrets =
        [&place.agent, &place.api_server].map(|spec| spec.image_pull_secrets.iter().flatten());
    let pod = json!({
        "metadata": {
            "name": name,
            "labels": {"app.kubernetes.io/name": "etcd-operator", "app.kubernetes.io/component": "past"},
        },
        "spec": {
            "nodeName": place.node,
            "restartPolicy": "Never",
            "activeDeadlineSeconds": DEADLINE_SECONDS,
            "terminationGracePeriodSeconds": 1,
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "dnsPolicy": "Default",
            "tolerations": [{"operator": "Exists"}],
            "imagePullSecrets": Vec::from_iter(pull_secrets.into_iter().flatten()),
            "securityContext": place.agent.security_context,
            "hostNetwork": host_port.is_some() || !has_server,
            "initContainers": init_containers,
            "containers": containers,
            "volumes": volumes,
        },
    });
    Ok((name, serde_json::from_value(pod)?))
}

/// The container that reads the backup. It is the node's agent with one more flag, and sees the same
/// directories read-only.
fn prepare_container(
    place: &Place,
    question: Question,
    client_certificate: &str,
    volumes: &mut Vec<Value>,
) -> Result<Value, KubectlError> {
    // A file's whole directory is mounted, because the backup's manifest is there too.
    let (source, dir) = match &place.source {
        Source::File(path) => {
            let name = path.file_name().unwrap_or_default();
            (Source::File(Path::new(FILE_DIR).join(name)), path.parent())
        }
        other => (other.clone(), None),
    };
    let request = Request {
        cluster: place.cluster.clone(),
        source,
        history: place.history.clone(),
        question,
        may_use_member: place.may_use_member,
        client_certificate: client_certificate.to_owned(),
        sealed_identity: place.has_secrets().then(|| format!("{IDENTITY_DIR}/sealed").into()),
        dir: WORK.into(),
    };
    let agent = place.agent.containers.first().cloned().unwrap_or_default();
    let mut mounts =
        agent_mounts(&place.agent, &keys_dir(&place.namespace, &place.cluster), volumes);
    let field = json!({"fieldPath": format!("metadata.annotations['{IDENTITY}']")});
    let items = json!([{"path": "sealed", "fieldRef": field}]);
    volumes.push(json!({"name": "identity", "downwardAPI": {"items": items}}));
    mounts.push(json!({"name": "identity", "mountPath": IDENTITY_DIR}));
    if let Some(dir) = dir {
        volumes.push(json!({"name": "from", "hostPath": {"path": dir, "type": "Directory"}}));
        mounts.push(json!({"name": "from", "mountPath": FILE_DIR, "readOnly": true}));
    }
    let mut prepare = container(PREPARE, agent.image.as_deref(), "1Gi", mounts);
    // Escape each `$`, because Kubernetes expands `$(NAME)` in a container's arguments.
    let question =
        format!("--prepare-past={}", serde_json::to_string(&request)?.replace('$', "$$"));
    let args = [agent.args.unwrap_or_default(), vec![question]].concat();
    extend(
        &mut prepare,
        json!({"command": agent.command, "args": args, "env": agent.env, "envFrom": agent.env_from}),
    );
    extend(&mut prepare, json!({"securityContext": agent.security_context}));
    Ok(prepare)
}

/// The container of the temporary API server. It runs the image of the node's own API server, whose
/// volumes it gets only if objects are encrypted at rest.
fn api_server_container(place: &Place, port: u16, volumes: &mut Vec<Value>) -> Value {
    // The configuration may name the socket of a KMS plugin, in any of the volumes.
    let is_encrypted = !place.flag(ENCRYPTION).is_empty();
    let is_needed = |volume: &Volume| is_encrypted && volume.projected.is_none();
    let mounts = borrow(&place.api_server, "api", is_needed, volumes);
    let image = place.api_server.containers.first().and_then(|server| server.image.as_deref());
    let mut api_server = container("kube-apiserver", image, "2Gi", mounts);
    extend(&mut api_server, json!({"command": api_server_command(place, port)}));
    api_server
}

fn extend(object: &mut Value, fields: Value) {
    if let (Some(object), Value::Object(fields)) = (object.as_object_mut(), fields) {
        object.extend(fields);
    }
}

fn container(name: &str, image: Option<&str>, memory: &str, mut mounts: Vec<Value>) -> Value {
    mounts.push(json!({"name": "work", "mountPath": WORK}));
    json!({
        "name": name,
        "image": image,
        "imagePullPolicy": "IfNotPresent",
        "workingDir": WORK,
        // With any request, the kubelet would reject the pod on a node that other pods have filled.
        "resources": {"requests": {"cpu": "0", "memory": "0"}, "limits": {"memory": memory}},
        "securityContext": {
            "runAsUser": 0,
            "allowPrivilegeEscalation": false,
            "seccompProfile": {"type": "RuntimeDefault"},
        },
        "volumeMounts": mounts,
    })
}

/// Adds the agent's directories of the node. Of its keys, those are only the ones in `own_keys`, and
/// not the CA's.
fn agent_mounts(agent: &PodSpec, own_keys: &str, volumes: &mut Vec<Value>) -> Vec<Value> {
    let has_all_keys =
        |volume: &Volume| volume.host_path.as_ref().is_some_and(|host| host.path == KEYS_ROOT);
    let has_ca_key = |volume: &Volume| has_all_keys(volume) || volume.name == KUBEADM_CA_VOLUME;
    let is_needed = |volume: &Volume| volume.host_path.is_some() && !has_ca_key(volume);
    let mut mounts = borrow(agent, "agent", is_needed, volumes);
    if agent.volumes.iter().flatten().any(has_all_keys) {
        // A node that keeps its keys in the operator's directory lacks this one.
        let host = json!({"path": own_keys, "type": "DirectoryOrCreate"});
        volumes.push(json!({"name": "keys", "hostPath": host}));
        mounts.push(json!({"name": "keys", "mountPath": own_keys, "readOnly": true}));
    }
    mounts
}

/// Adds some of another pod's volumes, and returns their mounts, which are read-only.
fn borrow(
    pod: &PodSpec,
    prefix: &str,
    is_needed: impl Fn(&Volume) -> bool,
    volumes: &mut Vec<Value>,
) -> Vec<Value> {
    let mounts =
        pod.containers.iter().take(1).flat_map(|first| first.volume_mounts.iter().flatten());
    let borrowed = mounts.enumerate().filter_map(|(index, mount)| {
        let volume = pod
            .volumes
            .iter()
            .flatten()
            .find(|volume| volume.name == mount.name && is_needed(volume))?;
        let name = format!("{prefix}-{index}");
        volumes.push(json!(Volume { name: name.clone(), ..volume.clone() }));
        Some(json!(VolumeMount {
            name,
            read_only: Some(true),
            mount_propagation: None,
            ..mount.clone()
        }))
    });
    borrowed.collect()
}

fn etcd_command() -> Vec<String> {
    let peer = "unix://localhost:2380";
    vec![
        "/usr/local/bin/etcd".into(),
        format!("--data-dir={WORK}/etcd"),
        format!("--listen-client-urls={ETCD_URL}"),
        format!("--advertise-client-urls={ETCD_URL}"),
        format!("--listen-peer-urls={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--initial-cluster=default={peer}"),
        format!("--quota-backend-bytes={}", 32_u64 << 30),
        // The data is temporary, and syncing it would slow the real etcd on the same disk.
        "--unsafe-no-fsync".into(),
        "--log-level=warn".into(),
    ]
}

fn api_server_command(place: &Place, port: u16) -> Vec<String> {
    let program = place.command().into_iter().find(|word| word.ends_with("kube-apiserver"));
    let mut command = vec![
        program.unwrap_or("kube-apiserver").to_owned(),
        format!("--etcd-servers={ETCD_URL}"),
        "--etcd-compaction-interval=0".into(),
        "--watch-cache=false".into(),
        "--bind-address=127.0.0.1".into(),
        format!("--secure-port={port}"),
        // A placeholder: the address is never published, but the API server rejects loopback.
        "--advertise-address=192.0.2.1".into(),
        "--endpoint-reconciler-type=none".into(),
        format!("--tls-cert-file={WORK}/tls.crt"),
        format!("--tls-private-key-file={WORK}/tls.key"),
        format!("--client-ca-file={WORK}/client.crt"),
        "--anonymous-auth=false".into(),
        "--authorization-mode=ABAC".into(),
        format!("--authorization-policy-file={WORK}/policy.json"),
        "--service-account-issuer=https://past.invalid".into(),
        format!("--service-account-key-file={WORK}/tls.crt"),
        format!("--service-account-signing-key-file={WORK}/tls.key"),
        "--disable-admission-plugins=MutatingAdmissionWebhook,ValidatingAdmissionWebhook,ValidatingAdmissionPolicy".into(),
        "--enable-priority-and-fairness=false".into(),
        "--profiling=false".into(),
    ];
    for name in COPIED_FLAGS {
        command.extend(place.flag(name).into_iter().map(|value| format!("--{name}={value}")));
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pod_gets_the_nodes_keys_and_not_those_of_the_ca() {
        let agent = json!({
            "containers": [{"name": "agent", "volumeMounts": [
                {"name": "keys", "mountPath": KEYS_ROOT},
                {"name": "etcd-pki", "mountPath": "/mnt/kubeadm-etcd-pki"},
            ]}],
            "volumes": [
                {"name": "keys", "hostPath": {"path": KEYS_ROOT}},
                {"name": "etcd-pki", "hostPath": {"path": "/etc/kubernetes/pki/etcd"}},
            ],
        });
        let (own_keys, mut volumes) = (keys_dir("kube-system", "kube-etcd"), Vec::new());
        let mounts = agent_mounts(&serde_json::from_value(agent).unwrap(), &own_keys, &mut volumes);
        assert_eq!((volumes.len(), mounts.len()), (1, 1));
        assert_eq!(volumes[0]["hostPath"]["path"], own_keys);
        assert_eq!(mounts[0]["mountPath"], own_keys);
    }
}
