//! The flags of the long-running components and their helpers: controller, agent and keeper.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::LazyLock;
use std::time::Duration;

use clap::Args;
use etcd_operator_agent::AgentArgs;
use etcd_operator_client::ClientOptions;
use etcd_operator_command::api_flags::ApiFlags;
use etcd_operator_controller::{
    AllowList, ControllerArgs, EndpointPattern, LeaseTimes, Metrics, RollOutTimers, Scope,
};
use etcd_operator_keeper::{KeeperArgs, KubeadmArgs};
use etcd_operator_node::ca_keys::{self, CaKeys};
use etcd_operator_node::kubeadm::{Arguments, HELD};

static DEFAULT_RELAY_PORT: LazyLock<String> =
    LazyLock::new(|| etcd_operator_relay::DEFAULT_PORT.to_string());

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
    /// Directory with the keys of etcd's CAs, for a Secret that has no key.
    #[arg(long, default_value = ca_keys::DIR, value_name = "DIR")]
    ca_keys: PathBuf,
    /// Repository of the etcd image when spec.repository is empty. Default: the one that the
    /// cluster's members run, or else registry.k8s.io/etcd.
    #[arg(
        long,
        env = "ETCD_OPERATOR_DEFAULT_REPOSITORY",
        default_value = "",
        value_name = "REPOSITORY"
    )]
    default_repository: String,
    /// Object store locations that backups and restores may use, with everything below them
    /// (comma-separated or repeated): `https://HOST[:PORT][/BUCKET]`, `s3://BUCKET`, `gs://BUCKET`
    /// or `abs://ACCOUNT`. Default: any.
    #[arg(
        long = "allowed-backup-location",
        env = "ETCD_OPERATOR_ALLOWED_BACKUP_LOCATIONS",
        value_delimiter = ',',
        value_name = "URL"
    )]
    backup_locations: Vec<String>,
    /// Let an EtcdBackup without recipients begin under an empty prefix of a bucket. Ending the
    /// encryption of a prefix still needs spec.unencrypted.
    #[arg(long, env = "ETCD_OPERATOR_ALLOW_UNENCRYPTED_BACKUPS")]
    allow_unencrypted_backups: bool,
    /// Client URLs at which an EtcdBackup may reach an external etcd (comma-separated or repeated),
    /// such as `https://10.0.0.1:2379`, `https://10.0.0.0/24:2379` or
    /// `https://*.etcd.example.com:2379`. Default: none.
    #[arg(
        long = "allowed-etcd-endpoint",
        env = "ETCD_OPERATOR_ALLOWED_ETCD_ENDPOINTS",
        value_delimiter = ',',
        value_parser = endpoint_pattern,
        value_name = "URL"
    )]
    etcd_endpoints: Vec<OrOff<EndpointPattern>>,
    /// Secrets that an EtcdBackup may name in spec.clientTLSSecret (comma-separated or repeated).
    /// Default: none.
    #[arg(
        long = "allowed-etcd-secret",
        env = "ETCD_OPERATOR_ALLOWED_ETCD_SECRETS",
        value_delimiter = ',',
        value_name = "NAME"
    )]
    etcd_secrets: Vec<String>,
    /// Only back up external etcds. This needs no agents, and no CRD but EtcdBackup.
    // It is no setting, because on a full installation it would leave the clusters unmanaged.
    #[arg(long)]
    controller_only: bool,
    /// How long a lagging learner may make no progress before it is evicted and another node is
    /// tried. At least 60.
    #[arg(
        long,
        visible_alias = "learner-timeout",
        env = "ETCD_OPERATOR_LEARNER_PATIENCE",
        default_value_t = 300,
        value_parser = clap::value_parser!(u64).range(60..),
        value_name = "SECONDS"
    )]
    learner_patience: u64,
    /// How long a voter must be down, with its node deleted or NotReady, before it is replaced on
    /// another node. At least 60.
    #[arg(
        long,
        env = "ETCD_OPERATOR_REPLACE_AFTER",
        default_value_t = 300,
        value_parser = clap::value_parser!(u64).range(60..),
        value_name = "SECONDS"
    )]
    replace_after: u64,
    /// How long a member must stay healthy with a new pod, or with a changed manifest of kubeadm's, before
    /// the next member follows. From 5 to 120.
    #[arg(
        long,
        env = "ETCD_OPERATOR_SETTLE_TIME",
        default_value_t = RollOutTimers::default().settle.as_secs(),
        value_parser = clap::value_parser!(u64).range(5..=120),
        value_name = "SECONDS"
    )]
    settle_time: u64,
    /// Address for /metrics, /livez and /readyz over plain HTTP, or "off". Replicas on the same
    /// node use the next free port, of four in all.
    #[arg(
        long,
        env = "ETCD_OPERATOR_METRICS_ADDRESS",
        default_value = "0.0.0.0:23791",
        value_parser = metrics_address,
        value_name = "IP:PORT"
    )]
    metrics_address: OrOff<SocketAddr>,
    /// Also manage standalone EtcdClusters, those without spec.selfHosted or spec.kubeadm. Needs the
    /// permissions in deploy/standalone.yaml.
    #[arg(long, env = "ETCD_OPERATOR_STANDALONE")]
    standalone: bool,
    /// Loopback port of the relays that are installed on the control-plane nodes, or "off". They
    /// also use the next port. An existing relay keeps its port, and keeps running.
    #[arg(
        long,
        env = "ETCD_OPERATOR_RELAY_PORT",
        default_value = DEFAULT_RELAY_PORT.as_str(),
        value_parser = relay_port,
        value_name = "PORT"
    )]
    relay_port: OrOff<u16>,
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

/// The value of a flag that may be "off".
#[derive(Clone, Copy)]
struct OrOff<T>(Option<T>);

fn metrics_address(text: &str) -> Result<OrOff<SocketAddr>, &'static str> {
    or_off(text, text.parse().ok()).ok_or("expected <IP>:<port>, or off")
}

fn relay_port(text: &str) -> Result<OrOff<u16>, &'static str> {
    let port = text.parse().ok().filter(|port| (1..u16::MAX).contains(port));
    or_off(text, port).ok_or("expected a port from 1 to 65534, or off")
}

/// An empty setting allows nothing, like one that is unset.
fn endpoint_pattern(text: &str) -> Result<OrOff<EndpointPattern>, &'static str> {
    (!text.trim().is_empty()).then(|| text.parse()).transpose().map(OrOff)
}

fn or_off<T>(text: &str, parsed: Option<T>) -> Option<OrOff<T>> {
    (parsed.is_some() || text == "off").then_some(OrOff(parsed))
}

impl From<ControllerFlags> for ControllerArgs {
    fn from(flags: ControllerFlags) -> Self {
        Self {
            namespace: flags.namespace,
            holder: flags.holder,
            ca_keys: CaKeys::new(flags.ca_keys),
            api: flags.api.into(),
            default_repository: flags.default_repository,
            backup_locations: flags
                .backup_locations
                .iter()
                .map(|url| url.trim().to_owned())
                .filter(|url| !url.is_empty())
                .collect(),
            allows_unencrypted_backups: flags.allow_unencrypted_backups,
            external: AllowList {
                endpoints: flags.etcd_endpoints.into_iter().filter_map(|entry| entry.0).collect(),
                secrets: flags.etcd_secrets.iter().map(|name| name.trim().to_owned()).collect(),
            },
            scope: if flags.controller_only { Scope::ExternalBackups } else { Scope::Everything },
            learner_timeout: Duration::from_secs(flags.learner_patience),
            replace_after: Duration::from_secs(flags.replace_after),
            roll_out: RollOutTimers {
                settle: Duration::from_secs(flags.settle_time),
                ..RollOutTimers::default()
            },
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
    /// Image name prefixes that are allowed to run as etcd on this node (comma-separated or
    /// repeated).
    #[arg(
        long = "allowed-image",
        env = "ETCD_OPERATOR_ALLOWED_IMAGES",
        default_value = etcd_operator_api::cluster::DEFAULT_REPOSITORY,
        value_delimiter = ',',
        value_name = "PREFIX"
    )]
    allowed_images: Vec<String>,
    /// Percentage of a node's file system that backups leave free, 1 to 90. With the default,
    /// backups that take less than 5% may go on to 15, below which the kubelet evicts pods. `adopt`
    /// sets it if the kubelets have another threshold.
    #[arg(
        long,
        env = "ETCD_OPERATOR_BACKUP_RESERVE",
        default_value_t = etcd_operator_backup::DiskReserve::PERCENT,
        value_parser = clap::value_parser!(u64).range(1..=90),
        value_name = "PERCENT"
    )]
    backup_reserve: u64,
    /// Print what fills this node's database of that cluster, and exit. `kubectl etcd usage` runs it.
    #[arg(long, value_name = "CLUSTER", hide = true)]
    pub(crate) print_usage: Option<String>,
    /// Write the files of a temporary etcd and API server, and exit. `kubectl etcd at` runs it.
    #[arg(long, value_name = "JSON", hide = true)]
    pub(crate) prepare_past: Option<String>,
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
    /// kubeadm's `etcd.yaml`, if this member was adopted. `--data` is then etcd's own directory.
    #[arg(long, value_name = "FILE", requires = "image")]
    kubeadm_manifest: Option<PathBuf>,
    /// The image of this pod, for an adopted member.
    #[arg(long)]
    image: Option<String>,
    /// An argument with which kubeadm's pod ran etcd (repeatable).
    #[arg(long = "etcd-arg", value_name = "ARGUMENT", allow_hyphen_values = true)]
    etcd_args: Vec<String>,
    /// Read the files, print what would be done, and exit.
    #[arg(long)]
    self_check: bool,
}

impl KeeperFlags {
    /// Runs the keeper, or its self-check.
    pub fn run(self) -> ExitCode {
        let args = KeeperArgs {
            dir: self.dir,
            data: self.data,
            etcd: self.etcd,
            probe_port: self.probe_port,
            archive_limit: etcd_operator_node::ARCHIVE_LIMIT,
            timing: etcd_operator_keeper::clock::Timing::default(),
            kubeadm: self.kubeadm_manifest.zip(self.image).map(|(manifest, image)| KubeadmArgs {
                manifest,
                held: HELD.into(),
                image,
                arguments: Arguments::new(self.etcd_args.iter().map(String::as_str)),
            }),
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
pub struct ImageCheckFlags {
    /// The cluster's state directory, `/var/lib/etcd-operator/NAMESPACE/CLUSTER`.
    #[arg(long)]
    pub(crate) dir: PathBuf,
    /// Path to the etcd binary in the image.
    #[arg(long, value_name = "FILE")]
    pub(crate) etcd: PathBuf,
    /// Name of the image that is being checked.
    #[arg(long)]
    pub(crate) image: String,
}

/// Flags of `read-keys`.
#[derive(Args)]
pub struct KeyReaderFlags {
    /// The directory to which the ciphertext is written.
    #[arg(long)]
    dir: PathBuf,
    /// Where the node's root directory is mounted.
    #[arg(long, value_name = "DIR")]
    root: PathBuf,
    /// The kubelet's static pod directory, on the node.
    #[arg(long, value_name = "DIR")]
    static_pod_path: PathBuf,
    /// Name of this node.
    #[arg(long, value_name = "NAME")]
    node_name: String,
    /// UID of the EtcdCluster.
    #[arg(long, value_name = "UID")]
    cluster_uid: String,
    /// Encrypt to this public key of age (repeatable).
    #[arg(long = "recipient", value_name = "KEY", required = true)]
    recipients: Vec<String>,
}

impl From<KeyReaderFlags> for etcd_operator_agent::KeyReaderArgs {
    fn from(flags: KeyReaderFlags) -> Self {
        let KeyReaderFlags { dir, root, static_pod_path, node_name, cluster_uid, recipients } =
            flags;
        Self { dir, root, static_pod_path, node_name, cluster_uid, recipients }
    }
}

/// Flags of `rehearse`.
#[derive(Args)]
pub struct RehearsalFlags {
    /// The cluster's state directory, `/var/lib/etcd-operator/NAMESPACE/CLUSTER`.
    #[arg(long)]
    dir: PathBuf,
    /// The client address of kubeadm's etcd.
    #[arg(long, value_name = "IP:PORT")]
    member: SocketAddr,
    /// Its loopback address, if the API server uses no other.
    #[arg(long, value_name = "IP:PORT")]
    loopback: Option<SocketAddr>,
    /// The API server's flag of this name.
    #[arg(long, value_name = "FILE")]
    etcd_cafile: PathBuf,
    /// The API server's flag of this name.
    #[arg(long, value_name = "FILE")]
    etcd_certfile: PathBuf,
    /// The API server's flag of this name.
    #[arg(long, value_name = "FILE")]
    etcd_keyfile: PathBuf,
}

impl From<RehearsalFlags> for etcd_operator_agent::RehearsalArgs {
    fn from(flags: RehearsalFlags) -> Self {
        let RehearsalFlags { dir, member, loopback, etcd_cafile, etcd_certfile, etcd_keyfile } =
            flags;
        Self { dir, member, loopback, ca: etcd_cafile, cert: etcd_certfile, key: etcd_keyfile }
    }
}

/// Flags of `drill`.
#[derive(Args)]
pub struct DrillFlags {
    /// The cluster's state directory, `/var/lib/etcd-operator/NAMESPACE/CLUSTER`.
    #[arg(long)]
    pub(crate) dir: PathBuf,
    /// Path to the etcd binary in the image.
    #[arg(long, value_name = "FILE")]
    pub(crate) etcd: PathBuf,
    /// ID of the restore drill.
    #[arg(long)]
    pub(crate) id: String,
    /// An IP address of this node that is in the server certificate.
    #[arg(long)]
    pub(crate) ip: IpAddr,
}
