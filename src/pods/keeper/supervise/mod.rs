//! The main loop: load the order, observe, decide and act, and repeat whenever something changes.

mod address_check;
mod cluster_checks;
mod decide;
mod drain;
mod exit;
mod first_proposal;
mod join_turn;
mod monitor;
mod order_checks;
mod rounds;

use std::io;
use std::ops::ControlFlow::{Break, Continue};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_node::contract::KEEPER_POD;
use etcd_operator_node::identity;
use etcd_operator_node::state_file::{StateFile, insert_unique};
use etcd_operator_types::{KeeperPhase, KeeperReason, MemberId};

use self::join_turn::JoinTurn;
use crate::args::KeeperArgs;
use crate::clock::instant;
use crate::keeper::{Keeper, Next, StopCause};
use crate::mode::Mode;
use crate::probes;
use crate::process::events::{Event, Events};
use crate::process::kills::{self, Work};
use crate::process::running::Running;
use crate::upgrade::{Startup, Upgrader};

/// The parts of the keeper that last as long as its process.
struct Supervisor {
    keeper: Keeper,
    mode: Mode,
    upgrader: Upgrader,
    /// The member that the order named when the state file was lost. It may have run on this node.
    unknown_history: Option<MemberId>,
    join_turn: JoinTurn,
}

/// Runs the keeper until it exits. Fails if the signal handlers or the probes cannot be set up.
pub async fn run(args: KeeperArgs) -> io::Result<ExitCode> {
    let (mut supervisor, inherited) = Supervisor::start(args)?;
    let mut next = match inherited {
        Some(running) => supervisor.supervise_etcd(running).await,
        None => Next::Decide,
    };
    loop {
        next = match next {
            Next::Decide => supervisor.decide_and_act().await,
            Next::Idle(delay) => supervisor.idle(delay).await,
            Next::Terminate => {
                supervisor.upgrader.cancel_probation(&mut supervisor.keeper);
                supervisor.keeper.publish(KeeperPhase::Stopped, KeeperReason::Terminated, "");
                return Ok(ExitCode::SUCCESS);
            }
            Next::Exit(code) => return Ok(code),
        };
    }
}

impl Supervisor {
    /// Loads the state and the order, and starts serving probes. After an in-place upgrade this
    /// also returns the etcd that is already running.
    fn start(args: KeeperArgs) -> io::Result<(Self, Option<Running>)> {
        let events = Events::listen()?;
        let mode = Mode::of(&args);
        let file = StateFile::load(mode.paths.state());
        let mut keeper = Keeper::new(args, mode.paths.clone(), file, events);
        let Startup { upgrader, inherited, probe_listener } = Startup::resolve(&mut keeper);
        keeper.file.state.pod = std::env::var(KEEPER_POD).ok();
        probes::serve(keeper.args.probe_port, probe_listener, Arc::clone(&keeper.health))?;
        mode.spawn_tasks();
        keeper.load_order();
        let unknown_history = assume_order_was_used(&mut keeper);
        let running = inherited.map(|inherited| inherited.resume(&mut keeper));
        if running.is_some() {
            // The keeper that started this etcd may be of a release that counts no attempts.
            kills::restart_count(&keeper.paths, Work::Etcd);
        } else {
            // Readers of the state must not mistake the previous keeper's phase for this one's.
            keeper.publish(KeeperPhase::Deciding, KeeperReason::KeeperStarted, "");
        }
        let join_turn = JoinTurn::default();
        Ok((Self { keeper, mode, upgrader, unknown_history, join_turn }, running))
    }

    /// Waits, while no etcd runs, until the delay has passed or the order file changes.
    async fn idle(&mut self, delay: Duration) -> Next {
        let (keeper, deadline) = (&mut self.keeper, instant() + delay);
        loop {
            let next_poll = deadline.min(instant() + keeper.args.timing.order_poll);
            if keeper.events.next_idle(next_poll).await == Event::Terminate {
                return Next::Terminate;
            }
            if keeper.order_file_changed() {
                keeper.backoff.reset();
                return Next::Decide;
            }
            if instant() >= deadline || self.mode.has_changed() {
                return Next::Decide;
            }
            // No upgrade starts while etcd waits for its restart, which a self-check could delay.
            if keeper.backoff.remaining().is_none() {
                match self.upgrader.advance(keeper, None).await {
                    Continue(()) => {}
                    Break(StopCause::Terminated) => return Next::Terminate,
                    Break(_) => return Next::Decide,
                }
            }
        }
    }
}

/// If there was no state, records the order's permission as used and its member as started,
/// permanently. Returns that member.
///
/// The controller only grants a permission or adds a member after it has seen the keeper's state.
/// If the order has one and there is no state, the state must have been lost.
fn assume_order_was_used(keeper: &mut Keeper) -> Option<MemberId> {
    let order = keeper.order.as_ref().filter(|_| keeper.file.was_lost)?;
    let state = &mut keeper.file.state;
    if let Some(permission) = &order.permission {
        tracing::warn!(
            permission = permission.id,
            "the state file is missing, but order.json holds a bootstrap permission; assuming that \
             it was already used"
        );
        insert_unique(&mut state.consumed, &permission.id);
    }
    let member = identity::newest(order, state)?.member;
    tracing::warn!(
        %member,
        "the state file is missing, but order.json names a member; assuming that it may have run \
         on this node"
    );
    insert_unique(&mut state.started_members, &member.to_string());
    Some(member)
}
