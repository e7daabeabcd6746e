use tempfile::TempDir;

use super::*;
use crate::host::helper_pod;
use crate::host::static_pods::Priority;
use crate::member::keys::KeySet;
use crate::member::manifest::{self, Replace};
use crate::provision::{self, Inputs, Report};
use crate::relay::Relay;
use crate::testing;

const CLUSTER: &str = "kube-etcd";
const KEYS: &str = "etc/kubernetes/pki/etcd-operator/etcd-system/kube-etcd";

/// A node's disk with the default paths.
struct Node {
    disk: TempDir,
    args: AgentArgs,
}

impl Node {
    fn new() -> Self {
        let disk = tempfile::tempdir().unwrap();
        let AgentArgs { static_pod_path, operator_root, data_root, .. } = AgentArgs::default();
        let host_root = disk.path().into();
        let others = testing::node(disk.path());
        let args = AgentArgs { static_pod_path, operator_root, data_root, host_root, ..others };
        fs::create_dir_all(args.static_pods()).unwrap();
        Self { disk, args }
    }

    /// Does what the kubelet does for the agent's volume.
    fn mount_root(&self) {
        fs::create_dir_all(KeyDirs::new(&self.args, CLUSTER).root()).unwrap();
    }

    fn generate_keys(&self, dir: &Path) {
        let context = testing::context(self.args.clone(), testing::member());
        let mut report = Report::default();
        provision::sync_pki(&context, dir, KeySet::Member, &mut report);
        assert!(report.problems.is_empty(), "{:?}", report.problems);
        assert!(dir.join("peer.key").is_file());
    }

    fn pki(&self) -> PathBuf {
        self.args.paths(CLUSTER).pki()
    }

    fn manifest(&self, pod: StaticPod) -> PathBuf {
        self.args.static_pods().join(pod.file_name(CLUSTER))
    }

    fn write_member(&self) -> String {
        let seat = testing::member().spec.seat.unwrap();
        manifest::apply(&self.args, CLUSTER, &seat, Priority::NODE_CRITICAL, None, Replace::No)
            .unwrap();
        fs::read_to_string(self.manifest(StaticPod::Member)).unwrap()
    }

    fn write_relay(&self) -> String {
        let config = etcd_operator_relay::files::Config::default();
        Relay::new(&self.args, CLUSTER).install(&config, Some("etcd")).unwrap();
        fs::read_to_string(self.manifest(StaticPod::Relay)).unwrap()
    }

    fn pods(&self) -> [String; 3] {
        let helper = helper_pod::pod(&self.args, CLUSTER, "drill", "etcd", "keeper", &[]);
        [self.write_member(), self.write_relay(), static_pods::encode(&helper).unwrap()]
    }
}

#[test]
fn a_new_node_has_its_keys_in_kubeadms_directory_and_its_pods_mount_only_those() {
    let node = Node::new();
    node.mount_root();
    let keys = node.disk.path().join(KEYS);
    node.generate_keys(&crate::args::boot_pki(&node.args.paths(CLUSTER)));
    node.generate_keys(&node.pki());
    assert!(keys.join("pki/peer.key").is_file() && keys.join("boot/pki/client.key").is_file());
    assert_eq!(node.pki().read_link().unwrap(), Path::new("../../../../..").join(KEYS).join("pki"));
    for dir in [KeyDirs::new(&node.args, CLUSTER).root(), keys.join("pki"), keys] {
        assert_eq!(fs::metadata(dir).unwrap().permissions().mode() & 0o777, 0o700);
    }
    for pod in node.pods() {
        let volumes = static_pods::decode(&pod).unwrap().spec.unwrap().volumes.unwrap();
        let mut paths = Vec::from_iter(volumes.into_iter().filter_map(|volume| volume.host_path));
        paths.retain(|host| host.path.starts_with("/etc"));
        assert_eq!(Vec::from_iter(paths.into_iter().map(|host| host.path)), [format!("/{KEYS}")]);
    }
}

#[test]
fn after_a_reset_the_node_gets_new_keys_and_the_api_server_gets_none() {
    let node = Node::new();
    let api_server = node.args.paths(CLUSTER).api_server_pki();
    KeyDirs::new(&node.args, CLUSTER).create(&api_server).unwrap();
    node.generate_keys(&node.pki());
    let (pods, key) = (node.pods(), fs::read(node.pki().join("peer.key")).unwrap());

    fs::remove_dir_all(node.disk.path().join("etc/kubernetes")).unwrap();
    fs::create_dir_all(node.args.static_pods()).unwrap();
    node.mount_root();
    node.generate_keys(&node.pki());
    assert_ne!(fs::read(node.pki().join("peer.key")).unwrap(), key);
    assert_eq!(node.pods(), pods);
    assert!(!api_server.exists(), "the node may be a worker now");
}

#[test]
fn the_empty_directory_that_an_administrator_creates_for_the_api_server_becomes_a_link() {
    let node = Node::new();
    node.mount_root();
    fs::create_dir_all(node.args.paths(CLUSTER).api_server_pki()).unwrap();
    let context = testing::context(node.args.clone(), testing::member());
    let inputs =
        Inputs { priority: Priority::NODE_CRITICAL, quorum: None, relay: None, keeps_pod: false };
    provision::from_spec(&context, &inputs, &mut Report::default());
    assert!(node.disk.path().join(KEYS).join("api-server/client.key").is_file());
}

#[test]
fn a_node_that_loses_the_operators_directory_finds_its_keys_again() {
    let node = Node::new();
    node.mount_root();
    node.generate_keys(&node.pki());
    node.pods();
    let key = fs::read(node.pki().join("peer.key")).unwrap();
    fs::remove_dir_all(node.args.paths(CLUSTER).dir).unwrap();
    node.generate_keys(&node.pki());
    assert_eq!(fs::read(node.pki().join("peer.key")).unwrap(), key);
}

#[test]
fn a_node_with_plain_directories_keeps_them_and_its_pods() {
    let node = Node::new();
    node.generate_keys(&node.pki());
    let pods = node.pods();
    node.mount_root();
    node.generate_keys(&node.pki());
    KeyDirs::new(&node.args, CLUSTER).move_in(&node.pki()).unwrap();
    assert!(!node.pki().is_symlink());
    assert_eq!(node.pods(), pods);
}

#[test]
fn lost_keys_are_not_put_where_an_existing_pod_cannot_read_them() {
    let only_the_copy = |node: &Node| {
        node.write_member();
        fs::remove_file(node.manifest(StaticPod::Member)).unwrap();
    };
    let only_the_member = |node: &Node| {
        node.write_member();
        fs::remove_dir_all(node.args.paths(CLUSTER).dir).unwrap();
    };
    let only_the_relay = |node: &Node| drop(node.write_relay());
    for write_old_pod in [only_the_copy as fn(&Node), only_the_member, only_the_relay] {
        let node = Node::new();
        write_old_pod(&node);
        node.mount_root();
        node.generate_keys(&node.pki());
        assert!(!node.pki().is_symlink());
    }
}

#[test]
fn the_link_also_works_on_a_node_whose_operator_directory_is_behind_a_link() {
    let node = Node::new();
    for dir in ["mnt/disks/ssd/operator", "var/lib"] {
        fs::create_dir_all(node.disk.path().join(dir)).unwrap();
    }
    let operator_root = node.args.local_path(&node.args.operator_root);
    symlink("../../mnt/disks/ssd/operator", operator_root).unwrap();
    KeyDirs::new(&node.args, CLUSTER).create(&node.pki()).unwrap();
    assert!(node.pki().is_symlink() && node.pki().is_dir());
}
