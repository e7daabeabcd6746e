//! Drives a world through reconciles, faults and edits of the spec, and lets it settle.

use etcd_operator_plan::{Etcd, HoldReason, Observed, Plan, Readiness, Step};

use crate::execute::{Failure, Interrupt, execute, resume};
use crate::nodes::{power_cut, power_on};
use crate::observe::{Controller, Observation, Visibility, observe};
use crate::pods::Pod;
use crate::relays::RelayFault;
use crate::world::{Setup, TICK_MS, World};
use crate::{Ms, boot};

/// The real planner, or a wrong one for a negative control.
pub type Planner = fn(&Observed) -> Plan;

/// Something that happens.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// A controller observes, plans and acts at once.
    Pass {
        /// Which controller, 0 or 1.
        who: usize,
        /// What it cannot see.
        visibility: Visibility,
        /// What goes wrong.
        interrupt: Interrupt,
    },
    /// A controller reconciles until it starts to remove boot etcd, so that the next event hits the
    /// removal.
    ToRemoval {
        /// Which one.
        who: usize,
        /// The most reconciles to run.
        passes: u32,
    },
    /// A controller observes and plans, and is then paused.
    Think {
        /// Which one.
        who: usize,
        /// What it cannot see.
        visibility: Visibility,
    },
    /// The paused controller acts on what it observed before.
    Act {
        /// Which one.
        who: usize,
    },
    /// A controller crashes and restarts.
    Crash {
        /// Which one.
        who: usize,
    },
    /// What happens the next time between boot etcd's SIGTERM and its MemberRemove.
    AtSignal(AtSignal),
    /// Time passes.
    Wait {
        /// How much.
        ms: Ms,
    },
    /// A fault occurs.
    Fault(Fault),
    /// An administrator edits the spec.
    Edit(Edit),
}

/// What goes wrong between SIGTERM and MemberRemove.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AtSignal {
    /// The controller dies.
    Crash,
    /// The controller is paused for this long.
    Pause(Ms),
    /// The controller dies, and this happens.
    CrashAnd(Fault),
    /// This happens, and the controller goes on.
    And(Fault),
}

/// What goes wrong in the world.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fault {
    /// A node loses power.
    PowerCut(usize),
    /// A node gets power.
    PowerOn(usize),
    /// All nodes lose power, and get it again.
    PowerCutAll,
    /// Boot etcd is killed.
    KillBoot,
    /// A member's etcd is killed; its keeper starts it again.
    KillEtcd(usize),
    /// A node's agent dies.
    AgentDies(usize),
    /// A node's agent is back.
    AgentBack(usize),
    /// A node is cordoned or uncordoned.
    Cordon(usize),
    /// A Node is deleted with its agent's pod, and the machine runs on.
    DeleteNode(usize),
    /// A node becomes NotReady.
    NotReady(usize),
    /// The data of a node's member is gone, unless too few others have it.
    Wipe(usize),
    /// A node's link stops carrying data to its learner.
    Starve(usize),
    /// The link works again.
    Feed(usize),
    /// Bits flip in the database of a node's member.
    FlipBits(usize),
    /// A node gets another address, or the one before, unless its member is needed.
    Moves(usize),
    /// Something goes wrong with a node's relay.
    Relay(usize, RelayFault),
    /// That is repaired.
    RelayRepaired(usize, RelayFault),
}

/// An edit of the spec.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Edit {
    /// `spec.size`.
    Size(u32),
    /// `holdBootRemoval` is toggled.
    Hold,
    /// `skipBootMemberRemoval` is toggled.
    Skip,
    /// `abort` is toggled.
    Abort,
    /// etcd's settings.
    Settings(u8),
    /// The pod.
    Pod(Pod),
}

/// The state in which a world without faults has settled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FinalState {
    /// The planner keeps returning `Done`.
    Done,
    /// The planner keeps holding for this reason.
    Hold(HoldReason, String),
    /// It never settled. These are the last plans.
    Never(Vec<String>),
}

/// A world with two controllers.
#[derive(Clone, Debug)]
pub struct Run {
    /// The world.
    pub world: World,
    pub(crate) controllers: [Controller; 2],
    pub(crate) paused: [Option<(Plan, Observation)>; 2],
    at_signal: Option<AtSignal>,
    asleep_until: Ms,
    /// Whether etcd refused the last step, as it does for some seconds after each change.
    pub(crate) is_refused: bool,
    planner: Planner,
}

impl Run {
    /// Starts a run.
    #[must_use]
    pub fn new(setup: &Setup, planner: Planner) -> Self {
        let controllers = [Controller::new("A"), Controller::new("B")];
        Self {
            world: World::new(setup),
            controllers,
            paused: [None, None],
            at_signal: None,
            asleep_until: 0,
            is_refused: false,
            planner,
        }
    }

    /// Switches to another planner.
    pub fn plan_with(&mut self, planner: Planner) {
        self.planner = planner;
    }

    /// Lets time pass, while removals in progress continue.
    pub fn advance(&mut self, ms: Ms) {
        let until = self.world.now + ms;
        while self.world.now < until {
            self.world.advance(TICK_MS.min(until - self.world.now));
            self.interrupt_removals();
            if self.world.now < self.asleep_until {
                continue;
            }
            for controller in &mut self.controllers {
                resume(&mut self.world, controller);
            }
        }
    }

    fn interrupt_removals(&mut self) {
        let signalled = self.world.boot.journal.is_some()
            && self.controllers.iter().any(|c| c.removal.is_some());
        let Some(what) = self.at_signal.take_if(|_| signalled) else { return };
        let mut crash = || {
            self.controllers
                .iter_mut()
                .filter(|c| c.removal.is_some())
                .for_each(|c| c.crash(&mut self.world))
        };
        match what {
            AtSignal::Crash => crash(),
            AtSignal::Pause(ms) => self.asleep_until = self.world.now + ms,
            AtSignal::CrashAnd(fault) => {
                crash();
                self.fault(fault);
            }
            AtSignal::And(fault) => self.fault(fault),
        }
    }

    /// Runs one reconcile. Returns `None` if the API does not respond or the controller is in the
    /// middle of a removal.
    pub fn pass(
        &mut self,
        who: usize,
        visibility: &Visibility,
        interrupt: Interrupt,
    ) -> Option<Plan> {
        let (plan, seen) = self.think(who, visibility)?;
        self.act(who, &plan, &seen, interrupt);
        Some(plan)
    }

    fn think(&mut self, who: usize, visibility: &Visibility) -> Option<(Plan, Observation)> {
        let controller = self.controllers.get_mut(who)?;
        if controller.removal.is_some() {
            return None;
        }
        let seen = observe(&self.world, controller, visibility)?;
        if let Some(bootstrap) = &mut self.world.api.bootstrap {
            bootstrap.is_seen |= matches!(seen.observed.etcd, Etcd::Known { .. });
        }
        if self.world.takes_writes() {
            crate::execute::sync(&mut self.world);
        }
        Some(((self.planner)(&seen.observed), seen))
    }

    fn act(&mut self, who: usize, plan: &Plan, seen: &Observation, interrupt: Interrupt) {
        if let (Plan::Do(step), Some(controller)) = (plan, self.controllers.get_mut(who)) {
            // The controller learns the outcome from its next observation.
            let done = execute(&mut self.world, controller, step, seen, interrupt);
            self.is_refused = matches!(done, Err(Failure::Etcd(_)));
        }
    }

    /// Lets an event happen, and a little time pass.
    pub fn happen(&mut self, event: &Event) {
        match event {
            Event::Pass { who, visibility, interrupt } => {
                self.pass(*who, visibility, *interrupt);
                self.advance(100);
            }
            Event::ToRemoval { who, passes } => {
                for _ in 0..*passes {
                    if self.controllers.get(*who).is_some_and(|c| c.removal.is_some()) {
                        break;
                    }
                    self.pass(*who, &Visibility::default(), Interrupt::None);
                    if self.controllers.get(*who).is_some_and(|c| c.removal.is_none()) {
                        self.advance(200);
                    }
                }
            }
            Event::Think { who, visibility } => {
                let planned = self.think(*who, visibility);
                if let Some(paused) = self.paused.get_mut(*who) {
                    *paused = planned;
                }
            }
            Event::Act { who } => {
                if let Some((plan, seen)) = self.paused.get_mut(*who).and_then(Option::take) {
                    self.act(*who, &plan, &seen, Interrupt::None);
                }
                self.advance(100);
            }
            Event::Crash { who } => {
                if let Some(controller) = self.controllers.get_mut(*who) {
                    controller.crash(&mut self.world);
                }
                if let Some(paused) = self.paused.get_mut(*who) {
                    *paused = None;
                }
            }
            Event::AtSignal(what) => self.at_signal = Some(*what),
            Event::Wait { ms } => self.advance(*ms),
            Event::Fault(fault) => self.fault(*fault),
            Event::Edit(edit) => self.edit(*edit),
        }
    }

    fn fault(&mut self, fault: Fault) {
        let world = &mut self.world;
        world.trace.faults += 1;
        let now = world.now;
        world.trace.record(now, format!("{fault:?}"));
        let last = world.nodes.len().saturating_sub(1);
        match fault {
            Fault::PowerCut(node) => power_cut(world, node.min(last)),
            Fault::PowerOn(node) => power_on(world, node.min(last)),
            Fault::PowerCutAll => {
                (0..=last).for_each(|node| power_cut(world, node));
                (0..=last).for_each(|node| power_on(world, node));
            }
            Fault::KillBoot => boot::stop(world),
            Fault::KillEtcd(node) => {
                if let Some(id) = world.member_on(node.min(last)) {
                    world.raft.stop(id);
                }
            }
            Fault::AgentDies(node) => world.nodes[node.min(last)].agent_alive = false,
            Fault::AgentBack(node) => world.nodes[node.min(last)].agent_alive = true,
            Fault::Cordon(node) => {
                let node = &mut world.nodes[node.min(last)];
                node.cordoned = !node.cordoned;
            }
            Fault::DeleteNode(node) => {
                let node = &mut world.nodes[node.min(last)];
                (node.is_deleted, node.agent_alive) = (true, false);
            }
            Fault::NotReady(node) => world.nodes[node.min(last)].readiness = Readiness::NotReady,
            Fault::Wipe(node) => crate::nodes::wipe(world, node.min(last)),
            Fault::Starve(node) => {
                world.raft.slow.insert(world.peer_url(node.min(last)), 0);
            }
            Fault::Feed(node) => {
                world.raft.slow.remove(&world.peer_url(node.min(last)));
            }
            Fault::Moves(node) => crate::addresses::change_address(world, node.min(last)),
            Fault::Relay(node, fault) => fault.inject(world, node.min(last)),
            Fault::RelayRepaired(node, fault) => fault.repair(world, node.min(last)),
            Fault::FlipBits(node) => {
                if let Some(id) = world.member_on(node.min(last)) {
                    world.raft.flip_bits_unseen(now, id);
                }
            }
        }
    }

    fn edit(&mut self, edit: Edit) {
        if !self.world.takes_writes() {
            return;
        }
        let now = self.world.now;
        self.world.trace.record(now, format!("{edit:?}"));
        let spec = &mut self.world.api.spec;
        match edit {
            Edit::Size(size) => spec.size = size,
            Edit::Hold => spec.hold_boot_removal = !spec.hold_boot_removal,
            Edit::Skip => spec.skip_boot_removal = !spec.skip_boot_removal,
            Edit::Abort => spec.abort = !spec.abort,
            Edit::Settings(settings) => self.world.api.settings = settings,
            Edit::Pod(pod) => self.world.api.pod = pod,
        }
    }

    /// Whether the first controller is in the middle of a removal.
    pub(crate) fn is_removing(&self) -> bool {
        self.controllers.first().is_some_and(|c| c.removal.is_some())
    }

    /// Whether a controller is paused between planning and acting.
    pub(crate) fn has_planned(&self, who: usize) -> bool {
        self.paused.get(who).is_some_and(Option::is_some)
    }

    /// Repairs all faults, without restarting the controllers.
    pub(crate) fn stop_faults(&mut self) {
        for index in 0..self.world.nodes.len() {
            power_on(&mut self.world, index);
            for fault in RelayFault::ALL {
                fault.repair(&mut self.world, index);
            }
            let node = &mut self.world.nodes[index];
            node.agent_alive = true;
            node.cordoned = false;
            node.is_deleted = false;
            node.readiness = Readiness::Ready;
        }
        self.world.raft.slow.clear();
        self.paused = [None, None];
        self.at_signal = None;
        self.asleep_until = 0;
        self.world.trace.faults += 1;
    }

    /// Repairs all faults and restarts the controllers. Edits of the spec stay.
    pub fn heal(&mut self) {
        self.stop_faults();
        for controller in &mut self.controllers {
            controller.crash(&mut self.world);
        }
        let now = self.world.now;
        self.world.trace.record(now, "all faults are healed");
    }

    /// Reconciles without faults until the plan has been the same `Done` or `Hold` for a minute.
    pub fn settle(&mut self, passes: usize) -> FinalState {
        const SETTLE_MS: Ms = 60_000;
        let mut resting: Option<(Plan, Ms)> = None;
        let mut last = Vec::new();
        for _ in 0..passes {
            let Some(plan) = self.pass(0, &Visibility::default(), Interrupt::None) else {
                self.advance(100);
                continue;
            };
            last.push(format!("{} {plan:?}", self.world.now));
            let is_final = match &plan {
                Plan::Done | Plan::Hold { .. } => !self.world.is_unsettled(),
                Plan::Do(_) | Plan::Wait { .. } => false,
            };
            let pause = match &plan {
                Plan::Do(_) => 100,
                Plan::Wait { requeue_after, .. } => crate::millis(*requeue_after),
                Plan::Done | Plan::Hold { .. } => 1_000,
            };
            let since = match resting.take() {
                Some((same, since)) if is_final && same_kind(&same, &plan) => since,
                Some(_) | None => self.world.now,
            };
            if is_final && self.world.now >= since + SETTLE_MS {
                return match plan {
                    Plan::Hold { reason, next_step } => FinalState::Hold(reason, next_step),
                    Plan::Done | Plan::Do(_) | Plan::Wait { .. } => FinalState::Done,
                };
            }
            resting = is_final.then_some((plan, since));
            self.advance(pause);
        }
        FinalState::Never(last.split_off(last.len().saturating_sub(12)))
    }

    /// How often a step appears in the log.
    #[must_use]
    pub fn took(&self, step: &str) -> usize {
        self.world.trace.log.iter().filter(|(_, what)| what.contains(step)).count()
    }
}

fn same_kind(a: &Plan, b: &Plan) -> bool {
    match (a, b) {
        (Plan::Hold { reason: a, .. }, Plan::Hold { reason: b, .. }) => a == b,
        (a, b) => a == b,
    }
}

/// Whether the step removes boot etcd.
#[must_use]
pub fn is_removal(step: &Step) -> bool {
    matches!(step, Step::RemoveBoot { .. })
}
