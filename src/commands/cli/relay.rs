//! `etcd-operator relay`: installs a node's relay before there is an API, and runs the relay's
//! processes.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use etcd_operator_agent::relay::Relay;
use etcd_operator_agent::{AgentArgs, Problem};
use etcd_operator_api::validate::is_name;
use etcd_operator_client::clock;
use etcd_operator_client::process::start_logging;
use etcd_operator_command::output::outln;
use etcd_operator_command::runtime;
use etcd_operator_node::files::write_text;
use etcd_operator_pki::{self as pki, Ca, Names, PkiError, Usage};
use etcd_operator_recover::target::host_name;
use etcd_operator_relay::files::{Config, FORMAT, Paths};
use etcd_operator_relay::process::{self, RelayError, WorkerArgs};
use etcd_operator_relay::{DEFAULT_PORT, url};
use etcd_operator_types::url::{canonical, strict_address};

/// `etcd-operator relay …`.
#[derive(Args)]
pub struct RelayArgs {
    #[command(subcommand)]
    command: RelayCommand,
}

#[derive(Subcommand)]
enum RelayCommand {
    /// Install the relay on this node as a static pod, before its API server starts.
    ///
    /// Run this as root on each node whose API server starts before the pivot. It needs neither the
    /// Kubernetes API nor a running etcd, and changes nothing if the relay is installed. After the
    /// pivot, the operator installs relays on the other nodes.
    Install(Box<Install>),
    /// Supervise the relay as PID 1 of its static pod (internal).
    Run {
        /// The cluster's state directory, `/var/lib/etcd-operator/NAMESPACE/CLUSTER`.
        #[arg(long)]
        dir: PathBuf,
        /// How long a new binary must have served before it becomes the one that the pod starts.
        #[arg(long, default_value_t = 60, value_name = "SECONDS")]
        trial: u64,
    },
    /// Serve the connections of the socket on standard input (internal).
    Worker {
        /// The cluster's state directory, `/var/lib/etcd-operator/NAMESPACE/CLUSTER`.
        #[arg(long)]
        dir: PathBuf,
        /// The set of keys for this worker's receipts.
        #[arg(long, value_parser = ["a", "b"])]
        slots: String,
        /// Accept connections only once a member answers.
        #[arg(long)]
        standby: bool,
    },
}

#[derive(Args)]
struct Install {
    /// Client URL of boot etcd, `https://<IP>:<port>`. After the pivot, those of the members
    /// (comma-separated or repeated).
    #[arg(
        long,
        visible_alias = "endpoint",
        required = true,
        value_delimiter = ',',
        value_name = "URL",
        value_parser = endpoint
    )]
    boot_endpoint: Vec<String>,
    /// Certificate of the CA that boot etcd trusts, PEM or DER.
    #[arg(long, value_name = "FILE")]
    #[arg(alias = "cacert")]
    ca_cert: PathBuf,
    /// Private key of that CA. It signs the relay's certificates and is not copied. Default: the
    /// --ca-cert file.
    #[arg(long, value_name = "FILE")]
    ca_key: Option<PathBuf>,
    /// Image for the pod. Use boot etcd's; the relay runs this binary in it.
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    image: String,
    /// Loopback port for the API server. The next one is for status and metrics.
    #[arg(
        long,
        default_value_t = DEFAULT_PORT,
        value_parser = clap::value_parser!(u16).range(1..65535)
    )]
    port: u16,
    /// Name that the EtcdCluster will have.
    #[arg(long, default_value = "kube-etcd", value_name = "NAME", value_parser = name)]
    cluster: String,
    /// Namespace that the operator will run in.
    #[arg(short, long, default_value = "kube-system", value_parser = name)]
    namespace: String,
    /// Name of this node. Default: its host name.
    #[arg(long, value_name = "NAME", value_parser = name)]
    node: Option<String>,
    /// The kubelet's static pod directory.
    #[arg(
        long,
        env = "ETCD_OPERATOR_STATIC_POD_PATH",
        default_value = "/etc/kubernetes/manifests",
        value_name = "DIR",
        value_parser = absolute
    )]
    static_pod_path: PathBuf,
    /// Directory for the operator's state, keys and binaries.
    #[arg(
        long,
        env = "ETCD_OPERATOR_ROOT",
        default_value = "/var/lib/etcd-operator",
        value_name = "DIR",
        value_parser = absolute
    )]
    operator_root: PathBuf,
    /// Where the node's file system is mounted, to install into an image or from a container. Its
    /// ports are not checked then.
    #[arg(long, value_name = "DIR")]
    host_root: Option<PathBuf>,
    /// Make an installed relay forget its cluster and follow this boot etcd. That closes the API
    /// server's connections.
    #[arg(long)]
    reset: bool,
}

fn endpoint(text: &str) -> Result<String, &'static str> {
    let url = text.trim_end_matches('/');
    if url.starts_with("https://") && strict_address(url).is_some() {
        Ok(canonical(url))
    } else {
        Err("expected https://<IPv4>:<port> or https://[<IPv6>]:<port>")
    }
}

fn name(text: &str) -> Result<String, &'static str> {
    if is_name(text) {
        Ok(text.to_owned())
    } else {
        Err("expected lower-case letters, digits, '-' and '.'")
    }
}

fn absolute(text: &str) -> Result<PathBuf, &'static str> {
    if text.starts_with('/') { Ok(text.into()) } else { Err("expected an absolute path") }
}

#[derive(Debug, thiserror::Error)]
enum InstallError {
    #[error("{0} {1}: {2}")]
    File(&'static str, PathBuf, #[source] io::Error),
    #[error(transparent)]
    Pki(#[from] PkiError),
    #[error("{}", .0.message)]
    Node(Problem),
    #[error(
        "{0} is another CA than --ca-cert; pass that CA, or remove the files of the earlier \
         cluster from this node"
    )]
    OtherCa(PathBuf),
    #[error(
        "this binary is dynamically linked, so it cannot run as the relay in etcd's image, which \
         has no C library; use the static binary of the package (docs/packages.md)"
    )]
    NotStatic,
}

impl From<Problem> for InstallError {
    fn from(problem: Problem) -> Self {
        Self::Node(problem)
    }
}

/// How a binary is linked to the C library.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Linkage {
    Static,
    Dynamic,
}

/// `cargo install --git` ignores `.cargo/config.toml`, which makes the other builds static.
const OWN_LINKAGE: Linkage =
    if cfg!(target_feature = "crt-static") { Linkage::Static } else { Linkage::Dynamic };

impl Install {
    fn run(self, linkage: Linkage) -> Result<(), InstallError> {
        let args = AgentArgs {
            node_name: self.node.clone().unwrap_or_else(|| host_name().to_lowercase()),
            namespace: self.namespace.clone(),
            static_pod_path: self.static_pod_path.clone(),
            operator_root: self.operator_root.clone(),
            host_root: self.host_root.clone().unwrap_or_default(),
            ..AgentArgs::default()
        };
        let relay = Relay::new(&args, &self.cluster);
        // An installed binary is kept, so any build can repeat or reset an installation.
        if linkage == Linkage::Dynamic && !relay.has_binary() {
            return Err(InstallError::NotStatic);
        }
        let ca = self.ca()?;
        std::fs::read_dir(args.static_pods())
            .map_err(|error| InstallError::File("--static-pod-path", args.static_pods(), error))?;
        let installed = relay.config()?;
        let lost = relay.lost_config()?;
        if installed.is_none() && lost.is_none() && self.host_root.is_none() {
            relay.check_ports(self.port)?;
        }
        sign(&relay, &ca, &args.paths(&self.cluster).pki(), &args.node_name)?;
        let is_unchanged = installed.is_some() && !self.reset && relay.manifest().exists();
        let config = match installed {
            Some(config) if !self.reset => config,
            before => Config {
                format: FORMAT,
                node: args.node_name.clone(),
                port: before.or(lost).map_or(self.port, |config| config.port),
                installation: etcd_operator_client::unique_id("install"),
                endpoints: self.boot_endpoint,
                ..Config::default()
            },
        };
        relay.install(&config, Some(&self.image))?;
        let done =
            if is_unchanged { "The relay is installed already" } else { "Installed the relay" };
        outln!("{done}: {}", relay.manifest().display());
        outln!("Start the API server on this node with:\n  --etcd-servers={}", url(config.port));
        Ok(())
    }

    fn ca(&self) -> Result<Ca, InstallError> {
        let read = |flag, path: &Path| {
            pki::read_file(path).map_err(|error| InstallError::File(flag, path.to_owned(), error))
        };
        let cert = read("--ca-cert", &self.ca_cert)?;
        let key = self.ca_key.as_deref().map(|path| read("--ca-key", path)).transpose()?;
        Ok(Ca::from_pem("--ca-cert and --ca-key", &cert, key.as_ref().unwrap_or(&cert))?)
    }
}

/// Writes the certificates that are missing. The controller replaces them with its own.
fn sign(relay: &Relay<'_>, ca: &Ca, pki: &Path, node: &str) -> Result<(), InstallError> {
    if std::fs::read_to_string(pki.join("ca.crt"))
        .is_ok_and(|trusted| !pki::is_same(&trusted, ca.pem()))
    {
        return Err(InstallError::OtherCa(pki.join("ca.crt")));
    }
    let (server, client) = relay.certificate_requests()?;
    let sign = |request: &str, usage| ca.sign(request, node, usage, Names::default(), clock::now());
    let files = [
        ("ca", ca.pem().to_owned()),
        ("server", sign(&server, Usage::Server)?),
        ("client", sign(&client, Usage::Client)?),
    ];
    for (path, pem) in files.map(|(name, pem)| (pki.join(format!("{name}.crt")), pem)) {
        if !path.exists() {
            write_text(&path, pem.as_bytes())
                .map_err(|error| InstallError::File("cannot write", path, error))?;
        }
    }
    Ok(())
}

/// Runs the command and returns its exit code.
#[must_use]
pub fn main(args: RelayArgs) -> ExitCode {
    match args.command {
        RelayCommand::Install(install) => runtime::exit_code(install.run(OWN_LINKAGE)),
        RelayCommand::Run { dir, trial } => {
            run(process::supervise(Paths { dir }, Duration::from_secs(trial)))
        }
        RelayCommand::Worker { dir, slots, standby } => {
            run(process::work(WorkerArgs { paths: Paths { dir }, slots, is_standby: standby }))
        }
    }
}

/// Runs a relay process on one thread, so that no request has to wake up another thread.
fn run(process: impl Future<Output = Result<(), RelayError>>) -> ExitCode {
    start_logging();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime.map_err(RelayError::Io).and_then(|runtime| {
        let result = runtime.block_on(process);
        // A disk that hangs must not hold up the exit.
        runtime.shutdown_background();
        result
    });
    result
        .inspect_err(|error| tracing::error!(%error, "exiting"))
        .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches as _};

    use super::*;

    #[test]
    fn a_dynamic_binary_installs_nothing_but_can_reset_an_installed_relay() {
        let root = tempfile::tempdir().unwrap();
        let manifests = root.path().join("etc/kubernetes/manifests");
        std::fs::create_dir_all(&manifests).unwrap();
        let ca = root.path().join("ca.pem");
        let (cert, key) = Ca::generate("test", clock::now()).unwrap();
        std::fs::write(&ca, cert + &key).unwrap();
        let install = |linkage| {
            let matches = Install::augment_args(Command::new("install")).get_matches_from([
                "install",
                "--boot-endpoint=https://127.0.0.1:12379",
                "--image=etcd.test/etcd:v3",
                "--node=cp1",
                "--reset",
                &format!("--ca-cert={}", ca.display()),
                &format!("--host-root={}", root.path().display()),
            ]);
            Install::from_arg_matches(&matches).unwrap().run(linkage)
        };

        assert!(matches!(install(Linkage::Dynamic), Err(InstallError::NotStatic)));
        assert!(!root.path().join("var").exists());
        assert_eq!(std::fs::read_dir(&manifests).unwrap().count(), 0);

        install(Linkage::Static).unwrap();
        install(Linkage::Dynamic).unwrap();
    }
}
