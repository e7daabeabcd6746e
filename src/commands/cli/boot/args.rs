//! The flags of `boot`.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::path::PathBuf;

use clap::builder::UnknownArgumentValueParser;
use clap::{Arg, Args};
use etcd_operator_api::cluster::DEFAULT_REPOSITORY;
use etcd_operator_types::{EtcdVersion, MinorVersion, Ports, url};

use super::etcd_version;
use crate::node_relay::NodeFlags;

const FIRST_NODE: &str = "The first node";
const FLAGS_OF_FIRST_NODE: [&str; 11] = [
    "control_plane_endpoint",
    "apiserver_advertise_address",
    "pod_network_cidr",
    "service_cidr",
    "config",
    "ca_cert",
    "kubernetes_version",
    "cri_socket",
    "apiserver_cert_extra_sans",
    "apiserver_bind_port",
    "service_dns_domain",
];
const OLDEST_MINOR: MinorVersion = MinorVersion(3, 5);

/// Prepare a control-plane node for its installer, such as kubeadm
///
/// Run this as root before `kubeadm init`. It writes etcd's CA, the certificates, the static pods of
/// boot etcd and of the relay, and a configuration for kubeadm. It starts nothing, and is safe to run
/// again. `etcd-operator pivot` follows once the API is up.
///
/// On each further control-plane node, run it with --join before `kubeadm join`. A worker needs
/// neither. For a node that joins later, --print-join-command prints both commands.
#[derive(Args)]
#[command(args = other_flags_of_kubeadm())]
#[command(after_long_help = "Exit codes:
  0  The node is prepared, or already belongs to a cluster
  1  A file could not be written, or a call to kubeadm or the API has failed
  2  Invalid flag or file
  6  Refused; nothing was changed")]
pub struct BootArgs {
    /// Prepare a further control-plane node, for a cluster that has a member at this address
    /// (comma-separated or repeated). This needs no key of the CA
    #[arg(long, value_name = "IP", value_delimiter = ',', value_parser = member_url)]
    #[arg(conflicts_with_all = FLAGS_OF_FIRST_NODE)]
    pub(super) join: Vec<String>,
    /// On a running control-plane node, print the two commands that join a further one. This has
    /// kubeadm create a token, and upload the certificates with a new key
    #[arg(long, conflicts_with_all = FLAGS_OF_FIRST_NODE)]
    #[arg(conflicts_with_all = ["join", "dry_run", "etcd_repository", "etcd_version", "image_repository"])]
    pub(super) print_join_command: bool,
    /// Repository of etcd's image, without a tag [default: below kubeadm's imageRepository, or
    /// registry.k8s.io/etcd]
    #[arg(long, value_name = "REPOSITORY", value_parser = etcd_operator_install::parse_repository)]
    etcd_repository: Option<String>,
    /// Version of etcd [default: 3.7.5 from Kubernetes 1.37 on, otherwise 3.6.18]
    #[arg(long, value_name = "VERSION", value_parser = version)]
    etcd_version: Option<EtcdVersion>,
    /// Check everything and list the files, but write nothing
    #[arg(long)]
    pub(super) dry_run: bool,

    /// The address that all API servers share, such as a load balancer's. Without it, kubeadm joins
    /// no further control-plane node
    #[arg(long, value_name = "HOST[:PORT]", value_parser = endpoint, help_heading = FIRST_NODE)]
    pub(super) control_plane_endpoint: Option<String>,
    /// The address of this node [default: as in --config, or that of the default route]
    #[arg(long, value_name = "IP", help_heading = FIRST_NODE)]
    pub(super) apiserver_advertise_address: Option<IpAddr>,
    /// The range of the pods' addresses, which many network add-ons need
    #[arg(long, value_name = "CIDR", help_heading = FIRST_NODE)]
    pub(super) pod_network_cidr: Option<String>,
    /// The range of the Services' addresses, which IPv6 needs
    #[arg(long, value_name = "CIDR", help_heading = FIRST_NODE)]
    pub(super) service_cidr: Option<String>,
    /// Your own configuration for `kubeadm init`. It is not changed, and a copy gets etcd's settings.
    /// kubeadm's --kubernetes-version, --image-repository, --cri-socket, --apiserver-bind-port,
    /// --apiserver-cert-extra-sans and --service-dns-domain work too
    #[arg(long, value_name = "FILE", help_heading = FIRST_NODE)]
    pub(super) config: Option<PathBuf>,
    #[arg(long, hide = true)]
    pub(super) kubernetes_version: Option<String>,
    #[arg(long, hide = true)]
    pub(super) image_repository: Option<String>,
    #[arg(long, hide = true)]
    pub(super) cri_socket: Option<String>,
    #[arg(long, hide = true, value_name = "PORT")]
    pub(super) apiserver_bind_port: Option<NonZeroU16>,
    #[arg(long, hide = true)]
    pub(super) service_dns_domain: Option<String>,
    #[arg(long, hide = true, value_delimiter = ',')]
    pub(super) apiserver_cert_extra_sans: Vec<String>,
    /// Certificate of an existing CA for etcd, PEM or DER [default: etcd/ca.crt in kubeadm's
    /// certificatesDir, which is generated if it is missing]
    #[arg(long, alias = "cacert", value_name = "FILE", help_heading = FIRST_NODE)]
    pub(super) ca_cert: Option<PathBuf>,
    /// Private key of that CA. It is copied to etcd/ca.key, where `pivot` finds it [default: the
    /// --ca-cert file]
    #[arg(long, value_name = "FILE", requires = "ca_cert", help_heading = FIRST_NODE)]
    pub(super) ca_key: Option<PathBuf>,

    #[command(flatten, next_help_heading = "Names and paths")]
    pub(super) node: NodeFlags,
}

impl BootArgs {
    /// The version of etcd, for the version of Kubernetes that kubeadm's configuration names.
    pub(super) fn etcd_version(&self, kubernetes: &str) -> EtcdVersion {
        self.etcd_version.clone().unwrap_or_else(|| etcd_version::default_for(kubernetes))
    }

    /// The image of boot etcd and of the relay. `of_kubeadm` is the repository that its configuration implies.
    pub(super) fn image(&self, of_kubeadm: Option<String>, version: &EtcdVersion) -> String {
        let repository = self.etcd_repository.clone().or(of_kubeadm);
        format!("{}:v{version}", repository.as_deref().unwrap_or(DEFAULT_REPOSITORY))
    }

    pub(super) fn is_on_own_node(&self) -> bool {
        self.node.host_root.is_none()
    }
}

/// The flags of `kubeadm init` that `boot` refuses, each with its right place. kubeadm takes only a
/// few flags beside `--config`.
fn other_flags_of_kubeadm() -> Vec<Arg> {
    let refused = |name: &'static str, advice: String| {
        let flag = Arg::new(name).long(name).hide(true).value_name("VALUE");
        let parser = UnknownArgumentValueParser::suggest(advice);
        flag.num_args(0..=1).default_missing_value("true").value_parser(parser)
    };
    let for_kubeadm = ["upload-certs", "ignore-preflight-errors", "skip-phases"]
        .map(|name| refused(name, "pass this flag to `kubeadm init`, after this command".into()));
    let for_file = [
        ("cert-dir", "certificatesDir in the ClusterConfiguration"),
        ("feature-gates", "featureGates in the ClusterConfiguration"),
        ("certificate-key", "certificateKey in the InitConfiguration"),
        ("patches", "patches.directory in the InitConfiguration"),
        ("token", "bootstrapTokens in the InitConfiguration"),
        ("token-ttl", "bootstrapTokens in the InitConfiguration"),
    ]
    .map(|(name, field)| refused(name, format!("set {field} of a file for --config instead")));
    for_kubeadm.into_iter().chain(for_file).collect()
}

/// Takes a member's address, alone or with its port, as `kubectl etcd status` shows it.
fn member_url(text: &str) -> Result<String, &'static str> {
    let address = text.trim_start_matches("https://").trim_end_matches('/');
    let with_default_port = |_| {
        address
            .trim_matches(['[', ']'])
            .parse()
            .map(|ip| SocketAddr::new(ip, Ports::SELF_HOSTED.client))
    };
    match address.parse::<SocketAddr>().or_else(with_default_port) {
        Ok(member) if member.port() != 6443 => Ok(url::https(member.ip(), member.port())),
        Ok(_) | Err(_) => Err(
            "expected the IP address of a node that runs a member of etcd, without the API's port",
        ),
    }
}

fn version(text: &str) -> Result<EtcdVersion, &'static str> {
    let version = EtcdVersion::parse(text.trim_start_matches('v'));
    let is_supported = |version: &EtcdVersion| version.minor() >= OLDEST_MINOR;
    version.filter(is_supported).ok_or("expected a version of etcd from 3.5 on, such as 3.6.16")
}

fn endpoint(text: &str) -> Result<String, &'static str> {
    let is_ip = text.parse::<IpAddr>().is_ok();
    let is_host = !text.contains('/') && url::host_and_port(&format!("https://{text}")).is_some();
    if is_ip || is_host {
        Ok(text.to_owned())
    } else {
        Err("expected HOST or HOST:PORT, without a scheme")
    }
}
