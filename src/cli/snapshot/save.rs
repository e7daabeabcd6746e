//! `snapshot save`: takes a backup of a running member.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use etcd_operator_backup::{DiskReserve, FailureReason, Request, Store, take};
use etcd_operator_client::{clock, unique_id};
use etcd_operator_etcd::client::{EtcdClient, Tls};

use super::error::SnapshotError;
use super::read::with_bar;
use super::rows::{Row, print};
use crate::output::{Format, errln};

/// Effectively no limit; the user can interrupt it.
const TIMEOUT: Duration = Duration::from_secs(86_400);

#[derive(Args)]
pub(super) struct Save {
    /// An existing directory to write to.
    dir: PathBuf,
    /// Client URLs of members (comma-separated or repeated). The first that is healthy is used, so
    /// name followers first.
    #[arg(
        long,
        visible_alias = "endpoints",
        env = "ETCDCTL_ENDPOINTS",
        required = true,
        value_delimiter = ',',
        value_name = "URL"
    )]
    endpoint: Vec<String>,
    /// CA certificate of etcd, in PEM format.
    #[arg(long, env = "ETCDCTL_CACERT", value_name = "FILE")]
    cacert: PathBuf,
    /// Client certificate, in PEM format.
    #[arg(long, env = "ETCDCTL_CERT", value_name = "FILE")]
    cert: PathBuf,
    /// Client key, in PEM format.
    #[arg(long, env = "ETCDCTL_KEY", value_name = "FILE")]
    key: PathBuf,
    #[command(flatten)]
    format: Format,
}

impl Save {
    pub(super) async fn run(&self) -> Result<(), SnapshotError> {
        let read = |path: &Path| std::fs::read(path).map_err(SnapshotError::file(path));
        let tls = Tls { ca: read(&self.cacert)?, cert: read(&self.cert)?, key: read(&self.key)? };
        let store = Store::directory(&self.dir)?;
        let request = Request {
            backup: String::new(),
            id: unique_id("manual"),
            cluster: String::new(),
            cluster_uid: String::new(),
            cluster_id: None,
            lineage: 0,
            timeout: TIMEOUT,
            operator_version: env!("CARGO_PKG_VERSION").to_owned(),
        };
        let reserve = DiskReserve::new(self.dir.clone(), 1);
        let mut failures = Vec::new();
        for url in self.endpoint.iter().filter_map(|endpoint| endpoint_url(endpoint)) {
            let taken = with_bar("read from etcd", async |progress| {
                let client = EtcdClient::new(&url, &tls).await?;
                take(&client, &store, &reserve, &request, clock::now(), progress).await
            });
            match taken.await {
                Ok(backup) => {
                    failures.iter().for_each(|failure| errln!("skipped {failure}"));
                    print(self.format, &[Row::of_backup(&self.dir, &backup)]);
                    return Ok(());
                }
                Err(error)
                    if matches!(
                        error.reason(),
                        FailureReason::SourceUnavailable | FailureReason::SourceCorrupt
                    ) =>
                {
                    failures.push(format!("{url}: {error}"));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Err(if failures.is_empty() {
            SnapshotError::NoEndpoint
        } else {
            SnapshotError::NoHealthyEndpoint(failures)
        })
    }
}

/// Like etcdctl, this takes `host:port` without a scheme, and ignores empty entries.
fn endpoint_url(endpoint: &str) -> Option<String> {
    let endpoint =
        Some(endpoint.trim().trim_end_matches('/')).filter(|endpoint| !endpoint.is_empty())?;
    Some(if endpoint.contains("://") { endpoint.to_owned() } else { format!("https://{endpoint}") })
}
