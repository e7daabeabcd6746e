//! Queries etcd's `/readyz`, over plain HTTP on loopback.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::AbortHandle;

use crate::clock::sleep;
use crate::probes::{Health, Readiness};

const TIMEOUT: Duration = Duration::from_secs(1);
/// The interval while etcd is not ready. It is short because a start takes about a second.
const NOT_READY_INTERVAL: Duration = Duration::from_millis(100);

/// Keeps the pod's readiness equal to etcd's. Dropping it marks the pod as not ready.
pub struct ReadinessWatch {
    task: AbortHandle,
    health: Arc<Health>,
}

impl ReadinessWatch {
    pub fn start(port: u16, interval: Duration, health: Arc<Health>) -> Self {
        let shared = Arc::clone(&health);
        let task = tokio::spawn(async move {
            loop {
                let readiness = query(port, Check::Serving).await;
                if shared.set_readiness(readiness) {
                    tracing::info!(?readiness, "etcd's readiness changed");
                }
                sleep(match readiness {
                    Readiness::Ready => interval,
                    Readiness::NotReady => interval.min(NOT_READY_INTERVAL),
                })
                .await;
            }
        });
        Self { task: task.abort_handle(), health }
    }
}

impl Drop for ReadinessWatch {
    fn drop(&mut self) {
        // The runtime has one thread, so the task cannot run again and overwrite the value.
        self.task.abort();
        self.health.set_readiness(Readiness::NotReady);
    }
}

/// What etcd must be ready for.
#[derive(Clone, Copy, Debug)]
pub enum Check {
    /// It serves clients.
    Serving,
    /// It has applied its log, even if that contains a CORRUPT alarm.
    LogApplied,
}

/// Queries the etcd with this metrics port once.
pub async fn query(port: u16, check: Check) -> Readiness {
    let path = match check {
        Check::Serving => "/readyz",
        Check::LogApplied => "/readyz?exclude=data_corruption",
    };
    match tokio::time::timeout(TIMEOUT, get(port, path)).await {
        Ok(Ok(response)) if response.starts_with(b"HTTP/1.1 200") => Readiness::Ready,
        Ok(Ok(_) | Err(_)) | Err(_) => Readiness::NotReady,
    }
}

async fn get(port: u16, path: &str) -> std::io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = Vec::new();
    stream.take(4096).read_to_end(&mut response).await?;
    Ok(response)
}
