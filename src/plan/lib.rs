//! The planner: a pure function from what was observed to the one next step. No IO, no clock, no dependencies.
//!
//! [`plan`] is the same function in the controller, in the simulator and in the model checker. Time comes in as data
//! ([`Observed::now_ms`]); what was not read is `Unknown`, which counts as unhealthy and never as absent.
//!
//! Where to read: the order of concerns is in [`plan`]; the pivot from boot etcd in `pivot.rs`; adding members in `grow.rs`; giving a
//! learner up in `evict.rs`; replacing a lost voter in `heal.rs`; scaling in in `shrink.rs`; stores that differ in `corrupt.rs`; the size of the databases in `space.rs`; who leads in `lead.rs`; other settings in `roll_out.rs`; keepers after an upgrade in `hand_over.rs`; the quorum arithmetic in `quorum.rs`.

mod absence;
mod corrupt;
mod evict;
mod found;
mod grow;
mod hand_over;
mod heal;
mod lead;
mod observed;
mod outcome;
mod pivot;
mod progress;
mod quorum;
mod readdress;
mod roll_out;
mod seats;
mod shrink;
mod space;
mod ways;

pub use absence::{Absences, SeatSeen};
pub use corrupt::{NOBODY, Stores};
pub use etcd_operator_types::{ClusterId, HoldReason, MemberId, NodeName, WaitFor, quorum_of};
pub use evict::{DATA_IS_CORRUPT, DATA_IS_GONE, wait_ms};
pub use grow::CAUGHT_UP_ENTRIES;
pub use observed::{
    Address, AgentView, ApiServer, Boot, BootDrain, BootHost, ClientCounts, Downgrade, Etcd,
    EtcdHealth, EtcdMember, Founding, Gate, KeeperBinary, KeeperView, Node, Observed, Preflight,
    Preparation, Readiness, RemoteClient, RunsWith, Seat, Snapshot, Spec, Tombstone,
};
pub use outcome::{Plan, Removal, Restart, Step};
pub use progress::{Progress, Sample};
pub use quorum::Tolerance;
pub use roll_out::RollOutTimers;
pub use shrink::overrule;
pub use space::{Database, Defragment, Space};

/// The one next step. Priority: safety of what is in flight, then the pivot, then shrinking, then growing.
#[must_use]
pub fn plan(o: &Observed) -> Plan {
    if let Etcd::Known { members, .. } = &o.etcd
        && let Some(plan) = pivot::in_flight(o, members)
    {
        return plan;
    }
    if let Some(plan) = refuse_bad_input(o) {
        return plan;
    }
    if o.spec.paused {
        return Plan::Wait { what: WaitFor::Unpause, look_again_ms: SLOW_LOOK_MS };
    }
    if let Some(plan) = found::plan(o) {
        return plan;
    }
    let Etcd::Known { members, .. } = &o.etcd else {
        return Plan::hold(
            HoldReason::EtcdUnreachable,
            format!("cannot read the member list linearizably: {}", o.etcd.why_unknown()),
        );
    };
    // Nothing else could be carried out.
    if let Some(plan) = corrupt::plan(o, members).or_else(|| space::make_room(o, members)) {
        return plan;
    }
    if o.spec.abort && o.boot.listed(members).is_some() {
        return shrink::back_to_boot(o, members);
    }
    if o.boot.is_pivot() {
        return pivot::plan(o, members);
    }
    steady(o, members)
}

/// What is wanted after the pivot: the right number of members, all of them alive.
fn steady(o: &Observed, members: &[EtcdMember]) -> Plan {
    if let Some(plan) = hand_over::call_off(o, members).or_else(|| roll_out::call_off(o, members)) {
        return plan;
    }
    // Whoever waits for that member to be well would wait for ever.
    if let Some(plan) = roll_out::take_back(o, members) {
        return plan;
    }
    if let Some(plan) = heal::plan(o, members) {
        return plan;
    }
    if let Some(step @ Plan::Do(_)) = readdress::plan(o, members) {
        return step;
    }
    if let Some(plan) = shrink::plan(o, members) {
        return plan;
    }
    if let Some(plan) = evict::plan(o, members) {
        return plan;
    }
    if let Some(plan) = roll_out::let_join(o, members) {
        return plan;
    }
    // Whoever is lost is replaced, whatever his keeper said last.
    let held = if heal::lost(o, members).is_none() {
        heal::on_corrupt_data(o, members)
            .or_else(|| readdress::plan(o, members))
            .or_else(|| grow::refused_member(o, members))
    } else {
        None
    };
    let is_well = members.iter().all(quorum::is_healthy);
    let mut for_a_human = Vec::new();
    let grows = grow::plan(o, members, grow::Promotion::WhenCaughtUp);
    // One that waits for a human holds up no other that can join.
    if let Some(held) = held.filter(|_| !matches!(grows, Some(Plan::Do(_)))) {
        return held;
    }
    match grows {
        Some(hold @ Plan::Hold { reason: HoldReason::NotEnoughNodes, .. }) => {
            for_a_human.push(hold)
        }
        Some(plan) => return plan,
        None => {}
    }
    if let Some(plan) = heal::no_node(o, members) {
        return for_a_human.pop().unwrap_or(plan);
    }
    match roll_out::plan(o, members) {
        Some(hold @ Plan::Hold { .. }) if is_well => for_a_human.push(hold),
        Some(plan) => return plan,
        None => {}
    }
    if !is_well {
        let wait = Plan::Wait { what: WaitFor::VotersHealthy, look_again_ms: SLOW_LOOK_MS };
        return for_a_human.pop().unwrap_or(wait);
    }
    match hand_over::plan(o) {
        Some(hold @ Plan::Hold { .. }) => for_a_human.push(hold),
        Some(plan) => return plan,
        None => {}
    }
    // What waits for a human holds up nothing else.
    let hold = for_a_human.into_iter().next();
    if hold.is_none()
        && let Some(plan) = roll_out::left(o)
    {
        return plan;
    }
    space::defragment(o, members).or_else(|| lead::plan(o, members)).or(hold).unwrap_or(Plan::Done)
}

/// How soon to look again while something is moving, in ms.
pub const FAST_LOOK_MS: u64 = 200;
/// How soon to look again when only a human or a slow event can change something, in ms.
pub const SLOW_LOOK_MS: u64 = 5_000;

/// Sizes that a cluster may have: etcd's own advice ends at 7; 9 still works.
pub const SIZES: std::ops::RangeInclusive<u32> = 1..=9;

fn refuse_bad_input(o: &Observed) -> Option<Plan> {
    if !SIZES.contains(&o.spec.size) {
        return Some(Plan::hold(
            HoldReason::InvalidSpec,
            format!(
                "spec.size is {}; set it to 1 to 9 (preferably odd: an even size adds no fault tolerance)",
                o.spec.size
            ),
        ));
    }
    None
}

#[cfg(test)]
mod tests;
