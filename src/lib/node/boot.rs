//! Where `etcd-operator boot` puts boot etcd. `pivot` and `rebuild` rely on that.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};

/// The name of its member.
pub const NAME: &str = "boot";
/// The name of its file in the static pod directory.
pub const MANIFEST: &str = "boot-etcd.yaml";
/// The configuration for `kubeadm init` that leads to it. `kubeadm reset` leaves that file there.
pub const KUBEADM_CONFIG: &str = "/etc/kubernetes/kubeadm-boot.yaml";
/// Its data directory.
pub const DATA_DIR: &str = "/var/lib/etcd-boot";
/// Its port for clients.
pub const CLIENT_PORT: u16 = 12379;
/// Its port for peers.
pub const PEER_PORT: u16 = 12380;

/// The directory of its certificates and of the CA, in kubeadm's `certificatesDir` if that is set.
#[must_use]
pub fn pki_dir(certificates_dir: &str) -> PathBuf {
    let dir = Some(certificates_dir).filter(|dir| !dir.is_empty());
    Path::new(dir.unwrap_or("/etc/kubernetes/pki")).join("etcd")
}

/// The source address of this node's default route, IPv4 before IPv6.
#[must_use]
pub fn default_address() -> Option<IpAddr> {
    default_address_like(Ipv4Addr::UNSPECIFIED.into())
        .or_else(|| default_address_like(Ipv6Addr::UNSPECIFIED.into()))
}

/// The source address of the default route in the family of `example`. No packet is sent.
#[must_use]
pub fn default_address_like(example: IpAddr) -> Option<IpAddr> {
    // These addresses are reserved for documentation, so only a default route leads there.
    source_address(match example {
        IpAddr::V4(_) => [203, 0, 113, 1].into(),
        IpAddr::V6(_) => [0x2001, 0xdb8, 0, 0, 0, 0, 0, 1].into(),
    })
}

/// The address from which this node would connect to `destination`. No packet is sent.
#[must_use]
pub fn source_address(destination: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = match destination {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(SocketAddr::new(destination, 1)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
