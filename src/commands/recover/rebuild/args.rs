//! The command line of `rebuild`.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use etcd_operator_backup::Address;
use etcd_operator_backup::history::{Moment, MomentError};
use etcd_operator_command::console::Console;
use etcd_operator_command::identity::IdentityFlag;
use etcd_operator_command::location::{AddressParser, BucketCaFlag};
use etcd_operator_command::moment::{HistoryFlag, parse_moment};
use etcd_operator_command::output::{Format, Output};
use etcd_operator_command::timeout::parse_seconds;
use etcd_operator_node::boot;
use etcd_operator_types::url;
use serde_json::{Value, json};

const EXIT_CODES: &str = "Exit codes:
  0    Rebuilt, prepared for the installer, or all checks passed (--dry-run)
  1    A step failed; run the command again to continue
  2    Invalid usage
  3    Done, but the backup lacks a part; the part is named
  4    Timed out; run the command again to continue
  6    Refused or declined; nothing was changed
  130  Interrupted; run the command again to continue";
const ADOPTED: &str = "An adopted cluster";
const PIVOTED: &str = "A pivoted cluster";

/// After all machines of the control plane are lost, rebuild the cluster from its backup
///
/// Run this as root on a blank machine with kubeadm, a kubelet and a container runtime. It checks
/// the backup, its keys and the machine, shows its plan, and asks. It ends when the API serves and
/// the operator records again. For a pivoted cluster it writes the keys and boot etcd's data, and
/// names the next steps. It is safe to run again. The new cluster writes to no bucket
/// but SOURCE.
#[derive(Args)]
#[command(after_long_help = EXIT_CODES)]
pub struct RebuildArgs {
    /// The backup: a directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX,
    /// abs://ACCOUNT/CONTAINER/PREFIX, or one file, such as a snapshot of etcdctl. Credentials come
    /// from the environment, as for the cloud's own tools
    #[arg(value_parser = AddressParser)]
    pub(super) source: Address,
    #[command(flatten)]
    pub(super) identity: IdentityFlag,
    /// The moment: a revision, a local time such as 10:40, an RFC 3339 time, or an age such as 15m
    /// [default: the last one]
    #[arg(long, value_name = "MOMENT", value_parser = parse_named_moment)]
    pub(super) to: Option<NamedMoment>,
    #[command(flatten)]
    pub(super) history: HistoryFlag,
    /// Make a throwaway copy on an isolated machine, while the cluster runs. The copy writes to no
    /// bucket, and its API has this machine's address
    #[arg(long, conflicts_with = "control_plane_endpoint")]
    pub(super) rehearse: bool,
    /// Check everything and show the plan, but change nothing. The cluster may still be running
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    pub(super) yes: bool,
    /// With --yes, continue although the newest part of the backup is damaged or missing
    #[arg(long)]
    pub(super) may_lose_writes: bool,
    /// Take the keys from your own copy of a node's files, which has DIR/etc/kubernetes
    #[arg(long, value_name = "DIR")]
    pub(super) keys_from: Option<PathBuf>,
    /// Continue although the keys do not fit all of the data, such as a Secret under a key that
    /// was lost earlier
    #[arg(long)]
    pub(super) accept_key_mismatch: bool,
    #[command(flatten)]
    pub(super) bucket_ca: BucketCaFlag,
    /// How long each step may wait, in seconds or such as 10m
    #[arg(long, value_name = "DURATION", default_value_t = 900, value_parser = parse_seconds)]
    timeout: u64,
    #[command(flatten)]
    pub(super) format: Format,
    /// The directory at which the machine's file system is mounted
    #[arg(long, value_name = "DIR", default_value = "/", hide = true)]
    pub(super) root: PathBuf,
    /// kubeadm's configuration file, with the InitConfiguration of this node
    #[arg(long, value_name = "FILE", help_heading = ADOPTED)]
    pub(super) config: Option<PathBuf>,
    /// The name of this node [default: the host name]
    #[arg(long, value_name = "NAME", help_heading = ADOPTED)]
    pub(super) node_name: Option<String>,
    /// The address of this node [default: that of the default route's interface]
    #[arg(long, value_name = "IP", help_heading = ADOPTED)]
    pub(super) apiserver_advertise_address: Option<IpAddr>,
    /// A new endpoint for the API, if the old one cannot lead here. Every worker must then be edited
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_endpoint, help_heading = ADOPTED)]
    pub(super) control_plane_endpoint: Option<String>,
    /// Another name for the operator's image, of the same release [default: as in the backup]
    #[arg(long, value_parser = etcd_operator_install::parse_image, help_heading = ADOPTED)]
    pub(super) image: Option<String>,
    /// Continue although the new control plane would lack a restriction of the old one, such as a
    /// securityContext or etcd's list of revoked certificates
    #[arg(long, help_heading = ADOPTED)]
    pub(super) accept_lost_restrictions: bool,
    /// The peer URL of the new boot etcd [default: port 12380 at the address of the default route]
    #[arg(long, value_name = "URL", value_parser = parse_peer_url, help_heading = PIVOTED)]
    pub(super) boot_peer_url: Option<String>,
    /// Its data directory
    #[arg(long, value_name = "DIR", default_value = boot::DATA_DIR, help_heading = PIVOTED)]
    #[arg(value_parser = |text: &str| std::path::absolute(text))]
    pub(super) boot_data_dir: PathBuf,
    /// Its member name
    #[arg(long, value_name = "NAME", default_value = boot::NAME, help_heading = PIVOTED)]
    pub(super) boot_name: String,
}

/// The value of `--to`. An age is another moment in each run, so runs are compared by the text.
#[derive(Clone)]
pub(super) struct NamedMoment {
    text: String,
    pub(super) moment: Moment,
}

impl RebuildArgs {
    pub(super) fn console(&self) -> Console {
        match self.format.output {
            Output::Table => Console::Stdout,
            Output::Json => Console::Stderr,
        }
    }

    pub(super) fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout)
    }

    /// The arguments that a later run cannot change, by their names.
    pub(super) fn binding(&self) -> Value {
        json!({
            "SOURCE": self.source.to_string().trim_end_matches('/'),
            "--to": self.to.as_ref().map(|to| &to.text),
            "--history": self.history.history,
            "--rehearse": self.rehearse,
            "--config": self.config.as_ref().map(|file| std::fs::read_to_string(file).ok()),
            "--node-name": self.node_name,
            "--apiserver-advertise-address": self.apiserver_advertise_address,
            "--control-plane-endpoint": self.control_plane_endpoint,
            "--boot-peer-url": self.boot_peer_url,
            "--boot-data-dir": self.boot_data_dir.to_string_lossy(),
            "--boot-name": self.boot_name,
        })
    }
}

fn parse_named_moment(text: &str) -> Result<NamedMoment, MomentError> {
    Ok(NamedMoment { text: text.to_owned(), moment: parse_moment(text)? })
}

fn parse_endpoint(text: &str) -> Result<String, &'static str> {
    match url::host_and_port(&format!("https://{text}")) {
        Some((_, Some(_))) if !text.contains('/') => Ok(text.to_owned()),
        _ => Err("expected HOST:PORT"),
    }
}

fn parse_peer_url(text: &str) -> Result<String, &'static str> {
    let has_scheme = text.starts_with("https://") || text.starts_with("http://");
    match url::host_and_port(text) {
        Some((_, Some(_))) if has_scheme => Ok(text.trim_end_matches('/').to_owned()),
        _ => Err("expected https://IP:PORT"),
    }
}
