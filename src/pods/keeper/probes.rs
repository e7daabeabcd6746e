//! Serves the pod's probes from a separate thread that touches neither the disk, nor TLS, nor etcd.
//!
//! Liveness only reflects the keeper, because an etcd that is slow, defragmenting or waiting must
//! not be killed. Readiness is etcd's own, as of the last check.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::clock::sleep_blocking;

/// How long a client may take to send its request, and to read the response.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(500);
/// How many bytes of a request are read.
const MAX_REQUEST: u64 = 1024;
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
pub fn listen(port: u16) -> std::io::Result<TcpListener> {
    TcpListener::bind(SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
}

/// Starts the thread. If the port is in use, it logs that and keeps retrying, so that etcd can
/// still run.
pub fn serve(
    port: u16,
    listening: Option<TcpListener>,
    health: Arc<Health>,
) -> std::io::Result<()> {
    std::thread::Builder::new().name("probe".into()).spawn(move || {
        let listener = listening.unwrap_or_else(|| listen_once_free(port));
        for stream in listener.incoming().flatten() {
            // A client that disconnects needs no handling.
            let _ = respond(stream, &health);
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

fn respond(mut stream: TcpStream, health: &Health) -> std::io::Result<()> {
    stream.set_read_timeout(Some(CLIENT_TIMEOUT))?;
    stream.set_write_timeout(Some(CLIENT_TIMEOUT))?;
    let mut lines = BufReader::new((&stream).take(MAX_REQUEST)).lines();
    let request = lines.next().transpose()?.unwrap_or_default();
    // The headers are read too, because closing a socket with unread data resets the connection.
    while lines.next().transpose()?.is_some_and(|header| !header.is_empty()) {}
    let mut fields = request.split_ascii_whitespace();
    let path = match (fields.next(), fields.next()) {
        (Some("GET" | "HEAD"), Some(path)) => path.split('?').next().unwrap_or_default(),
        _ => "",
    };
    let (status, body) = match (path, health.is_ready()) {
        ("/livez", _) | ("/readyz", true) => ("200 OK", "ok".to_owned()),
        ("/readyz", false) => ("503 Service Unavailable", health.text()),
        _ => ("404 Not Found", "not found; use /livez or /readyz".to_owned()),
    };
    let length = body.len() + 1;
    // `write!` would send each part of the format in a packet of its own.
    let response = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain; charset=utf-8\r\n\
         Content-Length: {length}\r\nConnection: close\r\n\r\n{body}\n"
    );
    stream.write_all(response.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get(port: u16, path: &str) -> String {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
        stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }

    #[test]
    fn liveness_is_the_keepers_and_readiness_is_etcds() {
        // The listener is not closed and opened again. Another test's child process could hold a
        // copy of the closed one until its `exec`, which would reset a waiting connection.
        let listener = listen(0).unwrap();
        let port = listener.local_addr().unwrap().port();
        let health = Arc::new(Health::default());
        health.set_text("Waiting NotAddedYet: details".into());
        serve(port, Some(listener), Arc::clone(&health)).unwrap();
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
