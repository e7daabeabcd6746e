//! One URL at which an etcd listens, and the names of the flags that list etcd's URLs.

use std::net::SocketAddr;

use etcd_operator_types::url;

use crate::sockets::covers;

pub(super) const CLIENT: &str = "listen-client-urls";
pub(super) const METRICS: &str = "listen-metrics-urls";
pub(super) const PEER_URLS: &str = "initial-advertise-peer-urls";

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

    /// Whether it listens at this address.
    pub(super) fn includes(self, address: SocketAddr) -> bool {
        covers(self.address, address)
    }
}
