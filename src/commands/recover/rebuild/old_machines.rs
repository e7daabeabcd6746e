//! The checks that keep a rebuild from creating a second cluster beside a living one.
//!
//! Silence proves nothing, because a machine may be unreachable or start later. The plan therefore
//! also tells the administrator to keep the old machines off.

use std::path::Path;
use std::time::Duration;

use etcd_operator_client::clock;
use etcd_operator_etcd::db::Db;
use etcd_operator_etcd::http;
use etcd_operator_tls::client_config;
use etcd_operator_types::url;
use futures::future::{join, join_all};
use tokio::net::TcpStream;

use super::error::Result;

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Where the cluster's API was served.
#[derive(Default)]
pub(super) struct OldApi {
    pub(super) urls: Vec<String>,
    /// The cluster's CA, in PEM format.
    pub(super) ca: Vec<u8>,
}

/// Describes the old machines that respond, if any does.
pub(super) async fn find_alive(snapshot: &Path, api: &OldApi) -> Result<Option<String>> {
    let members = Db::open(snapshot)?.members()?;
    let peer_urls = members.iter().flat_map(|member| &member.peer_urls);
    let etcds = join_all(peer_urls.map(|url| probe_member(url)));
    let api_servers = join_all(api.urls.iter().map(|url| probe_api(url, &api.ca)));
    let (etcds, api_servers) = join(etcds, api_servers).await;
    let alive = Vec::from_iter(etcds.into_iter().chain(api_servers).flatten());
    Ok((!alive.is_empty()).then(|| format!("the old cluster still responds: {}", alive.join(", "))))
}

/// A member without a quorum may serve no client, but it always listens for its peers.
async fn probe_member(peer_url: &str) -> Option<String> {
    clock::within(PROBE_TIMEOUT, TcpStream::connect(url::authority(peer_url))).await?.ok()?;
    Some(format!("etcd's peer port at {peer_url}"))
}

/// A load balancer accepts connections without a server, so only the cluster's certificate counts.
async fn probe_api(url: &str, ca: &[u8]) -> Option<String> {
    let tls = client_config(ca, None).ok()?;
    clock::within(PROBE_TIMEOUT, http::get(url, Some(tls), "/version")).await?.ok()?;
    Some(format!("an API server at {url}"))
}
