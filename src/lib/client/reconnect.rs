//! Sends a request again after a closed connection, as kubectl does.
//!
//! A load balancer accepts a connection before it reaches an API server. If that server has just
//! failed, the load balancer closes the connection, and gives the next connection to another server.

use http::{Method, Request, Response};
use kube::Client;
use kube::client::Body;

use crate::failover::could_not_connect;
use crate::request::copy;
use crate::{clock, retry};

/// How often one request is sent again. The pauses add up to about 4 s, which delays the error if
/// no API server is left behind the load balancer.
const RECONNECTS: u32 = 4;

/// Wraps a client. A write is sent again only if the connection was closed during the handshake.
pub(crate) fn client(inner: Client) -> Client {
    let namespace = inner.default_namespace().to_owned();
    let service = tower::service_fn(move |request: Request<Body>| send(inner.clone(), request));
    Client::new(service, namespace)
}

async fn send(client: Client, mut request: Request<Body>) -> kube::Result<Response<Body>> {
    let is_read = request.method() == Method::GET;
    let may_send_again = |error: &kube::Error| {
        retry::is_connection_closed(error) && (is_read || could_not_connect(error))
    };
    let mut pauses = retry::pauses();
    for _ in 0..RECONNECTS {
        let Some(spare) = copy(&request) else { break };
        match client.send(request).await {
            Err(error) if may_send_again(&error) => request = spare,
            result => return result,
        }
        clock::sleep(pauses.next_pause()).await;
    }
    client.send(request).await
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use crate::ApiServers;
    use crate::failover::Server;
    use crate::failover::tests::{get, slow};

    fn client_of(server: Server) -> Client {
        ApiServers::one(&server.url, server.client, "default").reconnecting_client()
    }

    fn post() -> Request<Vec<u8>> {
        Request::post("/x").body(b"{}".to_vec()).unwrap()
    }

    /// What a load balancer does with one connection, after it has read the first bytes.
    #[derive(Clone, Copy)]
    enum Treatment {
        Close,
        Respond,
    }
    use Treatment::{Close, Respond};

    /// Treats one connection after the other. With the scheme `https`, the first bytes are those of
    /// the handshake. Also returns the count of connections.
    async fn load_balancer(scheme: &str, treatments: &[Treatment]) -> (Client, Arc<AtomicU32>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("{scheme}://{}", listener.local_addr().unwrap());
        let connections = Arc::new(AtomicU32::new(0));
        let (counter, treatments) = (Arc::clone(&connections), treatments.to_vec());
        tokio::spawn(async move {
            for treatment in treatments {
                let (mut socket, _) = listener.accept().await.unwrap();
                counter.fetch_add(1, Ordering::SeqCst);
                assert_ne!(socket.read(&mut [0_u8; 8192]).await.unwrap(), 0);
                if matches!(treatment, Respond) {
                    let response = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
                    socket.write_all(response).await.unwrap();
                }
            }
        });
        etcd_operator_tls::install_provider();
        let mut config = kube::Config::new(url.parse().unwrap());
        config.root_cert = Some(Vec::new());
        let transport = crate::transport::client(&config).unwrap();
        (client_of(Server { url, client: transport }), connections)
    }

    #[tokio::test]
    async fn a_read_is_sent_again_after_a_closed_connection() {
        let (client, _) = load_balancer("http", &[Close, Close, Respond]).await;
        assert_eq!(client.request_text(get("/x")).await.unwrap(), "ok");
    }

    #[tokio::test]
    async fn a_write_that_was_sent_is_not_sent_again() {
        let (client, connections) = load_balancer("http", &[Close, Respond]).await;
        assert!(client.request_text(post()).await.is_err());
        assert_eq!(connections.load(Ordering::SeqCst), 1);
    }

    #[tokio::test]
    async fn a_closed_handshake_is_repeated_also_for_a_write_but_not_for_ever() {
        let (client, connections) = load_balancer("https", &[Close; 10]).await;
        assert!(client.request_text(post()).await.is_err());
        assert_eq!(connections.load(Ordering::SeqCst), 1 + RECONNECTS);
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_that_times_out_is_not_sent_again() {
        let started = clock::instant();
        let client = client_of(slow(crate::REQUEST_TIMEOUT * 2));
        assert!(retry::is_slow(&client.request_text(get("/x")).await.unwrap_err()));
        assert_eq!(started.elapsed(), crate::REQUEST_TIMEOUT, "this is tokio's paused clock");
    }
}
