//! A power cut before each change, with each pod that the cold start may favour, and with each wait
//! that fails.

use std::path::Path;

use etcd_operator_node::contract::Paths;
use etcd_operator_node::files;

use super::super::node::read_manifest;
use super::super::testing::{etcd_manifest, pivoted_node};
use super::*;

/// Changes real files, and plays the kubelet.
struct Simulated<'a> {
    node: &'a Node,
    changes_until_cut: usize,
    /// Whether kubeadm's pod gets the ports if both pods may run.
    kubeadm_wins: bool,
    /// The event that never happens.
    broken: Option<Event>,
}

impl Simulated<'_> {
    fn may_keeper_run(&self) -> bool {
        self.node.manifest_of(StaticPod::Member).exists()
            && self.node.order().unwrap().run == Run::Run
    }

    /// Each pod that a cold start may run finds the member's data and its keys.
    fn assert_cold_start_works(&self, after: &Change) {
        let node = self.node;
        let has_log = |data_dir: &Path| data_dir.join("member/wal/0.wal").exists();
        let has_kubeadms_pod = node.etcd_manifest().exists();
        assert!(has_kubeadms_pod || self.may_keeper_run(), "no pod runs etcd after {after:?}");
        if has_kubeadms_pod {
            assert!(has_log(node.data_root()), "kubeadm's etcd has no data after {after:?}");
            assert!(node.kubeadm_member().unwrap().certificates.peer_key.exists(), "{after:?}");
        }
        if self.may_keeper_run() {
            assert!(has_log(&node.paths.member("cp1-1")), "the keeper has no data after {after:?}");
            assert!(node.paths.marker().exists() && node.paths.keeper().exists(), "{after:?}");
        }
        let api_server = read_manifest(&node.api_server_manifest()).unwrap();
        assert!(Path::new(&api_server.value("etcd-keyfile").unwrap()).exists(), "{after:?}");
        if api_server.value("etcd-servers").unwrap().ends_with(":2384") {
            assert!(node.manifest_of(StaticPod::Relay).exists(), "no relay after {after:?}");
        }
    }
}

impl Machine for Simulated<'_> {
    fn apply(&mut self, change: Change) -> Result {
        if let Change::Remove(path) | Change::RemoveAll(path) = &change
            && path.symlink_metadata().is_err()
        {
            return Ok(change.apply()?);
        }
        self.changes_until_cut =
            self.changes_until_cut.checked_sub(1).ok_or(KubeadmError::Unfinished)?;
        change.apply()?;
        self.assert_cold_start_works(&change);
        Ok(())
    }

    fn has_happened(&mut self, event: Event) -> impl Future<Output = bool> {
        let has_ports =
            self.node.etcd_manifest().exists() && (self.kubeadm_wins || !self.may_keeper_run());
        std::future::ready(self.broken != Some(event) && (event != Event::EtcdServes || has_ports))
    }

    async fn wait(&mut self, event: Event) -> std::result::Result<(), String> {
        if self.has_happened(event).await { Ok(()) } else { Err(format!("no {event:?}")) }
    }
}

/// The calls of one run of the command.
async fn run(machine: &mut Simulated<'_>) -> Result {
    let node = machine.node;
    // Before it has the API, the command does not know the data root.
    let offline = Node {
        cluster: node.cluster.clone(),
        paths: Paths::of(node.paths.dir.clone(), PathBuf::new()),
        static_pods: node.static_pods.clone(),
        keys: node.keys.clone(),
    };
    settle(&offline, machine).await?;
    assert_eq!(node.name().unwrap(), "cp1");
    if node.stage().unwrap() == Stage::Keeper {
        let files = ["etcd/peer.key", "apiserver-etcd-client.key"];
        let certificates = files.map(|name| (node.keys.with_file_name(name), Vec::new())).into();
        let prepared = Prepared { certificates, manifest: etcd_manifest(node).into_bytes() };
        switch_member(node, prepared, machine).await?;
    }
    switch_api_server(node, machine).await?;
    clean_up(node, machine).await
}

fn files_below(root: &Path, dir: &Path) -> Vec<String> {
    let list = |entry: PathBuf| match children(&entry) {
        entries if entries.is_empty() || entry.is_symlink() => {
            vec![entry.strip_prefix(root).unwrap().display().to_string()]
        }
        _ => files_below(root, &entry),
    };
    children(dir).into_iter().flat_map(list).collect()
}

/// Cuts the power before each change of a run in which `broken` never happens. The next run finishes.
async fn cut_each_change(broken: Option<Event>, kubeadm_wins: bool) {
    for changes_until_cut in 0.. {
        let root = tempfile::tempdir().unwrap();
        let node = &pivoted_node(root.path());
        let first =
            run(&mut Simulated { node, changes_until_cut, kubeadm_wins: false, broken }).await;
        let mut next =
            Simulated { node, changes_until_cut: usize::MAX, kubeadm_wins, broken: None };
        run(&mut next).await.unwrap();
        let left = [
            "data/kube-system/kube-etcd/archive/cp1-0/member/wal/0.wal",
            "data/member/wal/0.wal",
            "manifests/etcd.yaml",
            "manifests/kube-apiserver.yaml",
            "operator/kube-system/kube-etcd/backups/default/1.db",
            "pki/apiserver-etcd-client.key",
            "pki/etcd/peer.key",
        ];
        assert_eq!(files_below(root.path(), root.path()), left, "cut after {changes_until_cut}");
        if !matches!(first, Err(KubeadmError::Unfinished)) {
            assert_eq!(first.is_ok(), broken.is_none());
            return;
        }
    }
}

#[tokio::test]
async fn the_node_could_start_after_each_change() {
    let root = tempfile::tempdir().unwrap();
    let node = &pivoted_node(root.path());
    let mut machine =
        Simulated { node, changes_until_cut: usize::MAX, kubeadm_wins: false, broken: None };
    run(&mut machine).await.unwrap();
    assert_eq!(node.stage(), Some(Stage::Kubeadm));
}

#[tokio::test]
#[ignore = "long"]
async fn after_a_cut_before_any_change_the_node_starts_and_the_release_continues() {
    cut_each_change(None, false).await;
    cut_each_change(None, true).await;
}

#[tokio::test]
#[ignore = "long"]
async fn that_also_holds_during_each_rollback() {
    for broken in [Event::PodHasRun, Event::EtcdServes, Event::ApiServerServes] {
        cut_each_change(Some(broken), false).await;
    }
}

#[tokio::test]
async fn the_keeper_keeps_or_regains_a_member_that_kubeadms_pod_does_not_run() {
    for (broken, sequence) in
        [(Event::PodHasRun, 7), (Event::MembersAreHealthy, 7), (Event::EtcdServes, 9)]
    {
        let root = tempfile::tempdir().unwrap();
        let node = &pivoted_node(root.path());
        let broken = Some(broken);
        let mut machine =
            Simulated { node, changes_until_cut: usize::MAX, kubeadm_wins: false, broken };
        assert!(matches!(run(&mut machine).await, Err(KubeadmError::Undone(_))), "{broken:?}");
        assert!(machine.may_keeper_run() && !node.etcd_manifest().exists(), "{broken:?}");
        assert_eq!(node.order().unwrap().sequence, sequence, "{broken:?}");
        remove_link(node, &mut machine).await.unwrap();
        assert!(!node.data_root().join("member").is_symlink());
    }
}

#[tokio::test]
async fn an_api_server_that_does_not_serve_gets_its_manifest_back() {
    let root = tempfile::tempdir().unwrap();
    let node = &pivoted_node(root.path());
    let before = fs::read(node.api_server_manifest()).unwrap();
    let broken = Some(Event::ApiServerServes);
    let mut machine =
        Simulated { node, changes_until_cut: usize::MAX, kubeadm_wins: false, broken };
    assert!(matches!(run(&mut machine).await, Err(KubeadmError::Undone(_))));
    assert_eq!(fs::read(node.api_server_manifest()).unwrap(), before);
}

#[tokio::test]
async fn the_only_api_server_that_serves_is_not_restarted() {
    let root = tempfile::tempdir().unwrap();
    let node = &pivoted_node(root.path());
    let before = files::stamp(&node.api_server_manifest());
    let broken = Some(Event::OtherApiServersServe);
    let mut machine =
        Simulated { node, changes_until_cut: usize::MAX, kubeadm_wins: false, broken };
    assert!(matches!(run(&mut machine).await, Err(KubeadmError::Step(_))));
    assert_eq!(files::stamp(&node.api_server_manifest()), before);
}
