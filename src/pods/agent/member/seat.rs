//! Applies a member's seat: the keeper binary, the order and the manifest, in that sequence, so
//! that each finds what it needs when it appears.

use std::time::Duration;

use etcd_operator_api::member::{EtcdMember, PodStatus, Seat};
use etcd_operator_client::clock;
use etcd_operator_etcd::wal::Owner;
use etcd_operator_node::contract::{Paths, State};
use etcd_operator_node::peers;
use etcd_operator_types::{KeeperPhase, KeeperReason};

use super::manifest::{self, Replace};
use super::{image_check, keeper_binary, order};
use crate::args::AgentArgs;
use crate::context::MemberContext;
use crate::host::static_pods::Priority;
use crate::host::{HostError, files};
use crate::problem::Problem;

/// How long a successful quorum check stays valid. A stalled disk can delay its use.
const QUORUM_CHECK_VALIDITY: Duration = Duration::from_millis(500);

/// Applies the seat. The certificates must be in place, and `quorum` is from [`check_quorum`].
pub(crate) fn apply(
    context: &MemberContext,
    seat: &Seat,
    priority: Priority,
    quorum: Option<&QuorumCheck>,
) -> Result<(), Problem> {
    let args = context.args();
    let cluster = context.cluster();
    let paths = context.paths();
    if !paths.order().exists() {
        manifest::check_ownership(args, cluster)?;
    }
    keeper_binary::install(args, &paths)?;
    order::write(&paths, context.member.spec.lineage, seat)?;
    // The order comes first, because it must reach the keeper even if the disk has no space for
    // another binary. The keeper does not run a binary that is missing.
    let staged = keeper_binary::stage_upgrade(args, &context.agent.hashes, &paths, seat);
    let image_check = image_check::apply(args, cluster, seat.check_image.as_deref());
    let state = files::read_state(&paths)?;
    let replace = if !is_etcd_running(&state) {
        Replace::Idle
    } else if quorum.is_some_and(QuorumCheck::allows_restart) {
        Replace::Yes
    } else {
        Replace::No
    };
    if manifest::apply(args, cluster, seat, priority, state.pod.as_deref(), replace)? {
        tracing::info!(%cluster, image = seat.pod.image, "wrote the static pod manifest");
    }
    staged.and(image_check)
}

/// Whether the node has a member that was not removed. Whatever its keeper reports at the moment,
/// that member may be running or about to start.
pub(crate) fn has_member(args: &AgentArgs, cluster: &str) -> bool {
    let state = files::read_state(&args.paths(cluster)).unwrap_or_default();
    let is_member = state.started_members.last().is_some_and(|id| !state.removed.contains(id));
    is_member && manifest::exists(args, cluster)
}

fn is_etcd_running(state: &State) -> bool {
    matches!(state.phase, KeeperPhase::Running | KeeperPhase::Draining)
}

/// The result of asking the other members whether this one may restart.
pub(crate) struct QuorumCheck {
    result: Result<(), RestartBlocked>,
    at: clock::Instant,
}

impl QuorumCheck {
    pub(crate) fn allows_restart(&self) -> bool {
        self.result.is_ok() && clock::instant().duration_since(self.at) <= QUORUM_CHECK_VALIDITY
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum RestartBlocked {
    #[error("its desired state has no member ID")]
    NoMemberId,
    #[error(transparent)]
    NoQuorum(HostError),
}

/// If a rollout or a release is pending, asks the other members whether the running pod may be
/// replaced. The request alone is not enough, because it may be old, for example after a power cut.
pub(crate) async fn check_quorum(context: &MemberContext) -> Option<QuorumCheck> {
    let seat = context.active_seat()?;
    let args = context.args();
    let cluster = context.cluster();
    let state = || files::read_json::<State>(&args.paths(cluster).state()).ok().flatten();
    let is_overruled = if let Some(release) = &seat.order.release {
        state().filter(|state| !state.has_consumed(&release.id))?;
        release.overruled
    } else {
        let request = seat.roll_out.as_ref().filter(|request| !request.cancelled)?;
        let status = manifest::status(args, cluster, None).ok()??;
        state().filter(|state| status.pod != seat.pod && is_etcd_running(state))?;
        request.overruled
    };
    let result = if is_overruled { Ok(()) } else { others_are_a_quorum(context, seat).await };
    if let Err(why) = &result {
        tracing::debug!(%why, "postponing the replacement of the pod");
    }
    Some(QuorumCheck { result, at: clock::instant() })
}

pub(crate) async fn others_are_a_quorum(
    context: &MemberContext,
    seat: &Seat,
) -> Result<(), RestartBlocked> {
    let paths = context.paths();
    let order = order::from_spec(context.member.spec.lineage, &seat.order);
    let others = peers::other_endpoints(&order, &files::read_state(&paths).unwrap_or_default());
    let owner = owner(seat).ok_or(RestartBlocked::NoMemberId)?;
    let result = context.agent.host.others_are_a_quorum(&paths.pki(), &others, owner).await;
    result.map_err(RestartBlocked::NoQuorum)
}

pub(crate) fn owner(seat: &Seat) -> Option<Owner> {
    Some(Owner {
        cluster: seat.order.cluster_id.as_deref()?.parse().ok()?,
        member: seat.order.member_id.as_deref()?.parse().ok()?,
    })
}

/// Releases the seat of a node that no longer has a member. Its order is to stop, and the manifest
/// is removed once etcd has stopped and the data is archived. The keeper's state file stays.
pub(crate) fn release(args: &AgentArgs, member: &EtcdMember, seat: &Seat) -> Result<(), Problem> {
    let cluster = &member.spec.cluster_name;
    let lineage = member.spec.lineage;
    let paths = args.paths(cluster);
    if !stop(args, member, seat)? {
        return Ok(());
    }
    let state: Option<State> = files::read_json(&paths.state())?;
    // Without a state file, neither a keeper nor etcd has ever run here.
    let is_done = state.is_none_or(|state| {
        state.phase == KeeperPhase::Stopped && is_archived(&paths, lineage, seat, &state)
    });
    image_check::apply(args, cluster, None)?;
    if is_done && manifest::remove(args, cluster)? {
        tracing::info!(%cluster, "removed the static pod manifest: the node no longer has a \
            member");
    }
    Ok(())
}

/// Passes on the order of a released seat, and leaves the pod. Returns whether the node had an order.
pub(crate) fn stop(args: &AgentArgs, member: &EtcdMember, seat: &Seat) -> Result<bool, Problem> {
    let paths = args.paths(&member.spec.cluster_name);
    let has_order = paths.order().exists();
    if has_order {
        order::write(&paths, member.spec.lineage, seat)?;
    }
    Ok(has_order)
}

/// Whether the keeper has nothing left to archive. It archives only data that it knows to belong
/// to a removed member, so an empty or damaged directory, or another member's data, stays.
fn is_archived(paths: &Paths, lineage: i64, seat: &Seat, state: &State) -> bool {
    let Some(id) = &seat.order.archive else { return true };
    let order = order::from_spec(lineage, &seat.order);
    let has_read_order =
        (state.order_lineage, state.order_sequence) >= (order.lineage, order.sequence);
    let has_wal = paths.member(&seat.order.member_name).join("member/wal").exists();
    let has_nothing_to_archive = !has_wal
        || matches!(
            state.reason(),
            Some(KeeperReason::MemberRemoved | KeeperReason::OthersDataStays)
        );
    state.consumed.contains(id) || (has_read_order && has_nothing_to_archive)
}

/// The value of `status.pod`.
pub(crate) fn pod_status(
    args: &AgentArgs,
    cluster: &str,
    quorum: Option<&QuorumCheck>,
) -> Result<Option<PodStatus>, Problem> {
    let state = files::read_state(&args.paths(cluster))?;
    let blocked = quorum.and_then(|quorum| quorum.result.as_ref().err());
    let message = blocked.map(ToString::to_string).unwrap_or_default();
    let rolled_back = manifest::forced::rolled_back_id(&args.paths(cluster))?;
    let status = manifest::status(args, cluster, state.pod.as_deref())?;
    Ok(status.map(|status| PodStatus { message, rolled_back, ..status }))
}

#[cfg(test)]
mod tests;
