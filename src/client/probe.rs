//! Detects a server that has stopped responding, even without a FIN, and fails over to one that
//! responds.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use http::Request;
use kube::Client;
use kube::client::Body;
use tokio::sync::Notify;

use crate::clock;
use crate::failover::Failover;

/// The interval between probes of the current server. Failover from a dead server takes at most
/// `PERIOD + TIMEOUT`.
const PERIOD: Duration = Duration::from_secs(3);
/// The timeout of one probe.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The delay of a triggered probe, so that a burst of failed requests does not cause a burst of
/// probes.
const PAUSE: Duration = Duration::from_millis(300);

/// The health of a server, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    Unresponsive,
    NotReady,
    Ready,
}

pub(crate) async fn run(failover: Weak<Failover>, trigger: Arc<Notify>) {
    let mut misses = 0_u32;
    loop {
        tokio::select! {
            () = clock::sleep(PERIOD) => {}
            () = trigger.notified() => clock::sleep(PAUSE).await,
        }
        let Some(failover) = failover.upgrade() else { return };
        misses = probe(&failover, misses).await;
    }
}

/// Probes the current server once. Returns the number of consecutive probes without a response.
async fn probe(failover: &Failover, misses: u32) -> u32 {
    let (index, server) = failover.current();
    let health = health(&server.client).await;
    if health == Health::Ready {
        return 0;
    }
    let others = failover.servers().iter().enumerate().filter(|(other, _)| *other != index);
    let others = join_all(
        others
            .map(|(other, server)| async move { (health_of(server.client.clone()).await, other) }),
    )
    .await;
    match others.into_iter().max_by_key(|(health, _)| *health) {
        Some((better, other)) if better > health => {
            let to = failover.servers().get(other).map_or("", |server| server.url.as_str());
            tracing::info!(
                from = %server.url,
                to,
                "API server does not respond or is not ready; failing over"
            );
            failover.switch_from(index, other);
            0
        }
        // No server is healthier. After two probes without a response, the connections may have
        // died without a FIN, so they are all re-established.
        _ if health == Health::Unresponsive && misses == 1 => {
            failover.abort_requests();
            2
        }
        _ if health == Health::Unresponsive => misses.saturating_add(1),
        _ => 0,
    }
}

async fn health_of(client: Client) -> Health {
    health(&client).await
}

async fn health(client: &Client) -> Health {
    let Ok(request) = Request::get("/readyz").body(Body::empty()) else {
        return Health::Unresponsive;
    };
    match clock::within(TIMEOUT, client.send(request)).await {
        Some(Ok(response)) if response.status().is_success() => Health::Ready,
        Some(Ok(_)) => Health::NotReady,
        Some(Err(_)) | None => Health::Unresponsive,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failover::tests::{closed_port, server};

    #[tokio::test]
    async fn an_unresponsive_server_is_replaced_by_a_ready_one() {
        let failover =
            Failover::new(vec![closed_port().await, closed_port().await, server(Some("ok")).await]);
        probe(&failover, 0).await;
        assert_eq!(failover.current().0, 2);
        assert_eq!(probe(&failover, 0).await, 0);
        assert_eq!(failover.current().0, 2);
    }

    #[tokio::test]
    async fn without_a_responsive_server_the_current_one_is_kept() {
        let failover = Failover::new(vec![closed_port().await, closed_port().await]);
        let mut misses = 0;
        for expected in [1, 2, 3] {
            misses = probe(&failover, misses).await;
            assert_eq!((misses, failover.current().0), (expected, 0));
        }
    }
}
