//! The states in which a world may settle.

use etcd_operator_plan::HoldReason;

use crate::api::SeatObject;
use crate::clients::ApiServer;
use crate::pods::{BAD, BROKEN};
use crate::{FinalState, World};

/// Checks that the final state is one that the spec allows.
///
/// # Errors
///
/// Why it is not.
pub fn check_final_state(world: &World, rest: &FinalState) -> Result<(), String> {
    let spec = &world.api.spec;
    let ours = world.our_voters().len();
    let learners = world.raft.config.iter().filter(|m| m.learner).count();
    let mut running = world.relays.iter().filter(|relay| relay.runs(world));
    let lost = running.find(|relay| relay.home(world).is_none() || relay.members().is_empty());
    if let Some(relay) = lost.filter(|_| *rest == FinalState::Done) {
        return Err(format!("Done, but a relay has no member: {relay:?}"));
    }
    match rest {
        FinalState::Never(last) => Err(format!("never settles: {}", last.join("\n"))),
        FinalState::Done if spec.abort && world.boot_listed() => {
            let alone = world.raft.config.len() == 1 && world.api.seats.is_empty();
            if alone { Ok(()) } else { Err("Done with abort, but boot is not alone".into()) }
        }
        FinalState::Done if spec.skip_boot_removal && world.boot_listed() => {
            if ours + learners >= spec.size as usize {
                Ok(())
            } else {
                Err("Done with skip, but members are missing".into())
            }
        }
        FinalState::Done => check_done(world),
        FinalState::Hold(reason, next_step) => {
            let right = may_hold(world, *reason);
            if right { Ok(()) } else { Err(format!("Hold {reason}: {next_step}")) }
        }
    }
}

/// Checks that a cluster after its pivot is as the spec wants it.
fn check_done(world: &World) -> Result<(), String> {
    let (spec, ours) = (&world.api.spec, world.our_voters().len());
    let learners = world.raft.config.iter().filter(|m| m.learner).count();
    let has_pod = |seat: &SeatObject| {
        seat.pod.pod == world.api.pod
            && seat.pod_status.is_some_and(|s| s.manifest == world.api.pod && s.runs)
    };
    if !world.api.seats.iter().all(has_pod) {
        return Err("Done, but not all run in the pod that is wanted".into());
    }
    // The order matters too, because it applies at the next start.
    let is_current = |seat: &SeatObject| {
        seat.runs_with == Some(world.api.settings) && seat.settings == world.api.settings
    };
    if !world.api.seats.iter().all(is_current) {
        return Err("Done, but not all run with the settings that are wanted".into());
    }
    let stores = || world.raft.config.iter().map(|m| world.raft.store(m.id));
    if !world.raft.alarms.is_empty() || stores().min() != stores().max() {
        return Err("Done, but the stores differ".into());
    }
    let right = !world.boot_listed()
        && learners == 0
        && ours == spec.size as usize
        && world.api.seats.len() == ours;
    if right { Ok(()) } else { Err("Done, but not what is wanted".into()) }
}

/// Whether the world justifies a lasting hold for this reason.
fn may_hold(world: &World, reason: HoldReason) -> bool {
    let (spec, ours) = (&world.api.spec, world.our_voters().len());
    match reason {
        HoldReason::HoldBootRemoval => spec.hold_boot_removal && world.boot_listed(),
        // A cluster of one or two members is not restarted without an override, nor is any
        // while a node is about to be taken down.
        HoldReason::ToleranceTooLow => {
            let is_leaving = |n: &crate::nodes::Node| {
                n.cordoned || n.readiness == etcd_operator_plan::Readiness::NotReady
            };
            // A correct member may also refuse to start beside a corrupt one.
            ours < 3 || !world.raft.has_equal_quorum() || world.nodes.iter().any(is_leaving)
        }
        HoldReason::NotEnoughNodes => spec.size as usize > world.nodes.len(),
        HoldReason::ApiServerOnBootMember => {
            world.boot_listed() && world.servers.iter().any(ApiServer::lists_only_boot)
        }
        HoldReason::HashMismatch => world.boot_listed() || !world.raft.has_equal_quorum(),
        // The member that failed must have been rolled back.
        HoldReason::RollOutFailed => {
            world.api.pod == BAD && world.raft.voters().all(|id| world.raft.runs(id))
        }
        HoldReason::RollOutNotPrepared => world.api.pod == BROKEN,
        HoldReason::BootCameBack => world.trace.signals > 1 && world.boot_listed(),
        _ => false,
    }
}
