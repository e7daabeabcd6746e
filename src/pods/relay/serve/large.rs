//! Requests that can exhaust a member's memory: large lists, and watches with a large backlog.
//!
//! Repeated on the next member, such a request would kill that one too, and cost the quorum. So it
//! is repeated only with evidence that something else has stopped its member. Silence is no such
//! evidence, because a member that runs out of memory often hangs before it is killed.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::forward::{self, STALLED_AFTER};
use super::stream::{Responder, Retry, Stop};
use super::wait::{Backoff, wait};
use crate::lock;
use crate::upstream::Upstream;
use crate::upstream::link::{Failure, Head, Incoming, Lane, Link};
use crate::wire::frame;
use crate::wire::messages::{RangeConsistency, RangeExtent};

/// With etcd's default limit on a request, so many values have at most 30 MiB.
const SMALL_LIMIT: i64 = 20;
/// In revisions. etcd reads a watch's whole backlog into memory, with the events of all other keys.
const LARGE_BACKLOG: i64 = 1000;
/// A member that still answers so long after a watch began has survived its backlog.
const SHORTEST_CATCH_UP: Duration = Duration::from_secs(10);
/// For each 1,000 revisions that it sends, etcd reads the rest of the backlog again, and applies no
/// write meanwhile (etcd#22264). That slowness would follow the watch to the next member.
const CATCH_UP_PER_REVISION: Duration = Duration::from_millis(1);
const LONGEST_CATCH_UP: Duration = Duration::from_secs(300);
/// How long a request waits for a member that hangs. An API server that is connected to such a
/// member gives up after the same time, its keepalive's 30 s and 10 s.
const HANG_TIMEOUT: Duration = Duration::from_secs(40);
const RECHECK: Duration = Duration::from_millis(250);

/// Whether etcd may have to hold many values in memory for this list. It reads and sends those of a
/// RangeStream in chunks.
pub(super) fn is_large(path: &str, list: &Bytes) -> bool {
    if path.ends_with("/RangeStream") {
        return false;
    }
    frame::decode::<RangeExtent>(list).is_none_or(|range| {
        let is_limited = (1..=SMALL_LIMIT).contains(&range.limit) && !range.is_sorted_or_filtered();
        !is_limited && !range.count_only
    })
}

/// Sends a large list, and streams the response.
pub(super) async fn list(
    upstream: &Upstream,
    head: &Head,
    request: Bytes,
    mut responder: Responder,
) {
    let (link, mut incoming, first) =
        match wait(&mut responder, None, begin(upstream, head, request)).await {
            Ok(begun) => begun,
            Err(status) => return responder.finish(&status, Retry::Safe),
        };
    responder.send(first);
    let verdict = loop {
        tokio::select! {
            biased;
            passed = responder.pass(&mut incoming) => match passed {
                Ok(_) => {}
                Err(Stop::Complete) => return responder.finish(&Status::ok(""), Retry::Safe),
                Err(Stop::ClientGone) => return,
                Err(Stop::Failed(failure)) => break may_repeat(upstream, &link, failure).await,
            },
            verdict = until_stalled(upstream, &link) => break verdict,
        }
    };
    responder.finish(&verdict.err().unwrap_or_else(forward::interrupted), Retry::Safe);
}

/// Tries until the first bytes of a response are there.
async fn begin(
    upstream: &Upstream,
    head: &Head,
    request: Bytes,
) -> Result<(Arc<Link>, Incoming, Bytes), Status> {
    let needs_no_quorum =
        frame::decode::<RangeConsistency>(&request).is_some_and(|range| range.serializable);
    let mut backoff = Backoff::new();
    loop {
        // A member that had failed before the list arrived must not be taken for its victim.
        let link =
            if needs_no_quorum { upstream.home().await } else { upstream.confirmed_home().await };
        let first = forward::first_bytes(&link, Lane::Lists, head, request.clone());
        tokio::select! {
            biased;
            first = upstream.timed(first) => match first {
                Ok((incoming, first)) => return Ok((Arc::clone(&link), incoming, first)),
                Err(failure) => may_repeat(upstream, &link, failure).await?,
            },
            verdict = until_stalled(upstream, &link) => verdict?,
        }
        backoff.pause().await;
    }
}

async fn until_stalled(upstream: &Upstream, link: &Arc<Link>) -> Result<(), Status> {
    upstream.unfit(link).await;
    sleep(STALLED_AFTER).await;
    until_repeatable(upstream, link, || true).await
}

/// Resolves once a request that its member has not finished may go to another member. It fails if
/// the member hangs for too long.
async fn until_repeatable(
    upstream: &Upstream,
    link: &Arc<Link>,
    is_dangerous: impl Fn() -> bool,
) -> Result<(), Status> {
    let mut alive_at = Instant::now();
    while is_dangerous() {
        if upstream.is_fit(link) || link.has_answered_since(alive_at) {
            alive_at = Instant::now();
        } else if has_other_cause(upstream, link).await {
            break;
        } else if alive_at.elapsed() >= HANG_TIMEOUT {
            return Err(not_repeated(link));
        }
        sleep(RECHECK).await;
    }
    Ok(())
}

/// `Ok` if a request that has failed like this may go to another member.
async fn may_repeat(upstream: &Upstream, link: &Link, failure: Failure) -> Result<(), Status> {
    if matches!(failure, Failure::Lost) && !has_other_cause(upstream, link).await {
        return Err(not_repeated(link));
    }
    failure.permanent().map_or(Ok(()), Err)
}

/// Whether the member was stopped or removed, or its whole machine is gone.
async fn has_other_cause(upstream: &Upstream, link: &Link) -> bool {
    link.has_sent_goaway() || !upstream.is_voter(link) || link.is_machine_unreachable().await
}

/// etcd's client repeats a read after Unavailable, and resumes a watch after Internal too.
fn not_repeated(link: &Link) -> Status {
    let member = link.member;
    tracing::warn!(%member, "a member crashed or hung during a large request, which is not repeated");
    Status::resource_exhausted(format!(
        "relay: etcd member {member} crashed or hung during this large request, which may have \
         exhausted its memory; the request is not sent to another member; ask for less at once"
    ))
}

/// Whether a stream of watches has a large backlog that its member has yet to survive.
pub(super) struct Backlog<'a> {
    upstream: &'a Upstream,
    link: &'a Arc<Link>,
    caught_up_by: Mutex<Option<Instant>>,
}

impl<'a> Backlog<'a> {
    pub(super) fn new(upstream: &'a Upstream, link: &'a Arc<Link>) -> Self {
        Self { upstream, link, caught_up_by: Mutex::new(None) }
    }

    /// A watch is created. With the revision 0, it starts at the present.
    pub(super) fn note_watch_from(&self, revision: i64) {
        let backlog = self.upstream.revision().saturating_sub(revision);
        if revision > 0 && backlog >= LARGE_BACKLOG {
            let revisions = u32::try_from(backlog).unwrap_or(u32::MAX);
            let time =
                (CATCH_UP_PER_REVISION * revisions).clamp(SHORTEST_CATCH_UP, LONGEST_CATCH_UP);
            let mut caught_up_by = lock(&self.caught_up_by);
            *caught_up_by = caught_up_by.max(Some(Instant::now() + time));
        }
    }

    fn is_dangerous(&self) -> bool {
        let caught_up_by = *lock(&self.caught_up_by);
        caught_up_by.is_some_and(|time| !self.link.has_answered_since(time))
    }

    /// `Ok` if the client may resume the stream after this failure.
    pub(super) async fn may_resume(&self, failure: Failure) -> Result<(), Status> {
        if self.is_dangerous() {
            return may_repeat(self.upstream, self.link, failure).await;
        }
        failure.permanent().map_or(Ok(()), Err)
    }

    /// Resolves once the stream may move to another member, or has to fail.
    pub(super) async fn until_movable(&self) -> Result<(), Status> {
        until_repeatable(self.upstream, self.link, || self.is_dangerous()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_small_only_if_etcd_reads_few_values() {
        let limited = |limit| RangeExtent { limit, ..RangeExtent::default() };
        for (range, is_expected) in [
            (limited(0), true),
            (limited(-1), true),
            (limited(500), true),
            (limited(SMALL_LIMIT), false),
            (RangeExtent { count_only: true, ..limited(0) }, false),
            (RangeExtent { sort_order: 2, ..limited(1) }, true),
            (RangeExtent { min_mod_revision: 7, ..limited(1) }, true),
        ] {
            let list = frame::encode(&range);
            assert_eq!(is_large("/etcdserverpb.KV/Range", &list), is_expected, "{range:?}");
            assert!(!is_large("/etcdserverpb.KV/RangeStream", &list), "{range:?}");
        }
    }
}
