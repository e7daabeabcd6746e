//! Carries out a [`Recovery`] request, which needs no controller.
//!
//! A recovery starts a new lineage with a new cluster ID. The old data stays in place until the new
//! data is complete, and is then archived. A power loss does no harm: the request file is still
//! there, and the state records the progress.

mod admission;
mod progress;
mod rebuild;
mod switch;

use std::time::Duration;

use etcd_operator_etcd::wal::{DataDir, Owner};
use etcd_operator_node::binary::boot_id;
use etcd_operator_node::contract::{Order, Recovery, RecoveryStep, Source};
use etcd_operator_node::{disk, identity};
use etcd_operator_types::{KeeperPhase, KeeperReason};

use self::admission::{Refusal, check_fresh};
use self::rebuild::RebuildError;
use crate::keeper::{Keeper, Next};
use crate::process::tool::ToolError;
use crate::start::facts::Observation;
use crate::start::table::Decision;

/// How often the keeper checks for a quorum while a recovery waits to start.
const QUORUM_POLL: Duration = Duration::from_millis(500);

/// How much of a recovery has already happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    NotStarted,
    /// It has started, and can be abandoned without losing data.
    Reversible,
    /// The old data is archived or the new data is in place, so the recovery has to continue.
    Irreversible,
}

impl Keeper {
    /// Takes the next step of a recovery, while etcd is not running.
    pub async fn recover(
        &mut self,
        recovery: &Recovery,
        order: Option<&Order>,
        observed: &Observation,
    ) -> Next {
        if observed.decision == Decision::Wait(KeeperReason::DiskUnreadable) {
            // Nothing is known yet about the data or the peers.
            return self.wait(KeeperPhase::Waiting, KeeperReason::DiskUnreadable, &observed.detail);
        }
        let Some(order) = order else { return self.fail_recovery(recovery, &Refusal::NoOrder) };
        let owner = identity::of_new_cluster(&order.etcd.peer_url, &recovery.id);
        let stage = self.stage(recovery, order, owner);
        let admitted = self.check_request(recovery, order, observed);
        match admitted.and_then(|()| check_not_outdated(recovery, stage)) {
            Err(why) if stage != Stage::Irreversible => return self.fail_recovery(recovery, &why),
            // Two clusters that both serve are worse than no member on this node.
            Err(why) if observed.members.is_some() => return self.block_after_archiving(&why),
            Err(why) => {
                tracing::warn!(
                    %why,
                    "continuing the recovery anyway: its data is already complete"
                );
            }
            Ok(()) => {}
        }
        // This wait is repeated after a power loss, when all members start at the same time.
        if stage != Stage::Irreversible
            && !recovery.while_serving
            && !self.has_waited_for_quorum(recovery)
        {
            let detail = "no quorum responds; waiting a little longer for one";
            self.publish(KeeperPhase::Waiting, KeeperReason::Recovering, detail);
            return Next::Idle(QUORUM_POLL);
        }
        if recovery.from == Source::Retire {
            self.fence(recovery, order)
        } else if self.recovery_step(recovery) == Some(RecoveryStep::Switching) {
            self.switch(recovery, order, owner)
        } else {
            self.build(recovery, order, owner).await
        }
    }

    fn stage(&self, recovery: &Recovery, order: &Order, owner: Owner) -> Stage {
        match self.recovery_step(recovery) {
            None | Some(RecoveryStep::Waiting) => Stage::NotStarted,
            Some(RecoveryStep::Building | RecoveryStep::Done | RecoveryStep::Failed) => {
                Stage::Reversible
            }
            Some(RecoveryStep::Switching) => {
                // If there was no old data to move, abandoning the recovery loses nothing.
                let has_moved = self.file.state.recovery.as_ref().is_some_and(|state| state.moved);
                let is_in_place = disk::classify(&self.paths, &order.member_name).ok()
                    == Some(DataDir::Intact(owner));
                if (has_moved || is_in_place) && !self.has_old_data(order, owner) {
                    Stage::Irreversible
                } else {
                    Stage::Reversible
                }
            }
        }
    }

    async fn build(&mut self, recovery: &Recovery, order: &Order, owner: Owner) -> Next {
        self.set_recovery_step(recovery, RecoveryStep::Building, "");
        self.publish(KeeperPhase::Waiting, KeeperReason::Recovering, "");
        match self.rebuild(recovery, order, owner).await {
            Ok(()) => {
                self.set_recovery_step(recovery, RecoveryStep::Switching, "");
                // Building takes time, so the peers are queried again before the switch.
                Next::Decide
            }
            // The next keeper starts the build over.
            Err(RebuildError::Tool(ToolError::Terminated)) => self.terminate(),
            Err(error) => self.fail_recovery(recovery, &error),
        }
    }
}

fn check_not_outdated(recovery: &Recovery, stage: Stage) -> Result<(), Refusal> {
    match stage {
        Stage::NotStarted => check_fresh(recovery),
        // While this machine was down, the other members may have served and then failed again.
        Stage::Reversible if !recovery.while_serving && recovery.boot_id != boot_id() => {
            Err(Refusal::Stale)
        }
        Stage::Reversible | Stage::Irreversible => Ok(()),
    }
}
