//! The connections to one endpoint, and calls on them.

mod watch_connections;

use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use etcd_operator_tls::Usage;
use etcd_operator_types::{ClusterId, MemberId};
use h2::client::{ResponseFuture, SendRequest};
use h2::{Reason, RecvStream, SendStream};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderValue, Uri, header};
use rustix::net::sockopt;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

use self::watch_connections::WatchConnections;
use crate::batch::batched;
use crate::lock;
use crate::pings::FewerPings;
use crate::protocol::pace::Pace;
use crate::protocol::write::Outcome;
use crate::tls::Tls;
use crate::trust::Peer;
use crate::wire::messages::StatusResponse;
use crate::wire::{errors, frame, method};

/// A lost SYN is repeated after 1 s; a new dial is as good.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Without a quorum, etcd accepts connections and serves nothing on them.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long sent data may stay unacknowledged. etcd answers frequent HTTP/2 PINGs with GOAWAY, so
/// none are sent.
const TCP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the calls in flight may take to finish, once their member's CA is removed. An API
/// server gives a request as long, and a large list that is cut off would not be repeated.
const DISTRUST_TIMEOUT: Duration = Duration::from_secs(60);
/// rustls alone would read 4 KiB with each system call.
const READ_BUFFER_BYTES: usize = 64 << 10;
/// More than the windows of all streams together, or one stalled reader would block the others.
pub(crate) const CONNECTION_WINDOW: u32 = 1 << 30;

/// How much of one response the relay may have received and not passed on.
const STREAM_WINDOW: u32 = 64 << 10;
/// The same for a list.
const LIST_WINDOW: u32 = 1 << 20;

/// Lists have a connection of their own, so that other calls never wait behind a list. Watches use
/// neither connection: see [`Link::open_watch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    Calls,
    Lists,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error("not a URL of the form https://HOST:PORT")]
    Url,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Http2(#[from] h2::Error),
    #[error("no response")]
    Timeout(#[from] tokio::time::error::Elapsed),
    #[error(transparent)]
    Call(#[from] Failure),
    #[error("more than one member answers there")]
    Ambiguous,
    #[error("another user listens on the socket")]
    OtherUser,
}

/// Why a call has no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// etcd has not seen the request.
    #[error("the connection is closed")]
    NotSent,
    /// The connection broke, the response made no sense, or the relay stopped waiting.
    #[error("the call was interrupted")]
    Lost,
    #[error("{}", .0.message())]
    Etcd(Status),
}

impl Failure {
    /// What it proves about a write.
    pub(crate) fn outcome(&self) -> Outcome {
        match self {
            Self::NotSent => Outcome::NotApplied,
            Self::Lost => Outcome::Unknown,
            Self::Etcd(status) => errors::outcome(status),
        }
    }

    /// etcd's error, if another try would end with it too.
    pub(crate) fn permanent(self) -> Option<Status> {
        match self {
            Self::Etcd(status) if !errors::is_transient(&status) => Some(status),
            Self::Etcd(_) | Self::NotSent | Self::Lost => None,
        }
    }
}

impl From<h2::Error> for Failure {
    fn from(error: h2::Error) -> Self {
        let is_refused =
            error.is_reset() && error.is_remote() && error.reason() == Some(Reason::REFUSED_STREAM);
        if is_refused { Self::NotSent } else { Self::Lost }
    }
}

/// A method, and the metadata to send with it.
#[derive(Clone, Debug)]
pub(crate) struct Head {
    pub(crate) method: PathAndQuery,
    pub(crate) headers: HeaderMap,
}

impl Head {
    /// For a call of the relay's own.
    pub(crate) fn own(method: &'static str) -> Self {
        let headers = [(header::CONTENT_TYPE, "application/grpc"), (header::TE, "trailers")];
        let headers = headers
            .into_iter()
            .map(|(name, value)| (name, HeaderValue::from_static(value)))
            .collect();
        Self { method: PathAndQuery::from_static(method), headers }
    }
}

/// How a member is reached.
#[derive(Clone, Copy)]
pub(super) enum Transport<'a> {
    /// With `certified`, the member's certificate must name that address instead of the URL's host.
    Tls { tls: &'a Tls, certified: Option<IpAddr> },
    /// The Unix socket of the node's own member.
    Socket(&'a Path),
}

/// One connection for each [`Lane`], all known to reach the same member. If one fails, the link is
/// closed.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) url: String,
    pub(crate) cluster: ClusterId,
    pub(crate) member: MemberId,
    /// A closed link takes no new calls. Those in flight may still finish, as after a GOAWAY.
    pub(crate) closed: CancellationToken,
    /// When the member last answered a write or a linearizable read of one key. Like a probe, that
    /// shows that it has a quorum and applies its log.
    pub(super) served_at: Mutex<Option<Instant>>,
    pub(super) pace: Mutex<Pace>,
    /// When the member last answered a probe, on any of its links.
    pub(super) probed_at: Mutex<Option<Instant>>,
    /// When the last answered read for new watches and large lists was sent. It is locked during
    /// the next one.
    pub(super) shared_read: tokio::sync::Mutex<Option<Instant>>,
    /// When it was last checked whether the machine is unreachable, and the result.
    machine_check: tokio::sync::Mutex<Option<(Instant, bool)>>,
    /// Whether the connections are to a Unix socket, on which the relay has no identity.
    pub(super) is_on_socket: bool,
    /// Whether the member has sent a GOAWAY on the TLS link that is kept beside one on its socket.
    pub(super) has_goaway_over_tls: Arc<AtomicBool>,
    calls: Connection,
    lists: Connection,
    watches: WatchConnections,
}

impl PartialEq for Link {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Link {
    pub(crate) async fn dial(url: &str, tls: &Tls) -> Result<Self, DialError> {
        Self::dial_over(url, Transport::Tls { tls, certified: None }).await
    }

    pub(super) async fn dial_over(url: &str, transport: Transport<'_>) -> Result<Self, DialError> {
        let uri = url.parse::<Uri>().ok().filter(|uri| uri.scheme() == Some(&Scheme::HTTPS));
        let authority = uri.as_ref().and_then(Uri::authority).ok_or(DialError::Url)?;
        let closed = CancellationToken::new();
        let dial = |window| Connection::dial(authority, transport, window, &closed);
        let (calls, ids) = dial(STREAM_WINDOW).await?;
        let ((lists, of_lists), (watches, of_watches)) =
            tokio::try_join!(dial(LIST_WINDOW), dial(STREAM_WINDOW))?;
        if of_lists != ids || of_watches != ids {
            return Err(DialError::Ambiguous);
        }
        Ok(Self {
            url: url.to_owned(),
            cluster: ids.0,
            member: ids.1,
            closed,
            served_at: Mutex::new(None),
            pace: Mutex::default(),
            probed_at: Mutex::new(None),
            shared_read: tokio::sync::Mutex::default(),
            machine_check: tokio::sync::Mutex::default(),
            is_on_socket: matches!(transport, Transport::Socket(_)),
            has_goaway_over_tls: Arc::default(),
            calls,
            lists,
            watches: WatchConnections::new(watches, transport),
        })
    }

    /// Notes the response to a call that only a member with a quorum can answer.
    pub(crate) fn note_served(&self) {
        *lock(&self.served_at) = Some(Instant::now());
    }

    /// Whether the member has answered a probe since that time.
    pub(crate) fn has_answered_since(&self, since: Instant) -> bool {
        *lock(&self.probed_at) >= Some(since)
    }

    /// Whether the member has announced that it closes the link, as it does in a graceful stop.
    pub(crate) fn has_sent_goaway(&self) -> bool {
        let connections = [&self.calls, &self.lists, &self.watches.first];
        self.has_goaway_over_tls.load(Ordering::Relaxed)
            || connections.into_iter().any(Connection::has_got_goaway)
    }

    /// Whether the member's machine is off or cut off. A kernel that runs accepts or refuses a
    /// connection, whatever has become of etcd. Callers share a recent result.
    pub(crate) async fn is_machine_unreachable(&self) -> bool {
        let authority = &self.calls.authority;
        let Some(port) = authority.port_u16().filter(|_| !self.is_on_socket) else { return false };
        let mut check = self.machine_check.lock().await;
        if let Some((_, is_unreachable)) = check.filter(|(at, _)| at.elapsed() < CONNECT_TIMEOUT) {
            return is_unreachable;
        }
        let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect((host(authority), port))).await;
        let is_unreachable = match connected {
            Ok(Ok(_)) => false,
            Ok(Err(error)) => matches!(
                error.kind(),
                io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable
            ),
            Err(_) => true,
        };
        *check = Some((Instant::now(), is_unreachable));
        is_unreachable
    }

    /// Opens a stream for a call that ends soon. A watch needs [`Self::open_watch`].
    async fn open(
        &self,
        lane: Lane,
        head: &Head,
    ) -> Result<(SendStream<Bytes>, Incoming), Failure> {
        match lane {
            Lane::Calls => self.calls.open(head).await,
            Lane::Lists => self.lists.open(head).await,
        }
    }

    /// Sends a request of one frame.
    pub(crate) async fn send(
        &self,
        lane: Lane,
        head: &Head,
        request: Bytes,
    ) -> Result<Incoming, Failure> {
        send(self.open(lane, head).await?, request)
    }

    /// A call whose response is small.
    pub(crate) async fn call(&self, head: &Head, request: Bytes) -> Result<Bytes, Failure> {
        self.send(Lane::Calls, head, request).await?.collect().await
    }

    /// The same for a call of the relay's own.
    pub(crate) async fn ask<M: prost::Message + Default>(
        &self,
        method: &'static str,
        request: Bytes,
    ) -> Option<M> {
        frame::decode(&self.call(&Head::own(method), request).await.ok()?)
    }
}

fn send(
    (mut stream, incoming): (SendStream<Bytes>, Incoming),
    request: Bytes,
) -> Result<Incoming, Failure> {
    // If the stream has ended already, the response says why.
    let _ = stream.send_data(request, true);
    Ok(incoming)
}

#[derive(Debug)]
struct Connection {
    authority: Authority,
    sender: SendRequest<Bytes>,
    closed: CancellationToken,
}

impl Connection {
    /// Connects, and asks who is there before any request is sent.
    async fn dial(
        authority: &Authority,
        transport: Transport<'_>,
        window: u32,
        closed: &CancellationToken,
    ) -> Result<(Self, (ClusterId, MemberId)), DialError> {
        let (tls, certified) = match transport {
            Transport::Tls { tls, certified } => (tls, certified),
            Transport::Socket(path) => {
                let socket = timeout(CONNECT_TIMEOUT, UnixStream::connect(path)).await??;
                if socket.peer_cred()?.uid() != rustix::process::geteuid().as_raw() {
                    return Err(DialError::OtherUser);
                }
                let socket = BufReader::with_capacity(READ_BUFFER_BYTES, socket);
                let started = Self::start(socket, None, authority, window, closed);
                return timeout(HANDSHAKE_TIMEOUT, started).await?;
            }
        };
        let host = host(authority);
        let name = match certified {
            Some(ip) => ServerName::from(ip),
            None => ServerName::try_from(host.to_owned()).map_err(|_| DialError::Url)?,
        };
        let tcp = timeout(
            CONNECT_TIMEOUT,
            TcpStream::connect((host, authority.port_u16().ok_or(DialError::Url)?)),
        )
        .await??;
        tune(&tcp)?;
        let handshake = async {
            let tcp = BufReader::with_capacity(READ_BUFFER_BYTES, tcp);
            let stream = tls.connector.connect(name, tcp).await?;
            let member = Peer::new(Arc::clone(&tls.trust), stream.get_ref().1, Usage::Server);
            Self::start(stream, Some(member), authority, window, closed).await
        };
        timeout(HANDSHAKE_TIMEOUT, handshake).await?
    }

    async fn start(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        mut member: Option<Peer>,
        authority: &Authority,
        window: u32,
        closed: &CancellationToken,
    ) -> Result<(Self, (ClusterId, MemberId)), DialError> {
        let (stream, flusher) = batched(stream);
        // This handshake only writes, so the first flush can follow it.
        let (sender, driver) = h2::client::Builder::new()
            .initial_window_size(window)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_local_error_reset_streams(None)
            .handshake(FewerPings::client(stream))
            .await?;
        let link_closed = closed.clone();
        tokio::spawn(async move {
            let _closes_link = link_closed.drop_guard_ref();
            let is_distrusted = async {
                member.as_mut()?.until_distrusted().await;
                link_closed.cancel();
                sleep(DISTRUST_TIMEOUT).await;
                Some(())
            };
            tokio::select! {
                _ = flusher.drive(driver) => {}
                Some(()) = is_distrusted => {}
            }
        });
        let connection = Self { authority: authority.clone(), sender, closed: closed.clone() };
        let opened = connection.open(&Head::own(method::STATUS)).await?;
        let response = send(opened, frame::encode(&()))?.collect().await?;
        let header = frame::decode::<StatusResponse>(&response)
            .and_then(|status| status.header)
            .ok_or(Failure::Lost)?;
        Ok((connection, (ClusterId(header.cluster_id), MemberId(header.member_id))))
    }

    /// h2 shows a GOAWAY only as the reason for which it opens no further stream.
    fn has_got_goaway(&self) -> bool {
        let ready = self.sender.clone().poll_ready(&mut Context::from_waker(Waker::noop()));
        matches!(ready, Poll::Ready(Err(error)) if error.is_go_away() && error.is_remote())
    }

    async fn open(&self, head: &Head) -> Result<(SendStream<Bytes>, Incoming), Failure> {
        let uri = Uri::builder()
            .scheme(Scheme::HTTPS)
            .authority(self.authority.clone())
            .path_and_query(head.method.clone());
        let mut request = http::Request::new(());
        *request.method_mut() = http::Method::POST;
        *request.uri_mut() = uri.build().map_err(|_| Failure::NotSent)?;
        *request.headers_mut() = head.headers.clone();
        match self
            .sender
            .clone()
            .ready()
            .await
            .and_then(|mut sender| sender.send_request(request, false))
        {
            Ok((response, stream)) => {
                Ok((stream, Incoming { response, body: None, unreleased: 0 }))
            }
            // This is how a GOAWAY shows.
            Err(_) => {
                self.closed.cancel();
                Err(Failure::NotSent)
            }
        }
    }
}

/// The host, without the brackets of an IPv6 address.
fn host(authority: &Authority) -> &str {
    authority.host().trim_matches(['[', ']'])
}

fn tune(tcp: &TcpStream) -> io::Result<()> {
    tcp.set_nodelay(true)?;
    sockopt::set_tcp_user_timeout(tcp, u32::try_from(TCP_TIMEOUT.as_millis()).unwrap_or(u32::MAX))?;
    sockopt::set_socket_keepalive(tcp, true)?;
    sockopt::set_tcp_keepidle(tcp, TCP_TIMEOUT)?;
    Ok(sockopt::set_tcp_keepintvl(tcp, TCP_TIMEOUT)?)
}

/// The response of a call. Dropping it cancels the call.
pub(crate) struct Incoming {
    response: ResponseFuture,
    body: Option<RecvStream>,
    unreleased: usize,
}

impl Incoming {
    /// The next bytes, or `None` once the call has ended with status OK. etcd may send more only as
    /// this is called, which bounds the relay's memory. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        let body = match &mut self.body {
            Some(body) => body,
            None => {
                let (head, body) = (&mut self.response).await?.into_parts();
                if head.headers.contains_key("grpc-status") {
                    return end(&head.headers);
                }
                self.body.insert(body)
            }
        };
        body.flow_control().release_capacity(std::mem::take(&mut self.unreleased))?;
        match body.data().await.transpose()? {
            Some(chunk) => {
                self.unreleased = chunk.len();
                Ok(Some(chunk))
            }
            None => end(&body.trailers().await?.ok_or(Failure::Lost)?),
        }
    }

    /// The whole response. It counts only if the call also ends with status OK.
    pub(super) async fn collect(mut self) -> Result<Bytes, Failure> {
        let mut whole = BytesMut::new();
        while let Some(chunk) = self.next().await? {
            whole.extend_from_slice(&chunk);
        }
        Ok(whole.freeze())
    }
}

fn end(trailers: &HeaderMap) -> Result<Option<Bytes>, Failure> {
    match Status::from_header_map(trailers).ok_or(Failure::Lost)? {
        status if status.code() == Code::Ok => Ok(None),
        status => Err(Failure::Etcd(Status::new(status.code(), status.message()))),
    }
}
