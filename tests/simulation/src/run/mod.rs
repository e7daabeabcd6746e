//! Runs one case.

mod ca_rotation;
mod change;
mod checkpoint;
mod completion;
mod processes;

pub use checkpoint::Checkpoint;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use etcd_operator_client::clock;
use etcd_operator_model::raft::Raft;
use etcd_operator_model::world::{ip, url};
use etcd_operator_model::{Ms, World, checks};
use etcd_operator_types::Timestamp;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::api_server::Store;
use crate::calls::Calls;
use crate::case::{After, BackupObstacle, BootIs, Case, Outcome, Who};
use crate::disk::{Disks, OrderCheck};
use crate::installer::Machine;
use crate::versions::convert;
use crate::{CLUSTER, NAMESPACE, START, STEP_MS, SharedWorld, lock, objects};

/// How long a process that died takes to be started again.
const RESTART: Duration = Duration::from_secs(3);

/// How often etcd compares the stores.
const COMPACT_EVERY_MS: Ms = 300_000;

/// When the relay's faults are repaired.
const RELAY_REPAIRED_MS: Ms = 200_000;

/// Runs a case on a runtime of its own.
///
/// # Panics
///
/// If the runtime or the temporary files cannot be created.
#[must_use]
pub fn simulate(case: &Case) -> Outcome {
    with_paused_clock(async || {
        let mut simulation = Simulation::new(case);
        if simulation.converges().await {
            simulation.resume().await
        } else {
            simulation.finish(simulation.calls_so_far())
        }
    })
}

/// Without optimization, a reconcile needs more than the 2 MiB of a test's thread.
const STACK_BYTES: usize = 8 << 20;

fn with_paused_clock<T: Send>(simulation: impl AsyncFnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new()
            .stack_size(STACK_BYTES)
            .spawn_scoped(scope, || run_on_this_thread(simulation()))
            .expect("a thread");
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn run_on_this_thread<T>(future: impl Future<Output = T>) -> T {
    etcd_operator_tls::install_provider();
    clock::simulate();
    if std::env::var_os("RUST_LOG").is_some() {
        etcd_operator_client::process::start_logging();
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime");
    runtime.block_on(async {
        let start = Timestamp::parse(START).expect("a time");
        tokio::time::advance(start.since(clock::now())).await;
        future.await
    })
}

struct Process {
    who: Who,
    calls: Calls,
    task: JoinHandle<()>,
    observed_calls: Calls,
}

struct Simulation<'a> {
    case: &'a Case,
    world: SharedWorld,
    store: Store,
    disks: Disks,
    /// The machine of a boot etcd that is a plain process.
    machine: Machine,
    processes: Vec<Process>,
    /// The crashed processes, and when each restarts.
    dead: Vec<(Who, Instant)>,
    power_on_at: Option<Instant>,
    /// When the case started, on the world's clock.
    started: Ms,
    has_lost_power: bool,
    /// When the change after the pivot was made, until its disturbance has followed.
    changed_at: Option<Ms>,
    /// The nodes whose keepers are being upgraded, with an entry for each change of that set.
    keeper_upgrades: Vec<Vec<usize>>,
    ca_rotation: Option<ca_rotation::CaRotation>,
}

impl<'a> Simulation<'a> {
    /// A simulation in which no process runs yet.
    fn of(case: &'a Case, started: Ms, world: World, store: Store, disks: Disks) -> Self {
        Self {
            case,
            started,
            world: Arc::new(Mutex::new(world)),
            store,
            disks,
            machine: Machine::default(),
            processes: Vec::new(),
            dead: Vec::new(),
            power_on_at: None,
            has_lost_power: false,
            changed_at: None,
            keeper_upgrades: Vec::new(),
            ca_rotation: None,
        }
    }

    fn new(case: &'a Case) -> Self {
        let mut world = World::new(&case.setup);
        world.has_real_agents = true;
        if case.standalone {
            (world.raft, world.api_elsewhere) = (Raft::nothing(), true);
            world.servers.clear();
            world.relays.clear();
            // The writes to boot etcd do not belong to this cluster.
            world.trace = checks::Trace::default();
        }
        if let (Some(url), Some(boot)) = (case.boot_peer_url, world.raft.config.first_mut()) {
            url.clone_into(&mut boot.peer_url);
        }
        if let Some((node, per_second, _)) = case.slow {
            world.raft.slow.insert(url(ip(node)), per_second);
        }
        for fault in case.relay_faults {
            fault.inject(&mut world, case.setup.nodes - 1);
        }
        let mut disks = Disks::new(&world, case.boot_is).expect("temporary files");
        // Real keepers would hide a wrong order by rejecting it.
        if matches!(case.after, After::Restored { .. }) {
            disks.keepers_check = OrderCheck::SequenceOnly;
        }
        disks.are_full = case.full_disks;
        let store = Store::new();
        objects::install(&store, &world, case);
        match case.backup_obstacle {
            Some(BackupObstacle::NameTaken) => {
                let theirs = json!({
                    "apiVersion": "etcd.database.coreos.com/v1beta2",
                    "kind": "EtcdBackup",
                    "spec": {"clusterName": "other", "suspend": true},
                });
                store.put("etcdbackups", NAMESPACE, "default", theirs);
            }
            Some(BackupObstacle::Forbidden(message)) => store.forbid("etcdbackups", Some(message)),
            None => {}
        }
        let mut simulation = Self::of(case, world.now, world, store, disks);
        let installer = (case.boot_is == BootIs::Process).then_some(Who::Installer);
        for who in simulation.pods().into_iter().chain(installer) {
            let fault = simulation.fault(who).filter(|_| case.after == After::Nothing);
            simulation.start(who, fault);
        }
        simulation
    }

    /// Continues a case whose pivot has completed.
    async fn resume(&mut self) -> Outcome {
        let before = self.etcd_processes();
        let mut complete = true;
        match self.case.backup_obstacle {
            Some(BackupObstacle::NameTaken) => self.store.delete_all("etcdbackups"),
            Some(BackupObstacle::Forbidden(_)) => self.store.forbid("etcdbackups", None),
            None => {}
        }
        if self.case.after != After::Nothing {
            match self.case.after {
                After::Upgrade => self.upgrade().await,
                _ => self.change(),
            }
            complete = self.converges().await && self.has_taken_effect();
        }
        let after = self.etcd_processes();
        let etcd_restarts =
            after.iter().filter(|(id, since)| before.get(id) != Some(since)).count();
        let calls = self.calls_so_far();
        let unexpected_writes = if complete { self.unexpected_writes().await } else { Vec::new() };
        self.finish(Outcome { complete, etcd_restarts, unexpected_writes, ..calls })
    }

    /// The part of the outcome that leaves out the minute after completion.
    fn calls_so_far(&self) -> Outcome {
        Outcome {
            at: lock(&self.world).now - self.started,
            calls: self.processes.iter().map(|p| (p.who, p.observed_calls.log())).collect(),
            times: self.processes.iter().map(|p| (p.who, p.observed_calls.times())).collect(),
            ..Outcome::default()
        }
    }

    /// Stops all processes, and adds what the world has recorded.
    fn finish(&self, outcome: Outcome) -> Outcome {
        for process in &self.processes {
            process.task.abort();
        }
        let mut world = lock(&self.world);
        checks::acked_writes_present(&mut world);
        let backup = self.store.get("etcdbackups", NAMESPACE, "default").unwrap_or_default();
        Outcome {
            violations: world.trace.violations.clone(),
            failed_writes: world.trace.failed.len(),
            keeper_upgrades: self.keeper_upgrades.clone(),
            ca_edits: self.ca_rotation.iter().flat_map(|rotation| rotation.edits.clone()).collect(),
            has_relay_endpoint: self.cluster()["status"]["relayEndpoint"].is_string(),
            has_default_backup: backup["spec"]["clusterName"] == CLUSTER
                && self.cluster()["status"]["defaultBackup"] == "Created",
            events: self.store.notes(),
            statuses: self.store.statuses(),
            members: world.raft.config.iter().map(|m| m.name.clone()).collect(),
            log: self.log(&world),
            ..outcome
        }
    }

    /// Advances the world and the disks by one step, and restarts crashed processes.
    async fn tick(&mut self) {
        tokio::time::sleep(Duration::from_millis(STEP_MS)).await;
        {
            let mut world = lock(&self.world);
            world.advance(STEP_MS);
            if let Some((node, _, until)) = self.case.slow
                && world.now >= self.started.saturating_add(until)
            {
                world.raft.slow.remove(&url(ip(node)));
            }
            if world.now == self.started + RELAY_REPAIRED_MS {
                for fault in self.case.relay_faults {
                    fault.repair(&mut world, self.case.setup.nodes - 1);
                }
            }
            if self.case.boot_is != BootIs::Default {
                self.machine.tick(&mut world);
            }
            convert(&mut world);
            // The API servers compact every 5 min.
            if world.now % COMPACT_EVERY_MS < STEP_MS {
                let now = world.now;
                world.raft.compare(now);
            }
            self.disks.tick(&mut world);
        }
        assert!(self.disks.relays_on_trial() <= 1, "relays are upgraded at once: {:?}", self.case);
        self.disturb_downgrade();
        let upgrading = self.disks.upgrading();
        if self.keeper_upgrades.last() != Some(&upgrading) {
            self.keeper_upgrades.push(upgrading);
        }
        self.restart_processes();
        self.tick_ca_rotation();
    }

    fn cluster(&self) -> Value {
        self.store.get("etcdclusters", NAMESPACE, CLUSTER).unwrap_or_default()
    }

    fn log(&self, world: &World) -> String {
        let lines: Vec<String> =
            world.trace.log.iter().map(|(at, what)| format!("{at:>8} {what}")).collect();
        let status = &self.cluster()["status"];
        let why =
            format!("{} {}: {}", status["pivot"]["phase"], status["reason"], status["message"]);
        format!(
            "{}\n{why}\n{:?}\n{}",
            lines.join("\n"),
            world.raft.config,
            self.store.show("etcdmembers")
        )
    }
}
