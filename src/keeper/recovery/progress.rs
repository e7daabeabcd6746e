//! Records a recovery's progress in the state, and removes its scratch files.

use std::fmt::Display;
use std::{fs, io};

use etcd_operator_node::contract::{Recovery, RecoveryState, RecoveryStep};
use etcd_operator_node::state_file::insert_unique;
use etcd_operator_types::{KeeperPhase, KeeperReason};

use super::rebuild::SCRATCH_FILES;
use crate::keeper::{Keeper, Next};

impl Keeper {
    /// The step of this recovery, if the keeper has seen the request before.
    pub(super) fn recovery_step(&self, recovery: &Recovery) -> Option<RecoveryStep> {
        let state = self.file.state.recovery.as_ref()?;
        (state.id == recovery.id).then_some(state.step)
    }

    /// Sets the step in memory. The next save writes it.
    pub(super) fn set_recovery_step(
        &mut self,
        recovery: &Recovery,
        step: RecoveryStep,
        message: &str,
    ) {
        self.file.state.recovery = Some(RecoveryState {
            id: recovery.id.clone(),
            lineage: recovery.lineage,
            step,
            message: message.to_owned(),
            moved: false,
        });
    }

    /// Finishes a recovery that has changed nothing.
    pub(super) fn fail_recovery(&mut self, recovery: &Recovery, why: &impl Display) -> Next {
        let why = why.to_string();
        tracing::error!(why, id = recovery.id, "the requested recovery was not performed");
        insert_unique(&mut self.file.state.consumed, &recovery.id);
        self.set_recovery_step(recovery, RecoveryStep::Failed, &why);
        self.save("recovery failed");
        self.remove_scratch_files(recovery);
        Next::Decide
    }

    /// Reports why the recovery cannot continue now. It is retried.
    pub(super) fn block_recovery(&mut self, why: &str) -> Next {
        if let Some(state) = &mut self.file.state.recovery {
            why.clone_into(&mut state.message);
        }
        self.wait(KeeperPhase::Waiting, KeeperReason::Recovering, why)
    }

    /// Like [`Self::block_recovery`], at the point where only an administrator can roll back.
    pub(super) fn block_after_archiving(&mut self, why: &impl Display) -> Next {
        self.block_recovery(&format!(
            "{why}. The previous data is in {}; to abandon the recovery, remove {}",
            self.paths.archive().display(),
            self.paths.recovery_request().display()
        ))
    }

    /// Removes only this recovery's files, because the next request's snapshot may already be in
    /// the same directory.
    pub(super) fn remove_scratch_files(&self, recovery: &Recovery) {
        let work_dir = self.paths.recovery();
        let snapshot = self.paths.snapshot_to_recover(&recovery.id);
        for path in [snapshot].into_iter().chain(SCRATCH_FILES.map(|name| work_dir.join(name))) {
            let removed =
                if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
            if let Err(error) = removed
                && error.kind() != io::ErrorKind::NotFound
            {
                let path = path.display();
                tracing::warn!(%error, %path, "cannot remove a temporary file of the recovery");
            }
        }
        // This fails, as it should, if the directory is not empty.
        let _ = fs::remove_dir(work_dir);
    }
}
