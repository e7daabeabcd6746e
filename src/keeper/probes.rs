//! Serves the pod's probes from a separate thread that touches neither the disk, nor TLS, nor etcd.
//!
//! Liveness only reflects the keeper, because an etcd that is slow, defragmenting or waiting must
//! not be killed. Readiness is etcd's own, as of the last check.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::clock::sleep_blocking;

/// How long a client may take to send its request, and to read the response.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(500);
/// The delay between attempts to listen while the port is in use.
const LISTEN_RETRY: Duration = Duration::from_secs(1);

/// The state that the probes report.
#[derive(Debug, Default)]
pub struct Health {
    ready: AtomicBool,
    text: Mutex<String>,
}

/// Whether etcd reports that it is ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// Its `/readyz` returned 200.
    Ready,
    /// It did not, or etcd is not running.
    NotReady,
}

impl Health {
    /// Sets etcd's readiness. Returns whether it changed.
    pub fn set_readiness(&self, readiness: Readiness) -> bool {
        let ready = readiness == Readiness::Ready;
        self.ready.swap(ready, Ordering::Relaxed) != ready
    }

    pub fn readiness(&self) -> Readiness {
        if self.ready.load(Ordering::Relaxed) { Readiness::Ready } else { Readiness::NotReady }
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
        let mut logged = false;
        let mut listening = listening;
        let listener = loop {
            match listening.take().map_or_else(|| listen(port), Ok) {
                Ok(listener) => break listener,
                Err(error) if !logged => {
                    tracing::error!(
                        port,
                        %error,
                        "cannot listen for probes; retrying (check that the port is free)"
                    );
                    logged = true;
                }
                Err(_) => {}
            }
            sleep_blocking(LISTEN_RETRY);
        };
        for stream in listener.incoming().flatten() {
            // A client that disconnects needs no handling.
            let _ = respond(stream, &health);
        }
    })?;
    Ok(())
}

fn respond(mut stream: TcpStream, health: &Health) -> std::io::Result<()> {
    stream.set_read_timeout(Some(CLIENT_TIMEOUT))?;
    stream.set_write_timeout(Some(CLIENT_TIMEOUT))?;
    let mut buffer = [0; 1024];
    let mut filled = 0;
    // Only the first line is needed. The rest is read so that closing does not reset the
    // connection.
    while let Some(unfilled) = buffer.get_mut(filled..).filter(|r| !r.is_empty()) {
        match stream.read(unfilled)? {
            0 => break,
            n => filled += n,
        }
        if buffer.get(..filled).is_some_and(|read| read.windows(4).any(|w| w == b"\r\n\r\n")) {
            break;
        }
    }
    let request = String::from_utf8_lossy(buffer.get(..filled).unwrap_or_default());
    let mut fields = request.split_ascii_whitespace();
    let path = match (fields.next(), fields.next()) {
        (Some("GET" | "HEAD"), Some(path)) => path.split('?').next().unwrap_or_default(),
        _ => "",
    };
    let (status, body) = match (path, health.readiness()) {
        ("/livez", _) => ("200 OK", "ok".to_owned()),
        ("/readyz", Readiness::Ready) => ("200 OK", "ok".to_owned()),
        ("/readyz", Readiness::NotReady) => ("503 Service Unavailable", health.text()),
        _ => ("404 Not Found", "not found; use /livez or /readyz".to_owned()),
    };
    let length = body.len() + 1;
    write!(
        stream,
        "HTTP/1.1 {status}\r\nContent-Type: text/plain; charset=utf-8\r\n\
         Content-Length: {length}\r\nConnection: close\r\n\r\n{body}\n"
    )?;
    stream.flush()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get(port: u16, path: &str) -> String {
        let mut stream = loop {
            if let Ok(stream) = TcpStream::connect((Ipv4Addr::LOCALHOST, port)) {
                break stream;
            }
            std::thread::yield_now();
        };
        write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }

    #[test]
    fn liveness_is_the_keepers_and_readiness_is_etcds() {
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let health = Arc::new(Health::default());
        health.set_text("Waiting NotAddedYet: details".into());
        serve(port, None, Arc::clone(&health)).unwrap();
        assert!(get(port, "/livez").starts_with("HTTP/1.1 200 "));
        let waiting = get(port, "/readyz");
        assert!(
            waiting.starts_with("HTTP/1.1 503 ") && waiting.contains("NotAddedYet"),
            "{waiting}"
        );
        assert!(health.set_readiness(Readiness::Ready));
        assert!(!health.set_readiness(Readiness::Ready));
        assert!(get(port, "/readyz?verbose").starts_with("HTTP/1.1 200 "));
        assert!(get(port, "/metrics").starts_with("HTTP/1.1 404 "));
    }
}
