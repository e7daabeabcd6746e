//! The model checker's view of the world: a pivot, a change after one, or a bootstrap, with a given
//! number of faults (`explored.rs`) at any point.
//!
//! One action leads from one situation to the next: the controller reconciles until its plan, the
//! members or the running processes change. Faults are injected there, and those in the middle of a
//! wait are left to the random histories. Power and agents return by themselves.

use std::collections::HashSet;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::{Mutex, PoisonError};

use etcd_operator_plan::maintenance::comparison::DURING_ALARM;
use etcd_operator_plan::{MemberId, Plan, Step};
use stateright::{Model, Property};

pub use crate::explored::{Alarm, Change, Target};
use crate::explored::{Explored, apply_change};
use crate::final_state::check_final_state;
use crate::raft::ProcessState;
use crate::relays::RelayFault;
use crate::shape::shape;
use crate::world::{LEARNER_TIMEOUT_MS, REPLACE_AFTER_MS};
use crate::{
    Edit, Event, Fault, FinalState, Interrupt, Ms, Planner, Run, Setup, Visibility, World,
};

/// How long a node is without power, or an agent or a relay is down.
const AWAY_MS: Ms = 4_000;
/// How long a lost node stays away, which is long enough for it to be replaced.
const GONE_MS: Ms = REPLACE_AFTER_MS + 12_000;
/// How long a learner's link is dead, which is long enough for it to be evicted.
const STARVES_MS: Ms = LEARNER_TIMEOUT_MS + 3_000;
/// How long a relay's disk is full or its firewall closed, which is longer than a pivot takes.
const IMPAIRED_MS: Ms = 20_000;
/// How long a plan must stay the same for the world to count as settled.
const SETTLE_MS: Ms = 12_000;
/// How many equal plans count as settled.
const SETTLED: u8 = 3;
/// The most reconciles in one action, which cover gRPC's longest backoff at 200 ms each.
const PASSES: usize = 2_000;
/// The most actions that a world without faults may need to settle.
const ACTIONS: usize = 400;

/// No check of `checks.rs` has found anything.
pub const INVARIANTS_HOLD: &str = "no invariant is broken";
/// The liveness property, which is checked from every state.
pub const CONVERGES: &str = "without further faults it settles in an allowed state";

/// A pivot that is explored.
pub struct Pivot {
    /// The cluster.
    pub setup: Setup,
    /// How many things go wrong on one path.
    pub faults: u8,
    /// The real planner, or a wrong one that must be caught.
    pub planner: Planner,
    explored: Explored,
    /// Whether keepers skip their own quorum check before a restart.
    unchecked_restarts: bool,
    /// The shapes from which a world without faults is known to converge.
    good: Mutex<HashSet<u64>>,
}

/// A run, with the faults that may still occur and the repairs that are due.
#[derive(Clone)]
pub struct State {
    run: Run,
    faults_left: u8,
    heals: Vec<(Ms, Fault)>,
    /// The planner's last answer to the first controller.
    answer: Answer,
    /// How often it was the same Done or Hold.
    settled: u8,
    shape: u64,
}

/// What happens.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// The first controller reconciles until something changes.
    Go,
    /// Its reconcile is interrupted.
    Pass(Interrupt),
    /// Its observation is incomplete.
    Blind(Visibility),
    /// The second controller reconciles.
    Other,
    /// The second controller plans, and is paused.
    Think,
    /// The second controller carries out that plan.
    Act,
    /// Something breaks.
    Fault(Fault),
    /// A node loses power for long enough to be replaced.
    Gone(usize),
    /// An administrator edits the spec.
    Edit(Edit),
    /// The compaction that detects corruption comes early. This is not a fault.
    Compaction,
}

/// The kind of the planner's answer, as a place in [`STEPS`] or [`HOLDS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Answer {
    None,
    Step(usize),
    Hold(usize),
    Wait,
    Done,
}

/// All kinds of steps.
pub const STEPS: [&str; 24] = [
    "RunPreflight",
    "SnapshotBoot",
    "AssignSeats",
    "AddLearner",
    "StartMember",
    "CountClients",
    "Promote",
    "CheckGate",
    "MoveLeader",
    "RemoveBoot",
    "WithdrawBootDrain",
    "TombstoneBoot",
    "RemoveMember",
    "Evict",
    "Unseat",
    "RollOut",
    "CallOffRollOut",
    "CompareStores",
    "RemoveCorrupt",
    "DisarmCorrupt",
    "PrepareRollOut",
    "RollBack",
    "Readdress",
    "Found",
];

/// The holds that the world can produce. The planner's table tests cover the others, such as failed
/// preflights, refusing keepers and foreign members.
pub const HOLDS: [&str; 10] = [
    "EtcdUnreachable",
    "HoldBootRemoval",
    "NotEnoughNodes",
    "BootCameBack",
    "ApiServerOnBootMember",
    "MemberDown",
    "ToleranceTooLow",
    "HashMismatch",
    "RollOutFailed",
    "RollOutNotPrepared",
];

impl Answer {
    fn of(plan: Option<&Plan>) -> Self {
        match plan {
            None => Self::None,
            Some(Plan::Wait { .. }) => Self::Wait,
            Some(Plan::Done) => Self::Done,
            Some(Plan::Do(step)) => {
                STEPS.iter().position(|s| *s == step.kind()).map_or(Self::None, Self::Step)
            }
            Some(Plan::Hold { reason, .. }) => {
                let text = reason.to_string();
                Self::Hold(HOLDS.iter().position(|r| *r == text).unwrap_or(HOLDS.len()))
            }
        }
    }
}

impl State {
    /// What distinguishes it from other states.
    fn key(&self) -> (u64, u8, Answer, u8, Vec<(Ms, Fault)>) {
        let now = self.run.world.now;
        let heals = self.heals.iter().map(|(at, fault)| (at.saturating_sub(now), *fault)).collect();
        (self.shape, self.faults_left, self.answer, self.settled, heals)
    }
}

impl PartialEq for State {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.key().hash(hasher);
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let world = &self.run.world;
        write!(
            f,
            "{} ms, {:?}, {:?}, {:?}",
            world.now, self.answer, world.raft.config, world.trace.violations
        )
    }
}

/// What distinguishes one situation from the next.
#[derive(PartialEq)]
struct Situation {
    members: Vec<(MemberId, bool)>,
    up: Vec<(MemberId, u8)>,
    leader: Option<MemberId>,
    drains: bool,
    nodes: usize,
    alarms: usize,
}

fn situation(run: &Run) -> Situation {
    let world = &run.world;
    let state = |state: &ProcessState| match state {
        ProcessState::Down => 0,
        ProcessState::Up { .. } => 1,
        ProcessState::Draining { .. } => 2,
    };
    Situation {
        members: world.raft.config.iter().map(|m| (m.id, m.learner)).collect(),
        up: world.raft.processes.iter().map(|(id, p)| (*id, state(&p.state))).collect(),
        leader: world.raft.leader,
        drains: world.boot.journal.is_some(),
        nodes: world.nodes.iter().filter(|n| n.agent_answers()).count(),
        alarms: world.raft.alarms.len(),
    }
}

impl Pivot {
    /// A pivot with this many faults.
    #[must_use]
    pub fn new(setup: Setup, faults: u8, planner: Planner) -> Self {
        Self {
            setup,
            faults,
            planner,
            explored: Explored::Pivot,
            unchecked_restarts: false,
            good: Mutex::default(),
        }
    }

    /// Explores a change after the pivot instead.
    #[must_use]
    pub fn then(mut self, change: Change) -> Self {
        self.explored = Explored::After(change);
        self
    }

    /// Explores a bootstrap without boot etcd instead.
    #[must_use]
    pub fn without_boot(mut self) -> Self {
        self.explored = Explored::Bootstrap;
        self
    }

    /// Keepers restart on request, even if the others have no quorum.
    #[must_use]
    pub fn with_unchecked_restarts(mut self) -> Self {
        self.unchecked_restarts = true;
        self
    }

    /// A copy without the cached results.
    #[must_use]
    pub fn fresh(&self) -> Self {
        Self { good: Mutex::default(), setup: self.setup.clone(), ..*self }
    }

    /// Replays a path and returns its log.
    #[must_use]
    pub fn log(&self, actions: &[Action]) -> String {
        let mut state = self.initial_state();
        state.run.world.trace.silent = false;
        for action in actions {
            let now = state.run.world.now;
            state.run.world.trace.record(now, format!("-- {action:?}"));
            state = step(&state, action);
        }
        let end = converges(&state, &Mutex::default());
        let lines: Vec<String> =
            state.run.world.trace.log.iter().map(|(at, what)| format!("{at:>8} {what}")).collect();
        format!("{}\n{:?}\n{end:?}", lines.join("\n"), state.run.world.trace.violations)
    }

    fn initial_state(&self) -> State {
        let mut run = Run::new(&self.setup, self.planner);
        if self.explored == Explored::Bootstrap {
            run.world = World::without_etcd(&self.setup);
        }
        run.world.trace.silent = true;
        run.world.keepers_check_quorum = !self.unchecked_restarts;
        if let Explored::After(change) = self.explored {
            let rest = run.settle(ACTIONS * 10);
            assert_eq!(rest, FinalState::Done, "the pivot before it");
            apply_change(&mut run, change);
        }
        let shape = shape(&run);
        State {
            run,
            faults_left: self.faults,
            heals: Vec::new(),
            answer: Answer::None,
            settled: 0,
            shape,
        }
    }
}

/// Lets time pass, and makes the repairs that are due.
fn advance(state: &mut State, ms: Ms) {
    state.run.advance(ms);
    let now = state.run.world.now;
    let (due, later) = std::mem::take(&mut state.heals).into_iter().partition(|(at, _)| *at <= now);
    state.heals = later;
    let due: Vec<(Ms, Fault)> = due;
    for (_, fault) in due {
        state.run.happen(&Event::Fault(fault));
    }
}

/// The first controller reconciles at least once, and until something changes.
fn go(state: &mut State) -> Option<Plan> {
    let before = situation(&state.run);
    let mut last: Option<Option<Plan>> = None;
    for _ in 0..PASSES {
        let plan = state.run.pass(0, &Visibility::default(), Interrupt::None);
        let pause = match &plan {
            None if state.run.is_removing() => 50,
            None | Some(Plan::Do(_)) => 100,
            Some(Plan::Wait { requeue_after, .. }) => crate::millis(*requeue_after).min(1_000),
            Some(Plan::Done | Plan::Hold { .. }) => 1_000,
        };
        advance(state, pause);
        let is_final = match plan {
            // A step that etcd rejects for a few seconds counts as a wait.
            Some(Plan::Do(_)) => !state.run.is_refused,
            Some(Plan::Done | Plan::Hold { .. }) => !state.run.world.is_unseen(),
            Some(Plan::Wait { .. }) | None => false,
        };
        let same = last.as_ref().is_none_or(|l| *l == plan) && situation(&state.run) == before;
        if is_final || !same {
            return plan;
        }
        last = Some(plan);
    }
    last.flatten()
}

fn step(state: &State, action: &Action) -> State {
    let mut next = state.clone();
    let now = next.run.world.now;
    match action {
        Action::Go => {}
        Action::Act | Action::Compaction => next.settled = 0,
        _ => (next.faults_left, next.settled) = (state.faults_left - 1, 0),
    }
    let pass = |who, visibility, interrupt| Event::Pass { who, visibility, interrupt };
    match action {
        Action::Go => {
            let plan = go(&mut next);
            next.answer = Answer::of(plan.as_ref());
            let is_final = matches!(plan, Some(Plan::Done | Plan::Hold { .. }))
                && next.answer == state.answer
                && next.heals.is_empty()
                && !next.run.world.is_unseen();
            next.settled = if is_final { state.settled + 1 } else { 0 };
        }
        Action::Pass(interrupt) => next.run.happen(&pass(0, Visibility::default(), *interrupt)),
        Action::Blind(visibility) => next.run.happen(&pass(0, visibility.clone(), Interrupt::None)),
        Action::Other => next.run.happen(&pass(1, Visibility::default(), Interrupt::None)),
        Action::Think => {
            next.run.happen(&Event::Think { who: 1, visibility: Visibility::default() })
        }
        Action::Act => next.run.happen(&Event::Act { who: 1 }),
        Action::Fault(fault) => {
            next.run.happen(&Event::Fault(*fault));
            let back = match fault {
                Fault::PowerCut(node) => Some((now + AWAY_MS, Fault::PowerOn(*node))),
                Fault::AgentDies(node) => Some((now + AWAY_MS, Fault::AgentBack(*node))),
                Fault::Starve(node) => Some((now + STARVES_MS, Fault::Feed(*node))),
                Fault::Relay(node, fault) => {
                    let lasts = if *fault == RelayFault::Dies { AWAY_MS } else { IMPAIRED_MS };
                    Some((now + lasts, Fault::RelayRepaired(*node, *fault)))
                }
                _ => None,
            };
            next.heals.extend(back);
        }
        Action::Gone(node) => {
            next.run.happen(&Event::Fault(Fault::PowerCut(*node)));
            next.heals.push((now + GONE_MS, Fault::PowerOn(*node)));
        }
        Action::Edit(edit) => next.run.happen(&Event::Edit(*edit)),
        Action::Compaction => {
            next.run.world.raft.compacts_at = Some(now);
            advance(&mut next, 100);
        }
    }
    next.shape = shape(&next.run);
    next
}

/// Whether a world without further faults settles in an allowed state. Successes are cached.
fn converges(state: &State, good: &Mutex<HashSet<u64>>) -> Result<(), String> {
    let mut state = state.clone();
    state.run.stop_faults();
    state.heals.clear();
    let mut passed = HashSet::new();
    let mut since: Option<(Answer, Ms)> = None;
    let good = || good.lock().unwrap_or_else(PoisonError::into_inner);
    for _ in 0..ACTIONS {
        let key = shape(&state.run);
        if good().contains(&key) {
            good().extend(passed);
            return Ok(());
        }
        // Equal shapes have equal futures, so this is a cycle.
        if !passed.insert(key) && since.is_none() {
            return Err("it is in a cycle".into());
        }
        let plan = go(&mut state);
        let violations = &state.run.world.trace.violations;
        if !violations.is_empty() {
            return Err(format!("{violations:?}"));
        }
        let (now, answer) = (state.run.world.now, Answer::of(plan.as_ref()));
        let rest = match plan {
            Some(Plan::Done) => FinalState::Done,
            Some(Plan::Hold { reason, next_step }) => FinalState::Hold(reason, next_step),
            // The comparison is repeated while its result causes a hold.
            Some(Plan::Do(Step::CompareStores)) => continue,
            Some(Plan::Do(_) | Plan::Wait { .. }) | None => {
                since = None;
                continue;
            }
        };
        if state.run.world.is_unsettled() {
            since = None;
            continue;
        }
        let (same, at) = since.filter(|(same, _)| *same == answer).unwrap_or((answer, now));
        since = Some((same, at));
        // A new comparison may end the hold.
        let compared_ms =
            if state.run.world.raft.alarms.is_empty() { 0 } else { crate::millis(DURING_ALARM) };
        if now >= at + SETTLE_MS + compared_ms {
            check_final_state(&state.run.world, &rest)?;
            good().extend(passed);
            return Ok(());
        }
    }
    Err("it never settles".into())
}

macro_rules! reached {
    ($kind:ident, $names:expr, $($n:literal),+) => {
        vec![$(
            Property::<Pivot>::sometimes($names[$n], |_, s: &State| s.answer == Answer::$kind($n))
        ),+]
    };
}

impl Model for Pivot {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![self.initial_state()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        // Nothing follows a violation, or a settled state.
        if !state.run.world.trace.violations.is_empty() || state.settled >= SETTLED {
            return;
        }
        actions.push(Action::Go);
        if state.run.has_planned(1) {
            actions.push(Action::Act);
        }
        if state.run.world.is_unseen() && state.run.world.raft.would_detect() {
            actions.push(Action::Compaction);
        }
        if state.faults_left > 0 {
            actions.extend(self.explored.faults(&state.run.world));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        Some(step(state, &action))
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut all = vec![
            Property::<Self>::always(INVARIANTS_HOLD, |_, s: &State| {
                s.run.world.trace.violations.is_empty()
            }),
            Property::<Self>::always(CONVERGES, |m: &Self, s: &State| {
                converges(s, &m.good).is_ok()
            }),
            Property::<Self>::sometimes("boot is removed", |_, s: &State| {
                s.run.world.trace.boot_removals == 1
            }),
        ];
        all.extend(reached!(
            Step, STEPS, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20,
            21, 22, 23
        ));
        all.extend(reached!(Hold, HOLDS, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9));
        all
    }
}
