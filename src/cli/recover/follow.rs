//! Follows a requested recovery in the keeper's state file.

use std::time::Duration;

use etcd_operator_client::clock;
use etcd_operator_command::output::outln;
use etcd_operator_command::progress::Follower;
use etcd_operator_node::contract::{Paths, Recovery, RecoveryState, RecoveryStep, Source, State};
use etcd_operator_node::files::sync_parent;
use etcd_operator_recover::error::RecoverError;
use etcd_operator_recover::target::keeper_state;

/// How long the keeper may take to pick up a request. It polls ten times a second, but may first
/// have to stop etcd, which takes up to 30 s.
const PICKUP_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long etcd may take to serve the new data. With 8 GiB on a slow disk it takes some minutes.
const SERVING_TIMEOUT: Duration = Duration::from_secs(1800);

/// Follows a recovery until it has finished, and prints the next steps.
pub(super) async fn follow(paths: &Paths, recovery: &Recovery) -> Result<(), RecoverError> {
    let finished = wait_for_keeper(paths, recovery).await?;
    // The keeper has consumed the request and never reads it again, so a failure is harmless.
    let _ = std::fs::remove_file(paths.recovery_request());
    outln!("{}", describe(&finished));
    match (finished.step, &recovery.from) {
        (RecoveryStep::Failed, _) => Err(RecoverError::Failed),
        (_, Source::Retire) => Ok(()),
        _ => wait_until_serving(paths, recovery.lineage).await,
    }
}

/// Prints the keeper's progress until the recovery is done or has failed.
async fn wait_for_keeper(
    paths: &Paths,
    recovery: &Recovery,
) -> Result<RecoveryState, RecoverError> {
    // The timeout applies only until the keeper has picked up the request.
    let mut follower = follower(PICKUP_TIMEOUT);
    follower.waiting_for = "waiting for the keeper to pick up the request".into();
    loop {
        match recovery_state(paths, recovery) {
            Some(state) if matches!(state.step, RecoveryStep::Done | RecoveryStep::Failed) => {
                return Ok(state);
            }
            Some(state) => follower.show(state.message),
            None if follower.has_timed_out() => return Err(withdraw(paths, recovery).await),
            None => {}
        }
        follower.pause().await;
    }
}

fn follower(timeout: Duration) -> Follower {
    Follower::new(timeout)
        .every(POLL_INTERVAL)
        .printing(|elapsed, text| outln!("  {}s: {text}", elapsed.as_secs()))
}

/// The keeper's state of this recovery, once it has picked up the request.
fn recovery_state(paths: &Paths, recovery: &Recovery) -> Option<RecoveryState> {
    keeper_state(paths)?.recovery.filter(|state| state.id == recovery.id)
}

/// Waits until the new cluster serves and has recorded which cluster it supersedes. Until then,
/// nothing would keep an old member from serving.
pub(super) async fn wait_until_serving(paths: &Paths, lineage: u64) -> Result<(), RecoverError> {
    outln!(
        "etcd is starting on the new data; keep the other nodes off until it has recorded the \
         recovery ..."
    );
    let mut follower = follower(SERVING_TIMEOUT);
    follower.waiting_for = "waiting for etcd to serve the new data".into();
    while keeper_state(paths).and_then(|state| is_recorded(&state, lineage)) != Some(true) {
        if follower.has_timed_out() {
            return Err(RecoverError::NotServing { minutes: SERVING_TIMEOUT.as_secs() / 60 });
        }
        follower.pause().await;
    }
    outln!("etcd is serving after {}s", follower.elapsed().as_secs());
    outln!(
        "Next:\n  1. Restart the API server on this node, then the others: their caches hold data \
         from before the recovery.\n  2. Start the other nodes, but only while they can reach \
         this one. The controller adds new members on them, up to the size of the EtcdCluster."
    );
    Ok(())
}

/// Whether the recovered cluster holds the record that supersedes earlier lineages. `None` if this
/// lineage was not started on this node.
pub(super) fn is_recorded(state: &State, lineage: u64) -> Option<bool> {
    let started = state.started_lineage.as_ref()?;
    (started.lineage == lineage).then_some(started.is_recorded)
}

/// Removes a request that the keeper has not picked up, so that it is not carried out unattended
/// later.
async fn withdraw(paths: &Paths, recovery: &Recovery) -> RecoverError {
    let request = paths.recovery_request();
    let removed = std::fs::remove_file(&request).and_then(|()| sync_parent(&request));
    let _ = std::fs::remove_file(paths.snapshot_to_recover(&recovery.id));
    clock::sleep(POLL_INTERVAL * 10).await;
    if recovery_state(paths, recovery).is_some() {
        return RecoverError::PickedUpLate;
    }
    let note = removed
        .err()
        .map(|error| format!(" (removing it failed: {error}; remove {})", request.display()));
    RecoverError::NotPickedUp { timeout: PICKUP_TIMEOUT, note: note.unwrap_or_default() }
}

/// One line about a recovery.
pub(super) fn describe(recovery: &RecoveryState) -> String {
    let step = match recovery.step {
        RecoveryStep::Waiting => {
            "waiting until there has been no quorum for 10s, or three election timeouts"
        }
        RecoveryStep::Building => "building the new data; the old data is still in place",
        RecoveryStep::Switching => "replacing the old data with the new",
        RecoveryStep::Done => "done",
        RecoveryStep::Failed => "failed",
    };
    let message =
        if recovery.message.is_empty() { String::new() } else { format!(": {}", recovery.message) };
    format!("{}, lineage {}: {step}{message}", recovery.id, recovery.lineage)
}
