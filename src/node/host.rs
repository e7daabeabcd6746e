//! The node's network.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener};

/// Whether an interface of the node has this address, so that a process could listen there.
#[must_use]
pub fn has_address(ip: IpAddr) -> bool {
    // Any other error says nothing about the address.
    !matches!(TcpListener::bind(SocketAddr::new(ip, 0)), Err(error) if error.kind() == ErrorKind::AddrNotAvailable)
}
