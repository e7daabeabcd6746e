//! Finds the etcd and the API server of this machine: among its processes, or else in the files that
//! would start them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use etcd_operator_etcd::wal::{self, DataDir, Owner};
use etcd_operator_node::contract::{Order, Paths};
use etcd_operator_node::files;
use etcd_operator_node::kubeadm::{Arguments, Manifest};
use etcd_operator_node::render::{self, InitialCheck, Start};
use etcd_operator_types::{EtcdVersion, url};
use serde_json::Value;

pub(super) const STATIC_PODS: &str = "/etc/kubernetes/manifests";
const OPERATOR_ROOT: &str = "/var/lib/etcd-operator";
const CLIENT_PORT: u16 = 2379;
const UNITS: [&str; 3] = ["/etc/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system"];

/// The machine on which the command runs.
pub(super) struct Machine {
    root: PathBuf,
    pub(super) etcd: Option<Local>,
    pub(super) api_server: Option<Program>,
    /// Why kubeadm's `etcd.yaml` cannot be read, if it exists.
    pub(super) unreadable: Option<String>,
    /// Whether kubeadm has set up this node's etcd, and so its certificates.
    pub(super) is_kubeadms: bool,
    pub(super) has_kubelet: bool,
}

/// The etcd of this machine.
pub(super) struct Local {
    pub(super) program: Program,
    pub(super) runner: Runner,
    /// The member and the cluster to which its data belongs.
    pub(super) owner: Option<Owner>,
}

/// What starts an etcd.
pub(super) enum Runner {
    Kubelet,
    /// The keeper with this directory.
    Keeper(PathBuf),
    Other,
}

/// A program's configuration.
pub(super) struct Program {
    /// Where it was found.
    pub(super) origin: String,
    pub(super) is_running: bool,
    arguments: Arguments,
    environment: BTreeMap<String, String>,
    /// The content of `--config-file`, which replaces the flags and the environment.
    config: Option<Value>,
    /// The pod that it was found in, whose paths differ from the machine's.
    pod: Option<Manifest>,
    /// Where its absolute and its relative paths start.
    root: PathBuf,
    working_dir: PathBuf,
}

/// A file that a flag names.
pub(super) struct File {
    /// Its path for messages.
    pub(super) shown: String,
    /// The path at which this process reaches it.
    pub(super) path: PathBuf,
}

impl Machine {
    /// Of several etcds it takes the one with this client port, and prefers one that is running.
    pub(super) fn inspect(root: &Path, port: Option<u16>) -> Self {
        let mut machine = Self {
            root: root.to_owned(),
            etcd: None,
            api_server: None,
            unreadable: None,
            is_kubeadms: false,
            has_kubelet: false,
        };
        let (processes, kubeadms) = (machine.processes(), machine.static_pod("etcd.yaml"));
        let named = |name: &'static str| processes.iter().filter(move |it| it.is(name));
        machine.has_kubelet = named("kubelet").next().is_some();
        machine.api_server = (named("kube-apiserver").next().map(Process::program))
            .or_else(|| machine.static_pod("kube-apiserver.yaml").ok()?);
        let kubeadms = kubeadms.unwrap_or_else(|why| machine.unreadable.replace(why).and(None));
        let manifest = kubeadms.as_ref().and_then(|it| it.pod.as_ref());
        machine.is_kubeadms = manifest.is_some_and(Manifest::is_kubeadms);
        let has_stand_in = manifest.is_some_and(Manifest::is_stand_in);

        let runner =
            |process: &Process| match processes.iter().find(|it| Some(it.id) == process.parent) {
                Some(parent) if parent.words.get(1).is_some_and(|it| it == "keeper") => {
                    Runner::Keeper(machine.path(parent.program().get("dir").unwrap_or_default()))
                }
                _ if kubeadms.is_some() => Runner::Kubelet,
                _ => Runner::Other,
            };
        // On a control-plane node, only the API server's etcd is meant. An application's has a
        // network of its own, and a unit may be left from before etcd moved to other machines.
        let servers = machine.api_server.as_ref().filter(|_| port.is_none());
        let servers = servers.map(|server| server.list("etcd-servers"));
        let network = |dir: &Path| std::fs::read_link(dir.join("ns/net")).ok();
        let of_node = network(&machine.path("/proc/1")).filter(|_| servers.is_some());
        let is_meant = |it: &&Process| of_node.is_none() || network(&it.dir) == of_node;
        let is_used = |unit: &Program| {
            let is_its = |url: &String| url::is_loopback(url) || unit.client_urls().contains(url);
            servers.as_ref().is_none_or(|urls| urls.iter().any(is_its))
        };
        let running = named("etcd").filter(is_meant);
        let mut all = Vec::from_iter(running.map(|it| (it.program(), runner(it))));
        let ours = machine.clusters();
        let adopted = ours.iter().find(|paths| has_stand_in && paths.kubeadm_flag().exists());
        let of_manifest =
            adopted.map_or(Runner::Kubelet, |paths| Runner::Keeper(paths.dir.clone()));
        all.extend(kubeadms.map(|program| (program, of_manifest)));
        all.extend(ours.iter().filter_map(|paths| machine.ordered(paths)));
        all.extend(machine.unit().filter(is_used).map(|program| (program, Runner::Other)));
        let port = port.unwrap_or(CLIENT_PORT);
        let best = all.into_iter().min_by_key(|(it, _)| (!it.has_port(port), !it.is_running));
        machine.etcd = best.map(|(program, runner)| {
            let owner = match wal::classify_shared(&program.data_dir().path) {
                Ok(DataDir::Intact(owner)) => Some(owner),
                Ok(DataDir::Empty | DataDir::Damaged(_)) | Err(_) => None,
            };
            Local { program, runner, owner }
        });
        machine
    }

    /// Where this process reaches a path of the machine.
    pub(super) fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        path.strip_prefix("/").map_or(path.to_owned(), |relative| self.root.join(relative))
    }

    /// Whether programs such as `journalctl` see the same machine.
    pub(super) fn is_own(&self) -> bool {
        self.root == Path::new("/")
    }

    /// The directories of the clusters in which the operator has had this node.
    pub(super) fn clusters(&self) -> Vec<Paths> {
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
            arguments,
            environment,
            config: None,
            pod: None,
            root,
            working_dir,
        }
    }

    fn static_pod(&self, name: &str) -> Result<Option<Program>, String> {
        let shown = format!("{STATIC_PODS}/{name}");
        let pod = Manifest::read(&self.path(&shown)).map_err(|why| format!("{shown}: {why}"))?;
        let program = |pod| Program { pod: Some(pod), ..self.program(shown, Arguments::default()) };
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

    /// The etcd of a systemd unit `etcd.service` and its drop-ins.
    fn unit(&self) -> Option<Program> {
        let read = |path: PathBuf| std::fs::read_to_string(path).ok();
        let mut units = UNITS.iter().map(|dir| format!("{dir}/etcd.service"));
        let (origin, unit) = units.find_map(|it| Some((it.clone(), read(self.path(it))?)))?;
        let drop_ins = children(&self.path("/etc/systemd/system/etcd.service.d"));
        let text = Vec::from_iter([unit].into_iter().chain(drop_ins.into_iter().filter_map(read)));
        let mut program = self.program(origin, Arguments::default());
        let unquote = |text: &str| text.trim().trim_matches(['"', '\'']).to_owned();
        let mut set = |assignment: &str| {
            let found = assignment.split_once('=');
            program.environment.extend(found.map(|(name, value)| (unquote(name), unquote(value))));
        };
        let mut command = String::new();
        for line in text.join("\n").replace("\\\n", " ").lines() {
            match line.trim().split_once('=') {
                Some(("ExecStart", value)) => value.clone_into(&mut command),
                Some(("Environment", value)) => value.split_whitespace().for_each(&mut set),
                Some(("EnvironmentFile", file)) => {
                    let text = read(self.path(file.trim_start_matches('-'))).unwrap_or_default();
                    text.lines().for_each(&mut set);
                }
                _ => {}
            }
        }
        for (name, value) in &program.environment {
            command = command.replace(&format!("${{{name}}}"), value);
        }
        let words = Vec::from_iter(command.split_whitespace().skip(1).map(unquote));
        program.arguments = Arguments::new(words.iter().map(String::as_str));
        Some(program.with_config())
    }

    fn processes(&self) -> Vec<Process> {
        let process = |dir: PathBuf| {
            let id = dir.file_name()?.to_str()?.parse().ok()?;
            let status = std::fs::read_to_string(dir.join("status")).ok()?;
            let parent =
                status.lines().find_map(|it| it.strip_prefix("PPid:")?.trim().parse().ok());
            Some(Process { id, parent, words: strings(&dir.join("cmdline")), dir })
        };
        children(&self.path("/proc")).into_iter().filter_map(process).collect()
    }
}

struct Process {
    id: u32,
    parent: Option<u32>,
    words: Vec<String>,
    dir: PathBuf,
}

impl Process {
    /// `etcd grpc-proxy` and `etcd gateway` are no members.
    fn is(&self, name: &str) -> bool {
        self.words.first().is_some_and(|it| Path::new(it).file_name().is_some_and(|it| it == name))
            && self.words.get(1).is_none_or(|word| word.starts_with('-'))
    }

    /// Its files are reached through `/proc`, whichever container it runs in.
    fn program(&self) -> Program {
        let variable =
            |text: String| text.split_once('=').map(|(a, b)| (a.to_owned(), b.to_owned()));
        let program = Program {
            origin: format!("process {}", self.id),
            is_running: true,
            arguments: Arguments::new(self.words.iter().skip(1).map(String::as_str)),
            environment: strings(&self.dir.join("environ"))
                .into_iter()
                .filter_map(variable)
                .collect(),
            config: None,
            pod: None,
            root: self.dir.join("root"),
            working_dir: self.dir.join("cwd"),
        };
        program.with_config()
    }
}

impl Program {
    fn with_config(mut self) -> Self {
        let text = self.file("config-file").and_then(|file| std::fs::read(file.path).ok());
        self.config = text.and_then(|text| serde_yaml_ng::from_slice(&text).ok());
        self
    }

    /// The value of a flag, wherever it is set.
    pub(super) fn get(&self, flag: &str) -> Option<String> {
        let value = match (&self.config, &self.pod) {
            (Some(config), _) => in_config(config, flag),
            (None, Some(pod)) => pod.value(flag),
            (None, None) => (self.arguments.get(flag).map(str::to_owned))
                .or_else(|| self.environment.get(&Arguments::variable(flag)).cloned()),
        };
        value.filter(|value| !value.is_empty())
    }

    /// The items of a flag's comma-separated value.
    pub(super) fn list(&self, flag: &str) -> Vec<String> {
        self.get(flag).iter().flat_map(|it| it.split(',')).map(|it| it.trim().to_owned()).collect()
    }

    pub(super) fn file(&self, flag: &str) -> Option<File> {
        self.get(flag).map(|path| self.resolve(path.as_ref()))
    }

    pub(super) fn resolve(&self, written: &Path) -> File {
        let on_machine = self.pod.as_ref().and_then(|pod| pod.on_node(written));
        let shown = on_machine.as_deref().unwrap_or(written);
        let path = shown
            .strip_prefix("/")
            .map_or_else(|_| self.working_dir.join(shown), |it| self.root.join(it));
        File { shown: shown.display().to_string(), path }
    }

    pub(super) fn data_dir(&self) -> File {
        let default = || format!("{}.etcd", self.get("name").as_deref().unwrap_or("default"));
        self.resolve(self.get("data-dir").unwrap_or_else(default).as_ref())
    }

    pub(super) fn database(&self) -> PathBuf {
        self.data_dir().path.join("member/snap/db")
    }

    /// The URLs at which it may serve clients, the advertised ones first.
    pub(super) fn client_urls(&self) -> Vec<String> {
        let urls = [self.list("advertise-client-urls"), self.list("listen-client-urls")].concat();
        let on_loopback =
            |url: String| url.replace("//0.0.0.0:", "//127.0.0.1:").replace("//[::]:", "//[::1]:");
        let urls = Vec::from_iter(urls.into_iter().map(on_loopback));
        if urls.is_empty() { vec![format!("http://localhost:{CLIENT_PORT}")] } else { urls }
    }

    fn has_port(&self, port: u16) -> bool {
        self.client_urls()
            .iter()
            .any(|it| url::host_and_port(it).is_some_and(|it| it.1 == Some(port)))
    }
}

/// A flag in etcd's configuration file, where the certificates have sections of their own.
fn in_config(config: &Value, flag: &str) -> Option<String> {
    let (section, name) = match flag.strip_prefix("peer-") {
        Some(name) => ("peer-transport-security", name),
        None => ("client-transport-security", flag),
    };
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    match config.get(flag).or_else(|| config.get(section)?.get(name))? {
        Value::Null => None,
        Value::Array(items) => Some(Vec::from_iter(items.iter().map(text)).join(",")),
        value => Some(text(value)),
    }
}

/// The entries of a directory, in order. There are none if it cannot be read.
pub(super) fn children(dir: &Path) -> Vec<PathBuf> {
    let mut all =
        Vec::from_iter(std::fs::read_dir(dir).into_iter().flatten().flatten().map(|it| it.path()));
    all.sort();
    all
}

/// The strings in a file of `/proc` that separates them with zeros.
fn strings(file: &Path) -> Vec<String> {
    let bytes = std::fs::read(file).unwrap_or_default();
    String::from_utf8_lossy(&bytes).split_terminator('\0').map(str::to_owned).collect()
}
