//! What was found on the machine, and access to its files, processes and network.
//!
//! The machine's file system may be mounted below another root, so every path of the machine goes
//! through [`Machine::path`] before it is opened.

use std::collections::BTreeMap;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};

use etcd_operator_etcd::client::Member;
use etcd_operator_etcd::wal::{DataDir, Owner};
use etcd_operator_node::contract::Paths;
use etcd_operator_node::control_plane::{Process, Processes, STATIC_PODS, children, network};
use etcd_operator_node::kubeadm::Arguments;
use etcd_operator_plan::diagnosis::Stray;
use etcd_operator_types::url;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::program::{CLIENT_PORT, Program};

const OPERATOR_ROOT: &str = "/var/lib/etcd-operator";
/// Where a repair keeps the manifests of the pods that it has stopped.
pub(crate) const STOPPED_PODS: &str = "/etc/kubernetes/stopped-by-doctor";
pub(crate) const CONTROL_PLANE: [&str; 4] =
    ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];

/// The machine on which the command runs.
#[derive(Default)]
pub(crate) struct Machine {
    pub(super) root: PathBuf,
    pub(crate) etcd: Option<Local>,
    pub(crate) api_server: Option<Program>,
    /// Set if the running etcd has taken the client port of another one that is configured here.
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

/// An etcd that was found as a process or in a file, and may be the one that the user means.
pub(super) struct Candidate {
    pub(super) etcd: Program,
    pub(super) runner: Runner,
}

/// What starts an etcd.
pub(crate) enum Runner {
    /// The kubelet, from this manifest.
    Kubelet(String),
    /// The unit of systemd with this name.
    Unit(&'static str),
    /// The operator's supervisor of etcd, with its directory.
    Keeper(PathBuf),
    Other,
}

impl Machine {
    /// The directory in `/proc` through which the sockets of its etcd are seen.
    pub(crate) fn proc_of_etcd(&self) -> PathBuf {
        let process = self.etcd.as_ref().and_then(|etcd| etcd.program.process);
        self.path(process.map_or("/proc".into(), |id| format!("/proc/{id}")))
    }

    /// Whether etcd's network namespace is known to differ from this thread's.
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

    /// The processes of a control-plane program in the machine's own network, which a salvage ends.
    /// An etcd on another client port is not this member, and is left out.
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

    /// The pods that a repair has stopped, and whose manifests have not been put back.
    pub(crate) fn stopped_pods(&self) -> Vec<String> {
        let exists = |dir: &str, pod: &str| self.path(format!("{dir}/{pod}.yaml")).exists();
        let is_stopped = |pod: &&str| exists(STOPPED_PODS, pod) && !exists(STATIC_PODS, pod);
        CONTROL_PLANE.into_iter().filter(is_stopped).map(str::to_owned).collect()
    }

    /// Where this process reaches a path of the machine.
    pub(crate) fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        path.strip_prefix("/").map_or(path.to_owned(), |relative| self.root.join(relative))
    }

    /// Whether programs such as `journalctl` see the same machine.
    pub(crate) fn is_at_own_root(&self) -> bool {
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

    /// A program that is configured with these arguments, and is not running.
    pub(super) fn program(&self, origin: String, arguments: Arguments) -> Program {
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

    pub(crate) fn processes(&self) -> Processes {
        Processes::of_machine(&self.root)
    }
}
