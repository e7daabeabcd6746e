//! Calls peer URLs as this machine's etcd does. They respond without a quorum, and say which cluster
//! they belong to.
//!
//! [`ask`] gets `/members` from each URL. [`unlisted`] finds URLs that are worth asking although the
//! member list lacks them. For example, if member `a` lists only itself while `--initial-cluster` also
//! names `b`, then another cluster ID at `b` shows that the two have become separate clusters.

use std::io::ErrorKind as Io;
use std::net::SocketAddr;
use std::time::Duration;

use etcd_operator_client::clock;
use etcd_operator_etcd::client::Member;
use etcd_operator_etcd::db::Db;
use etcd_operator_etcd::http::{self, HttpError, Response};
use etcd_operator_node::host::has_address;
use etcd_operator_node::sockets::clients_of_port;
use etcd_operator_plan::diagnosis::{Answer, Contact, Etcd, Role};
use etcd_operator_types::{Timestamp, url};
use futures::future::join_all;
use rustls::ClientConfig;
use serde_json::Value;

use crate::credentials::as_peer;
use crate::local::{Local, Machine};

/// How many connections to the peer port are traced back to their machines.
const MAX_CALLERS: usize = 16;

/// A peer URL to call.
pub(crate) struct Target {
    pub(crate) url: String,
    /// Why the URL is called. A silent `ConfiguredPeer` keeps the check for a split cluster from
    /// passing, unless the operator runs the cluster. A silent `PossiblePeer` is ignored.
    pub(crate) role: Role,
}

/// A response to an HTTP request.
pub(crate) struct HttpPage {
    pub(crate) response: Response,
    pub(crate) clock_offset_ms: Option<i64>,
}

/// What a peer URL has said.
pub(crate) struct Peer {
    pub(crate) contact: Contact,
    pub(crate) members: Vec<Member>,
    pub(crate) clock_offset_ms: Option<i64>,
}

/// Gets a page. A failure is returned as the [`Answer`] from which the diagnosis takes its advice.
pub(crate) async fn get(
    url: &str,
    tls: Option<ClientConfig>,
    path: &str,
    timeout: Duration,
) -> Result<HttpPage, Answer> {
    let sent = clock::now();
    // `timeout` is the limit for one request. This call also has to open the connection, so it gets
    // twice as long.
    let response = clock::within(timeout * 2, http::get(url, tls, path)).await;
    let response = response.ok_or_else(|| Answer::NoEtcdReply("no response in time".into()))?;
    let response = response.map_err(|error| classify(&error))?;
    let clock_offset_ms = response.date.and_then(|date| clock_offset_ms(date, sent, clock::now()));
    Ok(HttpPage { response, clock_offset_ms })
}

/// How far the server's clock is ahead, by its `Date` header. A slow response allows no estimate.
fn clock_offset_ms(date: Timestamp, sent: Timestamp, received: Timestamp) -> Option<i64> {
    if received.since(sent) >= Duration::from_secs(1) {
        return None;
    }
    let millis = |time: Timestamp| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
    // The header is rounded down to a second, so the middle of that second is the best guess.
    let server_time = millis(date) + 500;
    let own_time = millis(sent).midpoint(millis(received));
    Some(server_time - own_time)
}

/// A TLS alert or a closed connection means that the server rejects our certificate. Any other TLS
/// error means that we do not trust the server's. `Refused` means that nothing listens.
fn classify(error: &HttpError) -> Answer {
    let text = error.to_string();
    match error {
        HttpError::Io(error) => match error.kind() {
            Io::ConnectionRefused => Answer::Refused(text),
            Io::TimedOut => Answer::Silent("no packet comes back".into()),
            Io::InvalidData if !text.contains("received fatal alert") => Answer::Untrusted(text),
            Io::InvalidData | Io::UnexpectedEof | Io::ConnectionReset => Answer::Rejects(text),
            _ => Answer::Silent(text),
        },
        HttpError::Url(_) | HttpError::Request(_) => Answer::Untrusted(text),
        HttpError::Closed(_) | HttpError::Http(_) | HttpError::Body(_) => {
            Answer::Rejects("it closes the connection".into())
        }
    }
}

/// Asks all targets at once for their members, with the peer certificate of this machine's etcd.
pub(crate) async fn ask(local: &Local, targets: Vec<Target>, timeout: Duration) -> Vec<Peer> {
    let tls = as_peer(&local.program);
    join_all(targets.into_iter().map(|target| ask_one(target, tls.clone(), timeout))).await
}

async fn ask_one(target: Target, tls: Option<ClientConfig>, timeout: Duration) -> Peer {
    let Target { url, role } = target;
    let HttpPage { response, clock_offset_ms } = match get(&url, tls, "/members", timeout).await {
        Ok(page) => page,
        Err(answer) => {
            let contact = Contact { url, role, answer };
            return Peer { contact, members: Vec::new(), clock_offset_ms: None };
        }
    };
    let members = parse_members(&response.body);
    let answer = match response.cluster_id {
        Some(cluster) => {
            let count = (!members.is_empty()).then_some(members.len());
            Answer::Etcd(Etcd { cluster, members: count, process: None })
        }
        None => Answer::NoEtcdReply(format!("it is no peer URL of etcd: {}", response.status)),
    };
    Peer { contact: Contact { url, role, answer }, members, clock_offset_ms }
}

/// `/members` is a JSON array of members in the form in which etcd stores them.
fn parse_members(body: &[u8]) -> Vec<Member> {
    let entries: Vec<Value> = serde_json::from_slice(body).unwrap_or_default();
    entries.iter().filter_map(|entry| Member::from_stored(entry.to_string().as_bytes())).collect()
}

/// The peer URLs that this machine knows of, apart from its own and from those of `listed`.
pub(crate) async fn unlisted(machine: &Machine, local: &Local, listed: &[Member]) -> Vec<Target> {
    let listeners = local.program.list("listen-peer-urls");
    let mut candidates = configured_peers(local, listed);
    // kubeadm's first member names only itself in `--initial-cluster`. But its peers keep
    // connecting to it, so their addresses are tried too.
    if listed.len() <= 1
        && let Some(listener) = listeners.first()
    {
        candidates.extend(callers(machine, listener));
    }
    let mut targets: Vec<Target> = Vec::new();
    for candidate in candidates {
        let is_listed = listed.iter().any(|member| member.peer_urls.contains(&candidate.url));
        let is_duplicate = targets.iter().any(|target| target.url == candidate.url);
        if !is_listed && !is_duplicate && !leads_to_local_etcd(&candidate.url, &listeners).await {
            targets.push(candidate);
        }
    }
    targets
}

/// The other members in `--initial-cluster` whose names are not listed.
fn configured_peers(local: &Local, listed: &[Member]) -> Vec<Target> {
    let etcd = &local.program;
    // etcd ignores the flag once it has data, so the flag may name members that have left since.
    // Their silence is a problem only if the cluster is known never to have removed a member.
    let has_removed = Db::open(&etcd.database()).and_then(|mut db| db.has_removed_members());
    let role = if has_removed.unwrap_or(true) { Role::PossiblePeer } else { Role::ConfiguredPeer };
    let is_known =
        |name: &str| name == etcd.name() || listed.iter().any(|member| member.name == name);
    etcd.list("initial-cluster")
        .iter()
        .filter_map(|entry| entry.split_once('='))
        .filter(|(name, _)| !is_known(name))
        .map(|(_, url)| Target { url: url.to_owned(), role })
        .collect()
}

/// Guesses the peer URLs of the machines that are connected to `listener`, from its scheme and port.
fn callers(machine: &Machine, listener: &str) -> Vec<Target> {
    let Some(port) = port_of(listener) else { return Vec::new() };
    let scheme = listener.split(':').next().unwrap_or_default();
    clients_of_port(&machine.proc_of_etcd(), port)
        .into_iter()
        .take(MAX_CALLERS)
        .map(|ip| SocketAddr::new(ip.to_canonical(), port))
        .map(|address| Target { url: format!("{scheme}://{address}"), role: Role::PossiblePeer })
        .collect()
}

/// Whether a URL leads to this machine's etcd. Another port of the machine may have another member.
async fn leads_to_local_etcd(url: &str, listeners: &[String]) -> bool {
    let is_own_port =
        listeners.is_empty() || listeners.iter().any(|listener| port_of(listener) == port_of(url));
    is_own_port && is_here(url).await
}

fn port_of(url: &str) -> Option<u16> {
    url::host_and_port(url).and_then(|(_, port)| port)
}

/// The addresses of a URL's host. There are none if the lookup fails or takes too long.
pub(crate) async fn resolve(url: &str) -> Vec<SocketAddr> {
    let lookup = tokio::net::lookup_host(url::authority(url));
    let found = clock::within(Duration::from_secs(2), lookup).await.and_then(Result::ok);
    found.map(Vec::from_iter).unwrap_or_default()
}

/// Whether a URL has an address of this machine.
pub(crate) async fn is_here(url: &str) -> bool {
    url.starts_with("unix") || resolve(url).await.iter().any(|address| has_address(address.ip()))
}
