//! The node's network.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener};

/// Whether an interface of the node has this address, so that a process could listen on it.
#[must_use]
pub fn has_address(ip: IpAddr) -> bool {
    let bound = TcpListener::bind(SocketAddr::new(ip, 0));
    // Other errors do not show that the address is missing.
    !bound.is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}
