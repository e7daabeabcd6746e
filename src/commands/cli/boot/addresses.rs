//! Chooses the first node's addresses, so that boot etcd, the kubelet and the API server agree.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use etcd_operator_node::boot;
use etcd_operator_node::host::has_address;
use etcd_operator_recover::rebuild::PreparedBoot;
use etcd_operator_types::url;

use super::args::BootArgs;
use super::error::{BootError, Result};
use super::kubeadm::Config;
use super::kubelet;
use crate::node_relay::NodeRelay;

pub(super) struct Addresses {
    /// The Node's address, at which boot etcd listens.
    pub(super) node: IpAddr,
    pub(super) api_server: IpAddr,
    /// Whether kubeadm has to give the Node's address to the kubelet.
    pub(super) needs_node_ip: bool,
}

impl Addresses {
    pub(super) fn choose(
        args: &BootArgs,
        relay: &NodeRelay<'_>,
        config: &Config,
        rebuilt: Option<&PreparedBoot>,
    ) -> Result<Self> {
        let services = config.service_range();
        let family: IpAddr = if services.contains(':') {
            Ipv6Addr::UNSPECIFIED.into()
        } else {
            Ipv4Addr::UNSPECIFIED.into()
        };
        let is_of_family = |ip: &IpAddr| ip.is_ipv6() == family.is_ipv6();
        let of_api_server = config.api_server_address()?;
        let of_data = rebuilt.and_then(|rebuilt| Some(url::address(&rebuilt.peer_url)?.ip()));
        let service = kubelet::Settings::of_service(&relay.args);
        let reported = service.node_ips().map_or_else(|| config.node_addresses(), Ok)?;
        let of_kubelet = of_data.filter(|ip| reported.contains(ip)).or(reported.first().copied());
        let by_default = || boot::default_address_like(family).or_else(boot::default_address);
        let Some(node) = of_kubelet.or(of_api_server).or(of_data).or_else(by_default) else {
            let why = "this node has no default route; name its address with --apiserver-advertise-address";
            return Err(BootError::Usage(why.into()));
        };
        check_node(args, node, of_data)?;

        let api_server = of_api_server.or(reported.into_iter().find(is_of_family)).unwrap_or(node);
        if !is_of_family(&api_server) {
            return Err(BootError::Usage(format!(
                "the API server would not start, because its address {api_server} and the Services' \
                 range {services} are of different families; change --apiserver-advertise-address, or \
                 --service-cidr (networking.serviceSubnet), such as to fd00:10:96::/112 for IPv6"
            )));
        }
        // With --host-root, this machine's routes and names are not the node's.
        let needs_node_ip = !args.is_on_own_node() || needs_node_ip(relay, config, &service, node);
        Ok(Self { node, api_server, needs_node_ip })
    }
}

/// Whether the kubelet would report another address than `ip`, or may do so. The operator finds boot
/// etcd's node by that address. But a Node with `--node-ip` does not follow a change of the machine's
/// address, so the flag is set only where it is needed.
fn needs_node_ip(
    relay: &NodeRelay<'_>,
    config: &Config,
    service: &kubelet::Settings,
    ip: IpAddr,
) -> bool {
    if service.node_ips().is_some() {
        return false;
    }
    if service.has_cloud_provider() || config.has_cloud_provider() {
        // Such a kubelet reports no address by itself. With two families, though, a single address
        // would cost the Node its second one.
        return !config.is_dual_stack() || boot::default_address() != Some(ip);
    }
    let node_name = config.node_name().unwrap_or(&relay.args.node_name);
    kubelet::own_choice(node_name) != Some(ip)
}

fn check_node(args: &BootArgs, ip: IpAddr, of_data: Option<IpAddr>) -> Result<()> {
    if ip.is_loopback() || args.is_on_own_node() && !has_address(ip) {
        return Err(BootError::Usage(format!(
            "other nodes cannot reach this one at {ip}; name its own address with \
             --apiserver-advertise-address, in advertiseAddress of --config, or in the kubelet's --node-ip"
        )));
    }
    match of_data.filter(|of_data| *of_data != ip) {
        None => Ok(()),
        Some(of_data) => Err(BootError::Usage(format!(
            "`rebuild` has written boot etcd's data for {of_data}, and not for {ip}; use that address, \
             or empty the data directory and rebuild with --boot-peer-url"
        ))),
    }
}
