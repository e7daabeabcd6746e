//! Follows the API servers that are added or removed while a pod runs.
//!
//! Each API server publishes its address in the EndpointSlice `kubernetes`. Those that the configured
//! list lacks are tried after it.

use std::net::SocketAddr;
use std::sync::Weak;
use std::time::Duration;

use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::{Api, Config};
use tokio::sync::watch;

use crate::clock;
use crate::failover::{self, Failover};

/// A new control-plane node takes longer than this to replace an old one.
const PERIOD: Duration = Duration::from_secs(20);
/// Up to this number of servers, those that are no longer published are kept. A server that is down
/// is not published, and may be the first to come back after all were down.
const KEPT: usize = 5;

/// The addresses in a slice of the Service `kubernetes`.
#[must_use]
pub fn addresses(slice: &EndpointSlice) -> Vec<SocketAddr> {
    let port = slice.ports.iter().flatten().find_map(|port| u16::try_from(port.port?).ok());
    let addresses = slice.endpoints.iter().flat_map(|endpoint| &endpoint.addresses);
    addresses.filter_map(|ip| Some(SocketAddr::new(ip.parse().ok()?, port?))).collect()
}

/// Uses the `known` servers at once, and keeps them up to date until the last client is dropped.
/// `base` has the credentials.
pub(crate) async fn run(
    failover: Weak<Failover>,
    base: Config,
    known: watch::Sender<Vec<SocketAddr>>,
) {
    while let Some(failover) = failover.upgrade() {
        connect(&failover, &known.borrow(), &base);
        let slices = Api::<EndpointSlice>::namespaced(failover::client(&failover, ""), "default");
        match slices.get("kubernetes").await {
            Ok(slice) => {
                known.send_if_modified(|known| update(known, addresses(&slice)));
                connect(&failover, &known.borrow(), &base);
            }
            Err(error) => tracing::debug!(%error, "cannot read the API servers' addresses"),
        }
        drop((slices, failover));
        clock::sleep(PERIOD).await;
    }
}

/// Puts the published servers before the others. Returns whether that has changed the list.
fn update(known: &mut Vec<SocketAddr>, mut published: Vec<SocketAddr>) -> bool {
    let room = KEPT.saturating_sub(published.len());
    let withdrawn = known.iter().filter(|address| !published.contains(address));
    published.extend(Vec::from_iter(withdrawn.take(room).copied()));
    let is_changed = *known != published;
    *known = published;
    is_changed
}

fn connect(failover: &Failover, known: &[SocketAddr], base: &Config) {
    let urls = Vec::from_iter(known.iter().map(|address| format!("https://{address}")));
    failover.set_discovered(&urls, |url| {
        let mut config = base.clone();
        config.cluster_url = url.parse().ok()?;
        crate::server(&config).ok()
    });
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::failover::tests::closed_port;

    #[test]
    fn a_server_that_is_down_is_kept_until_newer_ones_need_its_place() {
        let at = |hosts: &[u8]| {
            Vec::from_iter(hosts.iter().map(|host| SocketAddr::from(([192, 0, 2, *host], 6443))))
        };
        let mut known = at(&[1, 2, 3]);
        for (published, is_changed, expected) in [
            (&[][..], false, &[1, 2, 3][..]),
            (&[3], true, &[3, 1, 2]),
            (&[3], false, &[3, 1, 2]),
            (&[4, 5, 6], true, &[4, 5, 6, 3, 1]),
            (&[2, 3, 4, 5, 6, 7], true, &[2, 3, 4, 5, 6, 7]),
        ] {
            assert_eq!(update(&mut known, at(published)), is_changed, "{published:?}");
            assert_eq!(known, at(expected));
        }
    }

    #[tokio::test]
    async fn a_known_server_is_tried_although_no_listed_one_responds() {
        let failover = Arc::new(Failover::new(vec![closed_port()]));
        let address: SocketAddr = closed_port().url["http://".len()..].parse().unwrap();
        let mut base = Config::new(format!("https://{address}").parse().unwrap());
        base.root_cert = Some(Vec::new());
        let mut run =
            Box::pin(run(Arc::downgrade(&failover), base, watch::Sender::new(vec![address])));
        assert!(futures::FutureExt::now_or_never(&mut run).is_none());
        assert_eq!(failover.servers()[1].url, format!("https://{address}"));
    }
}
