//! `snapshot salvage`: rebuilds a snapshot from a damaged data directory.

use std::path::{Path, PathBuf};

use clap::Args;
use etcd_operator_backup::history::{Moment, extract, local_zone};
use etcd_operator_backup::{DiskReserve, Identities, Store, make_plain};
use etcd_operator_command::identity::IdentityFlag;
use etcd_operator_command::links::DAMAGED_DATA;
use etcd_operator_command::output::{Format, Output, outln, printable};
use etcd_operator_salvage::{Input, salvage};

use super::error::SnapshotError;
use super::get::RESERVE_BYTES;
use super::read::parent;

const PARTIAL: u8 = 3;

#[derive(Args)]
#[command(after_long_help = "Exit codes:
  0  The snapshot is complete up to its revision
  1  There is no snapshot
  2  Invalid usage
  3  The snapshot is partial; what is in doubt is printed")]
pub(super) struct Salvage {
    /// The data directory of an etcd that is stopped, or a database or a snapshot. It is only read.
    data_dir: PathBuf,
    /// The plain snapshot to create.
    #[arg(value_name = "FILE")]
    out: PathBuf,
    /// A backup of the same cluster, or the directory of a continuous one. If the log reaches back to
    /// it, no page of the damaged database is needed.
    #[arg(long, value_name = "FILE|DIR")]
    backup: Option<PathBuf>,
    /// etcd's --wal-dir, if it has one.
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    #[command(flatten)]
    identity: IdentityFlag,
    #[command(flatten)]
    format: Format,
}

impl Salvage {
    pub(super) async fn run(&self) -> Result<u8, SnapshotError> {
        for path in [&self.data_dir].into_iter().chain(&self.wal_dir) {
            path.metadata().map_err(SnapshotError::file(path))?;
        }
        let mut input = Input::of(&self.data_dir);
        input.wal_dir = self.wal_dir.clone().unwrap_or(input.wal_dir);
        let (dir, mut backup) = (parent(&self.out), None);
        if let Some(source) = &self.backup {
            let work = tempfile::Builder::new().prefix(".salvage-").tempdir_in(dir);
            let work = work.map_err(SnapshotError::file(dir))?;
            let plain = work.path().join("backup.db");
            unpack_newest(source, self.identity.keys(), &plain).await?;
            backup = Some((plain, work));
        }
        let report = salvage(&input, backup.as_ref().map(|(plain, _)| plain.as_path()), &self.out)?;
        match self.format.output {
            Output::Json => outln!("{}", serde_json::json!(report)),
            Output::Table => {
                outln!("{}", printable(&format!("{}: {report}", self.out.display())));
                outln!(
                    "Restore it with a revision bump, and keep the damaged data: see {DAMAGED_DATA}"
                );
            }
        }
        Ok(if report.complete { 0 } else { PARTIAL })
    }
}

/// Writes the plain snapshot of a backup, or of the newest moment of a directory.
pub(crate) async fn unpack_newest(
    source: &Path,
    keys: Identities,
    out: &Path,
) -> Result<(), SnapshotError> {
    let space = DiskReserve { dir: parent(out).to_owned(), percent: 0, bytes: RESERVE_BYTES };
    if source.is_dir() {
        let store = Store::directory(source)?.with_keys(keys);
        extract(&store, Moment::Latest, &local_zone(), out, &space).await?;
    } else {
        make_plain(source, &keys, out, &space).await?;
    }
    super::walk(out, &source.display().to_string())
}
