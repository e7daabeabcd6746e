//! Checks that a new worker serves the clients that the old one served. If not, the worker exits,
//! which makes a supervisor of any release roll back to the previous binary.

use std::path::PathBuf;
use std::time::Duration;

use etcd_operator_node::files::write_text;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::files::{refuse, verdict_of};
use crate::serve::drain::upgrade_spread;
use crate::status;
use crate::upstream::Upstream;

const TICK: Duration = Duration::from_millis(250);
/// An API server moves to the new worker within the old one's spread. This time follows the
/// spread, and an API server writes every 10 s. The supervisor installs the binary after 60 s.
const SERVED_AFTER_SPREAD: Duration = Duration::from_secs(28);
/// If clients are refused and none has a watch by then, the API is down.
const REFUSED_FOR: Duration = Duration::from_secs(5);
/// rustls's errors for a client without a certificate, and for one without TLS.
const NOT_AN_API_SERVER: [&str; 2] = ["peer sent no certificates", "received corrupt message"];

pub(super) struct Trial {
    staged: PathBuf,
    /// Whether the previous worker served an API server.
    had_api_server: bool,
    /// Whether it refused clients itself, and served none.
    had_refusals: bool,
    /// How soon this worker must serve the API server.
    served_within: Duration,
}

impl Trial {
    /// Asks the previous worker, which is still the only one that serves its status.
    pub(super) async fn begin(upstream: &Upstream, port: u16) -> Self {
        let staged = std::env::current_exe().unwrap_or_default();
        let before = status::fetch(port).await.unwrap_or_default();
        let had_api_server = before.serves_api_server;
        upstream.clients.set_expected(before.accepted);
        let served_within = upgrade_spread(before.connections) + SERVED_AFTER_SPREAD;
        Self { staged, had_api_server, had_refusals: !before.refused.is_empty(), served_within }
    }

    /// Resolves only if the trial fails, and says why.
    pub(super) async fn wait_for_failure(self, upstream: &Upstream) -> String {
        // Ticks are counted, so that a paused machine does not count.
        let (mut waited, mut was_served) = (Duration::ZERO, false);
        let why = loop {
            sleep(TICK).await;
            waited += TICK;
            if !self.is_staged().await {
                return std::future::pending().await;
            }
            was_served |= upstream.clients.is_api_server_served();
            if let Some(why) = self.failure(upstream, waited, was_served) {
                break why;
            }
        };
        let (staged, verdict) = (self.staged, why.clone());
        // The binary must not be installed while this worker finishes its calls.
        let _ = spawn_blocking(move || {
            write_text(&verdict_of(&staged), verdict.as_bytes()).and(refuse(&staged, "it gave up"))
        })
        .await;
        why
    }

    fn failure(&self, upstream: &Upstream, waited: Duration, was_served: bool) -> Option<String> {
        if let Some(client) = upstream.clients.regression() {
            return Some(format!("it refused a client that the previous binary served: {client}"));
        }
        if was_served || upstream.mode.is_bypassed(&upstream.operator_dir) {
            return None;
        }
        // Refusals count even if the previous worker served no API server, because after a reboot
        // the API server may have started since.
        let refused = upstream.status().refused;
        let is_other_client = NOT_AN_API_SERVER.iter().any(|text| refused.contains(text));
        let is_locked_out = !refused.is_empty()
            && !is_other_client
            && !self.had_refusals
            && upstream.clients.watches.get() == 0;
        if is_locked_out && waited >= REFUSED_FOR {
            return Some(format!("it serves no API server, and refused a client: {refused}"));
        }
        (self.had_api_server && waited >= self.served_within).then(|| {
            let seconds = self.served_within.as_secs();
            format!("it has not served the node's API server within {seconds} s")
        })
    }

    /// The supervisor ends the trial by renaming the binary.
    async fn is_staged(&self) -> bool {
        let staged = self.staged.clone();
        spawn_blocking(move || staged.exists()).await.unwrap_or(true)
    }
}
