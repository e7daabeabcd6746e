//! `recover from-snapshot`: a rebuild whose only source is the backup that the administrator names.
//! Naming it counts as consent to lose newer writes, and to use it even if it is of another
//! history.

use std::path::{Path, PathBuf};

use clap::Args;
use etcd_operator_backup::{Address, DiskReserve, Location, Progress, SpaceCheck, SpaceError};
use etcd_operator_command::console::Console;
use etcd_operator_command::identity::IdentityFlag;
use etcd_operator_command::location::AddressParser;
use etcd_operator_command::moment::{HistoryFlag, To};
use etcd_operator_command::output::say;
use etcd_operator_etcd::db::Db;
use etcd_operator_node::contract::Paths;
use etcd_operator_node::disk::LOG_RESERVE;
use etcd_operator_plan::sources::{Condition, Consent, Kind};

use super::flags::GoneFlag;
use crate::collect::collect;
use crate::error::RecoverError;
use crate::preconditions::{check_others_gone, check_space};
use crate::procedure::{Rebuild, RebuildFlags};
use crate::sources::{Evaluated, verify_snapshot};
use crate::target::Target;

#[derive(Args)]
pub(super) struct FromSnapshot {
    /// The backup (`.db.zst`), a plain snapshot (`.db`), or the directory of a continuous backup: a
    /// path, a URL such as s3://BUCKET/PREFIX, or a presigned HTTPS URL.
    #[arg(value_name = "FILE|DIR|URL", value_parser = AddressParser)]
    snapshot: Address,
    #[command(flatten)]
    to: To,
    #[command(flatten)]
    history: HistoryFlag,
    #[command(flatten)]
    identity: IdentityFlag,
    /// CA certificates for the URL's server, in PEM format. Default: the public CAs.
    #[arg(long, visible_alias = "bucket-ca", value_name = "FILE")]
    url_ca: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    others: GoneFlag,
    #[command(flatten)]
    options: RebuildFlags,
}

impl FromSnapshot {
    pub(super) async fn run(self) -> Result<(), RecoverError> {
        let report = collect(&self.target).await?;
        let paths = self.target.paths();
        let mut rebuild = Rebuild::begin(&paths, &report, self.options, Console::Stdout)?;
        // A download may take minutes, so this refusal comes first.
        check_others_gone(&paths, &report, &self.others.gone).await?;
        if let Some(own) = report.own() {
            say!(
                "Note: this node has intact member data up to term {} and index {}; `recover \
                 from-survivor` may lose less",
                own.last_term,
                own.last_index
            );
        }
        let backup = Location::open(&self.snapshot, self.url_ca.as_deref()).await?;
        let backup = self.history.choose(backup)?;
        say!("{backup}: {}", self.describe_loss(&backup).await?);
        check_space(&paths, known_size(&self.snapshot)?)?;
        let source = self.evaluate(&backup, &paths, rebuild.sources.new_file("backup.db")).await?;
        rebuild.sources.add(source);
        rebuild.finish_with_flags(&[Consent::NamedBackup], &self.others.gone).await
    }

    /// Says which writes a recovery from this backup loses.
    async fn describe_loss(&self, backup: &Location) -> Result<String, RecoverError> {
        if let Some(store) = self.to.directory(backup)? {
            let moment = self.to.describe(store).await?;
            return Ok(format!("as of {moment}; all later writes will be lost"));
        }
        Ok(match backup.manifest().await? {
            Some(manifest) => format!(
                "taken at {} (revision {}); all later writes will be lost",
                manifest.taken, manifest.revision
            ),
            None => "no manifest, so its age is unknown; all later writes will be lost".to_owned(),
        })
    }

    /// Unpacks the backup into the plain snapshot `out`, and verifies it.
    async fn evaluate(
        &self,
        backup: &Location,
        paths: &Paths,
        out: PathBuf,
    ) -> Result<Evaluated, RecoverError> {
        let name = backup.to_string();
        say!("reading {name} ...");
        let bytes = self.unpack(backup, paths, &out).await?;
        verify_snapshot(&out, &name)?;
        say!("verified a snapshot of {bytes} bytes");
        let revision = Db::open(&out).and_then(|mut db| db.revision()).unwrap_or(0);
        let mut source = Evaluated::new(name, Kind::Backup, Condition::Verified, revision);
        source.source.keys =
            Db::open(&out).and_then(|db| db.keys()).ok().map(|counted| counted.keys);
        Ok(Evaluated { snapshot: Some(out), backup: Some(backup.address().clone()), ..source })
    }

    /// Returns the size of the snapshot.
    async fn unpack(
        &self,
        backup: &Location,
        paths: &Paths,
        out: &Path,
    ) -> Result<u64, RecoverError> {
        let keys = self.identity.keys();
        if let Some(store) = self.to.directory(backup)? {
            let space = DiskReserve { dir: paths.recovery(), percent: 0, bytes: LOG_RESERVE };
            return Ok(self.to.extract(store, keys, out, &space).await?.db_bytes);
        }
        Ok(backup.make_plain(&keys, out, &DataDisk(paths), &Progress::default()).await?.db_bytes)
    }
}

/// The size in bytes, or 0 if it is not known before the download.
fn known_size(backup: &Address) -> Result<u64, RecoverError> {
    let Some(path) = backup.path() else { return Ok(0) };
    Ok(path.metadata().map_err(RecoverError::file(path))?.len())
}

/// Watches the free space while a backup of unknown size is unpacked.
struct DataDisk<'p>(&'p Paths);

impl SpaceCheck for DataDisk<'_> {
    fn check(&self, bytes: u64) -> Result<(), SpaceError> {
        check_space(self.0, bytes).map_err(SpaceError::other)
    }
}
