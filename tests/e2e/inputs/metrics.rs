//! A real Prometheus on another machine scrapes etcd's own metrics, as the chart's PodMonitor tells
//! it to.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use etcd_operator_etcd::yaml;
use serde_json::{Value, json};

use crate::support::objects::{NAMESPACE, kubectl, wait_ready};
use crate::support::{Fixture, text_of, usage};

const LIMIT: Duration = Duration::from_secs(600);
const ADDRESS: &str = "127.0.0.1:19090";

struct Prometheus(Child);

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn tool(fixture: &Fixture, name: &str) -> Command {
    let found = Command::new(fixture.bed.layout.checkout.join("tests/tools.sh"))
        .arg(name)
        .output()
        .unwrap();
    Command::new(format!("{}/{name}", String::from_utf8(found.stdout).unwrap().trim()))
}

fn pod_monitor(fixture: &Fixture) -> Value {
    let values = "image.repository=operator,apiServers={https://192.0.2.1:6443},\
                  monitoring.podMonitor.enabled=true,\
                  monitoring.podMonitor.etcd.kube-etcd=2381";
    let mut helm = tool(fixture, "helm");
    helm.args(["template", "-n", NAMESPACE, "--set", values])
        .arg(fixture.bed.layout.checkout.join("deploy/chart"));
    let rendered = helm.output().unwrap();
    let text = String::from_utf8_lossy(&rendered.stdout);
    let document =
        text.split("\n---").find(|document| document.contains("name: etcd-members-kube-etcd"));
    yaml::decode(document.unwrap_or_else(|| panic!("{}", text_of(&rendered))).as_bytes()).unwrap()
}

/// What Prometheus's pod discovery would find. Debian builds it without that.
fn targets(fixture: &Fixture) -> Vec<Value> {
    let pods: Value =
        serde_json::from_str(&kubectl(fixture, &["get", "pods", "-n", NAMESPACE, "-o", "json"]))
            .unwrap();
    let target = |pod: &Value| {
        let mut labels = json!({"__meta_kubernetes_pod_host_ip": pod["status"]["hostIP"]});
        for (key, value) in pod["metadata"]["labels"].as_object().into_iter().flatten() {
            labels[meta_label(key)] = value.clone();
        }
        json!({"targets": [pod["metadata"]["name"]], "labels": labels})
    };
    pods["items"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|pod| pod["status"]["hostIP"].is_string())
        .map(target)
        .collect()
}

fn meta_label(key: &str) -> String {
    format!("__meta_kubernetes_pod_label_{}", key.replace(['.', '/', '-'], "_"))
}

/// The job that the Prometheus Operator makes of a PodMonitor.
fn job(fixture: &Fixture, monitor: &Value) -> Value {
    let spec = &monitor["spec"];
    let selector = spec["selector"]["matchLabels"].as_object().unwrap();
    let keep = selector.iter().map(
        |(key, value)| json!({"action": "keep", "source_labels": [meta_label(key)], "regex": value})
    );
    let own =
        spec["podMetricsEndpoints"][0]["relabelings"].as_array().unwrap().iter().map(|rule| {
            json!({
                "source_labels": rule["sourceLabels"],
                "regex": rule["regex"].as_str().unwrap_or("(.*)"),
                "target_label": rule["targetLabel"],
                "replacement": rule["replacement"],
            })
        });
    let rules: Vec<_> = keep.chain(own).collect();
    json!({
        "job_name": "etcd",
        "scrape_interval": "2s",
        "static_configs": targets(fixture),
        "relabel_configs": rules,
    })
}

/// The value of a query with one result.
fn query(query: &str) -> Value {
    let answer = usage::get(ADDRESS, &format!("/api/v1/query?query={query}")).unwrap_or_default();
    serde_json::from_str::<Value>(&answer).unwrap_or_default()["data"]["result"][0]["value"][1]
        .clone()
}

pub fn prometheus_scrapes_every_member_once_its_metrics_are_exposed(fixture: &Fixture) {
    fixture.until("the members' pods have a status", LIMIT, || {
        let is_member =
            |target: &&Value| target["labels"][meta_label("app.kubernetes.io/name")] == "etcd";
        targets(fixture).iter().filter(is_member).count() == 3
    });
    let dir = tempfile::tempdir().unwrap();
    let config = json!({"scrape_configs": [job(fixture, &pod_monitor(fixture))]});
    std::fs::write(dir.path().join("prometheus.yml"), config.to_string()).unwrap();
    let mut server = tool(fixture, "prometheus");
    server.args([
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=data",
        "--log.level=warn",
        "--web.listen-address",
        ADDRESS,
    ]);
    let _server = Prometheus(server.current_dir(dir.path()).stdin(Stdio::null()).spawn().unwrap());
    fixture.until("three targets are found", Duration::from_secs(90), || query("count(up)") == "3");
    assert_eq!(query("sum(up)"), "0", "the port is closed by default");

    fixture.patch_spec(&json!({"etcd": {"exposeMetrics": true}}));
    wait_ready(fixture, "kube-etcd", 3, LIMIT);
    fixture.until("all are scraped", LIMIT, || {
        query("sum(etcd_server_has_leader%7Betcd_cluster=%22kube-etcd%22%7D)") == "3"
    });
}
