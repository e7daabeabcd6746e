//! The World for the model checker: a pivot, what may befall a cluster after one, or the beginning of one without boot; and at each situation everything
//! that may go wrong (`explored.rs`), a given number of times.
//!
//! One action goes from one situation to the next: the controller passes until its answer, the members or who is up changes. That is
//! where faults are put; what happens in the midst of a wait is for the random histories. Power and agents come back by themselves.

use std::collections::HashSet;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::{Mutex, PoisonError};

use etcd_operator_plan::{MemberId, Plan, Step};
use stateright::{Model, Property};

pub use crate::explored::{Alarm, Change, Whose};
use crate::explored::{Explored, happens};
use crate::raft::Life;
use crate::rest::rests_rightly;
use crate::shape::shape;
use crate::stores::COMPARED_MS;
use crate::world::{PATIENCE_MS, REPLACE_AFTER_MS};
use crate::{Edit, Event, Fault, Interrupt, Ms, Planner, Rest, Run, Setup, Sight, World};

/// How long a node is without power, and an agent away, ms.
const AWAY_MS: Ms = 4_000;
/// How long a node is gone, ms: another one takes over in that time.
const GONE_MS: Ms = REPLACE_AFTER_MS + 12_000;
/// How long a learner's link is dead: it is evicted in that time.
const STARVES_MS: Ms = PATIENCE_MS + 3_000;
/// How long an answer must stay the same to be a rest, ms.
const REST_MS: Ms = 12_000;
/// So many equal answers are a rest.
const RESTED: u8 = 3;
/// Passes within one action: gRPC's longest backoff at 200 ms a look.
const PASSES: usize = 2_000;
/// Actions within which a World without faults must rest.
const ACTIONS: usize = 400;

/// No check of `checks.rs` has found anything.
pub const UNBROKEN: &str = "no invariant is broken";
/// From each state, with nothing more going wrong.
pub const RESTS: &str = "without further faults it comes to rest where it may";

/// A pivot that is explored.
pub struct Pivot {
    /// The cluster.
    pub setup: Setup,
    /// How many things go wrong on one path.
    pub faults: u8,
    /// The planner: the real one, or a wrong one that must be found out.
    pub planner: Planner,
    explored: Explored,
    /// Whether keepers do not look before a restart.
    blind_keepers: bool,
    /// Shapes from which a World without faults is known to come to rest.
    good: Mutex<HashSet<u64>>,
}

/// A state: a run, what may still go wrong, what heals when.
#[derive(Clone)]
pub struct State {
    run: Run,
    faults_left: u8,
    heals: Vec<(Ms, Fault)>,
    /// The planner's last answer to the first controller.
    answer: Answer,
    /// How often it was the same Done or Hold.
    rested: u8,
    shape: u64,
}

/// What happens.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// The first controller passes, until something is different.
    Go,
    /// Something goes wrong in its pass.
    Pass(Interrupt),
    /// It does not see all.
    Blind(Sight),
    /// The second controller passes.
    Other,
    /// The second controller thinks, and acts later by what it saw.
    Think,
    /// The second controller acts by what it saw.
    Act,
    /// Something breaks.
    Fault(Fault),
    /// A node loses power, for so long that another takes over from it.
    Gone(usize),
    /// Somebody edits the spec.
    Edit(Edit),
    /// The compaction comes that shows that stores differ. It comes anyway.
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

/// The reasons to hold that a World can give. Others are of what it does not have: preflight's findings, keepers that refuse, foreign
/// members; the planner's tables have them.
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
    /// What makes it another state than others.
    fn key(&self) -> (u64, u8, Answer, u8, Vec<(Ms, Fault)>) {
        let now = self.run.world.now;
        let heals = self.heals.iter().map(|(at, fault)| (at.saturating_sub(now), *fault)).collect();
        (self.shape, self.faults_left, self.answer, self.rested, heals)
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

/// What makes a situation another one.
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
    let life = |life: &Life| match life {
        Life::Down => 0,
        Life::Up { .. } => 1,
        Life::Draining { .. } => 2,
    };
    Situation {
        members: world.raft.config.iter().map(|m| (m.id, m.learner)).collect(),
        up: world.raft.processes.iter().map(|(id, p)| (*id, life(&p.life))).collect(),
        leader: world.raft.leader,
        drains: world.boot.journal.is_some(),
        nodes: world.nodes.iter().filter(|n| n.agent_answers()).count(),
        alarms: world.raft.alarms.len(),
    }
}

impl Pivot {
    /// A pivot in which so many things go wrong.
    #[must_use]
    pub fn new(setup: Setup, faults: u8, planner: Planner) -> Self {
        Self {
            setup,
            faults,
            planner,
            explored: Explored::Pivot,
            blind_keepers: false,
            good: Mutex::default(),
        }
    }

    /// The pivot is over, and this is different.
    #[must_use]
    pub fn then(mut self, change: Change) -> Self {
        self.explored = Explored::After(change);
        self
    }

    /// There is no pivot: the cluster begins with a member of ours.
    #[must_use]
    pub fn without_boot(mut self) -> Self {
        self.explored = Explored::Beginning;
        self
    }

    /// Keepers restart on order, whatever the others do.
    #[must_use]
    pub fn with_blind_keepers(mut self) -> Self {
        self.blind_keepers = true;
        self
    }

    /// The same, with nothing known yet.
    #[must_use]
    pub fn again(&self) -> Self {
        Self { good: Mutex::default(), setup: self.setup.clone(), ..*self }
    }

    /// Plays a path again, and tells its story.
    #[must_use]
    pub fn story(&self, actions: &[Action]) -> String {
        let mut state = self.begin();
        state.run.world.trace.silent = false;
        for action in actions {
            let now = state.run.world.now;
            state.run.world.trace.tell(now, format!("-- {action:?}"));
            state = step(&state, action);
        }
        let end = closes(&state, &Mutex::default());
        let lines: Vec<String> = state
            .run
            .world
            .trace
            .story
            .iter()
            .map(|(at, what)| format!("{at:>8} {what}"))
            .collect();
        format!("{}\n{:?}\n{end:?}", lines.join("\n"), state.run.world.trace.violations)
    }

    fn begin(&self) -> State {
        let mut run = Run::new(&self.setup, self.planner);
        if self.explored == Explored::Beginning {
            run.world = World::without_etcd(&self.setup);
        }
        run.world.trace.silent = true;
        run.world.keepers_look = !self.blind_keepers;
        if let Explored::After(change) = self.explored {
            let rest = run.settle(ACTIONS * 10);
            assert_eq!(rest, Rest::Done, "the pivot before it");
            happens(&mut run, change);
        }
        let shape = shape(&run);
        State {
            run,
            faults_left: self.faults,
            heals: Vec::new(),
            answer: Answer::None,
            rested: 0,
            shape,
        }
    }
}

/// Time passes; what is to heal heals.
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

/// The first controller passes until something is different, at least once.
fn go(state: &mut State) -> Option<Plan> {
    let before = situation(&state.run);
    let mut last: Option<Option<Plan>> = None;
    for _ in 0..PASSES {
        let plan = state.run.pass(0, &Sight::default(), Interrupt::None);
        let pause = match &plan {
            None if state.run.is_removing() => 50,
            None | Some(Plan::Do(_)) => 100,
            Some(Plan::Wait { look_again_ms, .. }) => (*look_again_ms).min(1_000),
            Some(Plan::Done | Plan::Hold { .. }) => 1_000,
        };
        advance(state, pause);
        let rests = match plan {
            // What etcd refuses for some seconds is a wait, too.
            Some(Plan::Do(_)) => !state.run.is_refused,
            Some(Plan::Done | Plan::Hold { .. }) => !state.run.world.is_unseen(),
            Some(Plan::Wait { .. }) | None => false,
        };
        let same = last.as_ref().is_none_or(|l| *l == plan) && situation(&state.run) == before;
        if rests || !same {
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
        Action::Act | Action::Compaction => next.rested = 0,
        _ => (next.faults_left, next.rested) = (state.faults_left - 1, 0),
    }
    let pass = |who, sight, interrupt| Event::Pass { who, sight, interrupt };
    match action {
        Action::Go => {
            let plan = go(&mut next);
            next.answer = Answer::of(plan.as_ref());
            let rests = matches!(plan, Some(Plan::Done | Plan::Hold { .. }))
                && next.answer == state.answer
                && next.heals.is_empty()
                && !next.run.world.is_unseen();
            next.rested = if rests { state.rested + 1 } else { 0 };
        }
        Action::Pass(interrupt) => next.run.happen(&pass(0, Sight::default(), *interrupt)),
        Action::Blind(sight) => next.run.happen(&pass(0, sight.clone(), Interrupt::None)),
        Action::Other => next.run.happen(&pass(1, Sight::default(), Interrupt::None)),
        Action::Think => next.run.happen(&Event::Think { who: 1, sight: Sight::default() }),
        Action::Act => next.run.happen(&Event::Act { who: 1 }),
        Action::Fault(fault) => {
            next.run.happen(&Event::Fault(*fault));
            let back = match fault {
                Fault::PowerCut(node) => Some((now + AWAY_MS, Fault::PowerOn(*node))),
                Fault::AgentDies(node) => Some((now + AWAY_MS, Fault::AgentBack(*node))),
                Fault::Starve(node) => Some((now + STARVES_MS, Fault::Feed(*node))),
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

/// Whether a World in which nothing more goes wrong comes to rest, and where it may. What is known to is not tried again.
fn closes(state: &State, good: &Mutex<HashSet<u64>>) -> Result<(), String> {
    let mut state = state.clone();
    state.run.calm();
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
        // What follows from equal shapes is equal.
        if !passed.insert(key) && since.is_none() {
            return Err("it goes round and round".into());
        }
        let plan = go(&mut state);
        let violations = &state.run.world.trace.violations;
        if !violations.is_empty() {
            return Err(format!("{violations:?}"));
        }
        let (now, answer) = (state.run.world.now, Answer::of(plan.as_ref()));
        let rest = match plan {
            Some(Plan::Done) => Rest::Done,
            Some(Plan::Hold { reason, next_step }) => Rest::Hold(reason, next_step),
            // Again and again, while it is held for what that shows.
            Some(Plan::Do(Step::CompareStores)) => continue,
            Some(Plan::Do(_) | Plan::Wait { .. }) | None => {
                since = None;
                continue;
            }
        };
        if state.run.world.is_restless() {
            since = None;
            continue;
        }
        let (same, at) = since.filter(|(same, _)| *same == answer).unwrap_or((answer, now));
        since = Some((same, at));
        // A comparison that is made anew may end what holds it.
        let compared_ms = if state.run.world.raft.alarms.is_empty() { 0 } else { COMPARED_MS };
        if now >= at + REST_MS + compared_ms {
            rests_rightly(&state.run.world, &rest)?;
            good().extend(passed);
            return Ok(());
        }
    }
    Err("it never rests".into())
}

macro_rules! reached {
    ($kind:ident, $names:expr, $($n:literal),+) => {
        vec![$(Property::<Pivot>::sometimes($names[$n], |_, s: &State| s.answer == Answer::$kind($n))),+]
    };
}

impl Model for Pivot {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![self.begin()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        // A broken World has nothing more to tell, nor has one that rests and in which all has been tried.
        if !state.run.world.trace.violations.is_empty() || state.rested >= RESTED {
            return;
        }
        actions.push(Action::Go);
        if state.run.has_thought(1) {
            actions.push(Action::Act);
        }
        if state.run.world.is_unseen() && state.run.world.raft.would_tell() {
            actions.push(Action::Compaction);
        }
        if state.faults_left > 0 {
            actions.extend(self.explored.mishaps(&state.run.world));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        Some(step(state, &action))
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut all = vec![
            Property::<Self>::always(UNBROKEN, |_, s: &State| {
                s.run.world.trace.violations.is_empty()
            }),
            Property::<Self>::always(RESTS, |m: &Self, s: &State| closes(s, &m.good).is_ok()),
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
