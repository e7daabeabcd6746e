//! Copies of backups on nodes that no longer have a member, as after a scale-in or a replacement.
//!
//! An EtcdBackup's status goes on listing them, but a restore reads only a member's node.

use std::time::Duration;

use etcd_operator_api::backup::{EtcdBackupStatus, Recording};
use etcd_operator_api::{EtcdBackup, EtcdCluster};
use etcd_operator_backup::handover::{Longest, Unshared};
use etcd_operator_backup::history::{Copies, Window, local_zone};
use etcd_operator_types::Timestamp;
use kube::ResourceExt as _;

/// The reason of such a copy if the members' nodes lack a part of it, and of a backup that has no other.
const NO_MEMBER: &str = "NoMemberOnNode";

/// Takes these copies out of what a cluster's backups offer, and says what is out of reach.
pub(crate) fn mark_stranded_copies(
    backups: &mut [EtcdBackup],
    cluster: &EtcdCluster,
    now: Timestamp,
) {
    let members = cluster.status.iter().flat_map(|status| &status.member_states);
    let nodes = Vec::from_iter(members.map(|member| member.node.as_str()));
    // A status without members says nothing about the nodes.
    if nodes.is_empty() {
        return;
    }
    for backup in backups.iter_mut().filter(|backup| backup.spec.cluster_name == cluster.name_any())
    {
        mark(backup, |node| !node.is_empty() && !nodes.contains(&node), now);
    }
}

/// The copies of a continuous backup.
pub(crate) fn copies_of(backup: &EtcdBackup, now: Timestamp) -> Option<Copies<'_>> {
    let seconds = backup.spec.continuous.as_ref()?.window_in_second;
    let reports = &backup.status.as_ref()?.recordings;
    Some(Copies { reports, window: Duration::from_secs(seconds.unsigned_abs()), now })
}

/// The history that only one member's node has, although the backup should have a second copy.
pub(crate) fn unshared(
    backup: &EtcdBackup,
    cluster: &EtcdCluster,
    now: Timestamp,
) -> Option<Unshared> {
    let members = &cluster.status.as_ref()?.member_states;
    let wanted = backup.spec.node.clone().unwrap_or_default().copies;
    if backup.spec.suspend || wanted < 2 || members.len() < 2 {
        return None;
    }
    let copies = copies_of(backup, now)?;
    let mut reports = copies.reports.to_vec();
    reports.retain(|copy| members.iter().any(|member| member.node == copy.node));
    Longest::of(Copies { reports: &reports, ..copies })?.unshared()
}

fn mark(backup: &mut EtcdBackup, is_stranded: impl Fn(&str) -> bool, now: Timestamp) {
    let recordings = copies_of(backup, now).map(|copies| {
        let marked = |copy: &Recording| {
            if !is_stranded(&copy.node) {
                return copy.clone();
            }
            stranded_recording(copy, &copies.only_in(copy, |other| !is_stranded(&other.node)))
        };
        Vec::from_iter(copies.reports.iter().map(marked))
    });
    let Some(status) = &mut backup.status else { return };
    if let Some(recordings) = recordings {
        status.recordings = recordings;
    }
    mark_snapshots(status, is_stranded);
}

/// `out_of_reach` are the spans of the copy that no member's node has.
fn stranded_recording(copy: &Recording, out_of_reach: &[Window]) -> Recording {
    let Recording { node, path, .. } = copy;
    let zone = local_zone();
    let spans = Vec::from_iter(out_of_reach.iter().map(|span| span.describe(&zone)));
    let (reason, message) = if spans.is_empty() {
        let message = format!(
            "{node} has no member, and the members' nodes have all that is needed of this copy"
        );
        (Recording::MOVED, message)
    } else {
        let message = format!(
            "out of reach: {}; only {node} has those revisions, and {node} has no member; to reach \
             them, give {node} a member again, or copy {path} from {node} to a member's node",
            spans.join(", and ")
        );
        (NO_MEMBER, message)
    };
    Recording { windows: Vec::new(), reason: reason.into(), message, ..copy.clone() }
}

fn mark_snapshots(status: &mut EtcdBackupStatus, is_stranded: impl Fn(&str) -> bool) {
    let stranded = Vec::from_iter(status.newest.extract_if(.., |copy| is_stranded(&copy.node)));
    let is_recorded = status.recordings.iter().any(|copy| !copy.windows.is_empty());
    if let Some(copy) = stranded.first()
        && status.succeeded
        && status.newest.is_empty()
        && !is_recorded
    {
        status.succeeded = false;
        status.reason = NO_MEMBER.into();
        status.message = format!(
            "{} has no member, so a restore cannot read {} there; if that machine still exists, copy \
             the backup to a member's node",
            copy.node, copy.taken.path
        );
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_copy_on_a_node_without_a_member_is_neither_restorable_nor_verified() {
        let taken = |node: &str| {
            json!({
                "node": node, "path": "/b/x.db.zst", "time": "", "etcdVersion": "", "clusterID": "1",
                "revision": 1, "bytes": 1, "dbBytes": 1, "sha256": "",
            })
        };
        let window = json!({"from": "", "until": "", "firstRevision": 1, "lastRevision": 2});
        let recording =
            json!({"name": "b", "node": "cp3", "path": "/b", "time": "", "windows": [window]});
        let marked = |newest| {
            let status = json!({
                "succeeded": true, "reason": "Verified", "newest": newest, "recordings": [recording],
            });
            let backup = json!({"metadata": {}, "spec": {"continuous": {}}, "status": status});
            let mut backup = serde_json::from_value(backup).unwrap();
            mark(&mut backup, |node| node == "cp3", Timestamp::EPOCH);
            let status = backup.status.unwrap();
            assert!(status.recordings[0].windows.is_empty());
            (status.reason, status.newest.len())
        };
        assert_eq!(marked(json!([taken("cp1"), taken("cp3")])), ("Verified".into(), 1));
        assert_eq!(marked(json!([taken("cp3")])), (NO_MEMBER.into(), 0));
    }
}
