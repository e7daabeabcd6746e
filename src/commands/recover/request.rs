//! Writes a recovery request for the keeper, and checks beforehand that the keeper can take it.

use std::fs::{File, TryLockError};

use etcd_operator_client::{clock, unique_id};
use etcd_operator_command::console::Console;
use etcd_operator_node::binary::boot_id;
use etcd_operator_node::contract::{FORMAT, Paths, Recovery, Source};
use etcd_operator_node::files::{read, write};
use etcd_operator_types::inspection::Report;
use serde::{Deserialize, Serialize};

use crate::error::RecoverError;
use crate::mode::keeper_runs_member;
use crate::target::keeper_state;

/// The start of the ID of each request to rebuild the cluster.
pub(crate) const REBUILD_PREFIX: &str = "recover";

/// Keeps other commands from making a request for this cluster, until it is dropped.
pub(crate) struct Lock {
    _dir: File,
}

impl Lock {
    pub(crate) fn acquire(paths: &Paths) -> Result<Self, RecoverError> {
        let dir = File::open(&paths.dir).map_err(RecoverError::file(&paths.dir))?;
        match dir.try_lock() {
            Err(TryLockError::WouldBlock) => Err(RecoverError::OtherCommand),
            // A file system without locks must not prevent a recovery.
            Ok(()) | Err(TryLockError::Error(_)) => Ok(Self { _dir: dir }),
        }
    }
}

/// A request with a new ID. The keeper rejects an old one, so it must be submitted at once.
pub(crate) fn new(lineage: u64, from: Source) -> Recovery {
    Recovery {
        format: FORMAT,
        id: unique_id(if from == Source::Retire { "retire" } else { REBUILD_PREFIX }),
        lineage,
        from,
        other_recovery_lost: false,
        while_serving: false,
        restored: Vec::new(),
        boot_id: boot_id(),
        requested_at: clock::now(),
    }
}

/// The request on the node. It stays there until a command has followed it to its end.
pub(crate) fn current(paths: &Paths) -> Option<Recovery> {
    read(&paths.recovery_request()).ok().flatten()
}

/// Removes a request that the keeper has consumed. It never acts on it again, so a failure is
/// harmless.
pub(crate) fn forget(paths: &Paths) {
    let _ = std::fs::remove_file(paths.recovery_request());
}

/// Checks that the keeper runs the member, and has no other request.
pub(crate) fn check_keeper(paths: &Paths) -> Result<(), RecoverError> {
    let Some(state) = keeper_state(paths) else { return Ok(()) };
    if !keeper_runs_member(&state) {
        return Err(RecoverError::NotAdopted);
    }
    match current(paths) {
        Some(open) if !state.has_consumed(&open.id) => Err(RecoverError::InProgress(open.id)),
        Some(_) | None => Ok(()),
    }
}

/// A request as the commands write it. The keeper ignores the added field.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Stored {
    #[serde(flatten)]
    recovery: Recovery,
    former_endpoints: Vec<String>,
}

/// The members' client URLs at the time of the request. The keeper forgets them when it is done.
pub(crate) fn former_endpoints(paths: &Paths) -> Option<Vec<String>> {
    Some(read::<Stored>(&paths.recovery_request()).ok()??.former_endpoints)
}

/// Hands the request to the keeper.
pub(crate) fn submit(
    paths: &Paths,
    recovery: &Recovery,
    report: &Report,
    console: Console,
) -> Result<(), RecoverError> {
    let file = paths.recovery_request();
    let stored = Stored { recovery: recovery.clone(), former_endpoints: report.endpoints.clone() };
    write(&file, &stored).map_err(RecoverError::file(&file))?;
    console.say(format!(
        "requested as {}. The keeper starts after 10s without quorum, and continues if this \
         command is interrupted",
        recovery.id
    ));
    Ok(())
}
