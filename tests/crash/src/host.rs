//! Fault injection into the agent's calls to its host.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use etcd_operator_agent::host::{Host, HostError, Linux, Signalled};
use etcd_operator_etcd::dial::Dial;
use etcd_operator_etcd::wal::Owner;
use futures::future::BoxFuture;
use rustix::process::Signal;

use crate::etcd::FaultyDialer;
use crate::injector::FaultInjector;

/// A host whose signals and etcd calls pass through the injector.
#[derive(Clone, Debug)]
pub struct Node {
    injector: FaultInjector,
    dial: FaultyDialer,
}

impl Node {
    /// The node of this process.
    #[must_use]
    pub fn new(injector: FaultInjector) -> Self {
        Self { dial: FaultyDialer(injector.clone()), injector }
    }
}

impl Host for Node {
    fn dial(&self) -> &dyn Dial {
        &self.dial
    }

    fn signal(
        &self,
        proc: &Path,
        pid: i32,
        endpoint: SocketAddr,
        signal: Signal,
    ) -> std::io::Result<Signalled> {
        let name = match signal {
            Signal::TERM => "signal TERM",
            Signal::KILL => "signal KILL",
            _ => "signal",
        };
        self.injector.call_sync(name, || Linux.signal(proc, pid, endpoint, signal))
    }

    fn may_signal(&self, pid: i32) -> std::io::Result<()> {
        Linux.may_signal(pid)
    }

    fn reach<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<(), HostError>> {
        Linux.reach(address)
    }

    fn has_address(&self, ip: IpAddr) -> bool {
        Linux.has_address(ip)
    }

    fn others_are_a_quorum<'a>(
        &'a self,
        pki: &'a Path,
        endpoints: &'a [String],
        own: Owner,
    ) -> BoxFuture<'a, Result<(), HostError>> {
        Linux.others_are_a_quorum(pki, endpoints, own)
    }
}
