//! The processes of a machine, without those of the nodes that it runs as containers.
//!
//! [`Processes`] reads all of `/proc` once, for a command. The agent scans it repeatedly, so it calls
//! the functions at the end of this file, and reads only the files that it needs.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::kubeadm::Arguments;

/// What runs on a machine.
pub struct Processes {
    /// The machine's own processes, with those of its pods.
    pub own: Vec<Process>,
    /// The names of the control-plane nodes that are containers, as with kind. Their files are not
    /// the machine's.
    pub nodes_in_containers: Vec<String>,
}

/// A process, as `/proc` shows it.
pub struct Process {
    /// Its process ID.
    pub id: u32,
    /// Its parent's process ID.
    pub parent: u32,
    /// Its command line.
    pub words: Vec<String>,
    /// Its directory in `/proc`.
    pub dir: PathBuf,
}

impl Processes {
    /// Reads the `/proc` of the machine whose file system is at `root`.
    pub fn of_machine(root: &Path) -> Self {
        let proc = root.join("proc");
        let mut all = Vec::from_iter(process_ids(&proc).filter_map(|id| Process::read(&proc, id)));
        all.sort_by(|first, second| first.dir.cmp(&second.dir));
        // A kubelet always has the network of its node.
        let is_guest = |process: &&Process| process.is("kubelet") && process.has_own_network();
        let mut nodes_in_containers = Vec::new();
        let mut guests = BTreeSet::new();
        for kubelet in all.iter().filter(is_guest) {
            let is_on_node =
                |process: &&Process| is_same_network(&process.dir, &kubelet.dir) == Some(true);
            let on_node = Vec::from_iter(all.iter().filter(is_on_node));
            let has_manifest = kubelet.dir.join("root/etc/kubernetes/manifests/etcd.yaml").exists();
            if has_manifest || on_node.iter().any(|process| process.is("kube-apiserver")) {
                nodes_in_containers.push(kubelet.host_name());
            }
            guests.extend(on_node.iter().map(|process| process.id));
        }
        // A pod of such a node may have its own network. Its parent is the node's container runtime.
        all.retain(|process| !guests.contains(&process.id) && !guests.contains(&process.parent));
        Self { own: all, nodes_in_containers }
    }

    /// Whether the machine's kubelet is running.
    pub fn has_kubelet(&self) -> bool {
        self.own.iter().any(|process| process.is("kubelet"))
    }

    /// The processes of a program that are known to use the machine's network, as its control plane
    /// does. The pods of an application or of a hosted cluster have their own.
    pub fn on_host_network(self, program: &str) -> Vec<Process> {
        let is_meant =
            |process: &Process| process.is(program) && process.uses_host_network() == Some(true);
        self.own.into_iter().filter(is_meant).collect()
    }
}

impl Process {
    fn read(proc: &Path, id: u32) -> Option<Self> {
        let dir = proc.join(id.to_string());
        let parent = parent_id(&dir)?;
        Some(Self { id, parent, words: command_line(&dir), dir })
    }

    /// Whether it runs this program, without a subcommand. `etcd grpc-proxy` and `etcd gateway` are no
    /// members.
    pub fn is(&self, name: &str) -> bool {
        runs_program(&self.words, name)
            && self.words.get(1).is_none_or(|word| word.starts_with('-'))
    }

    /// Whether its network is known to differ from the machine's.
    pub fn has_own_network(&self) -> bool {
        self.uses_host_network() == Some(false)
    }

    fn uses_host_network(&self) -> Option<bool> {
        is_same_network(&self.dir, &self.dir.with_file_name("1"))
    }

    /// Its flags.
    pub fn arguments(&self) -> Arguments {
        Arguments::new(self.words.iter().skip(1).map(String::as_str))
    }

    /// Its environment variables.
    pub fn environment(&self) -> BTreeMap<String, String> {
        let variables = strings(&self.dir.join("environ"));
        let pairs = variables.iter().filter_map(|variable| variable.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// The data directory of the member that it runs, whatever the program's name. A backup tool
    /// does not keep the database and the log open together.
    pub fn open_data_dir(&self) -> Option<PathBuf> {
        let links = std::fs::read_dir(self.dir.join("fd")).ok()?.flatten();
        let files = Vec::from_iter(links.filter_map(|link| link.path().read_link().ok()));
        let has_log =
            files.iter().any(|file| file.extension().is_some_and(|suffix| suffix == "wal"));
        let database = files.iter().find(|file| has_log && file.ends_with("member/snap/db"))?;
        database.ancestors().nth(3).map(Path::to_owned)
    }

    /// kind and minikube name a node's container like its host. Only root can read that name.
    fn host_name(&self) -> String {
        let name = std::fs::read_to_string(self.dir.join("root/etc/hostname"));
        name.map_or_else(|_| "CONTAINER".to_owned(), |name| name.trim().to_owned())
    }
}

/// The IDs of the processes in `proc`. There are none if it cannot be read.
pub fn process_ids(proc: &Path) -> impl Iterator<Item = u32> {
    let entries = std::fs::read_dir(proc).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// The parent of the process with this directory, or `None` if the process has exited or is hidden.
pub fn parent_id(dir: &Path) -> Option<u32> {
    crate::proc::stat(dir).ok()?.ppid.try_into().ok()
}

/// The command line of the process with this directory. It is empty if the process has exited.
pub fn command_line(dir: &Path) -> Vec<String> {
    strings(&dir.join("cmdline"))
}

/// Whether a command line starts the program with this file name, from whichever directory.
pub fn runs_program(words: &[String], name: &str) -> bool {
    let program = words.first().and_then(|word| Path::new(word).file_name());
    program.is_some_and(|program| program == name)
}

/// The network namespace of the process with this directory.
pub fn network(dir: &Path) -> Option<PathBuf> {
    std::fs::read_link(dir.join("ns/net")).ok()
}

/// Whether two processes share a network namespace, or `None` if that is unknown.
fn is_same_network(first: &Path, second: &Path) -> Option<bool> {
    if let Some((first, second)) = network(first).zip(network(second)) {
        return Some(first == second);
    }
    // Only root can read those links. Any user can see that each network has its own list of devices.
    let devices = |dir: &Path| dir.join("net/dev").metadata().ok().map(|file| file.ino());
    Some(devices(first)? == devices(second)?)
}

/// The strings in a file of `/proc` that separates them with zeros.
fn strings(file: &Path) -> Vec<String> {
    let bytes = std::fs::read(file).unwrap_or_default();
    String::from_utf8_lossy(&bytes).split_terminator('\0').map(str::to_owned).collect()
}
