//! The addresses at which an etcd listens, and which of them the operator's processes need.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use etcd_operator_types::{Ports, url};

use super::Arguments;
use super::supported::Finding;

pub(super) const CLIENT: &str = "listen-client-urls";
pub(super) const METRICS: &str = "listen-metrics-urls";
pub(super) const PEER_URLS: &str = "initial-advertise-peer-urls";
const CLIENT_URLS: &str = "advertise-client-urls";
const LISTENER_FLAGS: [&str; 4] = [CLIENT, METRICS, "listen-client-http-urls", "listen-peer-urls"];
const PORTS: Ports = Ports::SELF_HOSTED;

/// A TCP listener. The only host name that etcd accepts for one is `localhost`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Listener {
    pub(super) address: SocketAddr,
    pub(super) is_tls: bool,
}

impl Listener {
    pub(super) fn parse(url: &str) -> Option<Self> {
        // Go listens on the first IPv4 address of a name.
        let address = url::address(&url.replace("//localhost:", "//127.0.0.1:"))?;
        Some(Self { address, is_tls: url.starts_with("https:") })
    }

    /// Whether it listens at this address. In Go, a wildcard includes both IPv4 and IPv6.
    pub(super) fn includes(self, address: SocketAddr) -> bool {
        self.address == address
            || self.address.port() == address.port() && self.address.ip().is_unspecified()
    }
}

impl Arguments {
    pub(super) fn listeners(&self, flag: &str) -> impl Iterator<Item = Listener> {
        self.list(flag).filter_map(Listener::parse)
    }

    /// The IPs that the node must have for etcd to start.
    pub fn listening_ips(&self) -> impl Iterator<Item = IpAddr> {
        let listeners = LISTENER_FLAGS.into_iter().flat_map(|flag| self.listeners(flag));
        listeners.map(|listener| listener.address.ip()).filter(|ip| !ip.is_unspecified())
    }

    /// The advertised peer URL at which the operator knows the member.
    #[must_use]
    pub fn peer(&self) -> Option<SocketAddr> {
        let peers = self.list(PEER_URLS).filter_map(url::strict_address);
        let has_clients = |peer: &SocketAddr| self.advertises((peer.ip(), PORTS.client).into());
        peers.min_by_key(|peer| (peer.port() != PORTS.peer, !has_clients(peer)))
    }

    fn advertises(&self, client: SocketAddr) -> bool {
        self.list(CLIENT_URLS).any(|url| url::strict_address(url) == Some(client))
    }

    /// The loopback address at which kubeadm's API server expects etcd, and which the relay takes.
    /// Unless the listeners name another, kubeadm uses that of the advertised address's family.
    #[must_use]
    pub fn loopback(&self) -> Option<SocketAddr> {
        let own = self.peer()?.ip();
        let listed = self.listeners(CLIENT).map(|listener| listener.address);
        let listed = listed.filter(|it| it.ip().is_loopback() && it.port() == PORTS.client);
        let default: IpAddr =
            if own.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
        // The tests' nodes have other addresses of 127.0.0.0/8, which they advertise.
        let listed = listed.filter(|it| it.ip() != own).min_by_key(|it| it.ip() != default);
        Some(listed.unwrap_or((default, PORTS.client).into()))
    }

    /// The peer, the client and the loopback address.
    pub(super) fn addresses(&self, findings: &mut Vec<Finding>) -> Option<[SocketAddr; 3]> {
        self.check_reserved_ports(findings);
        let is_usable = |peer: &SocketAddr| {
            let ip = peer.ip();
            let is_localhost = ip == Ipv4Addr::LOCALHOST || ip == Ipv6Addr::LOCALHOST;
            peer.port() == PORTS.peer && !ip.is_unspecified() && !is_localhost
        };
        let Some(peer) = self.peer().filter(is_usable) else {
            findings.push(Finding::Lacks(PEER_URLS, "https://<the node's IP>:2380".into()));
            return None;
        };
        let (client, loopback) = (SocketAddr::new(peer.ip(), PORTS.client), self.loopback()?);
        let lacks = |flag| Finding::Lacks(flag, format!("https://{client}"));
        if !self.advertises(client) {
            findings.push(lacks(CLIENT_URLS));
        }
        if !self.listeners(CLIENT).any(|it| it.is_tls && it.includes(client)) {
            findings.push(lacks(CLIENT));
        }
        if self.listeners(CLIENT).any(|it| !it.is_tls && it.includes(loopback)) {
            findings.push(Finding::Plain(loopback));
        }
        Some([peer, client, loopback])
    }

    /// Reports listeners on the ports that the keeper needs for etcd and for its own probes.
    fn check_reserved_ports(&self, findings: &mut Vec<Finding>) {
        for flag in LISTENER_FLAGS {
            for port in [PORTS.metrics, PORTS.client_http, PORTS.probe] {
                let is_usable_metrics_listener =
                    |it: Listener| flag == METRICS && port == PORTS.metrics && !it.is_tls;
                let address = (Ipv4Addr::LOCALHOST, port).into();
                if self
                    .listeners(flag)
                    .any(|it| it.includes(address) && !is_usable_metrics_listener(it))
                {
                    findings.push(Finding::Port(flag, port));
                }
            }
        }
    }
}
