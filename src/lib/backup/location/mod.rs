//! Finds the backup that a command's argument names: a file or a directory, on this machine or in a
//! bucket.
//!
//! `address` parses the argument, and `credentials` completes a bucket's URL from the environment.
//! [`Location`] then hides where the data is.

mod address;
mod credentials;
#[cfg(test)]
mod tests;

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::io::AsyncRead;

pub use self::address::{Address, AddressError, BucketUrl};
use crate::bucket::Bucket;
use crate::encryption::Identities;
use crate::error::{Error, FailureReason};
use crate::fetch::{body, request};
use crate::http::PublicCas;
use crate::manifest::{Manifest, Name};
use crate::plain::{Expected, UnpackError, manifest_beside, write_plain};
use crate::progress::{Progress, counted};
use crate::scratch::directory_of;
use crate::space::SpaceCheck;
use crate::store::Store;
use crate::stream::Verified;

/// A directory of backups, or one backup or snapshot.
#[derive(Clone)]
pub struct Location {
    address: Address,
    kind: Kind,
}

#[derive(Clone)]
enum Kind {
    /// A local directory, or a prefix in a bucket.
    Directory(Store),
    File(PathBuf),
    /// The object of this name, in the store of its prefix.
    Object(Store, String),
    Download {
        url: String,
        ca: Option<Vec<u8>>,
        public: PublicCas,
    },
}

/// One backup or snapshot, opened for reading.
pub struct Stored {
    /// Its bytes as they are stored.
    pub data: Box<dyn AsyncRead + Send + Unpin>,
    /// Their number, or 0 if that is unknown.
    pub bytes: u64,
    /// The manifest beside it, if there is one.
    pub manifest: Option<Manifest>,
}

impl Location {
    /// Finds out whether an address names a file or a directory. `ca_file` has the CAs of a server
    /// that no public CA has signed.
    ///
    /// # Errors
    /// When the settings or the credentials of a bucket are unusable. A missing file is an error
    /// only once it is read.
    pub async fn open(address: &Address, ca_file: Option<&Path>) -> Result<Self, Error> {
        let download = |url| {
            credentials::download_ca(ca_file).map(|(ca, public)| Kind::Download { url, ca, public })
        };
        let kind = match address {
            Address::Path(path) => return Self::of_path(path),
            Address::Signed(url) => download(url.0.clone())?,
            // It may be any web server, which must not be sent the credentials for S3.
            Address::Bucket(url) if url.is_plain_https() => download(address.to_string())?,
            Address::Bucket(url) if url.is_prefix => {
                Kind::Directory(Self::open_directory(address, ca_file)?)
            }
            Address::Bucket(url) => in_bucket(credentials::configure(url, ca_file)?).await?,
        };
        Ok(Self { address: address.clone(), kind })
    }

    /// A file or a directory of this machine.
    ///
    /// # Errors
    /// When it is a directory that cannot be opened.
    pub fn of_path(path: &Path) -> Result<Self, Error> {
        let kind = if path.is_dir() {
            Kind::Directory(Store::directory(path)?)
        } else {
            Kind::File(path.to_owned())
        };
        Ok(Self { address: Address::Path(path.to_owned()), kind })
    }

    /// A file in a bucket whose credentials the caller has. This sends no request.
    ///
    /// # Errors
    /// When the bucket's settings are unusable.
    pub fn of_object(prefix: &Bucket, file: &str) -> Result<Self, Error> {
        let kind = Kind::Object(store_of(prefix)?, file.to_owned());
        Ok(Self { address: Address::from(prefix).join(file), kind })
    }

    /// Opens an address that must be a directory or a prefix. This sends no request.
    ///
    /// # Errors
    /// When it is a file, a local directory is missing, or a bucket's settings are unusable.
    pub fn open_directory(address: &Address, ca_file: Option<&Path>) -> Result<Store, Error> {
        match address {
            Address::Path(dir) if dir.is_dir() => Store::directory(dir),
            Address::Bucket(url) => store_of(&credentials::configure(url, ca_file)?),
            Address::Path(_) | Address::Signed(_) => Err(Error::Config(format!(
                "{address} is not a directory; name one that exists, or a URL such as \
                 s3://BUCKET/PREFIX"
            ))),
        }
    }

    /// Opens a directory or a prefix for a writer, which outlasts an outage of the bucket. Returns the
    /// store, and the address under which readers find it.
    ///
    /// # Errors
    /// As for [`Self::open_directory`].
    pub fn open_for_writing(
        address: &Address,
        ca_file: Option<&Path>,
    ) -> Result<(Store, Address), Error> {
        let Address::Bucket(url) = address else {
            return Ok((Self::open_directory(address, ca_file)?, address.clone()));
        };
        let bucket = credentials::configure(url, ca_file)?;
        let for_readers =
            if url.is_plain_https() { Address::from(&bucket) } else { address.clone() };
        Ok((bucket.store()?, for_readers))
    }

    /// The bucket that a URL names, with this process's settings and credentials. This sends no
    /// request.
    ///
    /// # Errors
    /// When the credentials or the CA are unusable.
    pub fn bucket(url: &BucketUrl, ca_file: Option<&Path>) -> Result<Bucket, Error> {
        credentials::configure(url, ca_file)
    }

    /// Whether an address, with this process's environment, leads to the store and the prefix that
    /// `url` names by itself.
    #[must_use]
    pub fn is_same_prefix(address: &Address, url: &str) -> bool {
        let other = Address::parse(url.into());
        let (Address::Bucket(given), Ok(Address::Bucket(other))) = (address, other) else {
            return false;
        };
        match (credentials::configure(given, None), credentials::locate(&other, &|_| None)) {
            (Ok(given), Ok(other)) => given.location() == other.location(),
            _ => false,
        }
    }

    /// Makes readers see only the history with this name.
    ///
    /// # Errors
    /// When it is a file.
    pub fn with_history(self, name: &str) -> Result<Self, Error> {
        let Kind::Directory(store) = self.kind else {
            return Err(Error::Config(format!("--history: {} is not a directory", self.address)));
        };
        Ok(Self { kind: Kind::Directory(store.with_history(Some(name.to_owned()))), ..self })
    }

    /// The address at which it was opened.
    #[must_use]
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// Its backups, if it is a directory.
    #[must_use]
    pub fn directory(&self) -> Option<&Store> {
        match &self.kind {
            Kind::Directory(store) => Some(store),
            Kind::File(_) | Kind::Object(..) | Kind::Download { .. } => None,
        }
    }

    /// The directory that has this file. A download has none.
    ///
    /// # Errors
    /// When a local directory cannot be opened.
    pub fn parent(&self) -> Result<Option<Store>, Error> {
        match &self.kind {
            Kind::File(file) => Store::directory(directory_of(file)).map(Some),
            Kind::Object(store, _) => Ok(Some(store.clone())),
            Kind::Directory(_) | Kind::Download { .. } => Ok(None),
        }
    }

    /// One of this directory's backups.
    #[must_use]
    pub fn backup(&self, name: &Name) -> Self {
        let address = self.address.join(&name.data());
        let kind = match (address.path(), self.directory()) {
            (Some(file), _) => Kind::File(file.to_owned()),
            (None, Some(store)) => Kind::Object(store.clone(), name.data()),
            (None, None) => self.kind.clone(),
        };
        Self { address, kind }
    }

    /// The manifest beside this file. A snapshot of another tool has none, nor does a download.
    ///
    /// # Errors
    /// When the manifest exists but cannot be read.
    pub async fn manifest(&self) -> Result<Option<Manifest>, UnpackError> {
        match &self.kind {
            Kind::File(file) => manifest_beside(file),
            Kind::Object(store, file) => {
                let Some(name) = Name::parse(file) else { return Ok(None) };
                match store.manifest(&name).await {
                    Err(Error::Store { reason: FailureReason::StoreMissing, .. }) => Ok(None),
                    read => read.map(Some).map_err(UnpackError::ManifestInvalid),
                }
            }
            Kind::Directory(_) | Kind::Download { .. } => Ok(None),
        }
    }

    /// Opens this file.
    ///
    /// # Errors
    /// When it or its manifest cannot be read, or it is a directory.
    pub async fn read(&self) -> Result<Stored, UnpackError> {
        let failed = |source| UnpackError::Snapshot { name: self.to_string(), source };
        let (data, bytes): (Box<dyn AsyncRead + Send + Unpin>, u64) = match &self.kind {
            Kind::File(path) => {
                let unreadable = |source| UnpackError::Io { path: path.clone(), source };
                let file = tokio::fs::File::open(path).await.map_err(unreadable)?;
                let bytes = file.metadata().await.map_err(unreadable)?.len();
                (Box::new(file), bytes)
            }
            Kind::Object(store, file) => {
                let (data, bytes) = store.read_object(file).await.map_err(failed)?;
                (Box::new(data), bytes)
            }
            Kind::Download { url, ca, public } => {
                let response = request(url, ca.as_deref(), *public, None).await.map_err(failed)?;
                (Box::new(body(response).map_err(UnpackError::Download)?), 0)
            }
            Kind::Directory(_) => {
                return Err(failed(Error::Config("it is a directory; name a file in it".into())));
            }
        };
        Ok(Stored { data, bytes, manifest: self.manifest().await? })
    }

    /// Unpacks and verifies this file. The plain snapshot `out` appears only once it is complete
    /// and durable.
    ///
    /// # Errors
    /// As for [`crate::make_plain`].
    pub async fn make_plain(
        &self,
        keys: &Identities,
        out: &Path,
        space: &dyn SpaceCheck,
        progress: &Progress,
    ) -> Result<Verified, UnpackError> {
        let Stored { data, bytes, manifest } = self.read().await?;
        let expected = manifest.map(Expected::from);
        write_plain(counted(data, bytes, progress), &self.to_string(), expected, keys, out, space)
            .await
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address.fmt(f)
    }
}

/// A path in a bucket is a prefix, unless it has the name of a backup or an object is there.
///
/// A bucket can have an object and a prefix of the same name, as after a migration from
/// coreos/etcd-operator, which wrote its snapshot to the path itself. A prefix with backups then wins.
async fn in_bucket(bucket: Bucket) -> Result<Kind, Error> {
    let as_prefix = store_of(&bucket)?;
    let Some((parent, file)) = bucket.path.rsplit_once('/') else {
        return Ok(Kind::Directory(as_prefix));
    };
    let parent = store_of(&Bucket { path: parent.to_owned(), ..bucket.clone() })?;
    if Name::parse(file).is_some() {
        return Ok(Kind::Object(parent, file.to_owned()));
    }
    match parent.has_content(file).await {
        Ok(true) if !as_prefix.has_backups().await? => Ok(Kind::Object(parent, file.to_owned())),
        Ok(_) => Ok(Kind::Directory(as_prefix)),
        // The response to a HEAD request has no body, so only a listing can give the cause.
        Err(error) => Err(as_prefix.list().await.err().unwrap_or(error)),
    }
}

/// Like [`Bucket::signed`], for the snapshot of another tool, which has no manifest. Returns `None`
/// if the path is a prefix, or has the name of a backup.
///
/// # Errors
/// When the store does not respond, or is reached without TLS.
pub async fn signed_snapshot(bucket: &Bucket, valid: Duration) -> Result<Option<String>, Error> {
    let kind = in_bucket(bucket.clone()).await?;
    if !matches!(kind, Kind::Object(_, file) if Name::parse(&file).is_none()) {
        return Ok(None);
    }
    bucket.store()?.check_confidential(&[])?;
    bucket.signed_url(valid).await.map(Some)
}

fn store_of(bucket: &Bucket) -> Result<Store, Error> {
    Ok(bucket.store()?.listing_all_or_failing())
}
