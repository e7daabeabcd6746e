//! Ordinary input on a running cluster.

mod metrics;
mod pods;
mod stores;

use crate::support::Fixture;

/// These share a bed, because each leaves the cluster healthy and changes other settings.
#[test]
#[ignore = "needs a test bed and Prometheus; soak; one core"]
fn pod_settings_metrics_and_a_store_work_on_one_cluster() {
    let fixture = Fixture::pivoted(3);
    pods::ordinary_input_takes_no_member_down(&fixture);
    metrics::prometheus_scrapes_every_member_once_its_metrics_are_exposed(&fixture);
    stores::controller_and_agent_reach_a_store_by_its_service_and_no_other_location(&fixture);
}
