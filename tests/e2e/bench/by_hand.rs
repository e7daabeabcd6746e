//! The manual procedures for a restore and for a recovery.

use std::fs;
use std::path::{Path, PathBuf};

use etcd_operator_bed::faults::{self, Process, Signal};
use etcd_operator_bed::layout::{self, Node};
use etcd_operator_bed::node;
use serde_json::Value;

use crate::support::Fixture;
use crate::support::kubeadm::LIMIT;

/// The snapshot on a node's disk.
const SNAPSHOT: &str = "var/lib/by-hand.db";

/// Who has created the members that are restored by hand.
#[derive(Clone, Copy)]
pub(super) enum Members {
    OfKubeadm,
    /// `by-hand.sh`.
    OfScript,
}

/// A snapshot that is ready to be restored on all nodes.
pub(super) struct Restore<'a> {
    fixture: &'a Fixture,
    members: Members,
    nodes: Vec<Node>,
    snapshot: PathBuf,
}

impl<'a> Restore<'a> {
    pub(super) fn of_the_present(fixture: &'a Fixture, members: Members) -> Self {
        let snapshot = fixture.bed.layout.path("by-hand.db");
        let save = ["snapshot", "save", snapshot.to_str().unwrap()];
        fixture.bed.etcdctl(&fixture.endpoints()[0], &save).unwrap();
        Self { fixture, members, nodes: fixture.bed.options().all(), snapshot }
    }

    /// As the Kubernetes documentation says: stop all API servers, restore all members, start again.
    pub(super) fn node_by_node(&self) {
        let stopped = stop(self.fixture, &self.nodes, &[Process::KubeApiserver, Process::Etcd]);
        for (node, manifests) in self.nodes.iter().zip(stopped) {
            self.build(node);
            self.switch(node);
            start(manifests);
        }
    }

    /// Builds the data on all nodes at once while etcd still serves. To leave the API servers running is
    /// no shortcut, because the API would then be down for half a minute or more.
    pub(super) fn built_beforehand(&self) {
        self.on_all_nodes(Self::build);
        let stopped = stop(self.fixture, &self.nodes, &[Process::KubeApiserver, Process::Etcd]);
        self.on_all_nodes(Self::switch);
        stopped.into_iter().for_each(start);
    }

    /// Deletes the previous data and the snapshot's copies.
    pub(super) fn clean_up(self) {
        fs::remove_file(&self.snapshot).unwrap();
        for node in &self.nodes {
            shell(node, &format!("rm -r /{SNAPSHOT} {}.old", self.data(node)));
        }
    }

    fn on_all_nodes(&self, step: fn(&Self, &Node)) {
        std::thread::scope(|scope| {
            for node in &self.nodes {
                scope.spawn(move || step(self, node));
            }
        });
    }

    fn build(&self, node: &Node) {
        fs::copy(&self.snapshot, self.fixture.bed.layout.disk(node, SNAPSHOT)).unwrap();
        let named_peer = |node: &Node| format!("{}={}", self.name(node), node.url(2380));
        let peers = Vec::from_iter(self.nodes.iter().map(named_peer)).join(",");
        let script = format!(
            "etcdutl snapshot restore /{SNAPSHOT} --data-dir={}.new --name={} \
               --initial-cluster={peers} --initial-advertise-peer-urls={} \
               --bump-revision=1000000000 --mark-compacted",
            self.data(node),
            self.name(node),
            node.url(2380),
        );
        shell(node, &script);
    }

    fn switch(&self, node: &Node) {
        let data = self.data(node);
        shell(node, &format!("mv {data} {data}.old; mv {data}.new {data}"));
    }

    fn name(&self, node: &Node) -> String {
        match self.members {
            Members::OfKubeadm => node.name.clone(),
            Members::OfScript => format!("{}-1", node.name),
        }
    }

    fn data(&self, node: &Node) -> String {
        match self.members {
            Members::OfKubeadm => "/var/lib/etcd".to_owned(),
            Members::OfScript => format!("/var/lib/etcd/by-hand/{}", self.name(node)),
        }
    }
}

/// Restarts the control plane of a kubeadm node, with its member as the only one.
pub(super) fn force_new_cluster(fixture: &Fixture, node: &Node) {
    let processes = [Process::KubeApiserver, Process::Etcd];
    let mut manifests = stop(fixture, std::slice::from_ref(node), &processes).remove(0);
    let command = "\n    - etcd\n";
    let etcd = manifests
        .iter_mut()
        .find(|manifest| manifest.text.contains(command))
        .expect("etcd's manifest");
    etcd.text = etcd.text.replacen(command, &format!("{command}    - --force-new-cluster\n"), 1);
    start(manifests);
}

fn shell(node: &Node, script: &str) {
    node::exec(node, &["sh", "-ec", script]).unwrap();
}

/// The manifest of a static pod that is stopped.
struct Manifest {
    path: PathBuf,
    text: String,
}

/// Takes the manifests of these processes away, and returns those of each node. The processes are
/// killed, because a graceful stop of an API server takes 30 s.
fn stop(fixture: &Fixture, nodes: &[Node], processes: &[Process]) -> Vec<Vec<Manifest>> {
    let take = |node| {
        let dir = fixture.bed.layout.disk(node, "etc/kubernetes/manifests");
        take_manifests(&dir, processes)
    };
    let manifests = nodes.iter().map(take).collect();
    for process in processes {
        for node in nodes {
            // The kubelet may have been faster.
            let _ = faults::signal(node, *process, Signal::Kill);
        }
        fixture.until("the processes have exited", LIMIT, || {
            nodes.iter().all(|node| faults::find(node, *process).unwrap().is_empty())
        });
    }
    manifests
}

/// etcd's comes first, so that the kubelet starts etcd before an API server that needs it.
fn take_manifests(dir: &Path, processes: &[Process]) -> Vec<Manifest> {
    let files = [
        (Process::Etcd, "etcd.yaml"),
        (Process::Etcd, "etcd-by-hand.yaml"),
        (Process::KubeApiserver, "kube-apiserver.yaml"),
        (Process::KubeApiserver, "boot-kube-apiserver.yaml"),
    ];
    let wanted = files.into_iter().filter(|(process, _)| processes.contains(process));
    let paths = wanted.map(|(_, file)| dir.join(file)).filter(|path| path.exists());
    let take = |path: PathBuf| {
        let text = fs::read_to_string(&path).unwrap();
        fs::remove_file(&path).unwrap();
        Manifest { path, text }
    };
    paths.map(take).collect()
}

/// Starts the pods under new names. Under its old name a pod may wait 10 s or more: for its
/// containers' restart back-off, or for the kubelet's next try if the old pod is still terminating.
///
/// etcd starts without its initial corruption check. In that check, members that start together
/// wait 7 s for each other's peer port, once or twice, which would flatter the operator.
fn start(manifests: Vec<Manifest>) {
    for Manifest { path, text } in manifests {
        let text = text.replace("InitialCorruptCheck=true", "InitialCorruptCheck=false");
        layout::write(&path, with_new_name(&text), 0o600).unwrap();
    }
}

fn with_new_name(manifest: &str) -> String {
    let Ok(mut pod) = serde_json::from_str::<Value>(manifest) else {
        // In kubeadm's YAML, only the pod's own name has this indentation.
        let (head, name_and_rest) = manifest.split_once("\n  name: ").expect("the pod's name");
        return format!("{head}\n  name: new-{name_and_rest}");
    };
    let name = format!("new-{}", pod["metadata"]["name"].as_str().unwrap());
    pod["metadata"]["name"] = name.into();
    pod.to_string()
}
