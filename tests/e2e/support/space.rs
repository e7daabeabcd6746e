//! Makes the members' databases grow, and reads their sizes.

use std::time::Duration;

use etcd_operator_bed::layout::Node;
use etcd_operator_etcd::client::CALL_TIMEOUT;
use serde_json::json;

use super::Fixture;

const LIMIT: Duration = Duration::from_secs(300);
/// etcd limits a request to 1.5 MB.
const VALUE_BYTES: usize = 1_000_000;

/// Repeatedly overwrites one key outside of the API server's prefix.
pub fn churn(fixture: &Fixture, times: usize) {
    let written = fixture.call_etcd(&fixture.endpoints()[0], async |etcd| {
        let put = || etcd.put("ballast", vec![b'x'; VALUE_BYTES], CALL_TIMEOUT);
        let mut written = 0;
        // The write is rejected at the quota.
        while written < times && put().await.is_ok() {
            written += 1;
        }
        written
    });
    println!("== {written} MB of old revisions");
}

/// The total and the used size of each database, in MB.
#[must_use]
pub fn sizes(fixture: &Fixture) -> Vec<(i64, i64)> {
    let of = |node: &Node| {
        let status = fixture.endpoint_status(&format!("https://{}:2379", node.ip()));
        let megabytes = |name: &str| Some(status[name].as_i64()? / 1_000_000);
        Some((megabytes("dbSize")?, megabytes("dbSizeInUse")?))
    };
    fixture.bed.options().all().iter().filter_map(of).collect()
}

/// Whether all three databases are below 200 MB.
#[must_use]
pub fn are_small(fixture: &Fixture) -> bool {
    let sizes = sizes(fixture);
    sizes.len() == 3 && sizes.iter().all(|(size, _)| *size < 200)
}

/// Creates another large ConfigMap. Returns the API's error if it is rejected.
#[allow(clippy::missing_errors_doc, reason = "the summary says it")]
pub fn create(fixture: &Fixture, number: usize) -> Result<(), String> {
    let metadata = json!({"name": format!("ballast-{number}"), "namespace": "default"});
    let object = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": metadata,
        "data": {"text": "x".repeat(VALUE_BYTES / 4)},
    });
    fixture.bed.apply(&object).map_err(|error| error.to_string())
}

/// Writes old revisions until the API refuses a write.
pub fn fill(fixture: &Fixture) {
    let mut number = 0;
    fixture.until("the API refuses a write", LIMIT, || {
        churn(fixture, 2_000);
        number += 1;
        create(fixture, number).err().unwrap_or_default().contains("database space exceeded")
    });
}

/// The current revision.
#[must_use]
pub fn revision(fixture: &Fixture) -> i64 {
    fixture.endpoint_status(&fixture.endpoints()[0])["header"]["revision"].as_i64().unwrap()
}

/// Compacts the revisions before this one, as the API servers do every 5 min.
pub fn compact(fixture: &Fixture, revision: i64) {
    fixture.bed.etcdctl(&fixture.endpoints()[0], &["compact", &revision.to_string()]).unwrap();
}
