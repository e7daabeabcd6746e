//! Watch streams, one towards etcd for each of the client's.
//!
//! A stream is never continued on another member: the relay ends it, and etcd's client resumes from
//! what it has received.

use std::time::Duration;

use bytes::Bytes;
use h2::SendStream;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::Status;

use super::large::Backlog;
use super::stream::{Origin, Requests, Responder, Retry, Stop};
use crate::clients::Count;
use crate::upstream::Upstream;
use crate::upstream::link::{Head, Incoming};
use crate::wire::messages::{WatchAction, WatchRequest, WatchResponse};
use crate::wire::{errors, frame};

/// A watch that resumes from an old revision stalls its new member, so a silent one is brought up
/// to date. The operator's members do that themselves every 5 s, but boot etcd does not.
const PROGRESS_AFTER: Duration = Duration::from_secs(6);
/// How long the answer to a progress request is waited for. etcd sends none while a watch is
/// catching up.
const PROGRESS_TIMEOUT: Duration = Duration::from_millis(100);
/// A watch that ends sooner after the GOAWAY might resume on the same connection.
const END_AFTER_GOAWAY: Duration = Duration::from_millis(100);
/// The API server's compactor watches this key without asking for progress.
const COMPACTOR_KEY: &str = "compact_rev_key";

/// Serves a stream until it ends, has to move, or its connection is closing.
pub(super) async fn serve(
    upstream: &Upstream,
    head: &Head,
    requests: Requests,
    mut responder: Responder,
    wants_leader: bool,
    origin: Origin,
) {
    let closes = async {
        origin.closing.cancelled().await;
        sleep(END_AFTER_GOAWAY).await;
    };
    let mut ends = std::pin::pin!(async {
        tokio::select! {
            () = closes => resume(),
            // An API server that is cut off must not keep silent watches for ever.
            () = upstream.cut_off(), if wants_leader => Status::unavailable(errors::NO_LEADER),
        }
    });
    let link = tokio::select! {
        biased;
        status = &mut ends => return responder.finish(&status, Retry::Safe),
        link = upstream.home_of_watches() => link,
        () = responder.gone() => return,
    };
    let opened = tokio::select! {
        biased;
        opened = link.open_watch(head, &upstream.tls) => opened.ok(),
        status = &mut ends => return responder.finish(&status, Retry::Safe),
        () = upstream.watches_leave(&link) => None,
        () = responder.gone() => return,
    };
    let Some((reservation, to_etcd, incoming)) = opened else {
        return responder.finish(&resume(), Retry::Safe);
    };
    let backlog = Backlog::new(upstream, &link);
    let moves = async {
        tokio::select! {
            () = upstream.watches_leave(&link) => {}
            // A further connection can close alone. If the whole link closes, the route decides.
            () = reservation.until_closed() => if link.closed.is_cancelled() {
                upstream.watches_leave(&link).await;
            },
        }
        backlog.until_movable().await.err().unwrap_or_else(resume)
    };
    let mut stream = Stream {
        backlog: &backlog,
        requests: Some(requests),
        to_etcd,
        incoming,
        responder,
        watches: Watches::None,
        asked: None,
    };
    let count = origin.is_api_servers_port.then_some(&upstream.clients.watches);
    let status = tokio::select! {
        status = stream.run(count) => return stream.responder.finish(&status, Retry::Safe),
        status = ends => status,
        status = moves => status,
    };
    if upstream.is_fit(&link) {
        let _ = timeout(PROGRESS_TIMEOUT, stream.wind_up()).await;
    }
    stream.responder.finish(&status, Retry::Safe);
}

fn resume() -> Status {
    Status::unavailable("relay: resume the watch on a new stream")
}

/// Adds a chunk to the start of a response, and returns its first message once that is there.
fn complete(start: &mut Vec<u8>, chunk: &[u8]) -> Option<WatchResponse> {
    start.extend_from_slice(chunk);
    let first = Bytes::copy_from_slice(start.get(..frame::size(start)?)?);
    Some(frame::decode(&first).unwrap_or_default())
}

/// The watches that the client has created on a stream.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Watches {
    None,
    /// Progress goes to all watches of a stream, and the API server makes a bookmark of it whether
    /// it asked or not. So the relay asks only for a single watch that expects it.
    OneWithProgress,
    Other,
}

struct Stream<'a> {
    backlog: &'a Backlog<'a>,
    /// `None` once the client has closed its side.
    requests: Option<Requests>,
    to_etcd: SendStream<Bytes>,
    incoming: Incoming,
    responder: Responder,
    watches: Watches,
    /// When the relay last asked for progress, while the answer may still come.
    asked: Option<Instant>,
}

impl Stream<'_> {
    /// Passes messages both ways, and is in `count` once etcd has created a watch. Cancel safe.
    async fn run(&mut self, mut count: Option<&Count>) -> Status {
        let (mut first, mut _counted) = (Vec::new(), None);
        let mut active = Instant::now();
        let mut timer = std::pin::pin!(sleep_until(active + PROGRESS_AFTER));
        loop {
            // The answer to the relay's own request must not reach a watch that is created after
            // it.
            let may_read = self.asked.is_none() && self.requests.is_some();
            let request = async { self.requests.as_mut()?.next().await.transpose() };
            tokio::select! {
                passed = self.responder.pass(&mut self.incoming) => match passed {
                    Ok(chunk) => {
                        active = Instant::now();
                        if count.is_some() && let Some(response) = complete(&mut first, &chunk) {
                            let is_created = response.created && !response.canceled;
                            _counted = count.take().filter(|_| is_created).map(Count::add);
                        }
                    }
                    Err(Stop::Failed(failure)) => {
                        return self.backlog.may_resume(failure).await.err().unwrap_or_else(resume);
                    }
                    Err(Stop::Complete | Stop::ClientGone) => return resume(),
                },
                request = request, if may_read => match request {
                    Some(Ok(request)) => self.send(request.frame),
                    Some(Err(status)) => return status,
                    None => {
                        self.requests = None;
                        let _ = self.to_etcd.send_data(Bytes::new(), true);
                    }
                },
                () = &mut timer => {
                    let now = Instant::now();
                    self.asked = None;
                    if now >= active + PROGRESS_AFTER {
                        active = now;
                        self.ask_for_progress();
                    }
                    let deadline = self.asked.map(|asked| asked + PROGRESS_TIMEOUT);
                    timer.as_mut().reset(deadline.unwrap_or(active + PROGRESS_AFTER));
                }
            }
        }
    }

    fn send(&mut self, request: Bytes) {
        let action = frame::decode::<WatchRequest>(&request).and_then(|request| request.action);
        if let Some(WatchAction::Create(create)) = &action {
            self.backlog.note_watch_from(create.start_revision);
        }
        self.watches = match (self.watches, action) {
            (watches, Some(WatchAction::Progress(()))) => watches,
            (Watches::None, Some(WatchAction::Create(create)))
                if create.progress_notify || create.key == COMPACTOR_KEY =>
            {
                Watches::OneWithProgress
            }
            _ => Watches::Other,
        };
        // If the stream has ended, its response says why.
        let _ = self.to_etcd.send_data(request, false);
    }

    fn ask_for_progress(&mut self) {
        let is_established = self.responder.sent.messages > 0;
        if self.watches == Watches::OneWithProgress && is_established && self.requests.is_some() {
            self.send(frame::encode(&WatchRequest { action: Some(WatchAction::Progress(())) }));
            self.asked = Some(Instant::now());
        }
    }

    /// Before a voluntary move: brings the watch up to date, and completes the message that has
    /// begun.
    async fn wind_up(&mut self) {
        self.ask_for_progress();
        let awaited = self.responder.sent.messages + u64::from(self.asked.is_some());
        while self.responder.sent.messages < awaited || self.responder.sent.is_inside_message() {
            if self.responder.pass(&mut self.incoming).await.is_err() {
                return;
            }
        }
    }
}
