//! A model of a kubeadm cluster that is adopted and released, with the real planner and the
//! keeper's real table.
//!
//! It has no clock: every wait may be over at any moment, so no invariant can depend on a timer.
//! `kubeadm upgrade`, `reset` and `join` are faults, like power cuts.

mod node;
mod observe;

use etcd_operator_plan::{Goal, Plan, Step};
use stateright::{Model, Property};

use self::node::{Manifest, Node, Program, Runner};
use crate::Planner;

/// What is explored.
pub struct Adoption {
    /// The number of nodes.
    pub nodes: usize,
    /// The most faults in a history.
    pub faults: u8,
    /// The planner, or a wrong one.
    pub planner: Planner,
}

/// The whole cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Cluster {
    nodes: Vec<Node>,
    leader: usize,
    goal: Goal,
    was_adopted: bool,
    faults: u8,
    /// The version that kubeadm writes into manifests.
    version: u8,
    has_changed_members: bool,
}

/// One transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The controller reconciles.
    Controller,
    /// A program takes its next step on a node.
    On(usize, Program),
    /// The administrator runs `release`.
    Release,
    /// A node loses its power, and gets it back.
    PowerCut(usize),
    /// All nodes do.
    PowerCutAll,
    /// A keeper gives up on a member that it has not been able to start.
    Stall(usize),
    /// `kubeadm upgrade` begins.
    Upgrade,
    /// `kubeadm reset` begins on a node, and `kubeadm join` follows.
    Reset(usize),
}

impl Cluster {
    fn has_quorum(&self, without: Option<usize>) -> bool {
        let listed = self.nodes.iter().filter(|node| node.is_listed).count();
        let serves = |(index, node): &(usize, &Node)| node.serves() && Some(*index) != without;
        self.nodes.iter().enumerate().filter(serves).count() > listed / 2
    }

    fn progress(&self) -> impl Iterator<Item = Action> {
        let on = |index| Program::ALL.map(|program| Action::On(index, program));
        (0..self.nodes.len()).flat_map(on).chain([Action::Controller])
    }

    fn has_reached_goal(&self) -> bool {
        self.nodes.iter().all(|node| match self.goal {
            Goal::Release => node.runner == Runner::Kubeadm && node.pod.is_none(),
            Goal::Adopt | Goal::Check => {
                (node.runner, node.pod) == (Runner::Keeper, Some(self.version))
                    && node.manifest == Manifest::StandIn(self.version)
            }
        })
    }

    fn reconcile(&mut self, planner: Planner) {
        self.was_adopted |= self.goal == Goal::Adopt && self.has_reached_goal();
        let Plan::Do(step) = planner(&observe::observe(self)) else { return };
        match step {
            Step::SeatVoter { node, member } => {
                self.nodes[observe::index(&node)].seat = Some(member)
            }
            Step::Unseat { node } | Step::LeaveToKubeadm { node } => {
                self.nodes[observe::index(&node)].unseat()
            }
            Step::AdoptMember { node, .. } => self.nodes[observe::index(&node)].request_adoption(),
            Step::ReleaseMember { node, .. } => self.nodes[observe::index(&node)].request_release(),
            Step::MoveLeader { to, .. } => {
                self.leader = self.nodes.iter().position(|node| node.id == to).unwrap_or(0);
            }
            _ => self.has_changed_members = true,
        }
    }

    fn after(&self, action: Action, planner: Planner) -> Self {
        let mut next = self.clone();
        let is_fault = !matches!(action, Action::Controller | Action::On(..) | Action::Release);
        next.faults += u8::from(is_fault);
        match action {
            Action::Controller if self.has_quorum(None) => next.reconcile(planner),
            Action::Controller => {}
            Action::On(index, program) => {
                let surroundings = node::Surroundings {
                    has_api: self.has_quorum(None),
                    may_stop: self.nodes.len() == 1 || self.has_quorum(Some(index)),
                    uninstall: self.goal == Goal::Release
                        && self.nodes.iter().all(|node| node.seat.is_none()),
                    version: self.version,
                };
                next.nodes[index].step(program, surroundings);
            }
            Action::Release => next.goal = Goal::Release,
            Action::PowerCut(index) => next.nodes[index].cut_power(),
            Action::PowerCutAll => next.nodes.iter_mut().for_each(Node::cut_power),
            Action::Stall(index) => next.nodes[index].stall(),
            Action::Upgrade => next.version += 1,
            Action::Reset(index) => next.nodes[index].reset(),
        }
        if !next.nodes[next.leader].serves() {
            next.leader = next.nodes.iter().position(Node::serves).unwrap_or(0);
        }
        next
    }
}

impl Model for Adoption {
    type State = Cluster;
    type Action = Action;

    fn init_states(&self) -> Vec<Cluster> {
        vec![Cluster {
            nodes: (0..self.nodes).map(Node::new).collect(),
            leader: 0,
            goal: Goal::Adopt,
            was_adopted: false,
            faults: 0,
            version: 0,
            has_changed_members: false,
        }]
    }

    fn actions(&self, state: &Cluster, actions: &mut Vec<Action>) {
        actions.extend(state.progress().chain([Action::Release]));
        if state.faults == self.faults {
            return;
        }
        actions.push(Action::PowerCutAll);
        // An administrator runs one kubeadm command at a time.
        let is_idle = state.nodes.iter().all(|node| node.is_done_by_kubeadm(state.version));
        actions.extend(is_idle.then_some(Action::Upgrade));
        for index in 0..self.nodes {
            actions.extend([Action::PowerCut(index), Action::Stall(index)]);
            let may_reset = is_idle && self.nodes > 1 && state.nodes.iter().all(Node::serves);
            actions.extend(may_reset.then_some(Action::Reset(index)));
        }
    }

    fn next_state(&self, state: &Cluster, action: Action) -> Option<Cluster> {
        Some(state.after(action, self.planner)).filter(|next| next != state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no empty cluster answers", |_, state: &Cluster| {
                state.nodes.iter().all(|node| node.has_data || node.runner == Runner::Nobody)
            }),
            Property::always("the operator changes no membership", |_, state: &Cluster| {
                !state.has_changed_members
            }),
            Property::always("at most one member is down by our act", |_, state: &Cluster| {
                state.nodes.iter().filter(|node| node.was_stopped_by_us).count() <= 1
            }),
            Property::always(
                "all comes to rest only at the goal",
                |model: &Self, state: &Cluster| {
                    state.has_reached_goal()
                        || state
                            .progress()
                            .any(|action| state.after(action, model.planner) != *state)
                },
            ),
            Property::sometimes("an upgrade is rolled out", |_, state: &Cluster| {
                state.was_adopted && state.version > 0 && state.has_reached_goal()
            }),
            Property::sometimes("an adopted cluster is released", |_, state: &Cluster| {
                state.was_adopted && state.goal == Goal::Release && state.has_reached_goal()
            }),
        ]
    }
}
