//! What the model checker explores, and what may go wrong there.

use crate::model::Action;
use crate::pods::{BAD, Pod};
use crate::relays::{Endpoints, RelayFault};
use crate::{Edit, Event, Fault, Interrupt, Run, Visibility, World};

/// What is explored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Explored {
    Pivot,
    /// The bootstrap of a cluster without boot etcd.
    Bootstrap,
    After(Change),
}

impl Explored {
    /// All that may go wrong in a situation.
    pub(crate) fn faults(self, world: &World) -> Vec<Action> {
        let mut actions = Vec::new();
        actions.extend(
            [Interrupt::AnswerLost, Interrupt::CrashBefore, Interrupt::CrashAfter]
                .map(Action::Pass),
        );
        actions.extend([Action::Other, Action::Think]);
        actions.push(Action::Blind(Visibility { no_etcd: true, ..Visibility::default() }));
        actions.push(Action::Blind(Visibility { stale_api: true, ..Visibility::default() }));
        for position in 0..world.raft.config.len() {
            actions
                .push(Action::Blind(Visibility { mute: 1 << position, ..Visibility::default() }));
        }
        actions.push(Action::Fault(Fault::PowerCutAll));
        for node in 0..world.nodes.len() {
            actions.extend(
                [Fault::PowerCut(node), Fault::KillEtcd(node), Fault::AgentDies(node)]
                    .map(Action::Fault),
            );
        }
        actions.extend(relay_faults(world));
        // A dead link affects only a learner.
        let raft = &world.raft;
        let learns = |url: &str| raft.config.iter().any(|m| m.learner && m.peer_url == url);
        let url = |node: &usize| world.peer_url(*node);
        let starved =
            (0..world.nodes.len()).filter(|n| learns(&url(n)) && !raft.slow.contains_key(&url(n)));
        actions.extend(starved.map(|n| Action::Fault(Fault::Starve(n))));
        if self == Self::Pivot {
            actions.push(Action::Fault(Fault::KillBoot));
            actions.extend([Edit::Hold, Edit::Abort, Edit::Skip].map(Action::Edit));
        } else {
            for node in 0..world.nodes.len() {
                actions.extend([Action::Fault(Fault::Wipe(node)), Action::Gone(node)]);
            }
        }
        match self {
            Self::After(Change::Settings) => {
                actions.push(Action::Edit(Edit::Settings(1 - world.api.settings)))
            }
            Self::After(Change::Pod(_)) => {
                let others = [0, 1, BAD].into_iter().filter(|pod| *pod != world.api.pod);
                actions.extend(others.map(|pod| Action::Edit(Edit::Pod(pod))));
            }
            Self::After(Change::Address(_)) => {
                actions
                    .extend((0..world.nodes.len()).map(|node| Action::Fault(Fault::Moves(node))));
            }
            Self::After(Change::FlippedBits { .. }) => {
                actions.extend(
                    (0..world.nodes.len()).map(|node| Action::Fault(Fault::FlipBits(node))),
                );
            }
            Self::After(Change::Size(_) | Change::DeletedNode(_))
            | Self::Pivot
            | Self::Bootstrap => {}
        }
        let size = world.api.spec.size;
        actions.extend(
            [1, 2, 3].into_iter().filter(|s| *s != size).map(|s| Action::Edit(Edit::Size(s))),
        );
        actions
    }
}

/// The faults of the last relay, whose node is the first to go without a member. Those that could
/// have no effect are left out.
fn relay_faults(world: &World) -> Vec<Action> {
    let Some(relay) = world.relays.last() else { return Vec::new() };
    let has_effect = |fault: &RelayFault| match fault {
        RelayFault::Dies => true,
        RelayFault::DiskFull => !relay.configured.contains(Endpoints::of_all_nodes(world)),
        RelayFault::Firewall => (0..relay.node).any(|node| world.member_on(node).is_none()),
    };
    let faults = RelayFault::ALL.into_iter().filter(has_effect);
    faults.map(|fault| Action::Fault(Fault::Relay(relay.node, fault))).collect()
}

/// What changes after the pivot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// `spec.size`.
    Size(u32),
    /// etcd's settings.
    Settings,
    /// `spec.version` and `spec.pod`.
    Pod(Pod),
    /// A node gets another address.
    Address(Target),
    /// A Node is deleted while its member runs. The fault that follows may be its reset.
    DeletedNode(Target),
    /// Bits flip in a member's database.
    FlippedBits {
        /// The member.
        of: Target,
        /// Whether etcd's alarm names it.
        alarm: Alarm,
    },
}

/// A member after a pivot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The leader.
    Leader,
    /// The first follower.
    Follower,
}

/// Which member the CORRUPT alarm names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alarm {
    /// It names the corrupt member, as etcd does since 3.6.
    Named,
    /// It names no member.
    Nameless,
}

pub(crate) fn apply_change(run: &mut Run, change: Change) {
    match change {
        Change::Size(size) => run.happen(&Event::Edit(Edit::Size(size))),
        Change::Settings => run.happen(&Event::Edit(Edit::Settings(1))),
        Change::Pod(pod) => run.happen(&Event::Edit(Edit::Pod(pod))),
        Change::Address(of) => run.happen(&Event::Fault(Fault::Moves(node_of(run, of)))),
        Change::DeletedNode(of) => run.happen(&Event::Fault(Fault::DeleteNode(node_of(run, of)))),
        Change::FlippedBits { of, alarm } => {
            run.world.raft.alarms_name = alarm == Alarm::Named;
            run.world.raft.compares_with_each = true;
            run.happen(&Event::Fault(Fault::FlipBits(node_of(run, of))));
        }
    }
}

fn node_of(run: &Run, target: Target) -> usize {
    let leads = |node: &usize| run.world.member_on(*node) == run.world.raft.leader;
    let mut nodes = 0..run.world.api.seats.len();
    match target {
        Target::Leader => nodes.find(leads),
        Target::Follower => nodes.find(|node| !leads(node)),
    }
    .unwrap_or(0)
}
