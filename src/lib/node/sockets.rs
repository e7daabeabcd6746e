//! Reads the kernel's tables of TCP sockets, `/proc/net/tcp` and `/proc/net/tcp6`.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

pub use procfs_core::net::TcpState;
use procfs_core::net::{TcpNetEntries, TcpNetEntry};
use procfs_core::{ExplicitSystemInfo, FromBufReadSI as _};

/// Only the byte order matters for these tables.
const SYSTEM: ExplicitSystemInfo = ExplicitSystemInfo {
    is_little_endian: cfg!(target_endian = "little"),
    boot_time_secs: 0,
    ticks_per_second: 0,
    page_size: 0,
};

/// One TCP socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Socket {
    /// The address on this node.
    pub local: SocketAddr,
    /// `0.0.0.0:0` for a listener.
    pub remote: SocketAddr,
    /// Whether it listens or is connected.
    pub state: TcpState,
    /// The user that created the socket.
    pub uid: u32,
    /// Its inode, as in `/proc/<pid>/fd`.
    pub inode: u64,
}

impl From<TcpNetEntry> for Socket {
    fn from(entry: TcpNetEntry) -> Self {
        // A client of a dual-stack listener shows as ::ffff:a.b.c.d.
        let plain =
            |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
        let TcpNetEntry { local_address, remote_address, state, uid, inode, .. } = entry;
        Self { local: plain(local_address), remote: plain(remote_address), state, uid, inode }
    }
}

/// Reads one of the two files.
///
/// # Errors
/// When the file cannot be read, or has a line that describes no socket.
pub fn read_table(file: &Path) -> io::Result<Vec<Socket>> {
    let entries = TcpNetEntries::from_buf_read(std::fs::read(file)?.as_slice(), &SYSTEM);
    Ok(entries.map_err(io::Error::other)?.0.into_iter().map(Socket::from).collect())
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
    let tables = ["net/tcp", "net/tcp6"].map(|name| read_table(&proc.join(name)));
    let sockets = tables.into_iter().flatten().flatten();
    sockets
        .filter(|socket| socket.state == TcpState::Established && socket.local.port() == port)
        .map(|socket| socket.remote.ip())
        .collect()
}
