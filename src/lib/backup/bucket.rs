//! Buckets in S3-compatible stores, Azure Blob Storage and Google Cloud Storage.
//!
//! A [`Bucket`] is only a location with credentials. It can be opened as a [`Store`], encrypted for
//! a pod that needs it, or turned into a signed URL, from which a node downloads one object without
//! credentials. `provider` has the settings of each kind of store, and `client` builds its client.
//! `access` tests what the credentials allow.

mod access;
mod checksum;
mod client;
mod provider;

use std::net::IpAddr;
use std::time::Duration;

use object_store::path::Path;
use reqwest::Url;
use serde::{Deserialize, Serialize};

use crate::encryption::{Identities, seal};
use crate::error::{Error, FailureReason, store};
use crate::manifest::{Manifest, Name};
use crate::store::Store;
use client::GOOGLE_ENDPOINT;
use provider::is_name_byte;

pub use client::Objects;
pub use provider::{Credentials, Encryption, GoogleKey, Provider, Redacted};

/// A location in an object store.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Bucket {
    /// The bucket (in Azure, the container) and the prefix, such as `bucket/some/prefix`.
    pub path: String,
    /// The store's URL. If empty, the provider's own is used.
    pub endpoint: String,
    /// The CAs that sign the store's certificate, in PEM format. Defaults to the public root CAs.
    pub ca: Option<Vec<u8>>,
    /// The address of the endpoint's host, if DNS does not know it.
    pub address: Option<IpAddr>,
    /// The kind of store, and the credentials.
    pub provider: Provider,
}

impl Bucket {
    /// Splits the path into the bucket and the prefix.
    ///
    /// # Errors
    /// When the bucket is missing or invalid, or the prefix has an invalid segment.
    pub fn split_path(&self) -> Result<(String, Path), Error> {
        let field = self.provider.field();
        let (bucket, prefix) = self.path.split_once('/').unwrap_or((&self.path, ""));
        if bucket.is_empty() {
            return Err(Error::Config(format!(
                "{field}.path: {:?} names no bucket; use <bucket>/<prefix>",
                self.path
            )));
        }
        if !bucket.bytes().all(is_name_byte) {
            return Err(Error::Config(format!(
                "{field}.path: {bucket:?} is not a valid bucket name; use <bucket>/<prefix>"
            )));
        }
        let prefix = Path::parse(prefix)
            .map_err(|error| Error::Config(format!("{field}.path: {:?}: {error}", self.path)))?;
        Ok((bucket.to_owned(), prefix))
    }

    /// Opens the store without sending a request.
    ///
    /// # Errors
    /// When the configuration is unusable.
    pub fn store(&self) -> Result<Store, Error> {
        let ((objects, _), prefix) = self.objects()?;
        let store = Store::objects(objects, prefix).located_at(self.location());
        Ok(if self.is_plain_http() { store.without_tls() } else { store })
    }

    /// Whether the user has allowed an endpoint without TLS, and named one.
    pub(crate) fn is_plain_http(&self) -> bool {
        matches!(self.provider, Provider::S3 { allows_http: true, .. })
            && self.endpoint.starts_with("http://")
    }

    /// Encrypts the location, with its credentials, to the keys of a pod.
    ///
    /// # Errors
    /// When there is no recipient, or one is invalid.
    pub fn seal(&self, recipients: &[String]) -> Result<String, Error> {
        seal(
            recipients,
            &serde_json::to_vec(self).map_err(|error| Error::Config(error.to_string()))?,
        )
    }

    /// Reverses [`Self::seal`].
    ///
    /// # Errors
    /// When it was sealed for other keys, or by another version.
    pub fn unseal(keys: &Identities, sealed: &str) -> Result<Self, Error> {
        // The parser's message could quote the credentials.
        serde_json::from_slice(&keys.open(sealed)?).map_err(|_| {
            Error::Config("the plugin and the operator have different versions".into())
        })
    }

    /// Returns the manifest of the backup whose data is at this path, and a URL from which anyone
    /// can download that data for the duration `valid`.
    ///
    /// # Errors
    /// When there is no such backup, or the store does not respond.
    pub async fn signed(&self, valid: Duration) -> Result<(Manifest, String), Error> {
        let field = self.provider.field();
        let url = self.signed_url(valid).await?;
        let ((objects, _), object) = self.objects()?;
        let parts: Vec<_> = object.parts().collect();
        let name =
            parts.split_last().and_then(|(file, dir)| Some((Name::parse(file.as_ref())?, dir)));
        let Some((name, dir)) = name.filter(|(name, _)| object.filename() == Some(&name.data()))
        else {
            let why = format!(
                "{field}.path: {:?} is not a backup; use <bucket>/<prefix>/<time>-<id>.db.zst, as \
                 in status.newest of an EtcdBackup",
                self.path
            );
            return Err(Error::Config(why));
        };
        let manifest =
            Store::objects(objects, dir.iter().cloned().collect()).manifest(&name).await?;
        self.store()?.check_confidential(&manifest.recipients)?;
        Ok((manifest, url))
    }

    /// Whether the store says that a backup's data, or its manifest, is not under this prefix. A store
    /// that fails or denies the request has not said so.
    pub async fn lacks_backup(&self, data: &str) -> bool {
        let Some((store, name)) = self.store().ok().zip(Name::parse(data)) else { return false };
        let lacks = async |file: String| {
            let found = store.modified(&file).await;
            found.is_err_and(|error| error.reason() == FailureReason::StoreMissing)
        };
        lacks(name.data()).await || lacks(name.manifest()).await
    }

    /// A URL from which anyone can download the object at this path for the duration `valid`.
    ///
    /// # Errors
    /// When the credentials cannot sign it.
    pub async fn signed_url(&self, valid: Duration) -> Result<String, Error> {
        if matches!(self.provider, Provider::Google(Some(GoogleKey::Token(_)))) {
            let why = "gcs.gcpSecret: nodes download a backup from a signed URL, which an access \
                       token cannot sign; use credentials.json";
            return Err(Error::Config(why.into()));
        }
        // The library signs for Google's own host, whatever the endpoint.
        if matches!(self.provider, Provider::Google(_))
            && !["", GOOGLE_ENDPOINT].contains(&self.endpoint())
        {
            let why = format!(
                "gcs.endpoint: nodes download a backup from a signed URL, which is supported only \
                 for storage.googleapis.com, not for {:?}; copy the backup and its manifest to a \
                 node",
                self.endpoint
            );
            return Err(Error::Config(why));
        }
        let ((_, signer), object) = self.objects()?;
        let url = signer.signed_url(reqwest::Method::GET, &object, valid).await;
        Ok(url.map_err(store(format!("{}: signing a URL", self.provider.field())))?.into())
    }

    /// The location as one URL: `<endpoint>/<path>`, or at a provider's own endpoint `s3://<path>`,
    /// `gs://<path>` or `abs://<account>/<path>`.
    #[must_use]
    pub fn location(&self) -> String {
        let path = &self.path;
        match (self.checked_url(self.endpoint()), &self.provider) {
            (Ok(endpoint), _) => format!("{endpoint}/{path}"),
            (Err(_), _) if !self.endpoint.is_empty() => String::new(),
            (Err(_), Provider::S3 { .. }) => format!("s3://{path}"),
            (Err(_), Provider::Azure { account, .. }) => format!("abs://{account}/{path}"),
            (Err(_), Provider::Google(_)) => format!("gs://{path}"),
        }
    }

    /// Validates and normalises a URL. object_store panics when it signs a request to an invalid
    /// one.
    fn checked_url(&self, url: &str) -> Result<String, Error> {
        let field = self.provider.field();
        let bad = |why: &str| {
            Error::Config(format!("{field}.endpoint: {url:?} is not a valid URL: {why}"))
        };
        let parsed = Url::parse(url).map_err(|error| bad(&error.to_string()))?;
        let host = parsed.host_str().unwrap_or_default();
        if !is_address(host) && !host.bytes().all(is_name_byte) {
            return Err(bad("its host contains invalid characters"));
        }
        Ok(parsed.as_str().trim_end_matches('/').to_owned())
    }

    fn endpoint(&self) -> &str {
        self.endpoint.trim_end_matches('/')
    }
}

fn is_address(host: &str) -> bool {
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests;
