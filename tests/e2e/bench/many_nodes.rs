//! The controller in a Kubernetes cluster with 5,000 workers. They exist only as Node objects.

use std::time::Duration;

use serde_json::{Value, json};

use crate::support::Fixture;
use crate::support::objects::kubectl;
use crate::support::usage::{node_requests, resource_usage};

const WORKERS: u32 = 5000;
const IDLE_TIME: Duration = Duration::from_secs(120);

/// About 12 KiB, most of it the 50 images that a kubelet reports.
fn worker(number: u32) -> Value {
    let labels: serde_json::Map<_, _> =
        (0..20).map(|label| (format!("example.com/label-{label}"), json!("some-value"))).collect();
    let image = |image: u32| {
        let name = format!("registry.example/some-team/some-application-{image}");
        json!({
            "names": [format!("{name}@sha256:{image:064}"), format!("{name}:v1.2.3")],
            "sizeBytes": 123_456_789,
        })
    };
    json!({
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": format!("worker-{number}"), "labels": labels},
        "status": {
            "images": (0..50).map(image).collect::<Vec<_>>(),
            "capacity": {"cpu": "8", "memory": "32Gi", "pods": "110"},
        },
    })
}

#[test]
#[ignore = "needs a test bed; on request"]
fn five_thousand_workers_cost_the_controller_nothing() {
    let fixture = Fixture::pivoted(3);
    let nodes = fixture.bed.options().all();
    let report = |workers: u32| {
        // The controller is restarted, so that its initial list counts too.
        fixture.set("RUST_LOG", "info");
        fixture.until("a controller watches Nodes", Duration::from_secs(300), || {
            node_requests(&nodes, "watch") > 0
        });
        let before = node_requests(&nodes, "list");
        std::thread::sleep(IDLE_TIME);
        let lists = node_requests(&nodes, "list") - before;
        let controllers = resource_usage(&nodes)
            .into_iter()
            .filter(|(process, _)| process.starts_with("Controller"));
        let resident = controllers.map(|(_, (resident, _))| resident).fold(0.0, f64::max);
        println!(
            "{workers} workers: controller {resident:.0} MiB resident, {lists} lists of Nodes in \
             {} s",
            IDLE_TIME.as_secs()
        );
        assert!(lists == 0 && resident < 32.0);
    };
    report(0);
    let file = fixture.bed.layout.path("workers.json");
    for first in (0..WORKERS).step_by(250) {
        std::fs::write(
            &file,
            (first..first + 250).map(|number| worker(number).to_string()).collect::<String>(),
        )
        .unwrap();
        kubectl(&fixture, &["create", "--validate=false", "-f", &file.to_string_lossy()]);
    }
    report(WORKERS);
}
