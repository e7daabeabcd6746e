//! The alerts and the dashboard match the metrics that the controller serves.

use std::collections::BTreeSet;

use etcd_operator_client::{ApiCall, CallObserver};
use etcd_operator_controller::metrics::{GAUGES, Metrics, Outcome, Sample};
use etcd_operator_etcd::yaml;
use etcd_operator_types::Timestamp;

use super::read;

/// The alerting rules.
pub fn rules() -> Vec<serde_json::Value> {
    let file: serde_json::Value =
        yaml::decode(read("deploy/monitoring/rules.yaml").as_bytes()).unwrap();
    file["groups"]
        .as_array()
        .unwrap()
        .iter()
        .flat_map(|group| group["rules"].as_array().unwrap().clone())
        .collect()
}

/// The names of our metrics in a text.
fn metrics_in(text: &str) -> BTreeSet<String> {
    let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let names = text
        .match_indices("etcd_operator_")
        .map(|(at, _)| text[at..].split(|c| !is_name(c)).next().unwrap().to_owned());
    names.collect()
}

/// What `/metrics` serves once every metric has a value.
pub fn all_metrics() -> String {
    let metrics = Metrics::default();
    let sample = |gauge: &&'static _| Sample { gauge, labels: Vec::new(), value: 1.0 };
    metrics.set_cluster("c", Some(GAUGES.iter().map(sample).collect()));
    let second = std::time::Duration::from_secs(1);
    metrics.reconciled("c", Outcome::Step, second, Timestamp::from_millis(1));
    metrics.step("c", "Promote", "done");
    metrics.etcd_call("Status", "ok", second);
    metrics.called(&ApiCall {
        verb: "get",
        resource: String::new(),
        code: Some(200),
        took: second,
    });
    let backup = serde_json::json!({
        "apiVersion": "etcd.database.coreos.com/v1beta2",
        "kind": "EtcdBackup",
        "metadata": {"name": "b"},
        "spec": {"clusterName": "c", "continuous": {}},
        "status": {
            "lastSuccessDate": "2026-01-01T00:00:00Z",
            "recordings": [{
                "name": "x",
                "path": "",
                "time": "2026-01-01T00:00:00Z",
                "windows": [{
                    "from": "2026-01-01T00:00:00Z",
                    "until": "2026-01-01T00:00:00Z",
                    "firstRevision": 1,
                    "lastRevision": 1,
                }],
            }],
            "drill": {
                "id": "d",
                "path": "",
                "node": "",
                "began": "",
                "succeeded": true,
                "lastSuccessDate": "2026-01-01T00:00:00Z",
            },
        },
    });
    let (backups, mut writer) = kube::runtime::reflector::store::<
        kube::core::DeserializeGuard<etcd_operator_api::EtcdBackup>,
    >();
    writer.apply_watcher_event(&kube::runtime::watcher::Event::Apply(
        serde_json::from_value(backup).unwrap(),
    ));
    metrics.backups.watch(backups);
    metrics.text().unwrap()
}

#[test]
fn alerts_and_dashboard_use_existing_metrics() {
    let existing = metrics_in(&all_metrics());
    for file in ["rules.yaml", "rules.test.yaml", "dashboard.json"] {
        let used = metrics_in(&read(&format!("deploy/monitoring/{file}")));
        assert!(used.len() > 9, "{file}: {used:?}");
        let unknown: Vec<_> = used.difference(&existing).collect();
        assert!(unknown.is_empty(), "{file} uses the unknown metrics {unknown:?}");
    }
    let tested = read("deploy/monitoring/rules.test.yaml");
    for rule in rules() {
        let name = rule["alert"].as_str().unwrap();
        let runbook = format!("docs/runbooks/alerts.md#{}", name.to_lowercase());
        assert_eq!(rule["annotations"]["runbook_url"], runbook);
        assert!(
            tested.matches(name).count() >= 2,
            "{name} needs a test in which it fires and one in which it does not"
        );
    }
}
