//! What nobody writes into the API, as it changes all the time. The controller that leads has it among its metrics, and the Kubernetes API passes a request on to its pod.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use etcd_operator_types::names::LEASE;
use k8s_openapi::api::coordination::v1::Lease;
use kube::api::GetParams;
use kube::core::Request;

use super::api::Here;
use crate::clock;

/// Where replicas serve their metrics: the next one where another is on the same node (`cli.rs`).
const PORTS: RangeInclusive<u16> = 23_791..=23_794;
/// For each of them.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);
/// As the metric is called (`controller/metrics/mod.rs`).
const LAG: &str = "etcd_operator_member_lag_entries{";

/// Raft entries that each member is behind, by node. Empty where nobody says it, or this user may not ask.
pub(super) async fn lags(here: &Here, cluster: &str) -> BTreeMap<String, u64> {
    let Ok(Some(lease)) = here.api::<Lease>().get_opt(LEASE).await else { return BTreeMap::new() };
    let holder = lease.spec.and_then(|spec| spec.holder_identity).unwrap_or_default();
    let pods = Request::new(format!("/api/v1/namespaces/{}/pods", here.namespace));
    for port in PORTS {
        let Ok(request) =
            pods.get(&format!("{holder}:{port}/proxy/metrics"), &GetParams::default())
        else {
            break;
        };
        let answer = clock::within(ANSWERS_WITHIN, here.client().request_text(request)).await;
        let Some(Ok(page)) = answer else { continue };
        let lags = read(&page, cluster);
        if !lags.is_empty() {
            return lags;
        }
    }
    BTreeMap::new()
}

fn read(page: &str, cluster: &str) -> BTreeMap<String, u64> {
    let label = |labels: &str, name: &str| {
        let (_, rest) = labels.split_once(&format!("{name}=\""))?;
        rest.split('"').next().map(str::to_owned)
    };
    let lag = |line: &str| {
        let (labels, value) = line.strip_prefix(LAG)?.split_once("} ")?;
        let is_of = label(labels, "cluster").as_deref() == Some(cluster);
        // Whole numbers, with or without a fraction.
        let value = value.split(['.', ' ']).next()?.parse().ok()?;
        Some((label(labels, "node")?, value)).filter(|_| is_of)
    };
    page.lines().filter_map(lag).collect()
}

#[cfg(test)]
mod tests {
    use etcd_operator_controller::metrics::{MEMBER_HEALTHY, MEMBER_LAG, Metrics, Sample};

    use super::*;

    #[test]
    fn lags_are_read_as_the_controller_serves_them() {
        let metrics = Metrics::default();
        metrics.set_leading(true, true);
        let of = |gauge, node: &str, value| Sample {
            gauge,
            labels: vec![("node", node.to_owned())],
            value,
        };
        let samples = vec![
            of(&MEMBER_LAG, "cp1", 0.0),
            of(&MEMBER_LAG, "cp2", 1234.0),
            of(&MEMBER_HEALTHY, "cp3", 1.0),
        ];
        metrics.set_cluster("kube-etcd", Some(samples));
        metrics.set_cluster("other", Some(vec![of(&MEMBER_LAG, "cp1", 7.0)]));
        let page = metrics.text().unwrap();
        let wanted = BTreeMap::from([("cp1".to_owned(), 0), ("cp2".to_owned(), 1234)]);
        assert_eq!(read(&page, "kube-etcd"), wanted, "{page}");
        assert!(read("", "kube-etcd").is_empty());
    }
}
