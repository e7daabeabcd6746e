//! Warns about addresses with which a rebuild would succeed and the cluster's network would not
//! work: that of the wrong interface, and the former endpoint in the settings of a network plugin.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use etcd_operator_types::json::text;
use etcd_operator_types::url;

use super::config::{ADDRESS, Config};
use super::node::Endpoint;
use crate::rebuild::objects::Objects;
use crate::rebuild::stored::{self, Stored};

/// The ConfigMaps in which the rebuild itself replaces the endpoint.
const UPDATED: [&str; 4] = ["cluster-info", "kube-proxy", "kubeadm-config", "etcd-operator"];

/// The address that the administrator has named, if `config` does not have kubeadm's defaults yet.
pub(super) fn named(config: &Config) -> Option<IpAddr> {
    text(&config.init, ADDRESS).parse().ok()
}

/// kubeadm does not pass a named address on to the kubelet.
pub(super) fn missing_node_ip(config: &Config, own: IpAddr) -> Option<String> {
    let flags = config.init.pointer("/nodeRegistration/kubeletExtraArgs");
    let has_node_ip = flags.is_some_and(|flags| flags.to_string().contains("node-ip"));
    (!has_node_ip).then(|| {
        format!(
            "the kubelet's flags are in no backup. If this machine has several addresses, set \
             node-ip to {own} in nodeRegistration.kubeletExtraArgs of --config"
        )
    })
}

/// kubeadm takes the address of the default route, which may not be on the cluster's network.
pub(super) fn other_interface(own: IpAddr, old: IpAddr) -> Option<String> {
    let any: IpAddr = match old {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    // Connecting a UDP socket looks the route up, and sends nothing.
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((old, 1)).ok()?;
    let source = socket.local_addr().ok()?.ip();
    (source != own).then(|| {
        format!(
            "kubeadm chose {own}, but this machine reaches the old node's {old} from {source}. If \
             that is the cluster's network, add --apiserver-advertise-address {source}"
        )
    })
}

/// Names the objects that have the former endpoint's host. Calico and Cilium are given it when they
/// replace kube-proxy. Objects that only a KMS can decrypt are left out.
pub(super) fn former_endpoint_users(objects: &Objects<'_>, endpoint: &Endpoint) -> Option<String> {
    if endpoint.url == endpoint.former_url {
        return None;
    }
    let authority = url::authority(&endpoint.former_url);
    let host = authority.rsplit_once(':')?.0.trim_matches(['[', ']']);
    let list = |resource: &str| objects.list(resource).unwrap_or_default();
    let mut users = Vec::new();
    for (key, config_map) in list("configmaps/") {
        if !UPDATED.contains(&config_map.text(stored::NAME).as_str())
            && config_map.map(stored::CONFIG_MAP_DATA).values().any(|value| mentions(value, host))
        {
            users.push(key);
        }
    }
    let has_host = |pod: &Stored| {
        let fields = [stored::POD_ENV_VALUES, stored::POD_COMMAND, stored::POD_ARGS];
        fields.into_iter().flat_map(|field| pod.texts(field)).any(|value| mentions(&value, host))
    };
    for (resource, template) in
        [("daemonsets/", stored::DAEMON_SET_POD), ("deployments/", stored::DEPLOYMENT_POD)]
    {
        let mut workloads = list(resource);
        workloads.retain(|_, workload| workload.all(template).iter().any(has_host));
        users.extend(workloads.into_keys());
    }
    let prefix = objects.key("");
    let paths = Vec::from_iter(users.iter().filter_map(|key| key.strip_prefix(&prefix)));
    (!paths.is_empty()).then(|| {
        format!(
            "These objects name {host}: {}. Where that means the API, edit them once it serves, and \
             restart their pods",
            paths.join(", ")
        )
    })
}

/// Whether the value has the host, other than as a part of a longer name or address.
fn mentions(value: &str, host: &str) -> bool {
    let is_of_name = |letter: char| letter.is_alphanumeric() || matches!(letter, '.' | '-');
    let parts = Vec::from_iter(value.split(host));
    let mut neighbours = parts.iter().zip(parts.iter().skip(1));
    neighbours
        .any(|(before, after)| !before.ends_with(is_of_name) && !after.starts_with(is_of_name))
}
