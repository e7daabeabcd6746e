//! A model of a kubeadm cluster that is adopted and released, with the real planner and the
//! keeper's real table.
//!
//! It has no clock: every wait may be over at any moment, so no invariant can depend on a timer.
//! `kubeadm upgrade`, `reset` and `join` are faults, like power cuts and a relay that fails only
//! under the API server.

mod node;
mod observe;

use etcd_operator_plan::{Goal, Plan, Step, kubeadm};
use etcd_operator_types::AdoptionPhase;
use stateright::{Model, Property};

use self::node::{Manifest, Node, Program, Runner};
use crate::Planner;

/// What is explored.
pub struct Adoption {
    /// The number of nodes.
    pub nodes: usize,
    /// What the administrator asks for first.
    pub goal: Goal,
    /// The most faults in a history.
    pub faults: u8,
    /// The planner, or a wrong one.
    pub planner: Planner,
}

/// The whole cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub struct Cluster {
    nodes: Vec<Node>,
    leader: usize,
    goal: Goal,
    was_adopted: bool,
    was_checked: bool,
    faults: u8,
    /// The version that kubeadm writes into manifests.
    version: u8,
    has_changed_members: bool,
    has_ignored_failure: bool,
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
    /// The administrator runs `adopt --retry`, with or without having repaired the relays.
    Retry {
        /// Which of the two.
        is_repaired: bool,
    },
    /// A node's relay becomes unable to serve its API server.
    BreakRelay(usize),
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
        let is_left = |node: &Node| node.runner == Runner::Kubeadm && node.pod.is_none();
        self.nodes.iter().all(|node| match self.goal {
            Goal::Release => is_left(node),
            Goal::Check => self.was_checked && is_left(node),
            Goal::Adopt => {
                (node.runner, node.pod) == (Runner::Keeper, Some(self.version))
                    && node.manifest == Manifest::StandIn(self.version)
            }
        })
    }

    /// The failure of a member that kubeadm has removed since does not count.
    fn has_failure(&self) -> bool {
        self.nodes.iter().any(|node| node.has_failed && node.seat.is_some())
    }

    /// Whether the operator is right to wait for the administrator, with every API server served.
    fn has_rolled_back(&self) -> bool {
        let is_served = |node: &Node| node.serves() && !(node.holds && node.has_faulty_relay);
        self.goal == Goal::Adopt && self.has_failure() && self.nodes.iter().all(is_served)
    }

    fn reconcile(&mut self, planner: Planner) {
        self.was_adopted |= self.goal == Goal::Adopt && self.has_reached_goal();
        let observed = observe::observe(self);
        let plan = planner(&observed);
        self.was_checked = kubeadm::phase(&observed, &plan) == Some(AdoptionPhase::Checked);
        let Plan::Do(step) = plan else { return };
        let is_restart = matches!(step, Step::AdoptMember { .. } | Step::ReleaseMember { .. });
        self.has_ignored_failure |= is_restart && self.goal == Goal::Adopt && self.has_failure();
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
        let is_fault = !matches!(
            action,
            Action::Controller | Action::On(..) | Action::Release | Action::Retry { .. }
        );
        next.faults += u8::from(is_fault);
        match action {
            Action::Controller if self.has_quorum(None) => next.reconcile(planner),
            Action::Controller => {}
            Action::On(index, program) => {
                let surroundings = node::Surroundings {
                    has_api: self.has_quorum(None),
                    may_stop: self.nodes.len() == 1 || self.has_quorum(Some(index)),
                    uninstall: (self.goal == Goal::Release || self.was_checked)
                        && self.nodes.iter().all(|node| node.seat.is_none()),
                    version: self.version,
                };
                next.nodes[index].step(program, surroundings);
            }
            Action::Release => (next.goal, next.was_checked) = (Goal::Release, false),
            Action::Retry { is_repaired } => {
                for node in &mut next.nodes {
                    node.has_failed = false;
                    node.has_faulty_relay &= !is_repaired;
                }
            }
            Action::BreakRelay(index) => next.nodes[index].has_faulty_relay = true,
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
            goal: self.goal,
            was_adopted: false,
            was_checked: false,
            faults: 0,
            version: 0,
            has_changed_members: false,
            has_ignored_failure: false,
        }]
    }

    fn actions(&self, state: &Cluster, actions: &mut Vec<Action>) {
        actions.extend(state.progress().chain([Action::Release]));
        if state.has_failure() {
            actions.extend([true, false].map(|is_repaired| Action::Retry { is_repaired }));
        }
        if state.faults == self.faults {
            return;
        }
        actions.push(Action::PowerCutAll);
        // An administrator runs one kubeadm command at a time.
        let is_idle = state.nodes.iter().all(|node| node.is_done_by_kubeadm(state.version));
        actions.extend(is_idle.then_some(Action::Upgrade));
        for index in 0..self.nodes {
            actions.extend([Action::PowerCut(index), Action::Stall(index)]);
            let is_kubeadms = state.nodes[index].runner == Runner::Kubeadm;
            actions.extend(is_kubeadms.then_some(Action::BreakRelay(index)));
            let may_reset = is_idle && self.nodes > 1 && state.nodes.iter().all(Node::serves);
            actions.extend(may_reset.then_some(Action::Reset(index)));
        }
    }

    fn next_state(&self, state: &Cluster, action: Action) -> Option<Cluster> {
        Some(state.after(action, self.planner)).filter(|next| next != state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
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
                        || state.has_rolled_back()
                        || state
                            .progress()
                            .any(|action| state.after(action, model.planner) != *state)
                },
            ),
            Property::always(
                "a stand-in follows only a served API server",
                |_, state: &Cluster| {
                    let is_covered = |node: &Node| matches!(node.manifest, Manifest::StandIn(_));
                    !state.nodes.iter().any(|node| is_covered(node) && node.has_faulty_relay)
                },
            ),
            Property::always("only the administrator retries", |_, state: &Cluster| {
                !state.has_ignored_failure
            }),
        ];
        properties.extend(if self.goal == Goal::Check { of_a_check() } else { of_an_adoption() });
        properties
    }
}

fn of_a_check() -> Vec<Property<Adoption>> {
    vec![
        Property::always("a check takes nothing over", |_, state: &Cluster| {
            state.nodes.iter().all(|node| !node.holds)
        }),
        Property::sometimes("a check passes", |_, state: &Cluster| state.was_checked),
    ]
}

fn of_an_adoption() -> Vec<Property<Adoption>> {
    vec![
        Property::sometimes("an upgrade is rolled out", |_, state: &Cluster| {
            state.was_adopted && state.version > 0 && state.has_reached_goal()
        }),
        Property::sometimes("an adopted cluster is released", |_, state: &Cluster| {
            state.was_adopted && state.goal == Goal::Release && state.has_reached_goal()
        }),
        Property::sometimes("a takeover is rolled back", |_, state: &Cluster| {
            state.has_rolled_back() && state.nodes.iter().any(|node| node.has_faulty_relay)
        }),
    ]
}
