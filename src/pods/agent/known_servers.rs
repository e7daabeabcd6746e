//! Keeps the addresses of the API servers on the node's disk.
//!
//! A worker has no API server of its own, and the configured list may name only nodes that are down
//! or were replaced. Without this file, an agent that starts there would need kube-proxy.

use std::net::SocketAddr;
use std::path::PathBuf;

use tokio::sync::watch;

use crate::args::AgentArgs;
use crate::host::files;

const FILE: &str = "api-servers.json";

/// Reads the addresses, and starts a task that writes each change until the sender is dropped.
pub(crate) fn keep(args: &AgentArgs) -> watch::Sender<Vec<SocketAddr>> {
    let file = args.local_path(&args.operator_root).join(FILE);
    let (known, changes) =
        watch::channel(files::read_json(&file).ok().flatten().unwrap_or_default());
    tokio::spawn(write(file, changes));
    known
}

async fn write(file: PathBuf, mut changes: watch::Receiver<Vec<SocketAddr>>) {
    while changes.changed().await.is_ok() {
        let (file, known) = (file.clone(), changes.borrow_and_update().clone());
        let write = move || files::write_json(&file, &known, files::PUBLIC);
        if let Ok(Err(problem)) = tokio::task::spawn_blocking(write).await {
            tracing::warn!(%problem, "cannot save the API servers' addresses for the next start");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_next_agent_knows_the_api_servers_of_the_last() {
        let root = tempfile::tempdir().unwrap();
        let args = AgentArgs { operator_root: root.path().into(), ..AgentArgs::default() };
        std::fs::write(root.path().join(FILE), "[\"192.0").unwrap();
        assert!(keep(&args).borrow().is_empty(), "a damaged file prevents no start");

        let servers = ["192.0.2.4:6443", "[2001:db8::5]:6443"].map(|it| it.parse().unwrap());
        let (known, changes) = watch::channel(Vec::new());
        known.send_replace(servers.to_vec());
        drop(known);
        write(root.path().join(FILE), changes).await;
        assert_eq!(*keep(&args).borrow(), servers);
    }
}
