//! The program of the rehearsal's pod. It only reads from etcd.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use etcd_operator_client::{clock, process};
use etcd_operator_etcd::client::{CALL_TIMEOUT, EtcdClient, Tls};
use etcd_operator_etcd::error::EtcdError;
use etcd_operator_node::contract::Paths;
use etcd_operator_node::{files, relay};

use super::{Report, report_file};
use crate::args::AgentArgs;
use crate::host::sockets;
use crate::kubeadm::api_server;

/// The key that an API server's health check reads.
const KEY: &str = "/registry/health";
/// The files may change until the takeover, so the rehearsal is repeated.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// A failure is reported once it has occurred this often in a row, because an election can cause a
/// single one.
const FAILURES: u32 = 3;
/// The number of connections that are timed. The fastest one is the least affected by other load.
const SAMPLES: usize = 5;

/// What would make a takeover fail, and the remedy.
#[derive(Debug, thiserror::Error)]
enum Finding {
    #[error("cannot read {0}: {1}")]
    File(PathBuf, #[source] std::io::Error),
    #[error(
        "kubeadm's etcd takes no new connection with the API server's {0} ({1}); check it with \
         `kubeadm certs check-expiration`, because any restart of etcd would cut the API server off"
    )]
    Member(PathBuf, #[source] EtcdError),
    #[error(
        "the relay does not serve a client with the API server's {0}, although etcd does ({1}); \
         see the relay's log"
    )]
    Relay(PathBuf, #[source] EtcdError),
    #[error(
        "kubeadm's etcd takes no new connection with its own peer certificate ({0}); check it with \
         `kubeadm certs check-expiration`"
    )]
    Peer(#[source] EtcdError),
}

/// The command-line arguments of a rehearsal.
#[derive(Clone, Debug)]
pub struct RehearsalArgs {
    /// `/var/lib/etcd-operator/<namespace>/<cluster>`.
    pub dir: PathBuf,
    /// The client address of kubeadm's etcd.
    pub member: SocketAddr,
    /// Its loopback address, if the API server uses no other.
    pub loopback: Option<SocketAddr>,
    /// The API server's `--etcd-cafile`.
    pub ca: PathBuf,
    /// The API server's `--etcd-certfile`.
    pub cert: PathBuf,
    /// The API server's `--etcd-keyfile`.
    pub key: PathBuf,
}

/// Repeats the rehearsal and writes its report, until SIGTERM.
///
/// # Errors
/// Never.
pub async fn rehearse(args: RehearsalArgs) -> Result<(), Infallible> {
    tokio::select! {
        never = repeat(&args) => match never {},
        () = process::shutdown_signal() => Ok(()),
    }
}

async fn repeat(args: &RehearsalArgs) -> Infallible {
    let paths = Paths::of(args.dir.clone(), PathBuf::new());
    let file = report_file(&paths);
    let mut failures = 0;
    loop {
        // The agent reports a relay that is not healthy.
        let Some(port) = healthy_relay(&paths).await else {
            clock::sleep(RETRY_DELAY).await;
            continue;
        };
        let report = rehearse_once(args, &paths, port).await;
        failures = if report.findings.is_empty() { 0 } else { FAILURES.min(failures + 1) };
        if (1..FAILURES).contains(&failures) {
            clock::sleep(RETRY_DELAY).await;
            continue;
        }
        if files::read(&file).ok().flatten().as_ref() != Some(&report) {
            tracing::info!(?report, "rehearsed the takeover");
            if let Err(error) = files::write(&file, &report) {
                tracing::error!(%error, file = %file.display(), "cannot write the report");
            }
        }
        clock::sleep(if failures == 0 { REPEAT_INTERVAL } else { RETRY_DELAY * FAILURES }).await;
    }
}

async fn healthy_relay(paths: &Paths) -> Option<u16> {
    let port = relay::port(&paths.dir)?;
    relay::fetch(port).await?.home.map(|_| port)
}

async fn rehearse_once(args: &RehearsalArgs, paths: &Paths, relay_port: u16) -> Report {
    let member = format!("https://{}", args.member);
    let mut report = Report::default();
    let open = sockets::read(&AgentArgs::default()).ok();
    let connections = open.zip(args.loopback).map(|(all, at)| api_server::connections(&all, at));
    if connections == Some(0) {
        let finding = "the API server has no connection to etcd, so a takeover could not be \
                       verified; get the pod kube-apiserver running first";
        report.findings.push(finding.into());
    }
    match check_as_api_server(args, &member, &etcd_operator_relay::url(relay_port)).await {
        Ok(connect_time) => {
            let count = connections.and_then(|count| u32::try_from(count).ok()).unwrap_or(0);
            // The API server opens all its connections at once.
            let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
            report.reconnect_seconds = connect_time.saturating_mul(count).as_secs() / cores;
        }
        Err(finding) => report.findings.push(finding.to_string()),
    }
    report.findings.extend(
        check_as_peer(&paths.pki(), &member).await.err().map(|finding| finding.to_string()),
    );
    report
}

/// Returns how long one connection through the relay takes.
async fn check_as_api_server(
    args: &RehearsalArgs,
    member: &str,
    relay: &str,
) -> Result<Duration, Finding> {
    let tls = read_tls(&args.ca, &args.cert, &args.key)?;
    // Open connections outlive their certificates, so the API server may work until etcd restarts.
    connect(member, &tls).await.map_err(|error| Finding::Member(args.cert.clone(), error))?;
    let through_relay = async {
        let mut fastest = Duration::MAX;
        for _ in 0..SAMPLES {
            let started = clock::instant();
            EtcdClient::new(relay, &tls).await?.status(CALL_TIMEOUT).await?;
            fastest = fastest.min(started.elapsed());
        }
        connect(relay, &tls).await?.hold_watch().await.map(|_| fastest)
    };
    through_relay.await.map_err(|error| Finding::Relay(args.cert.clone(), error))
}

/// Checks the peer certificate, because a restarted member needs new connections to its peers.
async fn check_as_peer(pki: &Path, member: &str) -> Result<(), Finding> {
    let [ca, cert, key] = ["ca.crt", "peer.crt", "peer.key"].map(|name| pki.join(name));
    let tls = read_tls(&ca, &cert, &key)?;
    let called = async { EtcdClient::new(member, &tls).await?.status(CALL_TIMEOUT).await };
    called.await.map(drop).map_err(Finding::Peer)
}

async fn connect(url: &str, tls: &Tls) -> Result<EtcdClient, EtcdError> {
    let client = EtcdClient::new(url, tls).await?;
    client.get(KEY, CALL_TIMEOUT).await.map(|_| client)
}

fn read_tls(ca: &Path, cert: &Path, key: &Path) -> Result<Tls, Finding> {
    let read = |file: &Path| std::fs::read(file).map_err(|error| Finding::File(file.into(), error));
    Ok(Tls { ca: read(ca)?, cert: read(cert)?, key: read(key)? })
}
