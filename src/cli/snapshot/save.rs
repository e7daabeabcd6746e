//! `snapshot save`: takes a backup of a running member.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use etcd_operator_backup::history::{Budget, Cap, Notice, Recorder, Source, State};
use etcd_operator_backup::{Backup, DiskReserve, Error, FailureReason, Request, Store, take};
use etcd_operator_client::process::shutdown_signal;
use etcd_operator_client::{clock, unique_id};
use etcd_operator_etcd::client::{CALL_TIMEOUT, EtcdClient};
use etcd_operator_tls::client_config;
use futures::FutureExt as _;
use futures::future::join_all;
use rustls::ClientConfig;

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
    /// Endpoints of members, as for etcdctl (comma-separated or repeated). The first that is
    /// healthy is used, so name followers first.
    #[arg(
        long,
        visible_alias = "endpoints",
        env = "ETCDCTL_ENDPOINTS",
        required = true,
        value_delimiter = ',',
        value_name = "URL"
    )]
    endpoint: Vec<String>,
    /// CA certificate of etcd, in PEM format. Without it, TLS is not used.
    #[arg(long, env = "ETCDCTL_CACERT", value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Client certificate, in PEM format.
    #[arg(long, env = "ETCDCTL_CERT", value_name = "FILE")]
    cert: Option<PathBuf>,
    /// Client key, in PEM format.
    #[arg(long, env = "ETCDCTL_KEY", value_name = "FILE")]
    key: Option<PathBuf>,
    /// Go on recording every change until interrupted, so that any moment of this many seconds can
    /// be restored. Snapshots are taken and deleted as needed. At least 600.
    #[arg(
        long,
        value_name = "SECONDS",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "86400",
        value_parser = clap::value_parser!(u64).range(600..=2_678_400)
    )]
    continuous: Option<u64>,
    /// Encrypt to this public key of age. May be repeated.
    #[arg(long, short = 'r', value_name = "KEY")]
    recipient: Vec<String>,
    #[command(flatten)]
    format: Format,
}

impl Save {
    pub(super) async fn run(&self) -> Result<(), SnapshotError> {
        let tls = self.tls()?;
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
            recipients: self.recipient.clone(),
        };
        let reserve = DiskReserve::new(self.dir.clone(), 1);
        if let Some(seconds) = self.continuous {
            let request = &Request { backup: "continuous".into(), id: "auto".into(), ..request };
            return self.record(&store, reserve, request, Duration::from_secs(seconds)).await;
        }
        let mut failures = Vec::new();
        for url in self.endpoints() {
            let taken = with_bar("read from etcd", async |progress| {
                let client = EtcdClient::like_etcdctl(url, tls.clone()).await?;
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

    async fn record(
        &self,
        store: &Store,
        reserve: DiskReserve,
        request: &Request,
        window: Duration,
    ) -> Result<(), SnapshotError> {
        self.warn_of_newest(store, &self.connect().await?).await?;
        let connect = &|| self.connect().boxed();
        let notify = &|notice: Notice<'_>| match notice {
            Notice::Stored(_) => {}
            _ => errln!("{notice}"),
        };
        // The disk may be there for this alone, so only its free space limits the copy.
        let state = &State::new(Some(Budget::new(Cap::Bytes(u64::MAX), reserve)));
        let (is_standby, clock) = (&|| false, clock::now);
        let recorder =
            Recorder { connect, store, is_standby, request, window, clock, state, notify };
        tokio::select! {
            Err(error) = recorder.run() => Err(error.into()),
            never = recorder.take_snapshots() => match never {},
            () = shutdown_signal() => Ok(()),
        }
    }

    /// Reads the TLS files each time, because they may be renewed while a recorder runs.
    async fn connect(&self) -> Result<Vec<Arc<dyn Source>>, Error> {
        let tls = self.tls().map_err(|error| Error::Source(error.to_string()))?;
        let mut clients = Vec::<Arc<dyn Source>>::new();
        for url in self.endpoints() {
            clients.push(Arc::new(EtcdClient::like_etcdctl(url, tls.clone()).await?));
        }
        Ok(clients)
    }

    /// Warns if the directory's newest backup suggests a mistake in the flags.
    async fn warn_of_newest(
        &self,
        store: &Store,
        members: &[Arc<dyn Source>],
    ) -> Result<(), Error> {
        let Some(Backup { manifest, .. }) = store.list().await?.backups.pop() else {
            return Ok(());
        };
        let (dir, stored) = (self.dir.display(), manifest.cluster_id);
        let statuses = join_all(members.iter().map(|etcd| etcd.status(CALL_TIMEOUT))).await;
        let mut ids = statuses.into_iter().flatten().map(|status| status.cluster_id.to_string());
        if let Some(id) = ids.find(|id| *id != stored) {
            errln!(
                "Warning: {dir} has backups of the etcd cluster {stored}, and this is {id}. Unless it \
                 was restored from them, use another directory"
            );
        }
        if !manifest.recipients.is_empty() && self.recipient.is_empty() {
            errln!(
                "Warning: the newest backup in {dir} is encrypted, and what follows is not. To encrypt \
                 it too, pass --recipient"
            );
        }
        Ok(())
    }

    fn endpoints(&self) -> impl Iterator<Item = &str> {
        self.endpoint.iter().map(|url| url.trim()).filter(|url| !url.is_empty())
    }

    fn tls(&self) -> Result<Option<ClientConfig>, SnapshotError> {
        let read = |path: &Option<PathBuf>| {
            let read = |path: &Path| std::fs::read(path).map_err(SnapshotError::file(path));
            path.as_deref().map(read).transpose()
        };
        Ok(match (read(&self.cacert)?, read(&self.cert)?, read(&self.key)?) {
            (None, None, None) => None,
            (Some(ca), None, None) => Some(client_config(&ca, None)?),
            (Some(ca), Some(cert), Some(key)) => Some(client_config(&ca, Some((&cert, &key)))?),
            _ => return Err(SnapshotError::IncompleteTls),
        })
    }
}
