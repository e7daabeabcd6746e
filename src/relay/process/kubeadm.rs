//! On a kubeadm node, the relay also listens where the API server expects etcd, for as long as the
//! keeper runs the member. Connections that were accepted there outlive the listener, unless the
//! takeover has failed and the API server is to turn to kubeadm's etcd.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::status::failed_takeover;
use crate::upstream::Upstream;

/// How often the keeper's file is checked. It is on a file system in memory.
const POLL: Duration = Duration::from_millis(50);
/// How often the port is tried while kubeadm's etcd has it. An API server whose connection is
/// refused waits a second before it tries again.
const BIND_RETRY: Duration = Duration::from_millis(2);
/// After so many tries, kubeadm's etcd has kept the port for longer than it takes to stop.
const FAST_TRIES: u32 = 15_000;

#[derive(Default)]
pub(super) struct Takeover {
    listener: Option<TcpListener>,
    tries: u32,
    /// Closes the connections that were accepted.
    pub(super) cut: CancellationToken,
}

impl Takeover {
    /// Waits for a connection. Cancel safe.
    pub(super) async fn accept(&mut self, upstream: &Upstream) -> TcpStream {
        loop {
            let Some(kubeadm) = upstream.kubeadm() else { return std::future::pending().await };
            if !kubeadm.held.exists() {
                if failed_takeover(&kubeadm.held).exists() {
                    std::mem::take(&mut self.cut).cancel();
                }
                (self.listener, self.tries) = (None, 0);
            } else if self.listener.is_none() {
                // With SO_REUSEPORT, the old and the new worker of an upgrade both listen.
                self.listener = super::listen_at(kubeadm.address, true).ok();
                self.tries = self.tries.saturating_add(1);
                upstream.clients.start_over();
            }
            let is_listening = self.listener.is_some();
            if upstream.has_taken_over.swap(is_listening, Ordering::Relaxed) != is_listening {
                tracing::info!(address = %kubeadm.address, is_listening, "etcd's loopback port");
            }
            match &self.listener {
                Some(listener) => match tokio::time::timeout(POLL, listener.accept()).await {
                    Ok(Ok((tcp, _))) => return tcp,
                    Ok(Err(_)) => sleep(POLL).await,
                    Err(_) => {}
                },
                None if (1..FAST_TRIES).contains(&self.tries) => sleep(BIND_RETRY).await,
                None => sleep(POLL).await,
            }
        }
    }
}
