//! An installer whose boot etcd is a plain process. The `pivot` command's part is the real code,
//! and the program that it calls is simulated. The program's watchdog outlives its caller, as a
//! script's does.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use etcd_operator_client::clock;
use etcd_operator_install::boot_stopper::{BootCommand, BootCommandError, BootStopper, Verb};
use futures::future::BoxFuture;
use kube::{Api, Client};

use crate::calls::Calls;
use crate::{CLUSTER, NAMESPACE, SharedWorld, disk, lock};
use etcd_operator_model::Ms;
use etcd_operator_model::boot::{GIVE_UP_MS, sigterm, stop};
use etcd_operator_model::raft::ProcessState;
use etcd_operator_model::world::{BOOT, World};

/// How long a call of the program takes.
const CALL: Duration = Duration::from_millis(100);
/// The `pivot` command's polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The program's state on boot etcd's machine.
#[derive(Clone, Default)]
pub(super) struct Machine(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// When boot etcd is restarted.
    watchdog: Option<Ms>,
    /// Whether `kill` was called.
    is_dead: bool,
}

impl Machine {
    /// Runs the watchdog that `drain` left. Such a boot etcd has no kubelet.
    pub(super) fn tick(&self, world: &mut World) {
        world.boot.tombstone = true;
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if state.watchdog.is_some_and(|at| world.now >= at) {
            state.watchdog = None;
            state.start(world);
        }
    }
}

impl State {
    fn start(&self, world: &mut World) {
        if self.is_dead || world.raft.runs(BOOT) {
            return;
        }
        // A removed boot etcd would be rejected by its peers and serve nothing, so it stays down.
        if world.boot_listed() {
            let now = world.now;
            world.boot.down_since = None;
            world.raft.start(now, BOOT);
            world.trace.record(now, "boot is started again by its program");
        }
    }
}

/// The program of `--boot-command`.
struct Program {
    machine: Machine,
    world: SharedWorld,
    calls: Calls,
    root: PathBuf,
}

impl BootCommand for Program {
    fn call(&self, verb: Verb) -> BoxFuture<'_, Result<(), BootCommandError>> {
        Box::pin(async move {
            let run = async {
                clock::sleep(CALL).await;
                let mut world = lock(&self.world);
                let mut state = self.machine.0.lock().unwrap_or_else(PoisonError::into_inner);
                match verb {
                    Verb::Drain => match world.raft.processes.get(&BOOT).map(|p| p.state) {
                        Some(ProcessState::Up { .. }) => {
                            sigterm(&mut world);
                            state.watchdog = Some(world.now + GIVE_UP_MS);
                        }
                        Some(ProcessState::Draining { .. }) => {}
                        Some(ProcessState::Down) | None => {
                            return Err("boot does not run".into());
                        }
                    },
                    Verb::Kill => {
                        state.is_dead = true;
                        stop(&mut world);
                    }
                    Verb::Start => state.start(&mut world),
                }
                if let Some(node) = disk::boot_node(&world) {
                    disk::boot_process(&self.root, &world, node);
                }
                Ok(())
            };
            self.calls
                .make(|| verb.as_str().into(), run)
                .await
                .unwrap_or_else(|_| Err("its result was lost".into()))
        })
    }
}

/// The part of the `pivot` command that stops and starts boot etcd.
pub(super) async fn pivot_command(
    client: Client,
    machine: Machine,
    world: SharedWorld,
    calls: Calls,
    root: PathBuf,
) {
    let api: Api<_> = Api::namespaced(client, NAMESPACE);
    let mut stopper = BootStopper::new(Arc::new(Program { machine, world, calls, root }));
    loop {
        if let Ok(Some(cluster)) = api.get_opt(CLUSTER).await {
            stopper.reconcile(&api, CLUSTER, &cluster).await;
        }
        clock::sleep(POLL_INTERVAL).await;
    }
}
