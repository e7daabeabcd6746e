//! Parses the kernel's tables of TCP sockets, `/proc/net/tcp` and `/proc/net/tcp6`.
//!
//! Each line is one socket. On a little-endian machine, `0100007F:094B` stands for `127.0.0.1:2379`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

/// One TCP socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Socket {
    /// The address on this node.
    pub local: SocketAddr,
    /// `0.0.0.0:0` for a listener.
    pub remote: SocketAddr,
    /// Whether it listens or is connected.
    pub state: SocketState,
    /// The user that created the socket.
    pub uid: u32,
    /// Its inode, as in `/proc/<pid>/fd`.
    pub inode: u64,
}

/// The states that matter here (Linux `include/net/tcp_states.h`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SocketState {
    /// `TCP_ESTABLISHED`, 1.
    Established,
    /// `TCP_LISTEN`, 10.
    Listen,
    /// A connection that is being opened or closed.
    Other,
}

/// Parses one of the two files. Invalid lines are skipped, because the kernel may truncate the last
/// one.
pub fn parse(text: &str) -> Vec<Socket> {
    text.lines().skip(1).filter_map(parse_line).collect()
}

fn parse_line(line: &str) -> Option<Socket> {
    // sl local remote state tx:rx tr:when retransmits uid timeout inode ...
    let mut fields = line.split_ascii_whitespace().skip(1);
    let local = address(fields.next()?)?;
    let remote = address(fields.next()?)?;
    let state = match u8::from_str_radix(fields.next()?, 16).ok()? {
        0x01 => SocketState::Established,
        0x0A => SocketState::Listen,
        _ => SocketState::Other,
    };
    let mut rest = fields.skip(3);
    let uid = rest.next()?.parse().ok()?;
    let inode = rest.nth(1)?.parse().ok()?;
    Some(Socket { local, remote, state, uid, inode })
}

/// Parses the kernel's hexadecimal format: 32-bit words in host byte order, whose bytes are in
/// network order.
fn address(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let port = u16::from_str_radix(port, 16).ok()?;
    let word = |from: usize| {
        Some(u32::from_str_radix(address.get(from..from + 8)?, 16).ok()?.to_ne_bytes())
    };
    let ip = match address.len() {
        8 => IpAddr::V4(Ipv4Addr::from(word(0)?)),
        32 => {
            let mut bytes = [0_u8; 16];
            for (slot, from) in bytes.as_chunks_mut().0.iter_mut().zip([0, 8, 16, 24]) {
                *slot = word(from)?;
            }
            // A client of a dual-stack listener shows as ::ffff:a.b.c.d.
            Ipv6Addr::from(bytes).to_canonical()
        }
        _ => return None,
    };
    Some(SocketAddr::new(ip, port))
}

/// Whether a listener that is bound to `bound` gets the connections to `address`. In Go, a wildcard
/// covers both IPv4 and IPv6.
#[must_use]
pub fn covers(bound: SocketAddr, address: SocketAddr) -> bool {
    bound.port() == address.port() && (bound.ip() == address.ip() || bound.ip().is_unspecified())
}

/// The remote addresses of the established connections to a port of the node.
#[must_use]
pub fn clients_of_port(proc: &Path, port: u16) -> Vec<IpAddr> {
    let tables = ["net/tcp", "net/tcp6"].map(|name| std::fs::read_to_string(proc.join(name)));
    let sockets = tables.into_iter().flatten().flat_map(|table| parse(&table));
    sockets
        .filter(|socket| socket.state == SocketState::Established && socket.local.port() == port)
        .map(|socket| socket.remote.ip())
        .collect()
}
