//! The bridge, network namespaces, veth pairs and routes.

use std::path::Path;

use crate::cmd::{run, succeeds};
use crate::error::Result;
use crate::family::{Family, Network};
use crate::layout::{BRIDGE, NAT_ADDRESS, Node, Options, PREFIX, Uplink, VETH};

/// The load balancer's network namespace.
#[must_use]
pub fn lb_netns() -> String {
    format!("{PREFIX}-lb")
}

/// Makes the bridge on the host.
pub fn create_bridge(family: Family) -> Result<()> {
    // Without an address of its own, a bridge has the lowest of its ports. After that node's power
    // cut, the other nodes' responses would not reach the host until it next sends something.
    run(&["ip", "link", "add", BRIDGE, "address", &mac_address(Network::HOST), "type", "bridge"])?;
    run(&["ip", "link", "set", BRIDGE, "up"])?;
    for network in family.networks() {
        let address = format!("address add {} dev {BRIDGE}\n", network.assignment(Network::HOST));
        crate::cmd::run_with_input(&["ip", "-batch", "-"], address.as_bytes())?;
        // A host whose FORWARD policy is DROP (docker's) filters bridged frames too when
        // br_netfilter is loaded.
        let policy = run(&[network.iptables(), "-S", "FORWARD"]).unwrap_or_default();
        if !policy.contains("-P FORWARD ACCEPT") {
            run(&accept_rule(*network, "-I"))?;
        }
    }
    Ok(())
}

fn mac_address(number: u8) -> String {
    format!("02:eb:00:00:00:{number:02x}")
}

fn accept_rule(network: Network, action: &'static str) -> [&'static str; 12] {
    [
        network.iptables(),
        action,
        "FORWARD",
        "-i",
        BRIDGE,
        "-m",
        "comment",
        "--comment",
        PREFIX,
        "-j",
        "ACCEPT",
        "-w",
    ]
}

/// Makes a network namespace with the addresses of this number on the bridge.
fn create_namespace(netns: &str, veth: &str, family: Family, number: u8) -> Result<()> {
    let peer = format!("{veth}-");
    // A machine keeps its MAC address over a power cut, so others' ARP entries stay right.
    let mac = mac_address(number);
    run(&["ip", "netns", "add", netns])?;
    run(&["ip", "link", "add", veth, "type", "veth", "peer", "name", &peer])?;
    run(&["ip", "link", "set", &peer, "netns", netns])?;
    let mut inside =
        format!("link set lo up\nlink set {peer} name eth0 address {mac}\nlink set eth0 up\n");
    for network in family.networks() {
        inside += &format!(
            "address add {} dev eth0\nroute add {} via {}\n",
            network.assignment(number),
            network.default_route(),
            network.ip(Network::HOST)
        );
    }
    crate::cmd::run_with_input(&["ip", "-n", netns, "-batch", "-"], inside.as_bytes())?;
    run(&["ip", "link", "set", veth, "master", BRIDGE, "up"])?;
    Ok(())
}

/// The routes to the pods of `nodes`, but not of `except`.
fn pod_routes(nodes: &[Node], except: Option<&Node>) -> String {
    let nodes = nodes.iter().filter(|n| Some(*n) != except);
    let routes = nodes.flat_map(|n| n.pod_cidrs().into_iter().zip(n.ips()));
    routes.map(|(pods, ip)| format!("route replace {pods} via {ip}\n")).collect()
}

/// The load balancer's namespace, and the host's routes to pods.
pub fn create_lb(options: &Options) -> Result<()> {
    create_namespace(&lb_netns(), &format!("{VETH}lb"), options.family, Network::LB)?;
    let routes = pod_routes(&options.machines(), None);
    crate::cmd::run_with_input(&["ip", "-n", &lb_netns(), "-batch", "-"], routes.as_bytes())?;
    crate::cmd::run_with_input(&["ip", "-batch", "-"], routes.as_bytes())?;
    Ok(())
}

/// Creates a node's network. It is re-created at each start, so that no state survives a power cut.
pub fn create_node(options: &Options, node: &Node) -> Result<()> {
    remove_node(node);
    create_namespace(&node.netns(), &node.veth(), node.family, node.number())?;
    let netns = node.netns();
    let commands = pod_routes(&options.machines(), Some(node)) + &uplink_commands(options.uplink);
    crate::cmd::run_with_input(&["ip", "-n", &netns, "-batch", "-"], commands.as_bytes())?;
    // These sysctls are per network namespace. The second exists only with br_netfilter.
    for network in node.family.networks() {
        let bridged = format!("/proc/sys/net/bridge/bridge-nf-call-{}", network.iptables());
        let sysctls = format!(
            "echo 1 > /proc/sys/net/{} && if [ -e {bridged} ]; then echo 1 > {bridged}; fi",
            network.forwarding()
        );
        run(&["nsenter", &format!("--net=/run/netns/{netns}"), "sh", "-c", &sysctls])?;
    }
    Ok(())
}

/// The second interface leads nowhere: both ends of its cable are in the node.
fn uplink_commands(uplink: Uplink) -> String {
    match uplink {
        Uplink::Bridge => String::new(),
        Uplink::Nat => format!(
            "link add nat0 type veth peer name nat1\nlink set nat1 up\nlink set nat0 up\n\
             address add {NAT_ADDRESS}/24 dev nat0\nroute replace default via 10.0.2.2\n"
        ),
    }
}

/// Updates all routes to the pods of a new or readdressed node.
pub fn reroute(options: &Options, moved: &Node) -> Result<()> {
    let route = pod_routes(std::slice::from_ref(moved), None);
    let others = options.machines().into_iter().filter(|n| n != moved).map(|n| n.netns());
    for netns in
        others.chain([lb_netns()]).filter(|netns| Path::new("/run/netns").join(netns).exists())
    {
        crate::cmd::run_with_input(&["ip", "-n", &netns, "-batch", "-"], route.as_bytes())?;
    }
    crate::cmd::run_with_input(&["ip", "-batch", "-"], route.as_bytes())?;
    Ok(())
}

/// Removes a node's network.
pub fn remove_node(node: &Node) {
    remove(&node.netns(), &node.veth());
}

fn remove(netns: &str, veth: &str) {
    if Path::new("/sys/class/net").join(veth).exists() {
        succeeds(&["ip", "link", "delete", veth]);
    }
    if Path::new("/run/netns").join(netns).exists() {
        succeeds(&["ip", "netns", "delete", netns]);
    }
}

/// Takes a node's link down, so that its dying processes cannot send a FIN.
pub fn unplug(node: &Node) {
    succeeds(&["ip", "link", "set", &node.veth(), "down"]);
}

/// Removes all of the bed's links, network namespaces and iptables rules from the machine.
pub fn remove_all() {
    let names = |dir: &str| -> Vec<String> {
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        entries.map(|e| e.file_name().to_string_lossy().into_owned()).collect()
    };
    for link in names("/sys/class/net") {
        if link.starts_with(VETH) {
            succeeds(&["ip", "link", "delete", &link]);
        }
    }
    for netns in names("/run/netns") {
        if netns.starts_with(&format!("{PREFIX}-")) {
            succeeds(&["ip", "netns", "delete", &netns]);
        }
    }
    // `ip netns add` mounts this directory on demand. It stays while other namespaces exist.
    if names("/run/netns").is_empty() && succeeds(&["mountpoint", "-q", "/run/netns"]) {
        succeeds(&["umount", "/run/netns"]);
    }
    if Path::new("/sys/class/net").join(BRIDGE).exists() {
        succeeds(&["ip", "link", "delete", BRIDGE]);
    }
    for network in [Network::V4, Network::V6] {
        while succeeds(&accept_rule(network, "-C")) && succeeds(&accept_rule(network, "-D")) {}
    }
}
