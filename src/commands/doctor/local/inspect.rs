//! Chooses the etcd that the user means among all that the machine runs or is set up to run.
//!
//! The candidates are collected in this order: etcds inside other programs, etcd processes, static
//! pods, keepers' orders, and systemd's units. One with the wanted client port wins, then one that is
//! running, then the earlier one. So a stopped static pod for port 2379 wins over a running etcd for
//! Events on port 2383, and the diagnosis is about the etcd that is down.
//!
//! A *keeper* is the operator's supervisor of etcd. Its *order* is the file that tells it what to
//! run.

use std::path::{Path, PathBuf};

use etcd_operator_etcd::db::Db;
use etcd_operator_etcd::wal;
use etcd_operator_node::contract::{Order, Paths, StaticPod};
use etcd_operator_node::control_plane::{Process, Processes, network};
use etcd_operator_node::files;
use etcd_operator_node::kubeadm::{Arguments, Manifest};
use etcd_operator_node::render::{self, InitialCheck, Start};
use etcd_operator_plan::diagnosis::Stray;
use etcd_operator_types::{EtcdVersion, url};

use super::machine::{Candidate, Local, Machine, Runner};
use super::program::{CLIENT_PORT, Program};
use super::stray;
use crate::unit;

/// kubespray may run a second etcd for Events.
const UNITS: [&str; 2] = ["etcd", "etcd-events"];
/// The units of k3s and RKE2, each with the configuration file that it writes for etcd.
const RANCHER_UNITS: [(&str, &str); 2] = [
    ("k3s", "/var/lib/rancher/k3s/server/db/etcd/config"),
    ("rke2-server", "/var/lib/rancher/rke2/server/db/etcd/config"),
];

impl Machine {
    /// Inspects the machine whose file system is at `root`. `port` is a client port that the user named.
    pub(crate) fn inspect(root: &Path, port: Option<u16>) -> Self {
        let Processes { own: processes, nodes_in_containers } = Processes::of_machine(root);
        let mut machine = Self { root: root.to_owned(), nodes_in_containers, ..Self::default() };
        let pods = machine.pods_of("etcd");
        machine.has_kubelet = processes.iter().any(|process| process.is("kubelet"));
        machine.api_server = machine.find_api_server(&processes);
        machine.unreadable = machine.unreadable_etcd_manifest().map(|why| why.to_string());
        let manifest = pods.first().and_then(|etcd| etcd.pod.as_ref());
        machine.is_kubeadms = manifest.is_some_and(Manifest::is_kubeadms);

        let api_server = machine.api_server.as_ref().filter(|_| port.is_none());
        let search = Search {
            machine: &machine,
            processes: &processes,
            pods,
            units: machine.etcd_units(),
            etcd_servers: api_server.map(|server| server.list("etcd-servers")),
        };
        let mut candidates = search.running();
        candidates.extend(search.configured());

        // The sort is stable, and `false` comes first.
        let port = port.unwrap_or(CLIENT_PORT);
        candidates.sort_by_key(|Candidate { etcd, .. }| (!etcd.listens_on(port), !etcd.is_running));
        machine.stray = find_stray(&candidates, &processes);
        machine.etcd = candidates.into_iter().next().map(read_data);
        machine
    }

    fn find_api_server(&self, processes: &[Process]) -> Option<Program> {
        // An API server in a network of its own is that of a hosted cluster.
        let running = processes
            .iter()
            .find(|process| process.is("kube-apiserver") && !process.has_own_network());
        running.map(Program::of).or_else(|| self.pods_of("kube-apiserver").into_iter().next())
    }

    fn etcd_units(&self) -> Vec<Candidate> {
        UNITS
            .into_iter()
            .filter_map(|name| {
                Some(Candidate { etcd: self.unit(name)?, runner: Runner::Unit(name) })
            })
            .collect()
    }

    /// The etcd that a keeper would start. An etcd adopted from kubeadm is left out, because it is
    /// found through kubeadm's manifest.
    fn etcd_of_keeper(&self, paths: &Paths) -> Option<Candidate> {
        let order = files::read::<Order>(&paths.order()).ok()??;
        if paths.kubeadm_flag().exists() {
            return None;
        }
        let on_machine =
            |path: &Path| Some(Path::new("/").join(path.strip_prefix(&self.root).ok()?));
        // The keeper's pod knows where the data is, if that is not the default.
        let cluster = paths.dir.file_name()?.to_string_lossy();
        let pod = self.static_pod(&StaticPod::Member.file_name(&cluster));
        let data = pod.ok().flatten().and_then(|pod| pod.get("data")).map(PathBuf::from);
        let machine_paths =
            Paths::of(on_machine(&paths.dir)?, data.or_else(|| on_machine(&paths.data))?);
        let version = EtcdVersion::new(3, 6, 0);
        let start = Start::Data(InitialCheck::Off);
        let flags = render::flags(&order, &machine_paths, &version, &start).ok()?;
        let arguments = Arguments::new(flags.iter().map(String::as_str));
        let etcd = self.program(machine_paths.order().display().to_string(), arguments);
        Some(Candidate { etcd, runner: Runner::Keeper(paths.dir.clone()) })
    }

    /// The etcd that a configuration file describes, if that exists.
    fn configured_by(&self, file: &str) -> Option<Program> {
        let flag = format!("--config-file={file}");
        let program = self.program(file.to_owned(), Arguments::new([flag.as_str()]));
        self.path(file).exists().then(|| program.with_config())
    }

    fn unit(&self, name: &str) -> Option<Program> {
        let service = unit::read(name, &|path| self.path(path))?;
        let arguments = Arguments::new(service.arguments.iter().map(String::as_str));
        let program = Program {
            environment: service.environment,
            user: service.user,
            working_dir: self.path(service.working_dir.as_deref().unwrap_or("/")),
            ..self.program(service.file, arguments)
        };
        Some(program.with_config())
    }
}

/// The places in which an etcd may be found.
struct Search<'a> {
    machine: &'a Machine,
    processes: &'a [Process],
    pods: Vec<Program>,
    units: Vec<Candidate>,
    /// The API server's `--etcd-servers`, if only its etcd is meant: the machine is a control-plane
    /// node, and the user has named no port.
    etcd_servers: Option<Vec<String>>,
}

impl Search<'_> {
    /// The etcds that have a process.
    fn running(&self) -> Vec<Candidate> {
        let mut candidates = Vec::new();
        // Embedded etcds come first, so that on a node of k3s no application's etcd is taken.
        for process in self.processes {
            if !process.is("etcd")
                && !process.has_own_network()
                && let Some(etcd) = Program::inside(process)
            {
                candidates.push(Candidate { etcd, runner: self.runner_of(process) });
            }
        }
        // The API server's etcd has the node's network, and an application's has its own.
        let required_network =
            network(&self.machine.path("/proc/1")).filter(|_| self.etcd_servers.is_some());
        for process in self.processes.iter().filter(|process| process.is("etcd")) {
            if required_network.is_none() || network(&process.dir) == required_network {
                candidates.push(Candidate {
                    etcd: Program::of(process),
                    runner: self.runner_of(process),
                });
            }
        }
        candidates
    }

    /// What has started a process: a keeper that is its parent, or the pod or unit with its data.
    fn runner_of(&self, process: &Process) -> Runner {
        let parent = self.processes.iter().find(|other| other.id == process.parent);
        if let Some(parent) = parent
            && parent.words.get(1).is_some_and(|word| word == "keeper")
        {
            let dir = Program::of(parent).get("dir").unwrap_or_default();
            return Runner::Keeper(self.machine.path(dir));
        }
        let etcd = Program::of(process);
        let is_same_member = |pod: &&Program| {
            ["name", "data-dir"].into_iter().all(|flag| pod.get(flag) == etcd.get(flag))
        };
        if let Some(pod) = self.pods.iter().find(is_same_member) {
            return Runner::Kubelet(pod.origin.clone());
        }
        let data_dir = etcd.data_dir().shown;
        match self.units.iter().find(|unit| unit.etcd.data_dir().shown == data_dir) {
            Some(Candidate { runner: Runner::Unit(name), .. }) => Runner::Unit(name),
            _ => Runner::Other,
        }
    }

    /// The etcds that files describe, whether they are running or not.
    fn configured(self) -> Vec<Candidate> {
        let mut candidates = Vec::new();
        let clusters = self.machine.clusters();
        let adopted = clusters.iter().find(|paths| paths.kubeadm_flag().exists());
        for etcd in self.pods {
            // After an adoption, kubeadm's manifest only stands in for the etcd that a keeper runs.
            let is_stand_in = etcd.pod.as_ref().is_some_and(Manifest::is_stand_in);
            let runner = match adopted {
                Some(paths) if is_stand_in => Runner::Keeper(paths.dir.clone()),
                _ => Runner::Kubelet(etcd.origin.clone()),
            };
            candidates.push(Candidate { etcd, runner });
        }
        candidates.extend(clusters.iter().filter_map(|paths| self.machine.etcd_of_keeper(paths)));

        let mut units = self.units;
        for (unit, file) in RANCHER_UNITS {
            units.extend(
                self.machine
                    .configured_by(file)
                    .map(|etcd| Candidate { etcd, runner: Runner::Unit(unit) }),
            );
        }
        // Keep only the units whose etcd the API server may use. Another may be left from before
        // etcd moved to other machines.
        if let Some(servers) = &self.etcd_servers {
            units.retain(|Candidate { etcd, .. }| {
                servers.iter().any(|url| url::is_loopback(url) || etcd.client_urls().contains(url))
            });
        }
        candidates.extend(units);
        candidates
    }
}

/// Checks whether the first candidate has taken the client port of another, which is the right one.
fn find_stray(candidates: &[Candidate], processes: &[Process]) -> Option<Stray> {
    let Candidate { etcd, runner } = candidates.first()?;
    let process = processes.iter().find(|process| Some(process.id) == etcd.process)?;
    // Two etcds are never strays: one whose keeper has verified its data, and one in a container's
    // network, whose ports are not the machine's.
    if matches!(runner, Runner::Keeper(_)) || process.has_own_network() {
        return None;
    }
    stray::find(etcd, candidates)
}

/// Reads the identity and the member list from the chosen etcd's files.
fn read_data(Candidate { etcd: program, runner }: Candidate) -> Local {
    let data = wal::classify_shared(&program.data_dir().path).ok();
    let stored = Db::open(&program.database()).and_then(|mut database| database.members());
    let stored_members = match stored {
        Ok(members) if !members.is_empty() || program.is_running => members,
        // A damaged database may still have the pages with the members.
        _ => etcd_operator_salvage::members(&program.database()),
    };
    let owner = wal::owner(&program.wal_dir()).ok();
    Local { program, runner, owner, data, stored_members }
}
