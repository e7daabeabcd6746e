//! Follows a requested recovery in the keeper's state file.

use std::time::Duration;

use etcd_operator_client::clock;
use etcd_operator_command::console::Console;
use etcd_operator_node::contract::{Paths, Recovery, RecoveryState, RecoveryStep, Source, State};
use etcd_operator_node::files::sync_parent;

use crate::collect::has_quorum;
use crate::error::RecoverError;
use crate::request;
use crate::target::keeper_state;

/// How long the keeper may take to pick up a request. It polls ten times a second, but may first
/// have to stop etcd, which takes up to 30 s.
const PICKUP_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long etcd may take to serve the new data. With 8 GiB on a slow disk it takes some minutes.
const SERVING_TIMEOUT: Duration = Duration::from_secs(1800);

/// The last step of every recovery.
pub(crate) const START_OTHER_NODES: &str = "Before you start the other nodes, check that they can \
    reach this node. If two of them cannot, they may form a second cluster with the old data (split \
    brain). The controller adds new members on those nodes, up to the size of the EtcdCluster.";

/// Follows a recovery until etcd serves, or the node is retired. The request of a recovery that has
/// failed is removed, unless it was for the member's data: the next command then tries other sources.
pub(crate) async fn follow(
    paths: &Paths,
    recovery: &Recovery,
    console: Console,
) -> Result<(), RecoverError> {
    let finished = wait_for_keeper(paths, recovery, console).await?;
    if finished.step == RecoveryStep::Failed {
        if matches!(recovery.from, Source::Survivor { .. }) {
            return Err(RecoverError::SurvivorFailed(describe(&finished)));
        }
        request::forget(paths);
        return Err(RecoverError::Failed(describe(&finished)));
    }
    console.say(describe(&finished));
    if recovery.from == Source::Retire {
        return Ok(());
    }
    wait_until_serving(paths, recovery.lineage, console).await
}

/// Prints what is left after a command that does not restart the API server.
pub(crate) fn print_next_steps() {
    let restart = "Restart the API server on this node, then the others, with `etcd-operator \
                   recover restart kube-apiserver`: their caches hold data from before the \
                   recovery.";
    Console::Stdout.list("Next:", &[restart, START_OTHER_NODES]);
}

/// Prints the keeper's progress until the recovery is done or has failed.
async fn wait_for_keeper(
    paths: &Paths,
    recovery: &Recovery,
    console: Console,
) -> Result<RecoveryState, RecoverError> {
    // The timeout applies only until the keeper has picked up the request.
    let mut follower = console.follower(PICKUP_TIMEOUT).every(POLL_INTERVAL);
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

/// The keeper's state of this recovery, once it has picked up the request.
fn recovery_state(paths: &Paths, recovery: &Recovery) -> Option<RecoveryState> {
    keeper_state(paths)?.recovery.filter(|state| state.id == recovery.id)
}

/// Waits until the new cluster serves and has recorded which cluster it supersedes. Until then,
/// nothing would keep an old member from serving.
pub(crate) async fn wait_until_serving(
    paths: &Paths,
    lineage: u64,
    console: Console,
) -> Result<(), RecoverError> {
    console.say(
        "etcd is starting on the new data; keep the other nodes off until it has recorded the \
         recovery ...",
    );
    let mut follower = console.follower(SERVING_TIMEOUT).every(POLL_INTERVAL);
    follower.waiting_for = "waiting for etcd to serve the new data".into();
    while !is_serving(paths, lineage).await {
        if follower.has_timed_out() {
            return Err(RecoverError::NotServing { minutes: SERVING_TIMEOUT.as_secs() / 60 });
        }
        follower.pause().await;
    }
    console.say(format!("etcd is serving after {}s", follower.elapsed().as_secs()));
    Ok(())
}

/// The keeper's state outlasts a power cut, so etcd itself is asked too.
async fn is_serving(paths: &Paths, lineage: u64) -> bool {
    let Some(state) = keeper_state(paths) else { return false };
    LineageState::of(&state, lineage) == LineageState::Recorded && has_quorum(paths, &state).await
}

/// How far a lineage has got on this node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LineageState {
    /// The keeper has started no lineage, or another one.
    NotStartedHere,
    /// The keeper has started it, but the recovered cluster does not hold its record yet.
    Unrecorded,
    /// The recovered cluster holds the record that supersedes earlier lineages.
    Recorded,
}

impl LineageState {
    pub(crate) fn of(state: &State, lineage: u64) -> Self {
        match state.started_lineage.as_ref().filter(|started| started.lineage == lineage) {
            None => Self::NotStartedHere,
            Some(started) if started.is_recorded => Self::Recorded,
            Some(_) => Self::Unrecorded,
        }
    }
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
    let _ = std::fs::remove_dir(paths.recovery());
    let note = removed
        .err()
        .map(|error| format!(" (removing it failed: {error}; remove {})", request.display()));
    RecoverError::NotPickedUp { timeout: PICKUP_TIMEOUT, note: note.unwrap_or_default() }
}

/// One line about a recovery.
pub(crate) fn describe(recovery: &RecoveryState) -> String {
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
    format!("{}: {step}{message}", recovery.id)
}
