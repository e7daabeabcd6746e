//! Runs the page's commands on blank nodes that have the package, with the bed's addresses and its
//! mirror of images. The README has the same commands.

use std::process::Command;
use std::time::Duration;

use etcd_operator_bed::layout::Node;
use etcd_operator_bed::{Installer, Options, node};

use crate::support::objects::wait_ready;
use crate::support::runbook::Runbook;
use crate::support::user::unpack_package;
use crate::support::workload::{ADAPTIVE, assert_unnoticed, under_workload_on};
use crate::support::{Fixture, text_of};

pub const LIMIT: Duration = Duration::from_secs(600);
/// The bed is not a machine of its own, and has no CoreDNS.
const IGNORED: &str = "--ignore-preflight-errors=SystemVerification,Swap,NumCPU,Mem,\
    CoreDNSUnsupportedPlugins,CoreDNSMigration";
pub const IMAGE: &str = concat!("localhost/etcd-operator:v", env!("CARGO_PKG_VERSION"));
const FIRST_NODE: &str = "Create the first node";

pub struct Admin {
    pub fixture: Fixture,
}

impl Admin {
    /// An empty version of Kubernetes is the bed's default.
    pub fn with_blank_nodes(kubernetes: &str, nodes: u8) -> Self {
        Self::on_blank(Options { nodes, kubernetes: kubernetes.into(), ..Options::default() })
    }

    /// Like [`Self::with_blank_nodes`], with any machines.
    pub fn on_blank(machines: Options) -> Self {
        let fixture =
            Fixture::up(&Options { installer: Installer::Kubeadm, is_blank: true, ..machines });
        let package = tempfile::tempdir().unwrap();
        unpack_package(&fixture, IMAGE, package.path());
        for program in ["etcd-operator", "kubectl-etcd"] {
            let installed = fixture.bed.layout.bin(program);
            // An earlier scenario may have left a link there.
            let _ = std::fs::remove_file(&installed);
            std::fs::copy(package.path().join(program), installed).unwrap();
        }
        let admin = Self { fixture };
        admin.load_etcd();
        admin
    }

    /// Loads the etcd that `boot` must choose for this bed's kubeadm. No other one can be pulled.
    pub fn load_etcd(&self) {
        let kubeadm = self.fixture.bed.layout.bin("kubeadm");
        let printed = Command::new(kubeadm).args(["version", "--output=short"]).output().unwrap();
        let is_newest = text_of(&printed).starts_with("v1.38.");
        let (tool, tag) = if is_newest { ("etcd-3.7", "v3.7.5") } else { ("etcd", "v3.6.18") };
        self.fixture.bed.load_etcd(tool, tag).unwrap();
    }

    /// Runs a script as root on a node. Returns its exit code and its output.
    pub fn attempt(&self, on: &Node, script: &str) -> (i32, String) {
        println!("--- {}: {script}", on.name);
        let script_in_folder = format!("cd /var/lib\n{script}");
        let mut bash = node::shell(on).unwrap();
        let output = bash.args(["-euo", "pipefail", "-c", &script_in_folder]).output().unwrap();
        println!("{}", text_of(&output));
        (output.status.code().unwrap(), text_of(&output))
    }

    #[track_caller]
    pub fn run(&self, on: &Node, script: &str) -> String {
        let (code, output) = self.attempt(on, script);
        assert_eq!(code, 0, "{script}: {}", self.fixture.explain());
        output
    }

    /// Like [`Self::run`], with the administrator's kubeconfig.
    #[track_caller]
    pub fn run_with_kubectl(&self, on: &Node, script: &str) -> String {
        self.run(on, &format!("export KUBECONFIG=/etc/kubernetes/admin.conf\n{script}"))
    }

    /// The commands of a section of the page.
    pub fn commands(&self, heading: &str) -> Vec<String> {
        let script =
            Runbook::of_manual(&self.fixture, "kubeadm-pivot.md").section(heading).script();
        let endpoint = self.fixture.bed.options().family.api().to_string();
        let for_bed = |line: &str| {
            let line = line.replace("api.example.com:6443", &endpoint);
            match line.split(" #").next().unwrap().trim() {
                boot if boot.starts_with("etcd-operator boot --control") => {
                    format!("{boot} --config /etc/kubernetes/kubeadm.yaml")
                }
                upgrade if upgrade.starts_with("kubeadm upgrade") => format!("{upgrade} {IGNORED}"),
                other => other.to_owned(),
            }
        };
        script.lines().map(for_bed).collect()
    }

    /// `boot`, `kubeadm init` and `pivot`.
    pub fn first_commands(&self) -> [String; 3] {
        self.commands(FIRST_NODE).try_into().unwrap()
    }

    /// Runs the commands that come before `pivot`. Returns the output of `kubeadm init`.
    pub fn boot_and_init(&self, first_node: &Node) -> String {
        let [boot, init, _pivot] = self.first_commands();
        self.run(first_node, &boot);
        let initialized = self.run(first_node, &init);
        self.fixture.bed.take_credentials_of_boot(first_node).unwrap();
        initialized
    }

    /// Pivots under the client's workload. Returns the two commands that were printed for the other nodes.
    pub fn create_first_node(&self, first: &Node) -> [String; 2] {
        let [boot, init, pivot] = self.first_commands();
        let booted = self.run(first, &boot);
        assert!(booted.contains(&format!("  {init}\n  {pivot}\n")), "{booted}");
        let join = join_command(&self.run(first, &init));
        self.fixture.bed.take_credentials_of_boot(first).unwrap();
        let mut printed = String::new();
        self.unnoticed("the pivot", std::slice::from_ref(first), || {
            printed = self.run(first, &pivot);
        });
        let prepare = line_with(&printed, "etcd-operator boot --join");
        let documented = self.commands("Join the other nodes").remove(0);
        assert!(prepare.starts_with(&documented.replace("10.0.0.1", &first.ip())), "{prepare}");
        [prepare, join]
    }

    pub fn join(&self, node: &Node, [prepare, join]: &[String; 2]) {
        self.run(node, prepare);
        self.run(node, &self.join_line(join));
        self.until_api_server_is_ready(node);
    }

    /// Joins the other nodes, while the client uses the first. Each join must add a member, up to three.
    pub fn join_others(&self, commands: &[String; 2]) {
        let nodes = self.fixture.bed.options().all();
        self.unnoticed("the joins", &nodes[..1], || {
            for (node, count) in nodes[1..].iter().zip(2..) {
                self.join(node, commands);
                wait_ready(&self.fixture, "kube-etcd", count.min(3), LIMIT);
            }
        });
    }

    /// Runs the section "Add a node" on a node of the cluster. Returns the two commands that join.
    pub fn new_join_commands(&self, on: &Node) -> [String; 2] {
        let printed = self.run(on, &self.commands("Add a node").join("\n"));
        [line_with(&printed, "etcd-operator boot --join"), join_command(&printed)]
    }

    /// Waits until `kubectl etcd status` is healthy and has no warning, and returns its screen. A
    /// slow disk is not counted, because that warning is about the machine that runs the bed.
    pub fn status_without_warning(&self, on: &Node) -> String {
        let mut screen = String::new();
        self.fixture.until("the cluster is healthy, without a warning", LIMIT, || {
            (_, screen) =
                self.attempt(on, "KUBECONFIG=/etc/kubernetes/admin.conf kubectl etcd status");
            let mut warnings = screen.lines().filter(|line| line.starts_with("- "));
            screen.starts_with("kube-system/kube-etcd: Healthy")
                && warnings.all(|warning| warning.contains("SlowDisk"))
        });
        screen
    }

    pub fn api_server(&self, node: &Node) -> String {
        node.url(self.fixture.bed.options().api_port())
    }

    pub fn until_api_server_is_ready(&self, node: &Node) {
        let ready =
            ["get", "--raw=/readyz", "--request-timeout=3s", "--server", &self.api_server(node)];
        self.fixture
            .until("the API server is ready", LIMIT, || self.fixture.bed.kubectl(&ready).is_ok());
    }

    pub fn join_line(&self, join: &str) -> String {
        // kubeadm 1.30 needs crictl for its checks, which the nodes lack.
        let has_checks = self.fixture.bed.options().kubernetes != "1.30";
        format!("{join} {}", if has_checks { IGNORED } else { "--skip-phases=preflight" })
    }

    /// Runs `act` under the exactly-once client, which uses the API servers of these nodes.
    pub fn unnoticed(&self, what: &str, nodes: &[Node], act: impl FnOnce()) {
        let servers = Vec::from_iter(nodes.iter().map(|node| self.api_server(node)));
        let kubeconfig = self.fixture.bed.layout.kubeconfig();
        assert_unnoticed(what, &under_workload_on(&kubeconfig, &servers, ADAPTIVE, act));
    }
}

/// From the first occurrence of `start` to the end of its line.
#[track_caller]
pub fn line_with(output: &str, start: &str) -> String {
    output[output.find(start).unwrap()..].lines().next().unwrap().to_owned()
}

/// The command for a control-plane node in kubeadm's output.
pub fn join_command(output: &str) -> String {
    let lines = output.replace("\\\n", " ");
    let command = lines
        .lines()
        .find(|line| line.contains("kubeadm join") && line.contains("--control-plane"));
    Vec::from_iter(command.unwrap().split_whitespace()).join(" ")
}
