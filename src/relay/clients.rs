//! What the worker has seen of its clients: whether an API server is served, and who was refused.

use std::os::fd::AsRawFd as _;
use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use etcd_operator_node::host::open_files_limit;
use tokio::net::TcpStream;

use crate::lock;
use crate::status::Status;

/// File descriptors that no client gets. The worker needs three for each endpoint, and a few for
/// its files and its status.
const RESERVED_FILES: u64 = 128;

#[derive(Default)]
pub(crate) struct Clients {
    /// The connections of the API server's port, and their watches that etcd has created.
    pub(crate) connections: Count,
    pub(crate) watches: Count,
    /// Whether etcd has acknowledged a transaction from that port.
    has_written: AtomicBool,
    refused: Mutex<String>,
}

/// The number of things that are open.
#[derive(Default)]
pub(crate) struct Count(AtomicU64);

/// Is counted until it is dropped.
pub(crate) struct Counted<'a>(&'a Count);

impl Count {
    pub(crate) fn add(&self) -> Counted<'_> {
        self.0.fetch_add(1, Relaxed);
        Counted(self)
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Relaxed);
    }
}

impl Clients {
    /// The worker has begun to listen on the API server's port.
    pub(crate) fn start_over(&self) {
        self.has_written.store(false, Relaxed);
        lock(&self.refused).clear();
    }

    pub(crate) fn wrote(&self) {
        self.has_written.store(true, Relaxed);
    }

    pub(crate) fn is_api_server_served(&self) -> bool {
        self.watches.get() > 0 && self.has_written.load(Relaxed)
    }

    /// Records a refusal. A client that tries again and again is logged once.
    pub(crate) fn refuse(&self, why: String) {
        let mut refused = lock(&self.refused);
        if *refused != why {
            tracing::warn!(why, "refused a client");
            *refused = why;
        }
    }

    /// Whether a socket that was opened for a client leaves the reserve alone. The kernel hands out
    /// the lowest free descriptor, so all below this one are in use.
    pub(crate) fn has_room_for(&self, socket: &TcpStream) -> bool {
        let limit = open_files_limit();
        let has_room = u64::from(socket.as_raw_fd().unsigned_abs()) + RESERVED_FILES < limit;
        if !has_room {
            self.refuse(format!(
                "the relay has reached its limit of {limit} open files; raise LimitNOFILE of the \
                 container runtime's service"
            ));
        }
        has_room
    }

    /// Fills in the clients' part of the status.
    pub(crate) fn report(&self, status: Status) -> Status {
        let serves_api_server = self.is_api_server_served();
        let refused = if serves_api_server { String::new() } else { lock(&self.refused).clone() };
        Status { serves_api_server, connections: self.connections.get(), refused, ..status }
    }
}
