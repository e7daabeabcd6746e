//! The flags of `pivot`.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use etcd_operator_api::cluster::default_version;
use etcd_operator_client::{ApiServers, ClientError, ClientOptions};
use etcd_operator_command::api_flags::ApiFlags;
use etcd_operator_command::timeout::parse_seconds;
use etcd_operator_types::EtcdVersion;
use etcd_operator_types::url::strict_address;

use super::error::PivotError;
use super::stage::Goal;
use crate::args::is_label;
use crate::backup_keys::BackupKeys;
use crate::default_backup::DefaultBackup;

const ADMIN_CONF: &str = "/etc/kubernetes/admin.conf";

/// Flags of `pivot`.
#[derive(Args, Clone, Debug)]
pub struct PivotArgs {
    #[command(flatten)]
    api: ApiFlags,
    /// The kubeconfig context to use. Default: the current context.
    #[arg(long, value_name = "NAME", conflicts_with = "api_servers")]
    context: Option<String>,
    /// Namespace of the operator.
    #[arg(short, long, default_value = "kube-system")]
    pub(super) namespace: String,
    /// Name of the EtcdCluster.
    #[arg(long = "cluster", visible_alias = "name", default_value = "kube-etcd")]
    pub(super) name: String,
    /// Install the operator from this image first. On the node where `boot` has run, that finds the CA.
    #[arg(long, value_parser = crate::parse_image, conflicts_with = "abort")]
    pub(super) image: Option<String>,
    /// Client URL of boot etcd, `https://IP:PORT`. Default: that of the EtcdCluster, or of this node's
    /// boot etcd.
    #[arg(long, value_name = "URL")]
    pub(super) boot_endpoint: Option<String>,
    /// Program that stops and starts a boot etcd that is not a static pod.
    ///
    /// It is called as `PROGRAM drain|kill|start`. `drain` sends SIGTERM, and restarts boot etcd
    /// after 10 seconds unless `kill` follows. `kill` stops it permanently. `start` starts it
    /// unless it is running or was killed. Without this flag, a boot etcd outside the cluster's
    /// nodes is removed while it is running.
    #[arg(long, value_name = "PROGRAM")]
    pub(super) boot_command: Option<PathBuf>,
    /// Number of members, 1 to 9. Default: after `boot` and `kubeadm init`, one that grows with the
    /// control plane up to 3; with another installer, 3.
    #[arg(long, value_name = "COUNT")]
    pub(super) size: Option<i32>,
    #[arg(
        long,
        value_name = "VERSION",
        help = format!("etcd version of the members. Default: that of this node's boot etcd, or {}", default_version())
    )]
    pub(super) etcd_version: Option<String>,
    /// Repository of the etcd image. Default: the controller's --default-repository.
    #[arg(long = "etcd-repository", visible_alias = "repository")]
    pub(super) repository: Option<String>,
    /// Secret that holds the CA that boot etcd trusts. Default: etcd-ca.
    #[arg(long, value_name = "NAME")]
    pub(super) ca_secret: Option<String>,
    /// Only run the preflight checks. The EtcdCluster created for them is deleted afterwards.
    #[arg(long, conflicts_with = "abort")]
    pub(super) check: bool,
    /// Remove the new members and return to boot etcd. Possible until boot etcd has been removed.
    #[arg(long)]
    pub(super) abort: bool,
    /// Accept a new --boot-endpoint after all members were lost and a backup was restored into that
    /// boot etcd.
    ///
    /// Not needed if boot etcd has the same endpoint as in the first pivot.
    #[arg(long)]
    pub(super) restored: bool,
    #[command(flatten)]
    pub(super) backup: DefaultBackup,
    #[command(flatten)]
    pub(super) keys: BackupKeys,
    /// How long to wait for the pivot, in seconds or such as 10m.
    #[arg(long, value_name = "DURATION", default_value_t = 600, value_parser = parse_seconds)]
    pub(super) timeout: u64,
    /// Output format.
    #[arg(short, long, value_name = "FORMAT", value_enum, default_value_t = Output::Text)]
    pub(super) output: Output,
}

impl PivotArgs {
    /// Validates the flags that need no API.
    pub(super) fn validate(&self) -> Result<(), PivotError> {
        let usage = |text: String| Err(PivotError::Usage(text));
        for (flag, name) in [("--cluster", &self.name), ("--namespace", &self.namespace)] {
            if !is_label(name, 40) {
                return usage(format!(
                    "{flag} {name:?}: must be at most 40 lowercase letters, digits and '-'"
                ));
            }
        }
        if let Some(size) = self.size.filter(|size| !(1..=9).contains(size)) {
            return usage(format!("--size {size}: must be 1 to 9 (an odd number is recommended)"));
        }
        if let Some(version) = &self.etcd_version
            && EtcdVersion::parse(version.strip_prefix('v').unwrap_or(version)).is_none()
        {
            return usage(format!(
                "--etcd-version {version:?}: must be an etcd version such as 3.6.16"
            ));
        }
        if let Some(endpoint) = &self.boot_endpoint
            && strict_address(endpoint).is_none()
        {
            return usage(format!(
                "--boot-endpoint {endpoint:?}: must be https://<IP>:<port>, with an IPv6 address \
                 in brackets; plain HTTP and host names are not supported"
            ));
        }
        Ok(())
    }

    pub(super) async fn connect(&self) -> Result<ApiServers, ClientError> {
        let options = ClientOptions::from(self.api.clone());
        let Some(context) = &self.context else {
            return match ApiServers::connect(&options).await {
                // Right after `kubeadm init`, root has no kubeconfig of its own.
                Err(ClientError::InCluster(_)) if Path::new(ADMIN_CONF).exists() => {
                    ApiServers::connect(&ClientOptions {
                        kubeconfig: Some(ADMIN_CONF.into()),
                        ..options
                    })
                    .await
                }
                connected => connected,
            };
        };
        // The variable may list several files, which are merged only if it is read as such.
        let is_flag =
            |path: &PathBuf| std::env::var_os("KUBECONFIG").is_none_or(|all| *path != all);
        ApiServers::of_kubectl(options.kubeconfig.filter(is_flag).as_deref(), Some(context)).await
    }

    pub(super) fn goal(&self) -> Goal {
        match (self.check, self.abort) {
            (true, _) => Goal::Check,
            (false, true) => Goal::Abort,
            (false, false) => Goal::Pivot,
        }
    }
}

/// The values of `--output`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Output {
    /// A checklist on a terminal, otherwise one line per change.
    #[value(alias = "table")]
    Text,
    /// One JSON object per change.
    Json,
}
