//! kubeadm's configuration. Unless it is customized, it differs from the defaults only where the
//! bed is not a machine of its own. All timers are the defaults.

use serde_json::{Value, json};

use super::release::REPOSITORY;
use crate::encryption;
use crate::family::Network;
use crate::layout::{Node, Options, Secrets};

const API_VERSION: &str = "kubeadm.k8s.io/v1beta4";
/// These secrets are public. The cluster is reachable only from the machine that runs the bed.
const TOKEN: &str = "etcbed.0123456789abcdef";
const CERTIFICATE_KEY: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
/// The checks of ports and directories stay, because scenarios depend on them.
pub(super) const IGNORED_CHECKS: [&str; 4] = ["SystemVerification", "Swap", "NumCPU", "Mem"];

pub(super) fn certificates_dir(options: &Options) -> &'static str {
    if options.customized { "etc/kubernetes/ssl" } else { "etc/kubernetes/pki" }
}

/// What `kubeadm init` must know about the node, without anything about the cluster.
pub(super) fn node_settings(node: &Node, options: &Options) -> String {
    let init = json!({
        "apiVersion": API_VERSION,
        "kind": "InitConfiguration",
        "nodeRegistration": registration(node, options),
    });
    format!("{:#}\n", for_version(options, init))
}

pub(super) fn init(node: &Node, options: &Options, version: &str) -> String {
    let init = json!({
        "apiVersion": API_VERSION,
        "kind": "InitConfiguration",
        "bootstrapTokens": [{ "token": TOKEN }],
        "certificateKey": CERTIFICATE_KEY,
        "localAPIEndpoint": { "advertiseAddress": node.ip(), "bindPort": options.api_port() },
        "nodeRegistration": registration(node, options),
    });
    let quota = json!({ "name": "quota-backend-bytes", "value": (512 << 20).to_string() });
    let (keys, etcd_arguments) =
        if options.customized { ("ECDSA-P256", vec![quota]) } else { ("RSA-2048", Vec::new()) };
    let cluster = json!({
        "apiVersion": API_VERSION,
        "kind": "ClusterConfiguration",
        "kubernetesVersion": version,
        "imageRepository": REPOSITORY,
        "certificatesDir": format!("/{}", certificates_dir(options)),
        "encryptionAlgorithm": keys,
        "etcd": { "local": { "extraArgs": etcd_arguments } },
        "apiServer": api_server(options.secrets),
        "controlPlaneEndpoint": options.family.api(),
        "networking": { "serviceSubnet": options.family.list(Network::services) },
        "dns": { "disabled": true },
        "proxy": { "disabled": true },
    });
    let kubelet = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "cgroupDriver": "cgroupfs",
        "cgroupsPerQOS": false,
        "enforceNodeAllocatable": ["none"],
        "failCgroupV1": false,
        "failSwapOn": false,
        "resolvConf": "/etc/resolv.conf",
        "evictionHard": { "memory.available": "50Mi" },
        "imageGCHighThresholdPercent": 100,
        "imageGCLowThresholdPercent": 99,
        "logging": { "verbosity": 2 },
    });
    let [init, cluster] = [init, cluster].map(|config| for_version(options, config));
    format!("{init:#}\n---\n{cluster:#}\n---\n{kubelet:#}\n")
}

fn api_server(secrets: Secrets) -> Value {
    let directory = format!("/{}", encryption::DIRECTORY);
    let file = format!("/{}", encryption::CONFIG);
    match secrets {
        Secrets::Plain => json!({}),
        Secrets::Encrypted => json!({
            "extraArgs": [{ "name": "encryption-provider-config", "value": file }],
            "extraVolumes": [{
                "name": "encryption",
                "hostPath": directory,
                "mountPath": directory,
                "readOnly": true,
            }],
        }),
    }
}

pub(super) fn join(node: &Node, options: &Options) -> String {
    let control_plane = json!({
        "certificateKey": CERTIFICATE_KEY,
        "localAPIEndpoint": { "advertiseAddress": node.ip() },
    });
    let is_control_plane = options.worker().as_ref() != Some(node);
    let join = json!({
        "apiVersion": API_VERSION,
        "kind": "JoinConfiguration",
        "discovery": {
            "bootstrapToken": {
                "token": TOKEN,
                "apiServerEndpoint": node.family.api(),
                "unsafeSkipCAVerification": true,
            },
        },
        "controlPlane": is_control_plane.then_some(control_plane),
        "nodeRegistration": registration(node, options),
    });
    format!("{:#}\n", for_version(options, join))
}

/// kubeadm 1.30 reads only v1beta3, in which arguments are maps. It ignores the newer fields.
fn for_version(options: &Options, mut config: Value) -> Value {
    if !options.is_kubernetes("1.30") {
        return config;
    }
    for pointer in
        ["/nodeRegistration/kubeletExtraArgs", "/etcd/local/extraArgs", "/apiServer/extraArgs"]
    {
        let Some(arguments) = config.pointer_mut(pointer) else { continue };
        let pair =
            |it: &Value| Some((it.get("name")?.as_str()?.to_owned(), it.get("value")?.clone()));
        *arguments = arguments.as_array().into_iter().flatten().filter_map(pair).collect();
    }
    if let Some(fields) = config.as_object_mut() {
        fields.insert("apiVersion".into(), "kubeadm.k8s.io/v1beta3".into());
        // Its preflight checks need crictl, which the nodes lack.
        let addon = fields.contains_key("bootstrapTokens").then_some("addon");
        fields.insert("skipPhases".into(), addon.into_iter().chain(["preflight"]).collect());
    }
    config
}

fn registration(node: &Node, options: &Options) -> Value {
    let zone = format!("topology.kubernetes.io/zone={}", node.zone());
    let kubelet_flags = [
        json!({ "name": "node-ip", "value": node.ips().join(",") }),
        json!({ "name": "node-labels", "value": zone }),
    ];
    // The README's commands give a node neither an address nor a zone.
    let kubelet_flags = if options.is_blank { &[] } else { kubelet_flags.as_slice() };
    json!({
        "criSocket": "unix:///run/containerd/containerd.sock",
        "imagePullPolicy": "Never",
        "ignorePreflightErrors": IGNORED_CHECKS,
        "kubeletExtraArgs": kubelet_flags,
    })
}
