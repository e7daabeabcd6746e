//! Finds the etcd and the API server of this machine: among its processes, or else in the files that
//! would start them.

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
use etcd_operator_types::{EtcdVersion, url};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::Value;

use crate::config::{self, ConfigError};
use crate::unit;

const OPERATOR_ROOT: &str = "/var/lib/etcd-operator";
const CLIENT_PORT: u16 = 2379;
/// Where a repair keeps the manifests of the pods that it has stopped.
pub(crate) const STOPPED_PODS: &str = "/etc/kubernetes/stopped-by-doctor";
pub(crate) const CONTROL_PLANE: [&str; 4] =
    ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];
const RKE2_PODS: &str = "/var/lib/rancher/rke2/agent/pod-manifests";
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
    /// Why kubeadm's `etcd.yaml` cannot be read, if it exists.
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

/// A program's configuration.
pub(crate) struct Program {
    /// Where it was found.
    pub(crate) origin: String,
    pub(crate) is_running: bool,
    /// The ID of its process.
    pub(crate) process: Option<u32>,
    /// The user that its unit or its pod names.
    pub(crate) user: Option<String>,
    arguments: Arguments,
    environment: BTreeMap<String, String>,
    /// The content of `--config-file`, which replaces the flags and the environment.
    config: Option<Value>,
    /// That file's path, and why its content is unknown.
    pub(crate) config_error: Option<(String, ConfigError)>,
    /// The pod that it was found in, whose paths differ from the machine's.
    pod: Option<Manifest>,
    /// Where its absolute and its relative paths start.
    root: PathBuf,
    working_dir: PathBuf,
}

/// A file that a flag names.
pub(crate) struct File {
    /// Its path for messages.
    pub(crate) shown: String,
    /// The path at which this process reaches it.
    pub(crate) path: PathBuf,
}

impl File {
    pub(crate) fn join(&self, name: &str) -> Self {
        Self { shown: format!("{}/{name}", self.shown), path: self.path.join(name) }
    }
}

/// A static pod manifest that cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("{0}: {1}")]
pub(crate) struct BadManifest(String, #[source] etcd_operator_node::kubeadm::ManifestError);

impl Machine {
    /// Of several etcds it takes the one with this client port, and prefers one that is running.
    pub(crate) fn inspect(root: &Path, port: Option<u16>) -> Self {
        let mut machine = Self {
            root: root.to_owned(),
            etcd: None,
            api_server: None,
            unreadable: None,
            is_kubeadms: false,
            has_kubelet: false,
            nodes_in_containers: Vec::new(),
        };
        let Processes { own: processes, nodes_in_containers } = machine.processes();
        machine.nodes_in_containers = nodes_in_containers;
        let kubeadms = machine.static_pod("etcd.yaml");
        let named = |name: &'static str| processes.iter().filter(move |it| it.is(name));
        machine.has_kubelet = named("kubelet").next().is_some();
        // An API server in a network of its own is that of a hosted cluster.
        let api_server = named("kube-apiserver").find(|process| !process.has_own_network());
        machine.api_server = api_server
            .map(Program::of)
            .or_else(|| machine.static_pod("kube-apiserver.yaml").ok()?);
        let kubeadms =
            kubeadms.unwrap_or_else(|why| machine.unreadable.replace(why.to_string()).and(None));
        let manifest = kubeadms.as_ref().and_then(|it| it.pod.as_ref());
        machine.is_kubeadms = manifest.is_some_and(Manifest::is_kubeadms);
        let has_stand_in = manifest.is_some_and(Manifest::is_stand_in);

        let units =
            UNITS.into_iter().filter_map(|name| Some((machine.unit(name)?, Runner::Unit(name))));
        let units = Vec::from_iter(units);
        let of_manifest = kubeadms.as_ref().map(|it| it.origin.clone());
        let runner =
            |process: &Process| match processes.iter().find(|it| Some(it.id) == process.parent) {
                Some(parent) if parent.words.get(1).is_some_and(|it| it == "keeper") => {
                    Runner::Keeper(machine.path(Program::of(parent).get("dir").unwrap_or_default()))
                }
                _ => {
                    let etcd = Program::of(process);
                    let dir = etcd.data_dir().shown;
                    let is_its = |pod: &&Program| {
                        ["name", "data-dir"].into_iter().all(|flag| pod.get(flag) == etcd.get(flag))
                    };
                    match (
                        kubeadms.as_ref().filter(is_its),
                        units.iter().find(|(it, _)| it.data_dir().shown == dir),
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
        let is_meant = |it: &&Process| of_node.is_none() || network(&it.dir) == of_node;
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
        let adopted = ours.iter().find(|paths| has_stand_in && paths.kubeadm_flag().exists());
        let keeper = adopted.map(|paths| Runner::Keeper(paths.dir.clone()));
        all.extend(kubeadms.zip(keeper.or(of_manifest.map(Runner::Kubelet))));
        all.extend(ours.iter().filter_map(|paths| machine.ordered(paths)));
        let of_rancher = RANCHER_UNITS
            .into_iter()
            .filter_map(|(unit, file)| Some((machine.configured_by(file)?, Runner::Unit(unit))));
        all.extend(units.into_iter().chain(of_rancher).filter(|(unit, _)| is_used(unit)));
        let port = port.unwrap_or(CLIENT_PORT);
        let best = all.into_iter().min_by_key(|(it, _)| (!it.listens_on(port), !it.is_running));
        machine.etcd = best.map(|(program, runner)| {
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
        let process = self.etcd.as_ref().and_then(|it| it.program.process);
        self.path(process.map_or("/proc".into(), |id| format!("/proc/{id}")))
    }

    pub(crate) fn is_in_other_network(&self) -> bool {
        let of_etcd = network(&self.proc_of_etcd());
        of_etcd.is_some() && of_etcd != network(Path::new("/proc/thread-self"))
    }

    /// Lets this thread see the addresses that an etcd in a container sees. Returns whether it has
    /// moved.
    pub(crate) fn enter_network_of_etcd(&self) -> bool {
        let enter = |it: std::fs::File| {
            move_into_link_name_space(it.as_fd(), Some(LinkNameSpaceType::Network))
        };
        self.is_in_other_network()
            && std::fs::File::open(self.proc_of_etcd().join("ns/net"))
                .is_ok_and(|it| enter(it).is_ok())
    }

    /// The directories in `/proc` of a control-plane program, in the machine's own network.
    pub(crate) fn processes_of(&self, name: &str) -> Vec<PathBuf> {
        let of_node = network(&self.path("/proc/1"));
        let is_meant = |it: &Process| {
            it.is(name)
                && network(&it.dir) == of_node
                && (name != "etcd" || Program::of(it).listens_on(self.client_port()))
        };
        self.processes().own.into_iter().filter(is_meant).map(|process| process.dir).collect()
    }

    fn client_port(&self) -> u16 {
        let urls = self.etcd.iter().flat_map(|it| it.program.client_urls());
        urls.filter_map(|it| url::host_and_port(&it)?.1).next().unwrap_or(CLIENT_PORT)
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
        let (root, data) = (self.path(OPERATOR_ROOT), self.path("/var/lib/etcd"));
        let paths = |dir: PathBuf| {
            let name = |dir: &Path| Some(dir.file_name()?.to_str()?.to_owned());
            Some(Paths::find(&root, &data, &name(dir.parent()?)?, &name(&dir)?))
        };
        children(&root).iter().flat_map(|namespace| children(namespace)).filter_map(paths).collect()
    }

    fn program(&self, origin: String, arguments: Arguments) -> Program {
        let (root, working_dir) = (self.root.clone(), self.root.clone());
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

    pub(crate) fn static_pod(&self, name: &str) -> Result<Option<Program>, BadManifest> {
        let mut files =
            [STATIC_PODS, STOPPED_PODS, RKE2_PODS].map(|dir| format!("{dir}/{name}")).into_iter();
        let Some(shown) = files.find(|it| self.path(it).exists()) else { return Ok(None) };
        let pod =
            Manifest::read(&self.path(&shown)).map_err(|why| BadManifest(shown.clone(), why))?;
        let program = |pod| Program {
            user: user_of(&pod),
            pod: Some(pod),
            ..self.program(shown, Arguments::default())
        };
        Ok(pod.map(|pod| program(pod).with_config()))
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
        let (version, start) = (EtcdVersion::new(3, 6, 0), Start::Data(InitialCheck::Off));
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

    fn processes(&self) -> Processes {
        Processes::of_machine(&self.root)
    }
}

impl Program {
    /// Its files are reached through `/proc`, whichever container it runs in.
    fn of(process: &Process) -> Self {
        let program = Self {
            origin: format!("process {}", process.id),
            is_running: true,
            process: Some(process.id),
            user: None,
            arguments: process.arguments(),
            environment: process.environment(),
            config: None,
            config_error: None,
            pod: None,
            root: process.dir.join("root"),
            working_dir: process.dir.join("cwd"),
        };
        program.with_config()
    }

    /// The etcd in a process of another name, if its settings are found. A renamed binary has etcd's
    /// flags, and k3s writes a configuration file into the data directory.
    fn inside(process: &Process) -> Option<Self> {
        let data_dir = process.open_data_dir()?;
        let flag = format!("--config-file={}", data_dir.join("config").display());
        let arguments = Arguments::new([flag.as_str()]);
        let by_file = Self { arguments, config: None, config_error: None, ..Self::of(process) };
        let is_etcds = |program: &Self| {
            program.get("listen-client-urls").is_some() && program.database().exists()
        };
        [Self::of(process), by_file.with_config()].into_iter().find(is_etcds)
    }

    fn with_config(mut self) -> Self {
        let Some(file) = self.file("config-file") else { return self };
        match config::read(&file.path) {
            Ok(settings) => self.config = Some(settings),
            Err(error) => self.config_error = Some((file.shown, error)),
        }
        self
    }

    /// The value of a flag, wherever it is set.
    pub(crate) fn get(&self, flag: &str) -> Option<String> {
        let value = match (&self.config, &self.pod) {
            (Some(config), _) => config::value(config, flag),
            (None, Some(pod)) => pod.value(flag),
            (None, None) => (self.arguments.get(flag).map(str::to_owned))
                .or_else(|| self.environment.get(&Arguments::variable(flag)).cloned()),
        };
        value.filter(|value| !value.is_empty())
    }

    /// The items of a flag's comma-separated value.
    pub(crate) fn list(&self, flag: &str) -> Vec<String> {
        self.get(flag).iter().flat_map(|it| it.split(',')).map(|it| it.trim().to_owned()).collect()
    }

    pub(crate) fn file(&self, flag: &str) -> Option<File> {
        self.get(flag).map(|path| self.resolve(path.as_ref()))
    }

    pub(crate) fn resolve(&self, written: &Path) -> File {
        let on_machine = self.pod.as_ref().and_then(|pod| pod.on_node(written));
        let shown = on_machine.as_deref().unwrap_or(written);
        let path = shown
            .strip_prefix("/")
            .map_or_else(|_| self.working_dir.join(shown), |it| self.root.join(it));
        File { shown: shown.display().to_string(), path }
    }

    /// Whether a flag without a value is set.
    pub(crate) fn is_set(&self, flag: &str) -> bool {
        self.get(flag).is_some_and(|it| it.eq_ignore_ascii_case("true") || it == "1")
    }

    /// The file that a variable of its environment names.
    pub(crate) fn variable(&self, name: &str) -> Option<File> {
        self.environment.get(name).map(|path| self.resolve(path.as_ref()))
    }

    pub(crate) fn name(&self) -> String {
        self.get("name").unwrap_or_else(|| "default".into())
    }

    pub(crate) fn wal_dir(&self) -> PathBuf {
        self.file("wal-dir").unwrap_or_else(|| self.data_dir().join("member/wal")).path
    }

    pub(crate) fn data_dir(&self) -> File {
        let default = || format!("{}.etcd", self.name());
        self.resolve(self.get("data-dir").unwrap_or_else(default).as_ref())
    }

    pub(crate) fn database(&self) -> PathBuf {
        self.data_dir().path.join("member/snap/db")
    }

    /// The URLs at which it may serve clients. Those on which it listens come first, because one that
    /// it advertises may lead to another etcd.
    pub(crate) fn client_urls(&self) -> Vec<String> {
        let mut urls = self.reachable(&["listen-client-urls"]);
        urls.extend(urls.is_empty().then(|| format!("http://localhost:{CLIENT_PORT}")));
        let advertised = self.reachable(&["advertise-client-urls"]).into_iter();
        let others = Vec::from_iter(advertised.filter(|it| !urls.contains(it)));
        [urls, others].concat()
    }

    /// The URLs at which it may serve its metrics, apart from those for gRPC.
    pub(crate) fn metrics_urls(&self) -> Vec<String> {
        self.reachable(&["listen-metrics-urls", "listen-client-http-urls"])
    }

    fn reachable(&self, flags: &[&str]) -> Vec<String> {
        let on_loopback =
            |url: String| url.replace("//0.0.0.0:", "//127.0.0.1:").replace("//[::]:", "//[::1]:");
        flags.iter().flat_map(|flag| self.list(flag)).map(on_loopback).collect()
    }

    pub(crate) fn listens_on(&self, port: u16) -> bool {
        let urls = self.reachable(&["listen-client-urls"]);
        let has_it = |it: &String| url::host_and_port(it).is_some_and(|it| it.1 == Some(port));
        urls.iter().any(has_it) || urls.is_empty() && port == CLIENT_PORT
    }
}

/// The ID of the user that a pod runs as. RKE2's hardened profile sets one.
fn user_of(pod: &Manifest) -> Option<String> {
    let of_pod = pod.field("/spec/securityContext/runAsUser");
    pod.of_container("securityContext/runAsUser").or(of_pod).map(Value::to_string)
}
