//! The main loop: load the order, observe, decide and act, and repeat whenever something changes.

mod cluster_checks;
mod custody;
mod decide;
mod drain;
mod monitor;
mod order_checks;
mod poller;
mod stop;
mod takeover;

use std::io;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_node::contract::KEEPER_POD;
use etcd_operator_node::identity;
use etcd_operator_node::state_file::{StateAtStart, StateFile, insert_unique};
use etcd_operator_types::{KeeperPhase, KeeperReason};

use crate::args::KeeperArgs;
use crate::clock::instant;
use crate::keeper::{Keeper, Next};
use crate::kubeadm::facts::Kubeadm;
use crate::probes::{self, Health};
use crate::process::child::reap_orphans;
use crate::process::events::{Event, Events};
use crate::process::running::Running;
use crate::upgrade::{Interruption, Startup};

/// Runs the keeper until it exits. Fails if the signal handlers or the probes cannot be set up.
pub async fn run(args: KeeperArgs) -> io::Result<ExitCode> {
    let (mut keeper, adopted) = initialize(args)?;
    let mut next = match adopted {
        Some(running) => keeper.supervise_etcd(running).await,
        None => Next::Decide,
    };
    loop {
        next = match next {
            Next::Decide => keeper.decide_and_act().await,
            Next::Idle(delay) => keeper.idle(delay).await,
            Next::Exit(code) => return Ok(code),
        };
    }
}

/// Loads the state and the order, and starts serving probes. After an in-place upgrade this also
/// returns the etcd that is already running.
fn initialize(args: KeeperArgs) -> io::Result<(Keeper, Option<Running>)> {
    let events = Events::listen()?;
    let health = Arc::new(Health::default());
    let (mut file, at_start) = StateFile::load(args.paths().state());
    let startup = Startup::resolve(&args, &mut file, at_start);
    file.state.pod = std::env::var(KEEPER_POD).ok();
    probes::serve(args.probe_port, startup.probe_listener, Arc::clone(&health))?;
    let mut keeper = Keeper::new(args, file, health, events);
    if startup.is_on_probation {
        keeper.start_probation();
    }
    keeper.load_order();
    if at_start == StateAtStart::Lost {
        keeper.assume_order_was_used();
    }
    let running = startup.adopted.map(|adopted| keeper.resume(adopted));
    if running.is_none() {
        // Readers of the state must not mistake the previous keeper's phase for this one's.
        keeper.publish(KeeperPhase::Deciding, KeeperReason::KeeperStarted, "");
    }
    Ok((keeper, running))
}

impl Keeper {
    /// Records the order's permission as used and its member as started, permanently.
    ///
    /// The controller only grants a permission or adds a member after it has seen the keeper's
    /// state. If the order has one and there is no state, the state must have been lost.
    fn assume_order_was_used(&mut self) {
        let Some(order) = &self.order else { return };
        let state = &mut self.file.state;
        if let Some(permission) = &order.permission {
            tracing::warn!(
                permission = permission.id,
                "the state file is missing, but order.json holds a bootstrap permission; assuming \
                 that it was already used"
            );
            insert_unique(&mut state.consumed, &permission.id);
        }
        if let Some(owner) = identity::newest(order, state) {
            tracing::warn!(
                member = %owner.member,
                "the state file is missing, but order.json names a member; assuming that it may \
                 have run on this node"
            );
            insert_unique(&mut state.started_members, &owner.member.to_string());
            self.unknown_history = Some(owner.member);
        }
    }

    /// Waits, while no etcd runs, until the delay has passed or the order file changes.
    async fn idle(&mut self, delay: Duration) -> Next {
        let deadline = instant() + delay;
        loop {
            match self.events.next(deadline.min(instant() + self.args.timing.order_poll)).await {
                Event::Terminate => return self.terminate(),
                Event::ChildExited => reap_orphans(),
                Event::Timeout => {}
            }
            if self.order_file_changed() {
                self.backoff.reset();
                return Next::Decide;
            }
            if instant() >= deadline || self.kubeadm.as_ref().is_some_and(Kubeadm::has_changed) {
                return Next::Decide;
            }
            // No upgrade starts while etcd waits for its restart, which a self-check could delay.
            if self.backoff.remaining().is_none() {
                match self.advance_upgrade(None).await {
                    None => {}
                    Some(Interruption::Terminated) => return self.terminate(),
                    Some(Interruption::EtcdExited(_)) => return Next::Decide,
                }
            }
        }
    }
}
