//! Pods: what the spec wants, what a seat's order has, what runs there. As `controller/pods.rs` and `agent/manifest.rs` have it, as far as images go whose
//! etcd can read the data of the others.

use etcd_operator_plan::{KeeperView, MemberId, Preparation, RunsWith};

use crate::api::{Api, SeatObject};
use crate::raft::Life;
use crate::world::World;
use crate::{Ms, checks};

/// What a pod is made from, as a number.
pub type Pod = u8;
/// One whose image proves itself, and whose etcd does not come up.
pub const BAD: Pod = 9;
/// One whose image cannot be run.
pub const BROKEN: Pod = 8;

/// From the new manifest until its keeper runs, ms.
const REPLACED_MS: Ms = 2_000;

/// The pod in a seat's order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PodOrder {
    /// What it is to be.
    pub pod: Pod,
    /// The order to put it in the place of the one that runs.
    pub roll_out: Option<RollOut>,
    /// What did not come up, and was taken back.
    pub rolled_back: Option<Pod>,
    /// What the agent is to prove.
    pub prove: Option<Pod>,
}

/// An order to replace a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RollOut {
    /// When it was given.
    pub at: Ms,
    /// What was there before.
    pub before: Option<Pod>,
    /// It was taken back: what runs stays.
    pub stays: bool,
    /// The faults up to the observation that it rests on, for the checks.
    pub faults_seen: u64,
}

/// What an agent says of the pod on its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PodStatus {
    /// What lies there.
    pub there: Pod,
    /// Whether that is what runs.
    pub runs: bool,
    /// What it has proven.
    pub proven: Option<Pod>,
    /// When the spec changed that it has read last.
    pub read: Ms,
}

impl SeatObject {
    /// Whether its agent may still act on an earlier spec.
    fn is_unread(&self) -> bool {
        self.pod_status.is_some_and(|status| status.read < self.changed_at)
    }

    /// As the planner takes the pod.
    pub(crate) fn pod_runs_with(&self, wanted: Pod) -> RunsWith {
        let (order, roll_out) = (&self.pod, self.pod.roll_out);
        let Some(status) = self.pod_status else {
            return match roll_out {
                Some(_) => RunsWith::UnderWay,
                None if order.pod == wanted => RunsWith::Current,
                None => RunsWith::Unknown,
            };
        };
        match roll_out {
            Some(RollOut { before: None, stays: false, .. })
                if order.pod == status.there && order.pod != wanted =>
            {
                RunsWith::Outdated
            }
            _ if !status.runs => RunsWith::UnderWay,
            Some(_) => RunsWith::UnderWay,
            None if status.there == wanted => RunsWith::Current,
            None if self.is_unread() => RunsWith::UnderWay,
            None => RunsWith::Outdated,
        }
    }

    /// When the pod that has not been replaced yet was ordered.
    pub(crate) fn pod_ordered_ms(&self) -> Option<Ms> {
        let status = self.pod_status?;
        self.pod
            .roll_out
            .filter(|_| self.pod.pod != status.there || !status.runs)
            .map(|order| order.at)
    }

    /// When the pod that is there now was ordered.
    pub(crate) fn pod_replaced_ms(&self) -> Option<Ms> {
        let status = self.pod_status?;
        self.pod.roll_out.filter(|_| self.pod.pod == status.there).map(|order| order.at)
    }

    /// Whether the pod before can be put back.
    pub(crate) fn may_go_back(&self) -> bool {
        self.pod.roll_out.is_some_and(|order| order.before.is_some())
    }

    /// The order to put what the spec wants there; whether it is another pod.
    pub(crate) fn roll_out(&mut self, wanted: Pod, now: Ms, faults_seen: u64) -> bool {
        let Some(there) =
            self.pod_status.map(|status| status.there).filter(|there| *there != wanted)
        else {
            return false;
        };
        self.pod.pod = wanted;
        self.pod.roll_out =
            Some(RollOut { at: now, before: Some(there), stays: false, faults_seen });
        true
    }

    /// No other pod after all.
    pub(crate) fn call_off_pod(&mut self) {
        let Some(order) = self.pod.roll_out.take() else { return };
        let given_back = self.pod.rolled_back.take();
        let runs = self.pod_status.filter(|status| status.runs).map(|status| status.there);
        if let Some(stays) = order.before.or(runs).or(given_back) {
            self.pod.pod = stays;
        }
    }

    /// The pod that was there before is put back.
    pub(crate) fn roll_back(&mut self, now: Ms, faults_seen: u64) {
        let Some(before) = self.pod.roll_out.and_then(|order| order.before) else { return };
        self.pod.rolled_back = Some(std::mem::replace(&mut self.pod.pod, before));
        self.pod.roll_out = Some(RollOut { at: now, before: None, stays: false, faults_seen });
    }
}

/// What was taken back, where the spec still wants it.
pub(crate) fn rolled_back(api: &Api) -> Option<String> {
    let is_refused = |seat: &SeatObject| seat.pod.rolled_back == Some(api.pod);
    api.seats.iter().any(is_refused).then(|| format!("pod {} did not come up", api.pod))
}

/// What is there of that which must be before the first member is restarted with another image.
pub(crate) fn preparation(api: &Api) -> Preparation {
    let outdated =
        || api.seats.iter().filter(|s| s.pod_status.is_some_and(|status| status.there != api.pod));
    let proven = |seat: &SeatObject| seat.pod_status.and_then(|status| status.proven);
    if outdated().any(|seat| seat.pod.prove != Some(api.pod)) {
        Preparation::NotAsked
    } else if let Some(seat) = outdated().find(|seat| proven(seat) != Some(api.pod)) {
        // How long that takes is not told: nobody here waits for five minutes for it.
        Preparation::Pending { missing: format!("the proof on {}", seat.node), since_ms: Ms::MAX }
    } else if api.pod == BROKEN && outdated().next().is_some() {
        Preparation::Failed { why: "the image cannot be run".into() }
    } else {
        Preparation::Ready
    }
}

/// Asks for the proofs that are missing.
pub(crate) fn prepare(world: &mut World) {
    let (wanted, now) = (world.api.pod, world.now);
    for seat in world
        .api
        .seats
        .iter_mut()
        .filter(|s| s.pod_status.is_some_and(|status| status.there != wanted))
    {
        (seat.pod.prove, seat.changed_at) = (Some(wanted), now);
    }
}

/// Of a member that is made now: what the spec wants, unless that is still to be rolled out.
pub(crate) fn of_new(world: &World) -> Pod {
    let is_up = |seat: &&SeatObject| seat.ordered.is_some_and(|id| is_up(world, id));
    let there = |seat: &SeatObject| seat.pod_status.map_or(seat.pod.pod, |status| status.there);
    let pods = world.api.seats.iter().filter(is_up).map(there);
    pods.filter(|pod| *pod != world.api.pod).min().unwrap_or(world.api.pod)
}

fn is_up(world: &World, id: MemberId) -> bool {
    world.raft.leader.is_some()
        && matches!(world.raft.processes.get(&id).map(|p| p.life), Some(Life::Up { .. }))
}

/// Whether a member that was given another pod, and is not up, has still to be given back the one before.
pub(crate) fn is_awaited(world: &World) -> bool {
    let is_down = |seat: &SeatObject| !seat.ordered.is_some_and(|id| is_up(world, id));
    world.api.seats.iter().any(|seat| seat.may_go_back() && is_down(seat))
}

/// Puts orders right, as the controller does before it plans: one that is done with goes; so does one whose pod nobody wants any more.
pub(crate) fn put_right(world: &mut World) {
    let (wanted, now) = (world.api.pod, world.now);
    let is_over = rolled_back(&world.api).is_some()
        || world.api.seats.iter().all(|seat| seat.pod_runs_with(wanted) == RunsWith::Current);
    for index in 0..world.api.seats.len() {
        let is_healthy = world.api.seats[index].ordered.is_some_and(|id| is_up(world, id));
        let seat = &mut world.api.seats[index];
        let Some(right) =
            right(seat, wanted, is_healthy, is_over).filter(|right| *right != seat.pod)
        else {
            continue;
        };
        (seat.pod, seat.changed_at) = (right, now);
    }
}

fn right(seat: &SeatObject, wanted: Pod, is_healthy: bool, is_over: bool) -> Option<PodOrder> {
    let status = seat.pod_status?;
    let mut right = seat.pod.clone();
    let (is_read, is_there) = (!seat.is_unread(), right.pod == status.there);
    let is_well =
        is_there && status.runs && is_read && seat.keeper == KeeperView::Running && is_healthy;
    let is_refused = right.rolled_back == Some(wanted);
    let stays = right.roll_out.is_some_and(|order| order.stays);
    if status.there == wanted && status.runs && !is_there && !is_refused {
        right.pod = wanted;
        right.roll_out.iter_mut().for_each(|order| (order.before, order.stays) = (None, true));
    } else if is_well || stays && is_read && is_there {
        right.roll_out = None;
    } else if stays && is_read {
        (right.pod, right.roll_out) = (status.there, None);
    } else if is_there && right.pod != wanted && !seat.may_go_back() {
        right.roll_out.iter_mut().for_each(|order| order.before = None);
    }
    right.rolled_back = right.rolled_back.filter(|pod| *pod == wanted);
    right.prove = right.prove.filter(|pod| !is_over && *pod == wanted);
    Some(right)
}

/// The agent's part: it proves what it is asked to, and replaces the pod where that is ordered and the others are a quorum without it.
pub(crate) fn obey(world: &mut World, node: usize, order: &PodOrder) {
    let (now, looks) = (world.now, world.keepers_look);
    let Some(keeper) = world.nodes[node].keeper.as_mut() else { return };
    keeper.proven = order.prove;
    if keeper.pod == order.pod {
        return;
    }
    let own = keeper.data.filter(|data| world.raft.runs(*data));
    let roll_out = order.roll_out.filter(|roll_out| !roll_out.stays);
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
        checks::restarts(world, own, roll_out.map_or(u64::MAX, |roll_out| roll_out.faults_seen));
    }
}
