//! The command line.

use std::ffi::OsStr;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, CommandFactory as _, Parser, Subcommand};
use etcd_operator_agent::AgentArgs;
use etcd_operator_client::{ClientOptions, process};
use etcd_operator_controller::{self as controller, ControllerArgs, LeaseTimes, Metrics};
use etcd_operator_keeper::{DrillArgs, KeeperArgs, ProveArgs};

use crate::completion::{self, CompletionFlags};
use crate::install::{InstallArgs, UninstallArgs};
use crate::kubectl::KubectlArgs;
use crate::output::errln;
use crate::pivot::PivotArgs;
use crate::recover::RecoverArgs;
use crate::relay::RelayArgs;
use crate::snapshot::SnapshotArgs;

/// Self-hosted etcd for Kubernetes.
#[derive(Parser)]
#[command(name = "etcd-operator", version, about)]
pub struct Cli {
    /// What to run.
    #[command(subcommand)]
    pub command: Command,
}

// The same binary, called by the name under which kubectl finds the plugin.
/// Inspect and operate etcd through the Kubernetes API.
#[derive(Parser)]
#[command(name = "kubectl etcd", bin_name = "kubectl etcd", version)]
struct Plugin {
    #[command(flatten)]
    args: KubectlArgs,
}

/// Parses the command line and runs the command.
#[must_use]
pub fn run() -> ExitCode {
    let called = std::env::args_os().next().map(PathBuf::from);
    match called.as_deref().and_then(Path::file_name).and_then(OsStr::to_str) {
        Some("kubectl-etcd") => crate::kubectl::main(Plugin::parse().args),
        // kubectl runs an executable of this name to complete the plugin's arguments.
        Some("kubectl_complete-etcd") => completion::for_kubectl(Plugin::command()),
        _ => Cli::parse().command.run(),
    }
}

/// What to run.
#[derive(Subcommand)]
pub enum Command {
    // These two take their help text from their arguments' types.
    #[allow(missing_docs)]
    Install(Box<InstallArgs>),
    #[allow(missing_docs)]
    Uninstall(UninstallArgs),
    /// Run the controller, which reconciles EtcdClusters, backups and restores (a Deployment).
    Controller(ControllerFlags),
    /// Run the agent, which manages the members on one node (a DaemonSet).
    Agent(AgentFlags),
    /// Supervise etcd as PID 1 of its static pod (internal).
    Keeper(KeeperFlags),
    /// Check an etcd image before a rollout (internal).
    Prove(ProveFlags),
    /// Test that a backup can be restored (internal).
    Drill(DrillFlags),
    /// Move the cluster's datastore from boot etcd to members on the control-plane nodes.
    ///
    /// Creates the EtcdCluster, or adopts an existing one, and follows the operator's progress. It is safe to run again.
    #[command(after_long_help = "Exit codes:
  0    Complete
  1    The command failed, or the Kubernetes API is unreachable
  2    Invalid usage
  3    Blocked; the reason is printed, and the operator continues once it is resolved
  4    Timed out with boot etcd still a member; holdBootRemoval is set, run again to continue
  5    Timed out after boot etcd was stopped
  6    Refused
  130  Interrupted; the operator continues without this command")]
    Pivot(PivotArgs),
    /// Manage this node's relay, the proxy between its API server and etcd.
    Relay(RelayArgs),
    /// Save, list, verify and restore snapshots, without the Kubernetes API.
    Snapshot(SnapshotArgs),
    /// Inspect and recover a cluster from one of its nodes while the Kubernetes API is down.
    Recover(RecoverArgs),
    /// Inspect and operate etcd through the Kubernetes API; the same as `kubectl etcd`.
    Ctl(KubectlArgs),
    /// Run a quorum guard, the pod that makes `kubectl drain` respect the quorum (internal).
    Guard,
    /// Write the CustomResourceDefinitions as YAML files.
    Crds(CrdsFlags),
    /// Print a shell completion script.
    ///
    /// To load it in bash, run `source <(etcd-operator completion bash)`. To complete `kubectl etcd`, link this
    /// binary as `kubectl_complete-etcd` in a directory on the PATH.
    Completion(CompletionFlags),
}

impl Command {
    /// Runs the command and returns its exit code.
    #[must_use]
    pub fn run(self) -> ExitCode {
        match self {
            Self::Keeper(flags) => {
                process::start_logging();
                flags.run()
            }
            Self::Prove(ProveFlags { dir, etcd, image }) => {
                process::start_logging();
                etcd_operator_keeper::prove(ProveArgs { dir, etcd, image })
            }
            Self::Drill(DrillFlags { dir, etcd, id, ip }) => {
                process::start_logging();
                etcd_operator_keeper::drill(DrillArgs { dir, etcd, id, ip })
            }
            Self::Controller(flags) => {
                process::start_logging();
                block_on(controller::run(flags.into()))
            }
            Self::Agent(flags) => {
                process::start_logging();
                block_on(etcd_operator_agent::run(flags.into()))
            }
            Self::Guard => block_on::<std::convert::Infallible>(async {
                process::told_to_stop().await;
                Ok(())
            }),
            Self::Install(args) => crate::install::main(&args),
            Self::Uninstall(args) => crate::install::uninstall::main(&args),
            Self::Pivot(args) => crate::pivot::main(args),
            Self::Relay(args) => crate::relay::main(args),
            Self::Snapshot(args) => crate::snapshot::main(args),
            Self::Recover(args) => crate::recover::main(args),
            Self::Ctl(args) => crate::kubectl::main(args),
            Self::Crds(flags) => flags.run(),
            Self::Completion(flags) => flags.print(Cli::command(), "etcd-operator"),
        }
    }
}

/// How to reach the Kubernetes API.
#[derive(Args, Clone, Debug)]
pub struct ApiFlags {
    /// URLs of the API servers, by IP address (comma-separated or repeated). Default: the address from the pod's environment or
    /// the kubeconfig.
    #[arg(
        long = "api-server",
        env = "ETCD_OPERATOR_API_SERVERS",
        value_delimiter = ',',
        value_name = "URL"
    )]
    api_servers: Vec<String>,
    /// Path to a kubeconfig. Default: the pod's service account, or ~/.kube/config.
    #[arg(long, env = "KUBECONFIG", value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
}

impl From<ApiFlags> for ClientOptions {
    fn from(flags: ApiFlags) -> Self {
        Self {
            api_servers: flags.api_servers.into_iter().filter(|s| !s.is_empty()).collect(),
            kubeconfig: flags.kubeconfig,
        }
    }
}

/// Flags of the controller.
#[derive(Args)]
pub struct ControllerFlags {
    #[command(flatten)]
    api: ApiFlags,
    /// Namespace whose EtcdClusters are reconciled.
    #[arg(long, env = "POD_NAMESPACE", default_value = "kube-system")]
    namespace: String,
    /// Identity of this replica in leader election.
    #[arg(long, env = "POD_NAME", value_name = "NAME")]
    holder: String,
    /// Repository of the etcd image when spec.repository is empty. Default: the one that the cluster's members run, or else
    /// registry.k8s.io/etcd.
    #[arg(
        long,
        env = "ETCD_OPERATOR_DEFAULT_REPOSITORY",
        default_value = "",
        value_name = "REPOSITORY"
    )]
    default_repository: String,
    /// Object store locations that backups and restores may use, with everything below them (comma-separated or repeated):
    /// `https://HOST[:PORT][/BUCKET]`, `s3://BUCKET`, `gs://BUCKET` or `abs://ACCOUNT`. Default: any.
    #[arg(
        long = "allowed-backup-location",
        env = "ETCD_OPERATOR_ALLOWED_BACKUP_LOCATIONS",
        value_delimiter = ',',
        value_name = "URL"
    )]
    backup_locations: Vec<String>,
    /// How long a lagging learner may make no progress before it is evicted and another node is tried. At least 60.
    #[arg(long, visible_alias = "learner-timeout", env = "ETCD_OPERATOR_LEARNER_PATIENCE", default_value_t = 300, value_parser = clap::value_parser!(u64).range(60..), value_name = "SECONDS")]
    learner_patience: u64,
    /// How long a voter must be down, with its node deleted or NotReady, before it is replaced on another node. At least 60.
    #[arg(long, env = "ETCD_OPERATOR_REPLACE_AFTER", default_value_t = 300, value_parser = clap::value_parser!(u64).range(60..), value_name = "SECONDS")]
    replace_after: u64,
    /// Address for /metrics, /livez and /readyz over plain HTTP, or "off". Replicas on the same node use the next free port, of
    /// four in all.
    #[arg(long, env = "ETCD_OPERATOR_METRICS_ADDRESS", default_value = "0.0.0.0:23791", value_parser = metrics_address, value_name = "IP:PORT")]
    metrics_address: MetricsAddress,
    /// Also manage standalone EtcdClusters, those without spec.selfHosted. Needs the permissions in deploy/standalone.yaml.
    #[arg(long, env = "ETCD_OPERATOR_STANDALONE")]
    standalone: bool,
    /// Loopback port of the relays that are installed on the control-plane nodes, or "off". They also use the next port. An
    /// existing relay keeps its port, and keeps running.
    #[arg(long, env = "ETCD_OPERATOR_RELAY_PORT", default_value_t = RelayPort(Some(etcd_operator_relay::DEFAULT_PORT)), value_parser = relay_port, value_name = "PORT")]
    relay_port: RelayPort,
    /// How long other replicas wait before they take over the leader Lease.
    #[arg(long, default_value_t = 15, value_name = "SECONDS")]
    lease_duration: u64,
    /// How long the leader tries to renew its Lease before it steps down.
    #[arg(long, default_value_t = 10, value_name = "SECONDS")]
    lease_renew_deadline: u64,
    /// Interval between attempts to renew the Lease.
    #[arg(long, default_value_t = 2, value_name = "SECONDS")]
    lease_retry: u64,
}

#[derive(Clone, Copy, Debug)]
struct MetricsAddress(Option<SocketAddr>);

fn metrics_address(text: &str) -> Result<MetricsAddress, String> {
    match text {
        "off" => Ok(MetricsAddress(None)),
        address => address
            .parse()
            .map(|address| MetricsAddress(Some(address)))
            .map_err(|_| "expected <IP>:<port>, or off".into()),
    }
}

#[derive(Clone, Copy, Debug)]
struct RelayPort(Option<u16>);

impl std::fmt::Display for RelayPort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0.map_or_else(|| "off".to_owned(), |port| port.to_string()))
    }
}

fn relay_port(text: &str) -> Result<RelayPort, String> {
    let port = text.parse().ok().filter(|port| (1..u16::MAX).contains(port));
    if port.is_some() || text == "off" {
        Ok(RelayPort(port))
    } else {
        Err("expected a port from 1 to 65534, or off".into())
    }
}

impl From<ControllerFlags> for ControllerArgs {
    fn from(flags: ControllerFlags) -> Self {
        Self {
            namespace: flags.namespace,
            holder: flags.holder,
            api: flags.api.into(),
            default_repository: flags.default_repository,
            backup_locations: flags
                .backup_locations
                .iter()
                .map(|url| url.trim().to_owned())
                .filter(|url| !url.is_empty())
                .collect(),
            learner_patience: Duration::from_secs(flags.learner_patience),
            replace_after: Duration::from_secs(flags.replace_after),
            roll_out: controller::RollOutTimers::default(),
            lease: LeaseTimes {
                duration: Duration::from_secs(flags.lease_duration),
                renew_deadline: Duration::from_secs(flags.lease_renew_deadline),
                retry: Duration::from_secs(flags.lease_retry),
            },
            metrics: Metrics::default(),
            metrics_address: flags.metrics_address.0,
            standalone: flags.standalone,
            relay_port: flags.relay_port.0,
            binary: None,
        }
    }
}

/// Flags of the agent.
#[derive(Args)]
pub struct AgentFlags {
    #[command(flatten)]
    api: ApiFlags,
    /// Name of this node.
    #[arg(long, env = "NODE_NAME", value_name = "NAME")]
    node_name: String,
    /// Namespace whose EtcdMembers are reconciled.
    #[arg(long, env = "POD_NAMESPACE", default_value = "kube-system")]
    namespace: String,
    /// The kubelet's static pod directory.
    #[arg(
        long,
        env = "ETCD_OPERATOR_STATIC_POD_PATH",
        default_value = "/etc/kubernetes/manifests",
        value_name = "DIR"
    )]
    static_pod_path: PathBuf,
    /// Directory on the node for the operator's state, keys and binaries.
    #[arg(
        long,
        env = "ETCD_OPERATOR_ROOT",
        default_value = "/var/lib/etcd-operator",
        value_name = "DIR"
    )]
    operator_root: PathBuf,
    /// Directory on the node for etcd's data.
    #[arg(
        long,
        env = "ETCD_OPERATOR_DATA_ROOT",
        default_value = "/var/lib/etcd",
        value_name = "DIR"
    )]
    data_root: PathBuf,
    /// User ID that the controller runs as. Its connections are not counted as etcd clients.
    #[arg(long, default_value_t = 23790, value_name = "UID")]
    controller_uid: u32,
    /// Image name prefixes that are allowed to run as etcd on this node (comma-separated or repeated).
    #[arg(long = "allowed-image", env = "ETCD_OPERATOR_ALLOWED_IMAGES", default_value = etcd_operator_api::cluster::DEFAULT_REPOSITORY, value_delimiter = ',', value_name = "PREFIX")]
    allowed_images: Vec<String>,
    /// Percentage of a node's file system that backups leave free, 1 to 90. By default the kubelet evicts pods below 15.
    #[arg(long, env = "ETCD_OPERATOR_BACKUP_RESERVE", default_value_t = etcd_operator_backup::DiskRoom::PERCENT, value_parser = clap::value_parser!(u64).range(1..=90), value_name = "PERCENT")]
    backup_reserve: u64,
}

impl From<AgentFlags> for AgentArgs {
    fn from(flags: AgentFlags) -> Self {
        let api: ClientOptions = flags.api.into();
        Self {
            node_name: flags.node_name,
            namespace: flags.namespace,
            api_servers: api.api_servers,
            kubeconfig: api.kubeconfig,
            static_pod_path: flags.static_pod_path,
            operator_root: flags.operator_root,
            data_root: flags.data_root,
            controller_uid: flags.controller_uid,
            backup_reserve: flags.backup_reserve,
            allowed_image_prefixes: flags
                .allowed_images
                .into_iter()
                .filter(|s| !s.is_empty())
                .collect(),
            ..Self::default()
        }
    }
}

/// Flags of the keeper.
#[derive(Args)]
pub struct KeeperFlags {
    /// The cluster's state directory, `/var/lib/etcd-operator/NAMESPACE/CLUSTER`.
    #[arg(long)]
    dir: PathBuf,
    /// The cluster's data directory, `/var/lib/etcd/NAMESPACE/CLUSTER`.
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Path to the etcd binary in the image.
    #[arg(long, default_value = "/usr/local/bin/etcd", value_name = "FILE")]
    etcd: PathBuf,
    /// Loopback port of the probes.
    #[arg(long, value_name = "PORT")]
    probe_port: u16,
    /// Read the files, print what would be done, and exit.
    #[arg(long)]
    self_check: bool,
}

impl KeeperFlags {
    /// Runs it.
    #[must_use]
    pub fn run(self) -> ExitCode {
        let args = KeeperArgs {
            dir: self.dir,
            data: self.data,
            etcd: self.etcd,
            probe_port: self.probe_port,
            archive_limit: etcd_operator_node::ARCHIVE_LIMIT,
            timing: etcd_operator_keeper::clock::Timing::default(),
        };
        if self.self_check {
            etcd_operator_keeper::self_check(args)
        } else {
            etcd_operator_keeper::run(args)
        }
    }
}

/// Flags of `prove`.
#[derive(Args)]
pub struct ProveFlags {
    /// The cluster's state directory, `/var/lib/etcd-operator/NAMESPACE/CLUSTER`.
    #[arg(long)]
    dir: PathBuf,
    /// Path to the etcd binary in the image.
    #[arg(long, value_name = "FILE")]
    etcd: PathBuf,
    /// Name of the image that is being checked.
    #[arg(long)]
    image: String,
}

/// Flags of `drill`.
#[derive(Args)]
pub struct DrillFlags {
    /// The cluster's state directory, `/var/lib/etcd-operator/NAMESPACE/CLUSTER`.
    #[arg(long)]
    dir: PathBuf,
    /// Path to the etcd binary in the image.
    #[arg(long, value_name = "FILE")]
    etcd: PathBuf,
    /// ID of the restore drill.
    #[arg(long)]
    id: String,
    /// An IP address of this node that is in the server certificate.
    #[arg(long)]
    ip: IpAddr,
}

/// Flags of `crds`.
#[derive(Args)]
pub struct CrdsFlags {
    /// Directory to write to.
    #[arg(long, default_value = "crds", value_name = "DIR")]
    out: PathBuf,
}

impl CrdsFlags {
    /// Writes the files.
    #[must_use]
    pub fn run(self) -> ExitCode {
        for (name, crd) in etcd_operator_api::crds() {
            let path = self.out.join(name);
            let text = match serde_yaml_ng::to_string(&crd) {
                Ok(text) => format!("# Generated by `etcd-operator crds`; do not edit.\n{text}"),
                Err(error) => return fail(&format!("{}: {error}", path.display())),
            };
            if let Err(error) = std::fs::write(&path, text) {
                return fail(&format!("{}: {error}", path.display()));
            }
        }
        ExitCode::SUCCESS
    }
}

/// Runs an async command and reports its error.
pub fn block_on<E: std::fmt::Display>(part: impl Future<Output = Result<(), E>>) -> ExitCode {
    // Without optimization, as in the demo, a reconcile needs more than tokio's 2 MiB. Only pages that are used take memory.
    const STACK: usize = 8 << 20;
    let runtime = match tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_stack_size(STACK)
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => return fail(&format!("cannot start: {error}")),
    };
    match runtime.block_on(part) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(&error.to_string()),
    }
}

/// Prints an error and returns exit code 1.
#[must_use]
pub fn fail(message: &str) -> ExitCode {
    errln!("etcd-operator: {message}");
    ExitCode::FAILURE
}
