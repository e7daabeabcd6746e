//! Configuration of containerd, the pod network, kubelet, kube-proxy and the kubeconfigs.

use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use crate::error::{At, Result};
use crate::family::{Family, Network};
use crate::layout::{
    BOOT_API_PORT, Layout, NAMESPACE, Node, Operator, Options, PAUSE_IMAGE, write,
};
use crate::limits::{BASE_SPEC, write_base_spec};

/// Writes a node's configuration to its disk.
pub fn create_for_node(layout: &Layout, options: &Options, node: &Node) -> Result<()> {
    let kubernetes = layout.disk(node, "etc/kubernetes");
    write_kubelet_conf(layout, node, &options.boot()?.url(BOOT_API_PORT))?;
    let api = options.family.api_url();
    for (file, user, key) in [
        ("controller-manager.conf", "controller-manager", "controller-manager"),
        ("scheduler.conf", "scheduler", "scheduler"),
        ("kube-proxy.conf", "kube-proxy", "kube-proxy"),
    ] {
        write(&kubernetes.join(file), pretty(&component_kubeconfig(user, key, &api)), 0o600)?;
    }
    write(&kubernetes.join("kubelet.yaml"), pretty(&kubelet(options, node)), 0o644)?;
    write(&kubernetes.join("audit.yaml"), pretty(&audit_policy()), 0o644)?;
    create_runtime(layout, node)
}

/// Writes the configuration of containerd, the pod network and kube-proxy.
pub(crate) fn create_runtime(layout: &Layout, node: &Node) -> Result<()> {
    let kubernetes = layout.disk(node, "etc/kubernetes");
    write(&kubernetes.join("kube-proxy.yaml"), pretty(&kube_proxy(node)), 0o644)?;
    write_base_spec(layout, node)?;
    write(&kubernetes.join("containerd.toml"), containerd(), 0o644)?;
    write(&kubernetes.join("cni/10-bed.conflist"), pretty(&cni(node)), 0o644)?;
    let manifests = kubernetes.join("manifests");
    std::fs::create_dir_all(&manifests).at(&manifests)
}

/// Writes the kubelet's kubeconfig, which names one API server instead of the load balancer. A
/// server that is down refuses at once, but a load balancer without backends accepts and closes,
/// which client-go retries for 10 s. A kubelet that restarts with existing pods fetches its Node in
/// the loop that mounts all volumes, including those of static pods, so a cold start would take 30
/// s instead of 6 s.
pub(crate) fn write_kubelet_conf(layout: &Layout, node: &Node, server: &str) -> Result<()> {
    let path = layout.disk(node, "etc/kubernetes/kubelet.conf");
    write(&path, pretty(&component_kubeconfig("kubelet", "kubelet-client", server)), 0o600)
}

fn component_kubeconfig(user: &str, key: &str, server: &str) -> Value {
    let pki = "/etc/kubernetes/pki";
    kubeconfig(
        user,
        server,
        json!({ "certificate-authority": format!("{pki}/ca.crt") }),
        &json!({
            "client-certificate": format!("{pki}/{key}.crt"),
            "client-key": format!("{pki}/{key}.key"),
        }),
    )
}

/// Writes the admin's kubeconfig on the host. The certificates are embedded, so that it can be
/// copied.
pub fn create_admin(layout: &Layout, family: Family) -> Result<()> {
    let encode = |name: &str| -> Result<String> {
        let path = layout.path("pki").join(name);
        Ok(base64(&std::fs::read(&path).at(&path)?))
    };
    let config = kubeconfig(
        "kubernetes-admin",
        &family.api_url(),
        json!({ "certificate-authority-data": encode("ca.crt")? }),
        &json!({
            "client-certificate-data": encode("admin.crt")?,
            "client-key-data": encode("admin.key")?,
        }),
    );
    write(&layout.kubeconfig(), pretty(&config), 0o600)
}

fn kubeconfig(user: &str, server: &str, mut cluster: Value, credentials: &Value) -> Value {
    if let Some(cluster) = cluster.as_object_mut() {
        cluster.insert("server".into(), json!(server));
    }
    json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "bed",
        "clusters": [{ "name": "bed", "cluster": cluster }],
        "users": [{ "name": user, "user": credentials }],
        "contexts": [{ "name": "bed", "context": { "cluster": "bed", "user": user } }],
    })
}

fn kubelet(options: &Options, node: &Node) -> Value {
    // A container that crashes ten times in one pivot would reach the default backoff of 5 min.
    let restart_within = match options.operator {
        Operator::Shipped => "300s",
        Operator::Crashing => "2s",
    };
    json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {
            "anonymous": { "enabled": false },
            "webhook": { "enabled": true, "cacheTTL": "10s" },
            "x509": { "clientCAFile": "/etc/kubernetes/pki/ca.crt" },
        },
        "authorization": { "mode": "Webhook" },
        "tlsCertFile": "/etc/kubernetes/pki/kubelet.crt",
        "tlsPrivateKeyFile": "/etc/kubernetes/pki/kubelet.key",
        "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
        "staticPodPath": "/etc/kubernetes/manifests",
        "fileCheckFrequency": "1s",
        "syncFrequency": "10s",
        "nodeStatusUpdateFrequency": "4s",
        "cgroupDriver": "cgroupfs",
        "cgroupsPerQOS": false,
        "enforceNodeAllocatable": [],
        "failCgroupV1": false,
        "crashLoopBackOff": { "maxContainerRestartPeriod": restart_within },
        // On by default from 1.35, and unknown to 1.30.
        "featureGates": (!options.is_kubernetes("1.30"))
            .then(|| json!({ "KubeletCrashLoopBackOffMax": true })),
        "failSwapOn": false,
        "clusterDomain": "cluster.local",
        "resolvConf": "/etc/resolv.conf",
        "registerWithTaints": [{
            "key": "node-role.kubernetes.io/control-plane",
            "effect": "NoSchedule",
        }],
        "address": "0.0.0.0",
        "healthzBindAddress": "127.0.0.1",
        // A developer's full disk must not evict the control plane or collect images that cannot be
        // pulled again.
        "evictionHard": { "memory.available": "50Mi" },
        "imageGCHighThresholdPercent": 100,
        "imageGCLowThresholdPercent": 99,
        "rotateCertificates": false,
        "serializeImagePulls": true,
        "providerID": format!("bed://{}", node.name),
        "logging": { "verbosity": 2 },
    })
}

/// Audits only the writes of the operator's two service accounts. Auditing every request would slow
/// the API down.
fn audit_policy() -> Value {
    let users = ["controller", "agent"]
        .map(|part| format!("system:serviceaccount:{NAMESPACE}:etcd-operator-{part}"));
    json!({
        "apiVersion": "audit.k8s.io/v1",
        "kind": "Policy",
        "omitStages": ["RequestReceived"],
        "rules": [
            {
                "level": "Metadata",
                "users": users,
                "verbs": ["create", "update", "patch", "delete", "deletecollection"],
            },
            { "level": "None" },
        ],
    })
}

fn kube_proxy(node: &Node) -> Value {
    json!({
        "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
        "kind": "KubeProxyConfiguration",
        "mode": "iptables",
        "clientConnection": { "kubeconfig": "/etc/kubernetes/kube-proxy.conf" },
        "clusterCIDR": node.family.list(Network::pods),
        "hostnameOverride": node.name,
        // Conntrack's limits belong to the whole machine.
        "conntrack": {
            "maxPerCore": 0,
            "min": 0,
            "tcpEstablishedTimeout": "0s",
            "tcpCloseWaitTimeout": "0s",
        },
        "healthzBindAddress": "127.0.0.1:10256",
        "metricsBindAddress": "127.0.0.1:10249",
    })
}

fn cni(node: &Node) -> Value {
    let ranges: Vec<_> = node.pod_cidrs().iter().map(|it| json!([{ "subnet": it }])).collect();
    let networks = node.family.networks().iter();
    let routes: Vec<_> = networks.map(|it| json!({ "dst": it.default_route() })).collect();
    json!({
        "cniVersion": "0.4.0",
        "name": "bed",
        "plugins": [
            {
                "type": "bridge",
                "bridge": "cni0",
                "isGateway": true,
                "ipMasq": false,
                "hairpinMode": true,
                "ipam": {
                    "type": "host-local",
                    "ranges": ranges,
                    "routes": routes,
                },
            },
            { "type": "portmap", "capabilities": { "portMappings": true } },
        ],
    })
}

fn containerd() -> String {
    let cni = crate::prereq::cni_dir().unwrap_or("/opt/cni/bin");
    format!(
        r#"version = 2
root = "/var/lib/containerd"
state = "/run/containerd"
disabled_plugins = [
  "io.containerd.snapshotter.v1.btrfs",
  "io.containerd.snapshotter.v1.aufs",
  "io.containerd.snapshotter.v1.zfs",
  "io.containerd.snapshotter.v1.devmapper"
]

[grpc]
address = "/run/containerd/containerd.sock"

[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{PAUSE_IMAGE}"
disable_apparmor = true
restrict_oom_score_adj = true

[plugins."io.containerd.grpc.v1.cri".containerd]
snapshotter = "overlayfs"

[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
base_runtime_spec = "/{BASE_SPEC}"

[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
SystemdCgroup = false

[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "{cni}"
conf_dir = "/etc/kubernetes/cni"
"#
    )
}

/// Formats JSON for a file. JSON is valid YAML, so this also serves for YAML files.
#[must_use]
pub fn pretty(value: &Value) -> String {
    format!("{value:#}\n")
}

/// Standard base64 with padding.
#[must_use]
pub fn base64(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(bytes)
}

/// Reads a JSON file.
///
/// # Errors
/// If the file is missing or is not valid JSON.
pub fn read_json<T: serde::de::DeserializeOwned>(path: &Path) -> Result<T> {
    let text = std::fs::read(path).at(path)?;
    serde_json::from_slice(&text)
        .map_err(|source| crate::error::Error::Json { what: path.display().to_string(), source })
}
