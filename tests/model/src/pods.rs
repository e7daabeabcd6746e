//! The members' pods. The controller's part calls the planner's rules; the agent's part is modelled
//! here.
//!
//! All images have the same etcd version, so each can read the data of the others.

use std::time::Duration;

use etcd_operator_plan::rollout::pod::{self, MemberHealth, PodReport};
use etcd_operator_plan::rollout::preparation::{
    ImageChange, ImageCheck, Outdated, SnapshotRequest,
};
use etcd_operator_plan::{KeeperView, MemberId, Preparation, RollOutTimers, RunsWith};

use crate::api::{Api, SeatObject};
use crate::raft::ProcessState;
use crate::world::World;
use crate::{Ms, checks, time};

/// A number that stands for a pod.
pub type Pod = u8;
/// A pod whose image passes the check, and whose etcd fails to start.
pub const BAD: Pod = 9;
/// A pod whose image cannot be run.
pub const BROKEN: Pod = 8;

/// The time from a new manifest until its keeper runs.
const REPLACED_MS: Ms = 2_000;
const VERSION: &str = "3.6.16";

/// The pod in a seat's spec.
pub type PodOrder = pod::PodOrder<Pod, Request>;

/// The identity of a request to replace a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Request {
    /// When it was made.
    pub at: Ms,
    /// The number of faults before the observation on which it is based.
    pub faults_seen: u64,
}

/// What an agent reports about the pod on its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PodStatus {
    /// The pod in the manifest.
    pub manifest: Pod,
    /// Whether that pod is running.
    pub runs: bool,
    /// The pod whose image was checked.
    pub checked: Option<Pod>,
    /// When the last spec that the agent has read was written.
    pub read: Ms,
}

impl SeatObject {
    /// The agent's report, as the planner's rules take it.
    pub(crate) fn pod_report(&self) -> Option<PodReport<Pod>> {
        self.pod_status.map(|status| PodReport {
            pod: status.manifest,
            is_running: Some(status.runs),
            is_stale: status.read < self.changed_at,
            has_rolled_back: false,
        })
    }

    pub(crate) fn pod_runs_with(&self, wanted: Pod) -> RunsWith {
        self.pod.runs_with(self.pod_report().as_ref(), &wanted)
    }
}

/// Names the pod that was rolled back, if the spec still wants it.
pub(crate) fn rolled_back(api: &Api) -> Option<String> {
    let has_failed = |seat: &SeatObject| seat.pod.rolled_back == Some(api.pod);
    api.seats.iter().any(has_failed).then(|| format!("pod {} failed to start", api.pod))
}

/// How far the checks of the wanted image are.
pub(crate) fn preparation(world: &World, api: &Api) -> Preparation {
    let version = if api.pod == BROKEN { "" } else { VERSION };
    let check = ImageCheck { version, message: "it is broken", reads_log: Some(true) };
    let outdated = api.seats.iter().filter_map(|seat| {
        let status = seat.pod_status.filter(|status| status.manifest != api.pod)?;
        Some(Outdated {
            node: &world.nodes[seat.node].name,
            image: "old",
            responds: true,
            is_check_requested: seat.requests.check == Some(api.pod),
            check: (status.checked == Some(api.pod)).then_some(check),
        })
    });
    let change = ImageChange {
        cluster: "c",
        image: "new",
        version: VERSION,
        outdated: outdated.collect(),
        members: &[],
        // Neither the snapshot nor the timeout of the preparation is modelled.
        snapshot: Some(SnapshotRequest { node: "", is_taken: true, problem: "" }),
        pending_since: time(Ms::MAX),
    };
    change.preparation()
}

/// The pod of a new seat.
pub(crate) fn of_new(world: &World) -> Pod {
    let is_up = |seat: &&SeatObject| seat.ordered.is_some_and(|id| is_up(world, id));
    let manifest =
        |seat: &SeatObject| seat.pod_status.map_or(seat.pod.pod, |status| status.manifest);
    pod::for_new_member(world.api.seats.iter().filter(is_up).map(manifest), world.api.pod, |pod| {
        *pod
    })
}

/// Whether a member that is down with a new pod has yet to be rolled back.
pub(crate) fn awaits_roll_back(world: &World) -> bool {
    let is_down = |seat: &SeatObject| !seat.ordered.is_some_and(|id| is_up(world, id));
    world.api.seats.iter().any(|seat| seat.pod.previous().is_some() && is_down(seat))
}

/// Finishes or withdraws the requests for pods, as the controller does before it plans.
pub(crate) fn sync(world: &mut World) {
    let (wanted, now) = (world.api.pod, world.now);
    let is_over = rolled_back(&world.api).is_some()
        || world.api.seats.iter().all(|seat| seat.pod_runs_with(wanted) == RunsWith::Current);
    let timers = RollOutTimers { settle: Duration::ZERO, ..RollOutTimers::default() };
    for index in 0..world.api.seats.len() {
        let is_healthy = world.api.seats[index].ordered.is_some_and(|id| is_up(world, id));
        let seat = &mut world.api.seats[index];
        let Some(report) = seat.pod_report() else { continue };
        let health = MemberHealth {
            is_running: seat.keeper == KeeperView::Running,
            is_healthy,
            may_roll_back: seat.pod.previous().is_some(),
            ..MemberHealth::default()
        };
        let (pod, check) = (seat.pod.clone(), seat.requests.check);
        seat.pod.sync(&report, &wanted, pod.outcome(&report, &health, time(now), timers));
        seat.requests.sync((!is_over).then_some(&wanted));
        if seat.pod != pod || seat.requests.check != check {
            seat.changed_at = now;
        }
    }
}

/// Requests the missing image checks.
pub(crate) fn prepare(world: &mut World) {
    let (wanted, now) = (world.api.pod, world.now);
    for seat in world
        .api
        .seats
        .iter_mut()
        .filter(|s| s.pod_status.is_some_and(|status| status.manifest != wanted))
    {
        (seat.requests.check, seat.changed_at) = (Some(wanted), now);
    }
}

fn is_up(world: &World, id: MemberId) -> bool {
    world.raft.leader.is_some()
        && matches!(world.raft.processes.get(&id).map(|p| p.state), Some(ProcessState::Up { .. }))
}

/// The agent checks the requested image, and replaces the pod on request if the other members form
/// a quorum.
pub(crate) fn obey(world: &mut World, node: usize, order: &PodOrder, check: Option<Pod>) {
    let (now, looks) = (world.now, world.keepers_check_quorum);
    let Some(keeper) = world.nodes[node].keeper.as_mut() else { return };
    keeper.checked = check;
    if keeper.pod == order.pod {
        return;
    }
    let own = keeper.data.filter(|data| world.raft.runs(*data));
    let roll_out = order.roll_out.filter(|roll_out| !roll_out.is_cancelled);
    if roll_out.is_none() && keeper.order.is_some() {
        return;
    }
    let voters: Vec<MemberId> = world.raft.voters().collect();
    let others = voters.iter().filter(|id| Some(**id) != own && world.raft.runs(**id)).count();
    let is_quorum =
        world.raft.leader.is_some() && others >= etcd_operator_plan::quorum_of(voters.len());
    if own.is_some() && looks && !is_quorum {
        return;
    }
    (keeper.pod, keeper.restarts_until) = (order.pod, Some(now + REPLACED_MS));
    if let Some(own) = own {
        checks::restarts(
            world,
            own,
            roll_out.map_or(u64::MAX, |roll_out| roll_out.request.faults_seen),
        );
    }
}
