//! The settings of a first node that `boot` accepts, although they may not do what the user expects.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs as _};
use std::path::Path;

use etcd_operator_node::boot::source_address;
use etcd_operator_pki as pki;
use etcd_operator_types::url;

use super::args::BootArgs;
use super::kubeadm::Config;
use crate::node_relay::{CaWithKey, NodeRelay};

/// kubeadm's default of ten years, which is also that of a CA from `boot`.
const DEFAULT_CA_VALIDITY: [&str; 2] = ["87600h", "87600h0m0s"];

/// `found_ca` is `None` if `boot` generates etcd's CA.
pub(super) fn all(
    args: &BootArgs,
    relay: &NodeRelay<'_>,
    config: &Config,
    node_ip: IpAddr,
    found_ca: Option<&CaWithKey>,
) -> Vec<String> {
    let mut warnings = Vec::new();
    if config.endpoint_url().is_none() {
        let text = "without --control-plane-endpoint, kubeadm joins no further control-plane node";
        warnings.push(text.to_owned());
    }
    if args.is_on_own_node() {
        warnings.extend(virtual_address(config, node_ip));
    }
    let shared_flags = config.shared_flags_with(node_ip).into_iter();
    warnings.extend(shared_flags.map(|flag| address_for_all_nodes(flag, node_ip)));
    warnings.extend(config.dropped_settings().into_iter().map(dropped_setting));
    warnings.extend(match found_ca {
        Some(ca) => shared_ca(&relay.args.local_path(&config.pki_dir()), ca),
        None => ignored_ca_validity(relay, config),
    });
    warnings
}

/// An endpoint may also lead straight to the first node. A virtual IP differs in that the node has
/// another address for the same network. This is no refusal, because routes can have the same effect.
fn virtual_address(config: &Config, node_ip: IpAddr) -> Option<String> {
    let own = source_for_neighbors(node_ip).filter(|own| *own != node_ip)?;
    let endpoint = config.endpoint_url()?;
    let mut of_endpoint = url::authority(&endpoint).to_socket_addrs().ok()?;
    of_endpoint.any(|address| address.ip() == node_ip).then(|| {
        format!(
            "{node_ip} is the address of the control-plane endpoint, and this node reaches that \
             network from {own}. If {node_ip} is a virtual IP of keepalived or kube-vip, etcd on \
             this node would lose its address whenever the virtual IP is on another node. In that \
             case, run this command again with --apiserver-advertise-address={own} before `kubeadm \
             init`, and change any --node-ip of the kubelet to that address"
        )
    })
}

/// The address from which this node would connect to the addresses next to `ip`. IPv6 gives no
/// answer, because Linux chooses the most similar source address there.
fn source_for_neighbors(ip: IpAddr) -> Option<IpAddr> {
    let IpAddr::V4(ip) = ip else { return None };
    // One of the two may be the broadcast address, which has no source.
    let neighbors = [1, 2].map(|bit| Ipv4Addr::from_bits(ip.to_bits() ^ bit));
    neighbors.into_iter().find_map(|neighbor| source_address(neighbor.into()))
}

fn address_for_all_nodes(flag: &str, node_ip: IpAddr) -> String {
    format!(
        "{flag} in apiServer.extraArgs of --config is this node's address, {node_ip}. kubeadm would \
         give the same address to the API server of each node that joins. Remove that flag. Pass \
         each node's own address as --apiserver-advertise-address, to this command and to `kubeadm \
         join`"
    )
}

fn dropped_setting(field: &str) -> String {
    let instead = match field {
        "dataDir" => {
            "The members keep their data below /var/lib/etcd. Mount the disk there on each \
             control-plane node, or run `etcd-operator install --data-root DIR` before the pivot"
        }
        "extraArgs" | "extraEnvs" => {
            "After the pivot, put the settings into spec.etcd of the EtcdCluster; see \
             docs/reference/api.md"
        }
        "imageTag" => "Use --etcd-version",
        "serverCertSANs" | "peerCertSANs" => {
            "The operator issues each member's certificates for the addresses of its Node, so \
             connect to those"
        }
        _ => "The EtcdCluster has the members' settings; see docs/reference/api.md",
    };
    format!("etcd.local.{field} of --config has no effect. {instead}")
}

/// etcd gives full access to each certificate from its CA. This is no refusal, because some
/// installers have only one CA.
fn shared_ca(etcd_pki_dir: &Path, ca: &CaWithKey) -> Option<String> {
    let file = etcd_pki_dir.with_file_name("ca.crt");
    pki::same_key(&fs::read_to_string(&file).ok()?, ca.issuer.pem()).then(|| {
        format!(
            "etcd's CA is also the cluster's CA, {}. Any client certificate of the cluster, such as \
             a kubelet's, can then read and change all Secrets in etcd. Give etcd a CA of its own; \
             `boot` generates one if there is none",
            file.display()
        )
    })
}

fn ignored_ca_validity(relay: &NodeRelay<'_>, config: &Config) -> Option<String> {
    let validity = config.ca_validity().filter(|time| !DEFAULT_CA_VALIDITY.contains(time))?;
    Some(format!(
        "caCertificateValidityPeriod of --config has no effect on etcd's CA, which `boot` generates \
         for 10 years. To get {validity}, do this before `kubeadm init`: delete {}, {} and {}, \
         run `kubeadm init phase certs etcd-ca` with your --config, and run `boot` again",
        relay.args.local_path(&config.pki_dir()).display(),
        relay.key_dirs().parent().display(),
        relay.paths().dir.display()
    ))
}
