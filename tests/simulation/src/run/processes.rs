//! Starts and kills the processes under test.

use std::sync::Arc;
use std::time::Duration;

use etcd_operator_client::{ApiServers, ClientOptions};
use etcd_operator_controller::{ControllerArgs, LeaseTimes, Metrics};
use etcd_operator_model::nodes::{power_cut, power_on};
use tokio::time::Instant;

use super::{Process, RESTART, Simulation};
use crate::api_server::Service;
use crate::calls::{Calls, When};
use crate::case::{Fault, Who};
use crate::host::Connector;
use crate::{CLUSTER, NAMESPACE, REPOSITORY, installer, lock};

/// This is less than the default, so that cases finish sooner.
const LEARNER_TIMEOUT: Duration = Duration::from_secs(120);

/// This is less than the default too.
const REPLACE_AFTER: Duration = Duration::from_secs(120);

impl Simulation<'_> {
    /// The operator's pods.
    pub(super) fn pods(&self) -> Vec<Who> {
        let controllers = if self.case.two_controllers { 2 } else { 1 };
        (0..controllers)
            .map(Who::Controller)
            .chain((0..self.case.setup.nodes).map(Who::Agent))
            .collect()
    }

    /// Which call of a process goes wrong.
    pub(super) fn fault(&self, who: Who) -> Option<(usize, When)> {
        let fault = match self.case.fault {
            Fault::Process(when) => Some((self.case.call, when)),
            // The power is cut just before the call.
            Fault::PowerCutAll => Some((self.case.call, When::Before)),
            Fault::Nothing => None,
        };
        fault.filter(|_| who == self.case.who)
    }

    pub(super) fn start(&mut self, who: Who, fault: Option<(usize, When)>) {
        let calls = Calls::new(fault);
        let (node, name) = match who {
            Who::Controller(0) => (0, "a"),
            Who::Controller(_) => (0, "b"),
            Who::Agent(node) => (node, "agent"),
            Who::Installer => (0, "installer"),
        };
        let service = Service {
            store: self.store.clone(),
            world: self.world.clone(),
            calls: calls.clone(),
            own_lease: self.case.two_controllers.then_some(name),
        };
        let client = kube::Client::new(service, NAMESPACE);
        let connector = Connector {
            world: self.world.clone(),
            calls: calls.clone(),
            node,
            root: self.disks.root().to_owned(),
            store: self.store.clone(),
        };
        let task = match who {
            Who::Controller(_) => {
                let args = self.controller_args(name);
                tokio::spawn(run_controller(args, client, connector))
            }
            Who::Agent(node) => {
                let servers = ApiServers::one("https://10.0.1.0:6443", client, NAMESPACE);
                let agent = etcd_operator_agent::serve(
                    self.disks.agent_args(node),
                    servers,
                    Arc::new(connector),
                );
                tokio::spawn(async move { panic!("the agent has exited: {}", agent.await) })
            }
            Who::Installer => {
                let root = self.disks.root().to_owned();
                tokio::spawn(installer::pivot_command(
                    client,
                    self.machine.clone(),
                    self.world.clone(),
                    calls.clone(),
                    root,
                ))
            }
        };
        // An upgrade and a power cut may both restart a pod, of which only one may run.
        self.dead.retain(|(dead, _)| *dead != who);
        let observed_calls = match self.processes.iter().position(|p| p.who == who) {
            Some(old) => {
                let old = self.processes.remove(old);
                old.calls.kill();
                old.task.abort();
                old.observed_calls
            }
            None => calls.clone(),
        };
        self.processes.push(Process { who, calls, task, observed_calls });
    }

    /// Starts a process whose calls are the ones that the case counts.
    pub(super) fn start_observed(&mut self, who: Who) {
        self.start(who, self.fault(who));
        if let Some(process) = self.processes.iter_mut().find(|p| p.who == who) {
            process.observed_calls = process.calls.clone();
        }
    }

    pub(super) fn controller_args(&self, name: &str) -> ControllerArgs {
        ControllerArgs {
            // The simulated Secret has the key.
            ca_keys: etcd_operator_node::ca_keys::CaKeys::new("/nonexistent"),
            relay_port: Some(etcd_operator_relay::DEFAULT_PORT),
            namespace: NAMESPACE.into(),
            holder: format!("controller-{name}"),
            api: ClientOptions::default(),
            default_repository: REPOSITORY.into(),
            backup_locations: Vec::new(),
            allows_unencrypted_backups: false,
            external: etcd_operator_controller::AllowList::default(),
            scope: etcd_operator_controller::Scope::Everything,
            lease: LeaseTimes::default(),
            learner_timeout: LEARNER_TIMEOUT,
            replace_after: REPLACE_AFTER,
            roll_out: etcd_operator_plan::RollOutTimers::default(),
            metrics: Metrics::default(),
            metrics_address: None,
            standalone: true,
            binary: Some(self.disks.operator()),
        }
    }

    /// Notices which processes have died, and restarts those that are due.
    pub(super) fn restart_processes(&mut self) {
        let now = tokio::time::Instant::now();
        let died: Vec<Who> = self
            .processes
            .iter()
            .filter(|p| p.calls.is_dead() && !p.task.is_finished())
            .map(|p| p.who)
            .collect();
        for who in died {
            self.end(who);
            self.dead.push((who, now + RESTART));
            self.cut_power(now);
        }
        if self.power_on_at.is_some_and(|at| now >= at) {
            self.power_on_at = None;
            let mut world = lock(&self.world);
            (0..world.nodes.len())
                .filter(|n| Some(*n) != self.gone())
                .for_each(|node| power_on(&mut world, node));
        }
        let ready: Vec<Who> =
            self.dead.iter().filter(|(_, at)| now >= *at).map(|(who, _)| *who).collect();
        for who in ready {
            self.start(who, None);
        }
    }

    pub(super) fn end(&mut self, who: Who) {
        if let Some(process) = self.processes.iter().find(|p| p.who == who) {
            process.calls.kill();
            process.task.abort();
        }
        let mut world = lock(&self.world);
        let now = world.now;
        world.trace.record(now, format!("{who:?} dies"));
    }

    /// Cuts the power of all nodes once the case's call is reached, which kills all processes.
    pub(super) fn cut_power(&mut self, now: Instant) {
        if self.case.fault != Fault::PowerCutAll
            || std::mem::replace(&mut self.has_lost_power, true)
        {
            return;
        }
        self.cut_power_of_all(now);
    }

    pub(super) fn cut_power_of_all(&mut self, now: Instant) {
        {
            let mut world = lock(&self.world);
            world.trace.faults += 1;
            let at = world.now;
            world.trace.record(at, "all nodes lose power");
            (0..world.nodes.len()).for_each(|node| power_cut(&mut world, node));
        }
        let living: Vec<Who> =
            self.processes.iter().filter(|p| !p.calls.is_dead()).map(|p| p.who).collect();
        for who in living {
            self.end(who);
            self.dead.push((who, now + RESTART * 2));
        }
        self.power_on_at = Some(now + RESTART);
    }
}

/// Runs a controller until it gets SIGTERM, and checks what it leaves to the next controller.
async fn run_controller(args: ControllerArgs, client: kube::Client, connector: Connector) {
    let calls = connector.calls.clone();
    let store = connector.store.clone();
    let shutdown = calls.until_terminated();
    etcd_operator_controller::serve(args, client, Arc::new(connector), shutdown).await;
    let cluster = store.get("etcdclusters", NAMESPACE, CLUSTER).unwrap_or_default();
    let intent = &cluster["status"]["intent"];
    assert!(intent.is_null(), "the next controller would wait for {intent}");
    // `restart_processes` starts the next controller.
    calls.kill();
    std::future::pending().await
}
