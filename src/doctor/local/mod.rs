//! Finds the etcd and the API server of this machine: among its processes, or else in the files that
//! would start them.

mod program;
mod static_pods;
mod stray;

use std::collections::BTreeMap;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};

use etcd_operator_etcd::client::Member;
use etcd_operator_etcd::db::Db;
use etcd_operator_etcd::wal::{self, DataDir, Owner};
use etcd_operator_node::contract::{Order, Paths};
use etcd_operator_node::control_plane::{Process, Processes, network};
pub(crate) use etcd_operator_node::control_plane::{STATIC_PODS, children};
use etcd_operator_node::files;
use etcd_operator_node::kubeadm::{Arguments, Manifest};
use etcd_operator_node::render::{self, InitialCheck, Start};
use etcd_operator_plan::diagnosis::Stray;
use etcd_operator_types::{EtcdVersion, url};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use self::program::CLIENT_PORT;
pub(crate) use self::program::{File, Program};
use crate::unit;

const OPERATOR_ROOT: &str = "/var/lib/etcd-operator";
/// Where a repair keeps the manifests of the pods that it has stopped.
pub(crate) const STOPPED_PODS: &str = "/etc/kubernetes/stopped-by-doctor";
pub(crate) const CONTROL_PLANE: [&str; 4] =
    ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];
/// kubespray may run a second etcd for Events.
const UNITS: [&str; 2] = ["etcd", "etcd-events"];
/// The units of k3s and RKE2, each with the configuration file that it writes for etcd.
const RANCHER_UNITS: [(&str, &str); 2] = [
    ("k3s", "/var/lib/rancher/k3s/server/db/etcd/config"),
    ("rke2-server", "/var/lib/rancher/rke2/server/db/etcd/config"),
];

/// The machine on which the command runs.
pub(crate) struct Machine {
    root: PathBuf,
    pub(crate) etcd: Option<Local>,
    pub(crate) api_server: Option<Program>,
    /// Set if `etcd` runs in the place of a configured one.
    pub(crate) stray: Option<Stray>,
    /// Why etcd's manifest cannot be read, if it exists.
    pub(crate) unreadable: Option<String>,
    /// Whether kubeadm has set up this node's etcd, and so its certificates.
    pub(crate) is_kubeadms: bool,
    pub(crate) has_kubelet: bool,
    /// See [`Processes::nodes_in_containers`].
    pub(crate) nodes_in_containers: Vec<String>,
}

/// The etcd of this machine.
pub(crate) struct Local {
    pub(crate) program: Program,
    pub(crate) runner: Runner,
    /// The member and the cluster to which its data belongs.
    pub(crate) owner: Option<Owner>,
    /// Its data directory, unless that cannot be read.
    pub(crate) data: Option<DataDir>,
    /// The members in its database.
    pub(crate) stored_members: Vec<Member>,
}

/// What starts an etcd.
pub(crate) enum Runner {
    /// The kubelet, from this manifest.
    Kubelet(String),
    /// The unit of systemd with this name.
    Unit(&'static str),
    /// The keeper with this directory.
    Keeper(PathBuf),
    Other,
}

impl Machine {
    /// Of several etcds it takes the one with this client port, and prefers one that is running.
    pub(crate) fn inspect(root: &Path, port: Option<u16>) -> Self {
        let mut machine = Self {
            root: root.to_owned(),
            etcd: None,
            api_server: None,
            stray: None,
            unreadable: None,
            is_kubeadms: false,
            has_kubelet: false,
            nodes_in_containers: Vec::new(),
        };
        let Processes { own: processes, nodes_in_containers } = machine.processes();
        machine.nodes_in_containers = nodes_in_containers;
        let pods = machine.pods_of("etcd");
        let named = |name: &'static str| processes.iter().filter(move |process| process.is(name));
        machine.has_kubelet = named("kubelet").next().is_some();
        // An API server in a network of its own is that of a hosted cluster.
        let api_server = named("kube-apiserver").find(|process| !process.has_own_network());
        machine.api_server = api_server
            .map(Program::of)
            .or_else(|| machine.pods_of("kube-apiserver").into_iter().next());
        machine.unreadable = machine.unreadable_etcd_manifest().map(|why| why.to_string());
        let manifest = pods.first().and_then(|etcd| etcd.pod.as_ref());
        machine.is_kubeadms = manifest.is_some_and(Manifest::is_kubeadms);

        let units =
            UNITS.into_iter().filter_map(|name| Some((machine.unit(name)?, Runner::Unit(name))));
        let units = Vec::from_iter(units);
        let runner = |process: &Process| match processes
            .iter()
            .find(|other| Some(other.id) == process.parent)
        {
            Some(parent) if parent.words.get(1).is_some_and(|word| word == "keeper") => {
                Runner::Keeper(machine.path(Program::of(parent).get("dir").unwrap_or_default()))
            }
            _ => {
                let etcd = Program::of(process);
                let dir = etcd.data_dir().shown;
                let is_its = |pod: &&Program| {
                    ["name", "data-dir"].into_iter().all(|flag| pod.get(flag) == etcd.get(flag))
                };
                match (
                    pods.iter().find(is_its),
                    units.iter().find(|(unit, _)| unit.data_dir().shown == dir),
                ) {
                    (Some(pod), _) => Runner::Kubelet(pod.origin.clone()),
                    (None, Some((_, Runner::Unit(name)))) => Runner::Unit(name),
                    (None, _) => Runner::Other,
                }
            }
        };
        // On a control-plane node, only the API server's etcd is meant. An application's has a
        // network of its own, and a unit may be left from before etcd moved to other machines.
        let servers = machine.api_server.as_ref().filter(|_| port.is_none());
        let servers = servers.map(|server| server.list("etcd-servers"));
        let of_node = network(&machine.path("/proc/1")).filter(|_| servers.is_some());
        let is_meant = |process: &&Process| of_node.is_none() || network(&process.dir) == of_node;
        let is_used = |unit: &Program| {
            let is_its = |url: &String| url::is_loopback(url) || unit.client_urls().contains(url);
            servers.as_ref().is_none_or(|urls| urls.iter().any(is_its))
        };
        let running = named("etcd").filter(is_meant);
        // These come first, so that on a node of k3s no application's etcd is taken.
        let others =
            processes.iter().filter(|process| !process.is("etcd") && !process.has_own_network());
        let embedded =
            others.filter_map(|process| Some((Program::inside(process)?, runner(process))));
        let mut all = Vec::from_iter(embedded);
        all.extend(running.map(|process| (Program::of(process), runner(process))));
        let ours = machine.clusters();
        let adopted = ours.iter().find(|paths| paths.kubeadm_flag().exists());
        for etcd in pods {
            let is_stand_in = etcd.pod.as_ref().is_some_and(Manifest::is_stand_in);
            let runner = match adopted.filter(|_| is_stand_in) {
                Some(paths) => Runner::Keeper(paths.dir.clone()),
                None => Runner::Kubelet(etcd.origin.clone()),
            };
            all.push((etcd, runner));
        }
        all.extend(ours.iter().filter_map(|paths| machine.ordered(paths)));
        let of_rancher = RANCHER_UNITS
            .into_iter()
            .filter_map(|(unit, file)| Some((machine.configured_by(file)?, Runner::Unit(unit))));
        all.extend(units.into_iter().chain(of_rancher).filter(|(unit, _)| is_used(unit)));
        let port = port.unwrap_or(CLIENT_PORT);
        all.sort_by_key(|(etcd, _)| (!etcd.listens_on(port), !etcd.is_running));
        // A keeper has verified its data, and a container's ports are not the machine's.
        if let Some((etcd, Runner::Kubelet(_) | Runner::Unit(_) | Runner::Other)) = all.first()
            && let Some(process) = processes.iter().find(|process| Some(process.id) == etcd.process)
            && !process.has_own_network()
        {
            machine.stray = stray::find(etcd, &all);
        }
        machine.etcd = all.into_iter().next().map(|(program, runner)| {
            let data = wal::classify_shared(&program.data_dir().path).ok();
            let stored = Db::open(&program.database()).and_then(|mut db| db.members());
            let stored_members = match stored {
                Ok(members) if !members.is_empty() || program.is_running => members,
                _ => etcd_operator_salvage::members(&program.database()),
            };
            Local {
                owner: wal::owner(&program.wal_dir()).ok(),
                program,
                runner,
                data,
                stored_members,
            }
        });
        machine
    }

    /// The directory in `/proc` through which the sockets of its etcd are seen.
    pub(crate) fn proc_of_etcd(&self) -> PathBuf {
        let process = self.etcd.as_ref().and_then(|etcd| etcd.program.process);
        self.path(process.map_or("/proc".into(), |id| format!("/proc/{id}")))
    }

    pub(crate) fn is_in_other_network(&self) -> bool {
        let of_etcd = network(&self.proc_of_etcd());
        of_etcd.is_some() && of_etcd != network(Path::new("/proc/thread-self"))
    }

    /// Lets this thread see the addresses that an etcd in a container sees. Returns whether it has
    /// moved.
    pub(crate) fn enter_network_of_etcd(&self) -> bool {
        let enter = |namespace: std::fs::File| {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
        };
        self.is_in_other_network()
            && std::fs::File::open(self.proc_of_etcd().join("ns/net"))
                .is_ok_and(|namespace| enter(namespace).is_ok())
    }

    /// The processes of a control-plane program, in the machine's own network.
    pub(crate) fn processes_of(&self, name: &str) -> Vec<Process> {
        let mut processes = self.processes().on_host_network(name);
        if name == "etcd" {
            processes.retain(|process| Program::of(process).listens_on(self.client_port()));
        }
        processes
    }

    fn client_port(&self) -> u16 {
        let urls = self.etcd.iter().flat_map(|etcd| etcd.program.client_urls());
        urls.filter_map(|url| url::host_and_port(&url)?.1).next().unwrap_or(CLIENT_PORT)
    }

    /// The pods that a repair has stopped, and that nobody has started since.
    pub(crate) fn stopped_pods(&self) -> Vec<String> {
        let exists = |dir: &str, pod: &str| self.path(format!("{dir}/{pod}.yaml")).exists();
        let is_stopped = |pod: &&str| exists(STOPPED_PODS, pod) && !exists(STATIC_PODS, pod);
        CONTROL_PLANE.into_iter().filter(is_stopped).map(str::to_owned).collect()
    }

    /// Where the static pod has its data on the machine, which may differ from the path in the pod.
    pub(crate) fn data_dir_of_manifest(&self) -> Option<String> {
        Some(self.static_pod("etcd.yaml").ok()??.data_dir().shown)
    }

    /// Where this process reaches a path of the machine.
    pub(crate) fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        path.strip_prefix("/").map_or(path.to_owned(), |relative| self.root.join(relative))
    }

    /// Whether programs such as `journalctl` see the same machine.
    pub(crate) fn is_own(&self) -> bool {
        self.root == Path::new("/")
    }

    /// The directories of the clusters in which the operator has had this node.
    pub(crate) fn clusters(&self) -> Vec<Paths> {
        let root = self.path(OPERATOR_ROOT);
        let data = self.path("/var/lib/etcd");
        let paths = |dir: PathBuf| {
            let name = |dir: &Path| Some(dir.file_name()?.to_str()?.to_owned());
            Some(Paths::find(&root, &data, &name(dir.parent()?)?, &name(&dir)?))
        };
        children(&root).iter().flat_map(|namespace| children(namespace)).filter_map(paths).collect()
    }

    fn program(&self, origin: String, arguments: Arguments) -> Program {
        let root = self.root.clone();
        let working_dir = self.root.clone();
        let environment = BTreeMap::new();
        Program {
            origin,
            is_running: false,
            process: None,
            user: None,
            arguments,
            environment,
            config: None,
            config_error: None,
            pod: None,
            root,
            working_dir,
        }
    }

    /// The etcd that a keeper would start, unless that is an adopted one.
    fn ordered(&self, paths: &Paths) -> Option<(Program, Runner)> {
        let order = files::read::<Order>(&paths.order()).ok()??;
        if paths.kubeadm_flag().exists() {
            return None;
        }
        let on_machine =
            |path: &Path| Some(Path::new("/").join(path.strip_prefix(&self.root).ok()?));
        // The keeper's pod knows where the data is, if that is not the default.
        let pod = self.static_pod(&format!("etcd-{}.yaml", paths.dir.file_name()?.display()));
        let data = pod.ok().flatten().and_then(|pod| pod.get("data")).map(PathBuf::from);
        let seen = Paths::of(on_machine(&paths.dir)?, data.or_else(|| on_machine(&paths.data))?);
        let version = EtcdVersion::new(3, 6, 0);
        let start = Start::Data(InitialCheck::Off);
        let flags = render::flags(&order, &seen, &version, &start).ok()?;
        let arguments = Arguments::new(flags.iter().map(String::as_str));
        Some((
            self.program(seen.order().display().to_string(), arguments),
            Runner::Keeper(paths.dir.clone()),
        ))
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

    pub(crate) fn processes(&self) -> Processes {
        Processes::of_machine(&self.root)
    }
}
