//! Serves the pod's probes from a separate thread that touches neither the disk, nor TLS, nor etcd.
//!
//! Liveness only reflects the keeper, because an etcd that is slow, defragmenting or waiting must
//! not be killed. Readiness is etcd's own, as of the last check.

use std::io;
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::serve::ListenerExt as _;

use crate::clock::{sleep, sleep_blocking};

/// How long a client may take to send its request, and to read the response.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay between attempts to listen while the port is in use.
const LISTEN_RETRY: Duration = Duration::from_secs(1);

/// The state that the probes report.
#[derive(Debug, Default)]
pub struct Health {
    ready: AtomicBool,
    text: Mutex<String>,
}

impl Health {
    /// Sets etcd's readiness. Returns whether it changed.
    pub fn set_ready(&self, is_ready: bool) -> bool {
        self.ready.swap(is_ready, Ordering::Relaxed) != is_ready
    }

    /// Whether etcd is running, and its `/readyz` returned 200.
    pub fn is_ready(&self) -> bool {
        self.ready.load(Ordering::Relaxed)
    }

    /// Sets the body of a failed readiness probe.
    pub fn set_text(&self, text: String) {
        *self.text.lock().unwrap_or_else(PoisonError::into_inner) = text;
    }

    fn text(&self) -> String {
        self.text.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Opens the port for probes.
pub fn listen(port: u16) -> io::Result<TcpListener> {
    TcpListener::bind(SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
}

/// Starts the thread. If the port is in use, it logs that and keeps retrying, so that etcd can
/// still run.
pub fn serve(port: u16, listening: Option<TcpListener>, health: Arc<Health>) -> io::Result<()> {
    std::thread::Builder::new().name("probe".into()).spawn(move || {
        let listener = listening.unwrap_or_else(|| listen_once_free(port));
        if let Err(error) = answer_probes(listener, health) {
            tracing::error!(port, %error, "cannot serve probes");
        }
    })?;
    Ok(())
}

fn listen_once_free(port: u16) -> TcpListener {
    let mut result = listen(port);
    if let Err(error) = &result {
        tracing::error!(
            port,
            %error,
            "cannot listen for probes; retrying (check that the port is free)"
        );
    }
    loop {
        if let Ok(listener) = result {
            return listener;
        }
        sleep_blocking(LISTEN_RETRY);
        result = listen(port);
    }
}

/// Blocks the thread with a runtime of its own, which goes on while the keeper's main loop is stuck.
fn answer_probes(listener: TcpListener, health: Arc<Health>) -> io::Result<()> {
    let routes = Router::new()
        .route("/livez", get(async || respond(StatusCode::OK, "ok")))
        .route("/readyz", get(readiness))
        .fallback(async || respond(StatusCode::NOT_FOUND, "not found; use /livez or /readyz"))
        .with_state(health);
    listener.set_nonblocking(true)?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let listener = tokio::net::TcpListener::from_std(listener)?;
        axum::serve(listener.tap_io(close_after_timeout), routes).await
    })
}

/// axum has no timeout, so stalled clients could otherwise use up the keeper's file descriptors.
fn close_after_timeout(stream: &mut tokio::net::TcpStream) {
    let Ok(socket) = stream.as_fd().try_clone_to_owned() else { return };
    tokio::spawn(async move {
        sleep(CLIENT_TIMEOUT).await;
        // This fails if the connection has already ended.
        let _ = TcpStream::from(socket).shutdown(Shutdown::Both);
    });
}

async fn readiness(State(health): State<Arc<Health>>) -> Response {
    if health.is_ready() {
        respond(StatusCode::OK, "ok")
    } else {
        respond(StatusCode::SERVICE_UNAVAILABLE, &health.text())
    }
}

fn respond(status: StatusCode, text: &str) -> Response {
    (status, [(header::CONNECTION, "close")], format!("{text}\n")).into_response()
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use super::*;

    fn get(port: u16, path: &str) -> String {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
        stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }

    fn start(health: &Arc<Health>) -> u16 {
        // The listener is not closed and opened again. Another test's child process could hold a
        // copy of the closed one until its `exec`, which would reset a waiting connection.
        let listener = listen(0).unwrap();
        let port = listener.local_addr().unwrap().port();
        serve(port, Some(listener), Arc::clone(health)).unwrap();
        port
    }

    /// The test never yields, so its runtime is as stuck as the keeper's main loop can be.
    #[tokio::test]
    async fn a_stuck_main_loop_and_a_stalled_client_hold_up_no_probe() {
        let port = start(&Arc::default());
        let mut stalled = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
        stalled.write_all(b"GET /livez").unwrap();
        assert!(get(port, "/livez").starts_with("HTTP/1.1 200 "));
        stalled.set_read_timeout(Some(CLIENT_TIMEOUT * 10)).unwrap();
        stalled.read_to_end(&mut Vec::new()).expect("the keeper closes the connection");
    }

    #[test]
    fn liveness_is_the_keepers_and_readiness_is_etcds() {
        let health = Arc::new(Health::default());
        health.set_text("Waiting NotAddedYet: details".into());
        let port = start(&health);
        assert!(get(port, "/livez").starts_with("HTTP/1.1 200 "));
        let waiting = get(port, "/readyz");
        assert!(
            waiting.starts_with("HTTP/1.1 503 ") && waiting.contains("NotAddedYet"),
            "{waiting}"
        );
        assert!(health.set_ready(true));
        assert!(!health.set_ready(true));
        assert!(get(port, "/readyz?verbose").starts_with("HTTP/1.1 200 "));
        assert!(get(port, "/metrics").starts_with("HTTP/1.1 404 "));
    }
}
