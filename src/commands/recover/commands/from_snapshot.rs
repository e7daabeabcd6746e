//! `recover from-snapshot`: a rebuild whose only source is the backup that the administrator names.
//! Naming it counts as consent to lose newer writes, and to use it even if it is of another
//! history.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use clap::Args;
use etcd_operator_backup::{
    DiskReserve, SpaceCheck, SpaceError, fetch, make_plain, manifest_beside, write_plain,
};
use etcd_operator_command::console::Console;
use etcd_operator_command::identity::IdentityFlag;
use etcd_operator_command::moment::To;
use etcd_operator_command::output::outln;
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
    /// The backup (`.db.zst`) or plain snapshot (`.db`): a file, or an HTTPS URL that needs no
    /// credentials, such as a presigned URL. Or the directory of a continuous backup.
    #[arg(value_name = "FILE|DIR|URL")]
    snapshot: Location,
    #[command(flatten)]
    to: To,
    #[command(flatten)]
    identity: IdentityFlag,
    /// CA certificates for the URL's server, in PEM format. Default: the public CAs.
    #[arg(long, value_name = "FILE")]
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
            outln!(
                "Note: this node has intact member data up to term {} and index {}; `recover \
                 from-survivor` may lose less",
                own.last_term,
                own.last_index
            );
        }
        outln!("{}: {}", self.snapshot, self.describe_loss().await?);
        check_space(&paths, self.snapshot.known_size()?)?;
        let source = self.evaluate(&paths, rebuild.sources.new_file("backup.db")).await?;
        rebuild.sources.add(source);
        rebuild.finish_with_flags(&[Consent::NamedBackup], &self.others.gone).await
    }

    /// The directory, if the backup is a continuous one.
    fn history(&self) -> Result<Option<&Path>, RecoverError> {
        let path = match &self.snapshot {
            Location::File(path) => path,
            Location::Url(_) => Path::new("a URL"),
        };
        Ok(self.to.applies_to(path).map_err(RecoverError::History)?.then_some(path))
    }

    /// Says which writes a recovery from this backup loses.
    async fn describe_loss(&self) -> Result<String, RecoverError> {
        if let Some(dir) = self.history()? {
            let moment = self.to.describe(dir).await.map_err(RecoverError::History)?;
            return Ok(format!("as of {moment}; all later writes will be lost"));
        }
        let manifest = match &self.snapshot {
            Location::File(file) => manifest_beside(file)?,
            Location::Url(_) => None,
        };
        Ok(match manifest {
            Some(manifest) => format!(
                "taken at {} (revision {}); all later writes will be lost",
                manifest.taken, manifest.revision
            ),
            None => "no manifest, so its age is unknown; all later writes will be lost".to_owned(),
        })
    }

    /// Unpacks the backup into the plain snapshot `out`, and verifies it.
    async fn evaluate(&self, paths: &Paths, out: PathBuf) -> Result<Evaluated, RecoverError> {
        let name = self.snapshot.to_string();
        outln!("reading {name} ...");
        let bytes = self.unpack(paths, &out).await?;
        verify_snapshot(&out, &name)?;
        outln!("verified a snapshot of {bytes} bytes");
        let revision = Db::open(&out).and_then(|mut db| db.revision()).unwrap_or(0);
        let source = Evaluated::new(name, Kind::Backup, Condition::Verified, revision);
        Ok(Evaluated { snapshot: Some(out), ..source })
    }

    /// Returns the size of the snapshot.
    async fn unpack(&self, paths: &Paths, out: &Path) -> Result<u64, RecoverError> {
        let keys = self.identity.keys();
        if let Some(dir) = self.history()? {
            let space = DiskReserve { dir: paths.recovery(), percent: 0, bytes: LOG_RESERVE };
            let extracted = self.to.extract(dir, keys, out, &space).await;
            return Ok(extracted.map_err(RecoverError::History)?.db_bytes);
        }
        let space = DataDisk(paths);
        match &self.snapshot {
            Location::File(file) => Ok(make_plain(file, &keys, out, &space).await?.db_bytes),
            Location::Url(url) => {
                let read = |ca: &Path| std::fs::read(ca).map_err(RecoverError::file(ca));
                let ca = self.url_ca.as_deref().map(read).transpose()?;
                let body = fetch(url, ca.as_deref(), None).await.map_err(RecoverError::Download)?;
                Ok(write_plain(body, &self.snapshot.to_string(), None, &keys, out, &space)
                    .await?
                    .db_bytes)
            }
        }
    }
}

/// Watches the free space while a backup of unknown size is unpacked.
struct DataDisk<'p>(&'p Paths);

impl SpaceCheck for DataDisk<'_> {
    fn check(&self, bytes: u64) -> Result<(), SpaceError> {
        check_space(self.0, bytes).map_err(SpaceError::other)
    }
}

#[derive(Debug, thiserror::Error)]
#[error(
    "{0}:// is not supported; use a presigned https URL (aws s3 presign), or copy the backup to \
     this node"
)]
struct UnsupportedScheme(String);

/// Where a backup is stored.
#[derive(Clone)]
enum Location {
    File(PathBuf),
    Url(String),
}

impl FromStr for Location {
    type Err = UnsupportedScheme;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once("://") {
            None => Ok(Self::File(text.into())),
            Some(("https", _)) => Ok(Self::Url(text.to_owned())),
            Some((scheme, _)) => Err(UnsupportedScheme(scheme.to_owned())),
        }
    }
}

/// Omits the query string, which holds the signature.
impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(file) => write!(f, "{}", file.display()),
            Self::Url(url) => f.write_str(url.split(['?', '#']).next().unwrap_or_default()),
        }
    }
}

impl Location {
    /// The size in bytes, or 0 if it is not known before the download.
    fn known_size(&self) -> Result<u64, RecoverError> {
        match self {
            Self::File(file) => {
                Ok(std::fs::metadata(file).map_err(RecoverError::file(file))?.len())
            }
            Self::Url(_) => Ok(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_shown_without_its_signature_and_only_https_is_accepted() {
        let url =
            Location::from_str("https://store.example/b/x.db.zst?X-Amz-Signature=secret").unwrap();
        assert_eq!(url.to_string(), "https://store.example/b/x.db.zst");
        assert!(matches!(Location::from_str("backups/x.db.zst"), Ok(Location::File(_))));
        for bad in ["http://store.example/x.db.zst", "s3://bucket/x.db.zst"] {
            let Err(why) = Location::from_str(bad) else { panic!("{bad}") };
            assert!(why.to_string().contains("presigned https URL"), "{why}");
        }
    }
}
