//! The commands that talk to etcd, while it elects a leader or a member lags.

mod dead_leader;
mod disturbance;
mod dropped_proposals;
mod every_command;

use etcd_operator_test_etcd::Member;
use etcd_operator_test_etcd::wait::until;

const QUOTA: &str = "--quota-backend-bytes=8000000";
const FIX: [&str; 2] = ["--fix", "--yes"];

/// Raises the alarm NOSPACE with old revisions of one key. Larger values could leave so many free
/// pages that the repair needs no compaction.
fn fill_database(leader: &Member) {
    leader.put_all(std::iter::repeat("churn".to_owned()), 20_000);
}

/// Waits until a leader has handed over. Unlike `Cluster::move_leader`, this accepts that a command
/// moves the leadership too.
fn hand_over(leader: &Member, successor: &Member) {
    until("the leader to hand over", || {
        request_transfer(leader, successor.id());
        leader.status()["leader"] != leader.id()
    });
}

/// Asks a leader to hand over. That may never happen.
fn request_transfer(leader: &Member, successor: u64) {
    // etcd responds only if it sees that successor lead. The transfer outlasts the request.
    let limit = std::time::Duration::from_secs(1);
    leader.call(async |etcd| drop(tokio::time::timeout(limit, etcd.move_leader(successor)).await));
}
