//! The members' replication lag. It changes too often to be in the status, so it is read from the
//! leading controller's metrics, through the API server's pod proxy.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use etcd_operator_client::clock;
use etcd_operator_types::names::LEASE;
use k8s_openapi::api::coordination::v1::Lease;
use kube::core::Request;

use crate::session::Session;

/// The metrics ports. Replicas on the same node use the next free one (see `--metrics-address`).
const PORTS: RangeInclusive<u16> = 23_791..=23_794;
/// The timeout for each port.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The start of a sample of the controller's `MEMBER_LAG` gauge.
const LAG_METRIC_PREFIX: &str = "etcd_operator_member_lag_entries{";

/// How many Raft entries each member is behind, by node. It is empty if no controller answers, or
/// the user may not use the proxy.
pub(super) async fn lags(session: &Session, cluster: &str) -> BTreeMap<String, u64> {
    let Ok(Some(lease)) = session.api::<Lease>().get_opt(LEASE).await else {
        return BTreeMap::new();
    };
    let holder = lease.spec.and_then(|spec| spec.holder_identity).unwrap_or_default();
    let pods = Request::new(format!("/api/v1/namespaces/{}/pods", session.namespace));
    for port in PORTS {
        let Ok(request) = pods.get_subresource("proxy/metrics", &format!("{holder}:{port}")) else {
            break;
        };
        let response = clock::within(REQUEST_TIMEOUT, session.client().request_text(request)).await;
        let Some(Ok(page)) = response else { continue };
        let lags = parse(&page, cluster);
        if !lags.is_empty() {
            return lags;
        }
    }
    BTreeMap::new()
}

fn parse(page: &str, cluster: &str) -> BTreeMap<String, u64> {
    let label = |labels: &str, name: &str| {
        let (_, rest) = labels.split_once(&format!("{name}=\""))?;
        rest.split('"').next().map(str::to_owned)
    };
    let lag = |line: &str| {
        let (labels, value) = line.strip_prefix(LAG_METRIC_PREFIX)?.split_once("} ")?;
        let is_in_cluster = label(labels, "cluster").as_deref() == Some(cluster);
        // The value is an integer, but may be written with a fraction.
        let value = value.split(['.', ' ']).next()?.parse().ok()?;
        is_in_cluster.then_some((label(labels, "node")?, value))
    };
    page.lines().filter_map(lag).collect()
}

#[cfg(test)]
mod tests {
    use etcd_operator_controller::metrics::{
        Leadership, MEMBER_HEALTHY, MEMBER_LAG, Metrics, Sample,
    };

    use super::*;

    #[test]
    fn lags_are_read_as_the_controller_serves_them() {
        let metrics = Metrics::default();
        metrics.set_leadership(Leadership::Leader);
        let sample = |gauge, node: &str, value| Sample {
            gauge,
            labels: vec![("node", node.to_owned())],
            value,
        };
        let samples = vec![
            sample(&MEMBER_LAG, "cp1", 0.0),
            sample(&MEMBER_LAG, "cp2", 1234.0),
            sample(&MEMBER_HEALTHY, "cp3", 1.0),
        ];
        metrics.set_cluster("kube-etcd", Some(samples));
        metrics.set_cluster("other", Some(vec![sample(&MEMBER_LAG, "cp1", 7.0)]));
        let page = metrics.text().unwrap();
        let expected = BTreeMap::from([("cp1".to_owned(), 0), ("cp2".to_owned(), 1234)]);
        assert_eq!(parse(&page, "kube-etcd"), expected, "{page}");
        assert!(parse("", "kube-etcd").is_empty());
    }
}
