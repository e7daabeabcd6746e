//! What the worker has seen of its clients: whether an API server is served, and who was refused.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::AsRawFd as _;
use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use etcd_operator_node::host::open_files_limit;
use etcd_operator_types::Sha256;
use rustls::{CertificateError, Error};
use tokio::net::TcpStream;

use crate::lock;
use crate::status::Status;

/// File descriptors that no client gets. The worker needs three for each endpoint, and a few for
/// its files and its status.
const RESERVED_FILES: u64 = 128;
/// How many fingerprints are kept, which limits the size of the status.
const MAX_CERTIFICATES: usize = 256;
/// An API server has a connection for each resource, and a tool has fewer than this.
const API_SERVER_CONNECTIONS: u64 = 10;

#[derive(Debug, Default)]
pub(crate) struct Clients {
    /// The connections of the API server's port, and their watches that etcd has created.
    connections: Mutex<ByExpiry>,
    pub(crate) watches: Count,
    /// Whether etcd has acknowledged a transaction from that port.
    has_written: AtomicBool,
    refused: Mutex<String>,
    certificates: Mutex<Certificates>,
}

/// Numbers of connections, by the expiry of their client's certificate.
type ByExpiry = BTreeMap<Option<i64>, u64>;

/// A connection that is counted until it is dropped.
pub(crate) struct Connection<'a>(&'a Clients, Option<i64>);

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        let mut all = lock(&self.0.connections);
        all.entry(self.1).and_modify(|count| *count -= 1);
        all.retain(|_, count| *count > 0);
    }
}

/// Client certificates, by their fingerprints.
#[derive(Debug, Default)]
struct Certificates {
    accepted: BTreeSet<u64>,
    /// Those that the previous worker accepted.
    expected: BTreeSet<u64>,
    /// Which of those was refused, and why.
    regression: Option<String>,
}

/// The number of things that are open.
#[derive(Debug, Default)]
pub(crate) struct Count(AtomicU64);

/// A guard that is counted until it is dropped.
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
    /// Forgets earlier writes and refusals, when the worker begins to listen on the API server's
    /// port.
    pub(crate) fn reset(&self) {
        self.has_written.store(false, Relaxed);
        lock(&self.refused).clear();
    }

    /// Counts a connection of the API server's port, whose client has this certificate.
    pub(crate) fn connected(&self, certificate: Option<&[u8]>) -> Connection<'_> {
        let expiry = certificate.and_then(etcd_operator_tls::expiry);
        *lock(&self.connections).entry(expiry).or_default() += 1;
        Connection(self, expiry)
    }

    pub(crate) fn connections(&self) -> u64 {
        lock(&self.connections).values().sum()
    }

    pub(crate) fn wrote(&self) {
        self.has_written.store(true, Relaxed);
    }

    pub(crate) fn is_api_server_served(&self) -> bool {
        self.watches.get() > 0 && self.has_written.load(Relaxed)
    }

    /// Records that a certificate was accepted, or refused with this error.
    pub(crate) fn record_verification(&self, certificate: &[u8], error: Option<&Error>) {
        let hash = Sha256::digest(certificate);
        let fingerprint = u64::from_be_bytes(hash.first_chunk().copied().unwrap_or_default());
        let mut known = lock(&self.certificates);
        match error {
            None if known.accepted.len() < MAX_CERTIFICATES => {
                _ = known.accepted.insert(fingerprint)
            }
            None => {}
            Some(error) => {
                known.accepted.remove(&fingerprint);
                if known.expected.contains(&fingerprint) && !is_expired_or_revoked(error) {
                    let subject = etcd_operator_tls::subject(certificate);
                    known.regression = Some(format!("{subject}: {error}"));
                }
            }
        }
    }

    /// Sets the certificates that the previous worker has accepted.
    pub(crate) fn set_expected(&self, fingerprints: BTreeSet<u64>) {
        lock(&self.certificates).expected = fingerprints;
    }

    /// Which of them this worker has refused, and why.
    pub(crate) fn regression(&self) -> Option<String> {
        lock(&self.certificates).regression.clone()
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
        let (connections, accepted) =
            (self.connections(), lock(&self.certificates).accepted.clone());
        let is_api_server = |(_, count): &(&Option<i64>, &u64)| **count >= API_SERVER_CONNECTIONS;
        let client_certificate_expires_at =
            lock(&self.connections).iter().filter(is_api_server).find_map(|(expiry, _)| *expiry);
        Status {
            serves_api_server,
            connections,
            client_certificate_expires_at,
            refused,
            accepted,
            ..status
        }
    }
}

/// The previous worker would refuse such a certificate too. It only lists it as accepted because
/// the client has not reconnected since.
fn is_expired_or_revoked(error: &Error) -> bool {
    matches!(
        error,
        Error::InvalidCertificate(
            CertificateError::ExpiredContext { .. } | CertificateError::Revoked
        ) | Error::InvalidCertRevocationList(_)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revoked_certificate_is_no_fault_of_the_new_worker() {
        let (old, new) = (Clients::default(), Clients::default());
        old.record_verification(b"known", None);
        new.set_expected(old.report(Status::default()).accepted);
        new.record_verification(b"known", Some(&Error::from(CertificateError::Revoked)));
        new.record_verification(b"stranger", Some(&Error::from(CertificateError::UnknownIssuer)));
        assert_eq!(new.regression(), None);
        new.record_verification(b"known", Some(&Error::from(CertificateError::UnknownIssuer)));
        assert!(new.regression().is_some());
    }
}
