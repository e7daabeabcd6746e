//! Samples each URL's status and metrics at the start and at the end of a few seconds.
//!
//! etcd's counters add up since its start, so only a difference says how a disk behaves now. With a
//! window of 2 to 5 s, the last sample is taken after 2 s, or after 4 s if a member has synced too rarely.

use std::ops::RangeInclusive;
use std::time::Duration;

use etcd_operator_client::clock;
use etcd_operator_etcd::error::EtcdError;
use etcd_operator_etcd::metrics::Metrics;
use etcd_operator_types::MemberId;
use futures::future::join_all;

use super::connections::Cluster;
use crate::peers::{self, HttpPage};
use crate::sample::{Sample, Watched};

/// A URL that has not responded.
pub(super) struct Failure {
    pub(super) url: String,
    pub(super) error: EtcdError,
}

impl Cluster {
    /// Samples the URLs. Returns those that have responded both times, and the others' errors.
    pub(super) async fn watch(
        &self,
        urls: &[String],
        window: RangeInclusive<Duration>,
    ) -> (Vec<Watched>, Vec<Failure>) {
        let started = clock::instant();
        let interval = *window.start();
        let mut first_samples = Vec::new();
        let mut failures = Vec::new();
        let results = join_all(urls.iter().map(|url| self.sample(url))).await;
        for (url, result) in urls.iter().cloned().zip(results) {
            match result {
                Ok(sample) => first_samples.push((url, sample)),
                Err(error) => failures.push(Failure { url, error }),
            }
        }

        let last_samples = loop {
            clock::sleep(if first_samples.is_empty() { Duration::ZERO } else { interval }).await;
            let samples = join_all(first_samples.iter().map(|(url, _)| self.sample(url))).await;
            let needs_more = first_samples.iter().zip(&samples).any(|((_, first), last)| {
                last.as_ref().is_ok_and(|last| has_too_few_syncs(first, last))
            });
            if !needs_more || started.elapsed() + interval > *window.end() {
                break samples;
            }
        };

        let mut watched = Vec::new();
        for ((url, first), last) in first_samples.into_iter().zip(last_samples) {
            match last {
                Ok(last) => watched.push(Watched { url, first, last }),
                Err(error) => failures.push(Failure { url, error }),
            }
        }
        (watched, failures)
    }

    /// Replaces a last status from before the end of an election, which names the former leader or
    /// none. A member that is cut off from the quorum keeps its status.
    pub(super) async fn wait_for_leader(&self, member: &mut Watched) {
        let last = &member.last.status;
        if let Ok(client) = self.client(&member.url).await
            && let Ok(status) = client.status_with_leader(self.access.timeout).await
            && status.member_id == member.id()
            && (last.leader.is_none() || status.raft_term > last.raft_term)
        {
            member.last.status = status;
        }
    }

    async fn sample(&self, url: &str) -> Result<Sample, EtcdError> {
        let client = self.client(url).await?;
        let (status, page) =
            tokio::join!(client.status(self.access.timeout), self.metrics_page(url));
        let status = status?;
        let mut metrics = page.as_ref().and_then(parse_metrics);
        if metrics.is_none() {
            metrics = self.local_metrics(status.member_id).await;
        }
        Ok(Sample { status, metrics, page })
    }

    /// The metrics at a member's other listeners, which are known only for this machine's member.
    async fn local_metrics(&self, member: MemberId) -> Option<Metrics> {
        let local = self.local_member.as_ref().filter(|local| local.id == member)?;
        for url in &local.metrics_urls {
            if let Some(metrics) = self.metrics_page(url).await.as_ref().and_then(parse_metrics) {
                return Some(metrics);
            }
        }
        None
    }

    async fn metrics_page(&self, url: &str) -> Option<HttpPage> {
        peers::get(url, self.access.tls.clone(), "/metrics", self.access.timeout).await.ok()
    }

    /// The shortest of up to five calls. A clearly fast or a very slow call ends the series.
    pub(super) async fn round_trip(&self, member: MemberId) -> Option<Duration> {
        let client = self.client_of(member)?;
        let mut shortest = Duration::MAX;
        for _ in 0..5 {
            let sent = clock::instant();
            client.stale_member_list(self.access.timeout).await.ok()?;
            shortest = shortest.min(sent.elapsed());
            if shortest < Duration::from_millis(10) || sent.elapsed() > Duration::from_millis(500) {
                break;
            }
        }
        Some(shortest)
    }
}

/// Whether a longer wait would help to judge the disk. Without metrics it would not.
fn has_too_few_syncs(first: &Sample, last: &Sample) -> bool {
    let both = first.metrics.as_ref().zip(last.metrics.as_ref());
    both.is_some_and(|(first, last)| last.syncs.since(first.syncs).is_none())
}

fn parse_metrics(page: &HttpPage) -> Option<Metrics> {
    Metrics::parse(str::from_utf8(&page.response.body).ok()?)
}
