//! The record of a forced rollout, from which the watchdog in `rollback` restores the previous
//! manifest.

use etcd_operator_api::member::Seat;
use etcd_operator_node::contract::Paths;
use serde::{Deserialize, Serialize};

use super::template::Manifest;
use crate::args::forced_rollout_file;
use crate::host::files;
use crate::problem::Problem;

/// The content of `trial.json`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ForcedRollout {
    /// The ID of the rollout request.
    pub(crate) id: String,
    #[serde(rename = "before")]
    pub(crate) previous_text: String,
    #[serde(rename = "replaced")]
    pub(crate) previous_digest: String,
    #[serde(rename = "tried")]
    pub(crate) new_digest: String,
    pub(crate) step: Step,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Step {
    /// etcd has not yet run for long enough, and responded, in the new pod.
    #[serde(rename = "Trying")]
    Watching,
    /// The previous manifest is being restored. From now on the request is not applied again.
    #[serde(rename = "TakingBack")]
    RollingBack,
    #[serde(rename = "TakenBack")]
    RolledBack,
}

/// Records the manifest that a forced rollout is about to replace. A change of etcd's minor version
/// is not recorded, because the previous version might no longer read the data.
pub(crate) fn record(
    paths: &Paths,
    seat: &Seat,
    previous: &Manifest,
    new_digest: &str,
) -> Result<(), Problem> {
    let Some(request) =
        seat.roll_out.as_ref().filter(|request| request.overruled && request.before.is_some())
    else {
        return Ok(());
    };
    if previous.pod.minor_version() != seat.pod.minor_version() {
        return Ok(());
    }
    let rollout = ForcedRollout {
        id: request.id.clone(),
        previous_text: previous.text.clone(),
        previous_digest: previous.digest.clone(),
        new_digest: new_digest.to_owned(),
        step: Step::Watching,
    };
    files::write_json(&forced_rollout_file(paths), &rollout, files::SECRET)
}

/// The ID of the rollout request that the watchdog rolled back last.
pub(crate) fn rolled_back_id(paths: &Paths) -> Result<Option<String>, Problem> {
    Ok(files::read_json::<ForcedRollout>(&forced_rollout_file(paths))?
        .filter(|rollout| rollout.step != Step::Watching)
        .map(|rollout| rollout.id))
}
