//! Serves `/metrics`, `/livez` and `/readyz`. They hold no secrets and use plain HTTP, so that a
//! scraper needs no etcd certificate.

use std::net::{Ipv6Addr, SocketAddr};
use std::time::Duration;

use axum::Router;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use etcd_operator_client::clock;
use etcd_operator_types::url;
use tokio::net::TcpListener;

use super::Metrics;
use super::health::Unhealthy;

/// How many consecutive ports are tried, because replicas on the same node share its network.
const PORTS: u16 = 4;
const WATCHDOG_INTERVAL: Duration = Duration::from_secs(30);

/// Makes a wildcard address include IPv6 if an API server is reached over it, because the node is
/// then scraped over it too. Elsewhere a firewall may not cover IPv6.
#[must_use]
pub fn in_family_of(mut address: SocketAddr, api_servers: &[String]) -> SocketAddr {
    let is_ipv6 = |it: &String| url::authority(it).starts_with('[');
    if address.ip().is_unspecified() && api_servers.iter().any(is_ipv6) {
        address.set_ip(Ipv6Addr::UNSPECIFIED.into());
    }
    address
}

/// Serves until the future is dropped. If no port is free, the controller runs without metrics.
pub async fn serve(address: SocketAddr, metrics: Metrics) {
    for port in address.port()..address.port().saturating_add(PORTS) {
        let address = SocketAddr::new(address.ip(), port);
        match TcpListener::bind(address).await {
            Ok(listener) => {
                tracing::info!(%address, "serving metrics");
                if let Err(error) = axum::serve(listener, routes(metrics)).await {
                    tracing::error!(%error, "the metrics server stopped");
                }
                return;
            }
            Err(error) => tracing::info!(%address, %error, "cannot serve metrics on this address"),
        }
    }
    tracing::warn!(
        %address,
        "no port is free for metrics; choose another one with --metrics-address"
    );
}

fn routes(metrics: Metrics) -> Router {
    let (live, ready) = (metrics.health.clone(), metrics.health.clone());
    Router::new()
        .route("/metrics", get(move || std::future::ready(text(&metrics))))
        .route("/livez", get(move || std::future::ready(probe(live.live()))))
        .route("/readyz", get(move || std::future::ready(probe(ready.ready()))))
}

fn text(metrics: &Metrics) -> Response {
    const TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    match metrics.text() {
        Ok(text) => ([(header::CONTENT_TYPE, TYPE)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

fn probe(result: Result<(), Unhealthy>) -> Response {
    match result {
        Ok(()) => "ok\n".into_response(),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")).into_response(),
    }
}

/// Resolves with the cause when this process should exit, so that the kubelet restarts it. A
/// liveness probe would not do: it could reach another replica on the node's network.
pub async fn watchdog(metrics: Metrics) -> String {
    loop {
        clock::sleep(WATCHDOG_INTERVAL).await;
        if let Err(error) = metrics.health.live() {
            return error.to_string();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;

    /// Other tests listen on 127.0.0.1, where a neighbouring port could be one of theirs.
    const HOST: &str = "127.0.83.1";

    async fn request(port: u16, path: &str) -> String {
        let mut stream = TcpStream::connect((HOST, port)).await.unwrap();
        stream
            .write_all(
                format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").as_bytes(),
            )
            .await
            .unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response
    }

    #[test]
    fn the_wildcard_address_includes_ipv6_only_in_a_cluster_that_uses_it() {
        for (given, server, expected) in [
            ("0.0.0.0:1", "https://10.0.0.1:6443", "0.0.0.0:1"),
            ("0.0.0.0:1", "https://api.example", "0.0.0.0:1"),
            ("0.0.0.0:1", "https://[fd00::1]", "[::]:1"),
            ("[::]:1", "https://10.0.0.1:6443", "[::]:1"),
            ("127.0.0.1:1", "https://[fd00::1]:6443", "127.0.0.1:1"),
        ] {
            let address = in_family_of(given.parse().unwrap(), &[server.into()]);
            assert_eq!(address.to_string(), expected, "{given} with {server}");
        }
    }

    #[tokio::test]
    async fn a_replica_that_shares_the_node_takes_the_next_port() {
        let taken = TcpListener::bind((HOST, 0)).await.unwrap();
        let first = taken.local_addr().unwrap();
        let server = tokio::spawn(serve(first, Metrics::default()));
        let port = loop {
            if let Some(port) = (first.port() + 1..first.port() + PORTS)
                .find(|p| std::net::TcpStream::connect((HOST, *p)).is_ok())
            {
                break port;
            }
            tokio::task::yield_now().await;
        };
        let metrics = request(port, "/metrics").await;
        assert!(
            metrics.starts_with("HTTP/1.1 200") && metrics.contains("openmetrics-text"),
            "{metrics}"
        );
        assert!(metrics.ends_with("# EOF\n"), "{metrics}");
        assert!(request(port, "/livez").await.contains("ok"));
        let ready = request(port, "/readyz").await;
        assert!(
            ready.starts_with("HTTP/1.1 503")
                && ready.contains("the API server has not responded yet"),
            "{ready}"
        );
        server.abort();
    }
}
