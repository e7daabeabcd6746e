//! The relay's side towards the API server: its connections, and which handler gets a call.

pub(crate) mod drain;
mod forward;
mod large;
mod local;
mod pool;
mod stream;
mod wait;
mod watch;
mod write;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use etcd_operator_tls::Usage;
use h2::RecvStream;
use h2::server::SendResponse;
use prometheus_client::metrics::gauge::Gauge;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use self::drain::Drain;
use self::pool::Pool;
use self::stream::{Budget, Origin, Request, Requests, Responder, Retry};
use self::wait::wait;
use crate::batch::batched;
use crate::pings::FewerPings;
use crate::tls::{HTTP2, Tls};
use crate::trust::Peer;
use crate::upstream::Upstream;
use crate::upstream::link::{CONNECTION_WINDOW, Head, Lane};
use crate::wire::messages::{LeaseGrant, Range};
use crate::wire::txn::{Guardable, SlotKeys};
use crate::wire::{frame, method};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(20);
/// Each list may hold 1 MiB.
const MAX_LISTS: usize = 64;
/// More writes at once would only wait in etcd, and be doubted there. The other slots are for
/// attempts that are being settled.
const MAX_WRITES: usize = 256;
/// How long a write is held if its client set no deadline.
const DEFAULT_DEADLINE: Duration = Duration::from_secs(30);

/// What the calls of all connections share.
pub(crate) struct Server {
    upstream: Arc<Upstream>,
    slots: Pool,
    budget: Arc<Budget>,
    lists: Semaphore,
    writes: Semaphore,
    pub(crate) drain: Drain,
}

/// Counts in a gauge until it is dropped.
struct Gauged<'a>(&'a Gauge);

impl<'a> Gauged<'a> {
    fn new(gauge: &'a Gauge) -> Self {
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for Gauged<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// How a call with one request is served.
enum Handler {
    Read(Lane),
    /// A write that does no harm if it is applied twice.
    Idempotent,
    Guarded(Guardable),
    Bare,
}

impl Handler {
    /// `None` for what an API server does not call. Much of that is meant for one particular
    /// member.
    fn of(path: &str, request: &Bytes) -> Option<Self> {
        let is_list =
            || frame::decode::<Range>(request).is_none_or(|range| !range.range_end.is_empty());
        let names_no_id =
            || frame::decode::<LeaseGrant>(request).is_some_and(|grant| grant.id == 0);
        Some(match path.strip_prefix("/etcdserverpb.")? {
            "KV/Range" => Self::Read(if is_list() { Lane::Lists } else { Lane::Calls }),
            "KV/RangeStream" => Self::Read(Lane::Lists),
            "KV/Txn" => Guardable::parse(request).map_or(Self::Bare, Self::Guarded),
            "KV/Compact" => Self::Idempotent,
            // A lease that nobody learns of expires.
            "Lease/LeaseGrant" if names_no_id() => Self::Idempotent,
            "KV/Put" | "KV/DeleteRange" | "Lease/LeaseGrant" | "Lease/LeaseRevoke"
            | "Maintenance/Alarm" => Self::Bare,
            "Maintenance/Status"
            | "Cluster/MemberList"
            | "Lease/LeaseTimeToLive"
            | "Lease/LeaseLeases" => Self::Read(Lane::Calls),
            _ => return None,
        })
    }
}

impl Server {
    pub(crate) fn new(upstream: Arc<Upstream>, slots: SlotKeys) -> Self {
        Self {
            upstream,
            slots: Pool::new(slots),
            budget: Arc::new(Budget::new()),
            lists: Semaphore::new(MAX_LISTS),
            writes: Semaphore::new(MAX_WRITES),
            drain: Drain::default(),
        }
    }

    /// Serves a new connection in a task of `connections`. One that there is no room for is closed
    /// before the next is accepted, so that a burst cannot use up the reserved file descriptors.
    pub(crate) fn admit(
        self: &Arc<Self>,
        tcp: TcpStream,
        close: &CancellationToken,
        connections: &mut JoinSet<()>,
    ) {
        while connections.try_join_next().is_some() {}
        if self.upstream.clients.has_room_for(&tcp) {
            connections.spawn(Arc::clone(self).connection(tcp, close.clone()));
        }
    }

    /// Serves one connection until the client closes it, its CA is removed, or `close` is cancelled.
    async fn connection(self: Arc<Self>, tcp: TcpStream, close: CancellationToken) {
        let _ = tcp.set_nodelay(true);
        let Tls { acceptor, trust, .. } = self.upstream.tls.borrow().clone();
        let tls = match timeout(HANDSHAKE_TIMEOUT, acceptor.accept(tcp)).await {
            Ok(Ok(tls)) => tls,
            Ok(Err(error)) if error.kind() == std::io::ErrorKind::InvalidData => {
                return self.upstream.clients.refuse(format!("the TLS handshake failed: {error}"));
            }
            Ok(Err(_)) | Err(_) => return,
        };
        let mut client = Peer::new(trust, tls.get_ref().1, Usage::Client);
        let dismissed = CancellationToken::new();
        // An API server has its new certificate by now, but its connections are from before that.
        // So they are drained as in an upgrade, and only a client that stays is cut off.
        let outstayed = async {
            client.until_distrusted().await;
            let clients = &self.upstream.clients;
            clients.refuse("its CA was removed from ca.crt".to_owned());
            drain::random_moment_of(drain::upgrade_spread(clients.connections())).await;
            dismissed.cancel();
            sleep(drain::TIMEOUT).await;
        };
        tokio::select! {
            biased;
            () = outstayed => {}
            () = self.serve(tls, close, &dismissed) => {}
        }
    }

    /// `close` cuts the connection, and `dismissed` lets its calls finish.
    async fn serve(
        self: &Arc<Self>,
        tls: TlsStream<TcpStream>,
        close: CancellationToken,
        dismissed: &CancellationToken,
    ) {
        let address = tls.get_ref().0.local_addr().ok();
        let is_api_servers_port = self.upstream.mode.is_api_servers_port(address);
        if let Some(member) = self.upstream.mode.local_member()
            && tls.get_ref().1.alpn_protocol() != Some(HTTP2)
        {
            return local::splice(&self.upstream, member, tls).await;
        }
        let certificate = tls.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
        let (stream, flusher) = batched(tls);
        // The client is authenticated, so h2's limits against floods would only close the
        // connections of a busy API server.
        let handshake = h2::server::Builder::new()
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_pending_accept_reset_streams(usize::MAX)
            .max_local_error_reset_streams(None)
            .handshake(FewerPings::server(stream));
        let handshake = flusher.drive(handshake);
        let Ok(Ok(Ok(mut connection))) = timeout(HANDSHAKE_TIMEOUT, handshake).await else {
            return;
        };
        let _gauged = Gauged::new(&self.upstream.metrics.connections);
        let _counted =
            is_api_servers_port.then(|| self.upstream.clients.connected(certificate.as_deref()));
        drop(certificate);
        let closing = CancellationToken::new();
        let origin = Origin { closing: closing.clone(), is_api_servers_port };
        let mut turn = std::pin::pin!(dismissed.run_until_cancelled(self.drain.turn()));
        loop {
            tokio::select! {
                accepted = flusher.drive(connection.accept()) => {
                    let Ok(Some(Ok((request, respond)))) = accepted else { break };
                    tokio::spawn(Arc::clone(self).call(request, respond, origin.clone()));
                }
                () = close.cancelled() => break,
                _ = &mut turn, if !closing.is_cancelled() => {
                    connection.graceful_shutdown();
                    closing.cancel();
                }
            }
        }
    }

    /// The node's own member, if this call is for it alone.
    fn local_member(&self, path: &str) -> Option<&[SocketAddr]> {
        self.upstream.mode.local_member().filter(|member| match path {
            // Cluster API expects the local member's status. An API server is content with any.
            method::STATUS => self.upstream.is_fit_at(member),
            method::WATCH => false,
            _ => Handler::of(path, &Bytes::new()).is_none(),
        })
    }

    async fn call(
        self: Arc<Self>,
        request: http::Request<RecvStream>,
        respond: SendResponse<Bytes>,
        origin: Origin,
    ) {
        if let Some(member) = self.local_member(request.uri().path()) {
            self.upstream.metrics.requests.inc("local");
            return local::pass(&self.upstream, member, request, respond).await;
        }
        let (http::request::Parts { uri, mut headers, .. }, body) = request.into_parts();
        let Some(method) = uri.into_parts().path_and_query else { return };
        // With `hasleader`, etcd would end a watch for good during an election. The client enforces
        // its own deadline.
        let [wants_leader, has_deadline] =
            ["hasleader", "grpc-timeout"].map(|name| headers.remove(name).is_some());
        let head = Head { method, headers };
        let (mut requests, mut responder) = (
            Requests::new(body, Arc::clone(&self.budget), head.method == method::WATCH),
            Responder::new(respond),
        );
        if head.method == method::WATCH {
            self.upstream.metrics.requests.inc("watch");
            return watch::serve(&self.upstream, &head, requests, responder, wants_leader, origin)
                .await;
        }
        let request = tokio::select! {
            biased;
            request = requests.next() => request.and_then(|request| {
                request.ok_or_else(|| Status::internal("relay: no request"))
            }),
            () = responder.gone() => return,
        };
        match request {
            Ok(request) => {
                let write_limit = (!has_deadline).then_some(DEFAULT_DEADLINE);
                self.unary(head, request, responder, write_limit, &origin).await
            }
            Err(status) => responder.finish(&status, Retry::Unsafe),
        }
    }

    async fn unary(
        self: Arc<Self>,
        head: Head,
        request: Request,
        mut responder: Responder,
        write_limit: Option<Duration>,
        origin: &Origin,
    ) {
        let (upstream, requests) = (&self.upstream, &self.upstream.metrics.requests);
        let frame = request.frame.clone();
        let local = upstream.mode.local_member().filter(|_| local::is_health_check(&head, &frame));
        let response = match Handler::of(head.method.path(), &frame) {
            _ if let Some(member) = local => {
                requests.inc("local");
                wait(&mut responder, None, local::call(upstream, member, &head, frame)).await
            }
            Some(Handler::Read(Lane::Lists)) => {
                requests.inc("list");
                let _turn = tokio::select! {
                    turn = self.lists.acquire() => turn,
                    () = responder.gone() => return,
                };
                if large::is_large(head.method.path(), &frame) {
                    return large::list(upstream, &head, frame, responder).await;
                }
                return forward::stream(
                    upstream,
                    Lane::Lists,
                    &head,
                    frame,
                    responder,
                    Retry::Safe,
                    None,
                )
                .await;
            }
            Some(Handler::Read(lane)) => {
                requests.inc("read");
                return forward::stream(upstream, lane, &head, frame, responder, Retry::Safe, None)
                    .await;
            }
            Some(Handler::Bare) => {
                requests.inc("write");
                upstream.metrics.bare_writes.inc("shape");
                return forward::stream(
                    upstream,
                    Lane::Calls,
                    &head,
                    frame,
                    responder,
                    Retry::Unsafe,
                    write_limit,
                )
                .await;
            }
            Some(Handler::Idempotent) => {
                requests.inc("write");
                wait(&mut responder, write_limit, forward::idempotent(upstream, &head, frame)).await
            }
            Some(Handler::Guarded(guardable)) => {
                requests.inc("write");
                drop(frame);
                let applied = async {
                    let _turn = self.writes.acquire().await;
                    write::apply(Arc::clone(&self), head, request, guardable).await
                };
                let response = wait(&mut responder, write_limit, applied).await;
                if response.is_ok() && origin.is_api_servers_port {
                    upstream.clients.wrote();
                }
                response
            }
            None => {
                requests.inc("unsupported");
                Err(Status::unimplemented(format!(
                    "relay: {} is not relayed; connect to a member",
                    head.method
                )))
            }
        };
        let status =
            response.map(|frame| responder.send(frame)).err().unwrap_or_else(|| Status::ok(""));
        responder.finish(&status, Retry::Unsafe);
    }
}
