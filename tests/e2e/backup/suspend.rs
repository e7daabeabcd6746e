//! `spec.suspend` of a continuous backup.

use std::time::Duration;

use serde_json::json;

use crate::support::Fixture;
use crate::support::backups::until_nodes_record_changes;
use crate::support::objects::{NAMESPACE, kubectl};

const LIMIT: Duration = Duration::from_secs(90);

/// Suspends or resumes the default backup, and waits until the node's request has followed.
fn set_suspended(fixture: &Fixture, is_suspended: bool) {
    let patch = format!("--patch={}", json!({"spec": {"suspend": is_suspended}}));
    kubectl(fixture, &["patch", "etcdbackup", "default", "-n", NAMESPACE, "--type=merge", &patch]);
    let recorded = "--output=jsonpath={.items[*].spec.recordings[*].name}";
    fixture.until(&format!("the recorder follows suspend: {is_suspended}"), LIMIT, || {
        let names = kubectl(fixture, &["get", "etcdmembers", "-n", NAMESPACE, recorded]);
        names.trim().is_empty() == is_suspended
    });
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn a_backup_that_is_active_only_for_a_moment_keeps_no_recorder() {
    let fixture = Fixture::pivoted(1);
    until_nodes_record_changes(&fixture, 1);
    set_suspended(&fixture, true);
    // The controller looks for recorders to stop every 5 s, and has just done so. Its next round
    // sees the backup suspended again.
    set_suspended(&fixture, false);
    set_suspended(&fixture, true);

    set_suspended(&fixture, false);
    until_nodes_record_changes(&fixture, 1);
}
