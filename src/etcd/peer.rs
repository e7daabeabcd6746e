//! Reads a member's hash through the peer API. Unlike the client API, it also works for a learner.

use std::sync::Arc;
use std::time::Duration;

use etcd_operator_types::{ClusterId, url};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Bytes;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::client::{HashKv, Tls};
use crate::error::{ErrorKind, EtcdError};

/// Hashing takes about 0.9 s per GB.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The limit for a response, which is a small JSON object or a line of text.
const MAX_RESPONSE_BYTES: usize = 16 * 1024;

#[derive(Debug, thiserror::Error)]
enum PeerError {
    #[error("no response within {} s", TIMEOUT.as_secs())]
    Timeout,
    #[error("the peer URL is not https://<IP>:<port>")]
    Url,
    #[error("{status}: {body}")]
    Status { status: http::StatusCode, body: String },
    #[error("the connection closed early: {0:?}")]
    Closed(hyper::Result<()>),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Tls(#[from] etcd_operator_tls::TlsError),
    #[error(transparent)]
    Request(#[from] http::Error),
    #[error(transparent)]
    Http(#[from] hyper::Error),
    #[error(transparent)]
    Body(Box<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
}

#[derive(serde::Deserialize)]
struct HashResponse {
    #[serde(default)]
    hash: u32,
    #[serde(default)]
    compact_revision: i64,
    #[serde(default)]
    hash_revision: i64,
}

/// Hashes the keyspace of the member at `peer_url` (`https://ip:port`) at a revision that it has
/// applied. `tls` must be signed by the peers' CA. See `GET /members/hashkv` in etcd's
/// `server/etcdserver/corrupt.go`.
///
/// # Errors
/// When the member does not respond within a minute, returns an error status, or belongs to another
/// cluster.
pub async fn hash_kv(
    peer_url: &str,
    tls: &Tls,
    cluster: ClusterId,
    revision: i64,
) -> Result<HashKv, EtcdError> {
    let request = tokio::time::timeout(TIMEOUT, request_hash(peer_url, tls, cluster, revision));
    let response =
        request.await.unwrap_or(Err(PeerError::Timeout)).map_err(|error| EtcdError::Call {
            endpoint: peer_url.to_owned(),
            call: "HashKV via the peer URL",
            kind: ErrorKind::Other,
            message: error.to_string(),
        })?;
    Ok(HashKv {
        hash: response.hash,
        revision: response.hash_revision,
        compact_revision: response.compact_revision,
    })
}

async fn request_hash(
    peer_url: &str,
    tls: &Tls,
    cluster: ClusterId,
    revision: i64,
) -> Result<HashResponse, PeerError> {
    let address = url::strict_address(peer_url).ok_or(PeerError::Url)?;
    let stream = TcpStream::connect(address).await?;
    let connector = TlsConnector::from(Arc::new(tls.config()?));
    let stream = connector.connect(ServerName::IpAddress(address.ip().into()), stream).await?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let request = hyper::Request::get("/members/hashkv")
        .header("Host", address.to_string())
        // etcd rejects a request for another cluster. It expects hex without leading zeros.
        .header("X-Etcd-Cluster-ID", format!("{:x}", cluster.0))
        .body(Full::new(Bytes::from(format!("{{\"revision\":{revision}}}"))))?;
    let exchange = async {
        let response = sender.send_request(request).await?;
        let status = response.status();
        let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES);
        let body = body.collect().await.map_err(PeerError::Body)?.to_bytes();
        if !status.is_success() {
            let body = String::from_utf8_lossy(&body).trim().to_owned();
            return Err(PeerError::Status { status, body });
        }
        Ok(serde_json::from_slice(&body)?)
    };
    tokio::select! {
        response = exchange => response,
        closed = connection => Err(PeerError::Closed(closed)),
    }
}
