//! Proxies between the peers, which delay the Raft messages to one member.
//!
//! A member gets most messages in the response to its own `GET /raft/stream`, and the others as a
//! `POST /raft`. The proxies tell them apart by their headers, so the peers use no TLS.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, OnceLock, mpsc};
use std::thread;
use std::time::{Duration, Instant};

/// A member lags until this is dropped.
#[must_use]
pub struct Lag {
    proxies: Arc<Proxies>,
    peer_url: String,
}

impl Drop for Lag {
    fn drop(&mut self) {
        self.proxies.delays.lock().unwrap().remove(&self.peer_url);
        self.proxies.lag_ended.notify_all();
    }
}

#[derive(Default)]
pub(crate) struct Proxies {
    /// The delay of each lagging member, by its peer URL.
    delays: Mutex<BTreeMap<String, Duration>>,
    lag_ended: Condvar,
}

impl Proxies {
    pub(crate) fn lag(self: &Arc<Self>, peer_url: &str, delay: Duration) -> Lag {
        self.delays.lock().unwrap().insert(peer_url.into(), delay);
        Lag { proxies: Arc::clone(self), peer_url: peer_url.into() }
    }

    /// Forwards the connections to a member's peer URL to the port on which it listens.
    pub(crate) fn add(self: &Arc<Self>, peer_url: String, port: u16) {
        let listener = TcpListener::bind(peer_url.trim_start_matches("http://")).unwrap();
        let proxies = Arc::clone(self);
        thread::spawn(move || {
            for caller in listener.incoming().flatten() {
                if let Ok(member) = TcpStream::connect(("127.0.0.1", port)) {
                    proxies.connect(&caller, &member, peer_url.clone());
                }
            }
        });
    }

    fn connect(self: &Arc<Self>, caller: &TcpStream, member: &TcpStream, member_url: String) {
        let stream_reader = Arc::new(OnceLock::new());
        let known_reader = Arc::clone(&stream_reader);
        self.forward(member, caller, move |_response| known_reader.get().cloned());
        self.forward(caller, member, move |request| {
            if request.starts_with(b"GET /raft/stream") {
                let head = String::from_utf8_lossy(request);
                let url = head.lines().find_map(|line| line.strip_prefix("X-Peerurls: "))?;
                stream_reader.get_or_init(|| url.to_owned());
            }
            request.starts_with(b"POST /raft").then(|| member_url.clone())
        });
    }

    /// Copies bytes in order. `recipient_of` names the member for which they are a Raft message.
    fn forward(
        self: &Arc<Self>,
        from: &TcpStream,
        to: &TcpStream,
        recipient_of: impl Fn(&[u8]) -> Option<String> + Send + 'static,
    ) {
        let mut from = from.try_clone().unwrap();
        let mut to = to.try_clone().unwrap();
        let (sender, queue) = mpsc::channel();
        thread::spawn(move || {
            let mut buffer = vec![0; 1 << 16];
            while let Ok(count @ 1..) = from.read(&mut buffer) {
                let _ = sender.send((Instant::now(), buffer[..count].to_vec()));
            }
        });
        let proxies = Arc::clone(self);
        thread::spawn(move || {
            let _ = to.set_nodelay(true);
            for (arrival, bytes) in queue {
                if let Some(recipient) = recipient_of(&bytes) {
                    proxies.hold(&recipient, arrival);
                }
                if to.write_all(&bytes).is_err() {
                    break;
                }
            }
            let _ = to.shutdown(Shutdown::Both);
        });
    }

    fn hold(&self, recipient: &str, arrival: Instant) {
        let mut delays = self.delays.lock().unwrap();
        let time_left = |delay: &Duration| delay.checked_sub(arrival.elapsed());
        while let Some(left) = delays.get(recipient).and_then(time_left) {
            delays = self.lag_ended.wait_timeout(delays, left).unwrap().0;
        }
    }
}
