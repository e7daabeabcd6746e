//! Loopback ports that no other test process uses, not even one of another run or user.
//!
//! A process claims a block of ports by binding an abstract Unix socket. Like a port, such a socket
//! belongs to a network namespace, and the kernel frees it when the process ends.

use std::net::TcpListener;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Mutex;

/// The blocks lie below the kernel's ephemeral range, so that no outgoing connection takes a port
/// before the test binds it.
const FIRST_PORT: u16 = 11_000;
const BLOCKS: u16 = 200;
const BLOCK_SIZE: u16 = 100;

/// A port that nothing listens on.
pub fn port() -> u16 {
    reserve(1)
}

/// A URL on loopback that nothing listens on.
pub fn url(scheme: &str) -> String {
    format!("{scheme}://127.0.0.1:{}", port())
}

/// Returns the first of `count` consecutive free ports.
pub fn reserve(count: u16) -> u16 {
    static UNUSED: Mutex<Range<u16>> = Mutex::new(0..0);
    assert!(count <= BLOCK_SIZE);
    let mut unused = UNUSED.lock().unwrap();
    loop {
        if unused.len() < count.into() {
            *unused = claim_block();
        }
        let first = unused.start;
        unused.start += count;
        if (first..first + count).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok()) {
            return first;
        }
    }
}

fn claim_block() -> Range<u16> {
    let claim = |block: u16| {
        let first = FIRST_PORT + block * BLOCK_SIZE;
        let name = SocketAddr::from_abstract_name(format!("etcd-operator-test-ports-{first}"));
        std::mem::forget(UnixDatagram::bind_addr(&name.unwrap()).ok()?);
        Some(first..first + BLOCK_SIZE)
    };
    // The children of a test may outlive it for a moment, so the next test starts elsewhere.
    let start = u16::try_from(std::process::id() % u32::from(BLOCKS)).unwrap();
    (start..BLOCKS).chain(0..start).find_map(claim).expect("all blocks of ports are taken")
}
