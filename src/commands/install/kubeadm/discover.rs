//! Finds out from the Nodes and the mirror pods how a cluster runs its etcd.

use etcd_operator_client::installation::pods::is_unreachable;
use etcd_operator_node::kubeadm::{Arguments, Manifest, Member};
use etcd_operator_types::url;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::ResourceExt as _;

/// Distributions that run etcd in their own way, and how their Nodes show it.
const DISTRIBUTIONS: [(&str, &str); 4] =
    [("k3s", "+k3s"), ("RKE2", "+rke2"), ("k0s", "+k0s"), ("Talos", "Talos")];

/// Why a cluster's etcd cannot be adopted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NotKubeadm {
    #[error("this is a {0} cluster, which manages etcd itself; only kubeadm's etcd can be adopted")]
    Distribution(&'static str),
    #[error(
        "etcd runs as a systemd service on the nodes ({0}), as with kubespray's \
         etcd_deployment_type: host; only kubeadm's static pods can be adopted, but an \
         EtcdBackup with spec.etcdEndpoints can back it up"
    )]
    Service(String),
    #[error(
        "this cluster has an external etcd ({0}); only kubeadm's static pods can be adopted, but an \
         EtcdBackup with spec.etcdEndpoints can back it up"
    )]
    External(String),
    #[error(
        "kube-system has no etcd pod of kubeadm's (component=etcd,tier=control-plane); neither a \
         managed control plane nor a systemd service can be adopted"
    )]
    NoPods,
    #[error("control-plane node {0} has no etcd pod; check its kubelet and its etcd.yaml")]
    NoPodOn(String),
    #[error(
        "control-plane node {0} does not respond; bring it back. If it is gone for good, remove its \
         member as in docs/runbooks/member-lost.md#remove-a-member-by-hand, and run `kubectl delete \
         node {0}`"
    )]
    Lost(String),
    #[error("pod {pod} {why}")]
    Unsupported { pod: String, why: String },
}

impl NotKubeadm {
    /// Whether the cause is a missing mirror pod, which a kubelet creates with a delay.
    pub(super) fn is_transient(&self) -> bool {
        matches!(self, Self::NoPods | Self::NoPodOn(_))
    }
}

/// The nodes whose kubelet no longer reports.
pub(super) fn lost(nodes: &[Node]) -> impl Iterator<Item = NotKubeadm> {
    nodes.iter().filter(|node| is_unreachable(node)).map(|node| NotKubeadm::Lost(node.name_any()))
}

/// The members, or all findings. `pods` are those of the control plane.
pub(super) fn members(nodes: &[Node], pods: &[Pod]) -> Result<Vec<Member>, Vec<NotKubeadm>> {
    for info in nodes.iter().filter_map(|node| node.status.as_ref()?.node_info.as_ref()) {
        let shows =
            |sign: &str| info.kubelet_version.contains(sign) || info.os_image.contains(sign);
        if let Some((name, _)) = DISTRIBUTIONS.into_iter().find(|(_, sign)| shows(sign)) {
            return Err(vec![NotKubeadm::Distribution(name)]);
        }
    }
    if of_component(pods, "etcd").next().is_none() {
        return Err(vec![elsewhere(nodes, pods)]);
    }
    let mut members = Vec::new();
    let mut findings = Vec::new();
    for parsed in of_component(pods, "etcd").map(parse) {
        match parsed {
            Ok(member) => members.push(member),
            Err(finding) => findings.push(finding),
        }
    }
    let is_on = |pod: &Pod, node: &Node| {
        pod.spec.as_ref().is_some_and(|spec| spec.node_name == node.metadata.name)
    };
    let without_pod =
        nodes.iter().filter(|node| !of_component(pods, "etcd").any(|pod| is_on(pod, node)));
    findings.extend(without_pod.map(|node| NotKubeadm::NoPodOn(node.name_any())));
    if findings.is_empty() { Ok(members) } else { Err(findings) }
}

/// The nodes whose API server does not use the loopback address that the relay takes over.
pub(super) fn bypassing(pods: &[Pod], member: &Member) -> Vec<String> {
    let bypasses = |pod: &&Pod| {
        !arguments(pod).list("etcd-servers").map(url::address).eq([Some(member.loopback)])
    };
    let pods = of_component(pods, "kube-apiserver").filter(bypasses);
    pods.filter_map(|pod| pod.spec.as_ref()?.node_name.clone()).collect()
}

fn of_component<'a>(pods: &'a [Pod], name: &'a str) -> impl Iterator<Item = &'a Pod> {
    pods.iter()
        .filter(move |pod| pod.labels().get("component").is_some_and(|component| component == name))
}

fn parse(pod: &Pod) -> Result<Member, NotKubeadm> {
    let unsupported = |why: String| NotKubeadm::Unsupported { pod: pod.name_any(), why };
    let manifest = Manifest::parse(serde_json::to_string(pod).unwrap_or_default());
    let manifest = manifest.map_err(|error| unsupported(format!("cannot be read: {error}")))?;
    manifest.member().map_err(|why| unsupported(why.to_string()))
}

fn arguments(pod: &Pod) -> Arguments {
    let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    let words =
        containers.flat_map(|container| container.command.iter().chain(&container.args).flatten());
    Arguments::new(words.skip(1).map(String::as_str))
}

/// Where etcd runs, if not in a pod.
fn elsewhere(nodes: &[Node], pods: &[Pod]) -> NotKubeadm {
    let flags = of_component(pods, "kube-apiserver").next().map(arguments).unwrap_or_default();
    let Some(servers) = flags.get("etcd-servers") else { return NotKubeadm::NoPods };
    let addresses = nodes.iter().filter_map(|node| node.status.as_ref()?.addresses.as_ref());
    let own: Vec<&str> = addresses.flatten().map(|entry| entry.address.as_str()).collect();
    let is_on_node = |(host, _): (String, _)| own.contains(&host.trim_matches(['[', ']']));
    // These are the addresses that kubeadm gives the API server for its own pod.
    if ["https://127.0.0.1:2379", "https://[::1]:2379"].contains(&servers) {
        NotKubeadm::NoPods
    } else if flags.list("etcd-servers").filter_map(url::host_and_port).any(is_on_node) {
        NotKubeadm::Service(servers.to_owned())
    } else {
        NotKubeadm::External(servers.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    const MANIFEST: &str = include_str!("../../../../tests/fixtures/kubeadm/etcd.yaml");

    fn node(name: &str, kubelet: &str, os: &str) -> Node {
        let mut node: Node = from_value(json!({
            "metadata": {"name": name},
            "status": {"addresses": [{"type": "InternalIP", "address": "10.0.0.1"}]},
        }))
        .unwrap();
        let info = node.status.as_mut().unwrap().node_info.get_or_insert_default();
        (info.kubelet_version, info.os_image) = (kubelet.into(), os.into());
        node
    }

    fn etcd(node: &str, text: &str) -> Pod {
        let mut pod: Pod = etcd_operator_node::control_plane::manifests::decode(text).unwrap();
        pod.spec.as_mut().unwrap().node_name = Some(node.into());
        pod
    }

    fn api_server(servers: &str) -> Pod {
        let command = ["kube-apiserver".to_owned(), format!("--etcd-servers={servers}")];
        from_value(json!({
            "metadata": {"labels": {"component": "kube-apiserver"}},
            "spec": {"nodeName": "cp1", "containers": [{"name": "a", "command": command}]},
        }))
        .unwrap()
    }

    #[test]
    fn other_ways_to_run_etcd_are_refused_by_name() {
        let refusal = |kubelet, os, pods: &[Pod]| {
            members(&[node("cp1", kubelet, os)], pods).unwrap_err()[0].to_string()
        };
        assert!(refusal("v1.34.1+k3s1", "Debian", &[]).contains("k3s"));
        assert!(refusal("v1.34.1", "Talos (v1.11.0)", &[]).contains("Talos"));
        assert!(refusal("v1.34.1", "", &[api_server("https://10.0.0.1:2379")]).contains("systemd"));
        assert!(refusal("v1.34.1", "", &[api_server("https://db:2379")]).contains("external"));
        assert!(refusal("v1.34.1", "", &[]).contains("managed"));
    }

    #[test]
    fn every_node_needs_a_supported_pod() {
        let nodes = ["cp1", "cp2"].map(|name| node(name, "v1.34.1", ""));
        let with = |second: &str| members(&nodes, &[etcd("cp1", MANIFEST), etcd("cp2", second)]);
        let found = with(&MANIFEST.replace("/var/lib/etcd", "/data")).unwrap();
        let dirs = Vec::from_iter(found.iter().map(|member| member.data_dir.to_str().unwrap()));
        assert_eq!(dirs, ["/var/lib/etcd", "/data"]);
        let unsupported = etcd("cp1", &MANIFEST.replace("--snapshot-count", "--wal-dir"));
        let findings = members(&nodes, &[unsupported]).unwrap_err();
        assert!(matches!(findings[0], NotKubeadm::Unsupported { .. }));
        assert_eq!(findings[1], NotKubeadm::NoPodOn("cp2".into()));
    }

    #[test]
    fn an_api_server_that_lists_the_members_bypasses_the_relay() {
        let member = parse(&etcd("cp1", MANIFEST)).unwrap();
        assert!(bypassing(&[api_server("https://127.0.0.1:2379")], &member).is_empty());
        assert_eq!(bypassing(&[api_server("https://10.0.0.1:2379")], &member), ["cp1"]);
    }
}
