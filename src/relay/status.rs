//! What a running relay reports about itself, at `/status` on the port after its own.

use std::net::Ipv4Addr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const TIMEOUT: Duration = Duration::from_secs(2);
/// Another program may listen on that port.
const LONGEST_RESPONSE: u64 = 64 << 10;

/// A relay's view of etcd. It does not change while the cluster is at rest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Status {
    /// SHA-256 of the worker's binary, once it is known.
    pub binary: Option<String>,
    /// The pinned cluster ID, in hex.
    pub cluster_id: Option<String>,
    /// The ID of the member that gets the requests. Without one, they are held.
    pub home: Option<String>,
    /// The IDs of the fit voters and the connected learners whose URLs are on the disk.
    pub members: Vec<String>,
    /// Why there is no home.
    pub message: String,
    /// On a kubeadm node, whether the relay listens on etcd's loopback port.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_taken_over: bool,
}

/// Asks the relay that serves API servers on `port`.
pub async fn fetch(port: u16) -> Option<Status> {
    let ask = async {
        let mut stream =
            TcpStream::connect((Ipv4Addr::LOCALHOST, port.checked_add(1)?)).await.ok()?;
        stream.write_all(b"GET /status HTTP/1.0\r\n\r\n").await.ok()?;
        let mut response = String::new();
        stream.take(LONGEST_RESPONSE).read_to_string(&mut response).await.ok()?;
        serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()
    };
    tokio::time::timeout(TIMEOUT, ask).await.ok().flatten()
}
