//! The address of a backup as a user writes it, and as a status prints it.

use std::fmt;
use std::path::{Path, PathBuf};

use strum::{Display, EnumString};

use crate::bucket::{Bucket, Provider, Redacted};

/// Where a backup is, or a directory of backups. [`crate::Location::open`] finds out which.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// A file or a directory of this machine.
    Path(PathBuf),
    /// An object or a prefix in a bucket.
    Bucket(BucketUrl),
    /// An HTTPS URL that carries its own credentials, such as a presigned one.
    Signed(Redacted),
}

/// `SCHEME://PATH?SETTINGS`. The settings take precedence over the environment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketUrl {
    pub(super) scheme: Scheme,
    /// Without a slash at the end.
    pub(super) path: String,
    /// Whether the path was written with a slash at the end, and so names no object.
    pub(super) is_prefix: bool,
    pub(super) settings: Settings,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Display, EnumString)]
#[strum(serialize_all = "lowercase", ascii_case_insensitive)]
pub(super) enum Scheme {
    /// `s3://BUCKET/PREFIX`
    S3,
    /// `gs://BUCKET/PREFIX`
    Gs,
    /// `abs://ACCOUNT/CONTAINER/PREFIX`
    Abs,
    /// A file on a web server. Where only a directory can be meant, or with settings, it is
    /// `https://HOST/BUCKET/PREFIX` in an S3-compatible store.
    Https,
}

/// What a client must know about a store, besides its credentials and its CA.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Settings {
    pub(super) endpoint: Option<String>,
    pub(super) region: Option<String>,
    /// Whether the bucket is a subdomain of the endpoint.
    pub(super) is_virtual_hosted: bool,
    /// Whether the endpoint may be `http://`.
    pub(super) allows_http: bool,
}

/// Why a text is no address. The messages quote no query, which may hold a signature.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The URL has this scheme.
    #[error("{0}:// is not supported; use s3://, gs://, abs://, https:// or a path")]
    Scheme(String),
    /// The URL has a parameter of this name that is unknown, or has an invalid value.
    #[error(
        "the URL's parameter {0:?} is not valid; use endpoint=URL, region=NAME, \
         addressing_style=virtual or allow_http=true"
    )]
    Parameter(String),
}

impl Address {
    /// Parses an argument. Whatever does not start with a scheme is a path.
    ///
    /// # Errors
    /// When it is a URL with an unknown scheme or parameter.
    pub fn parse(argument: PathBuf) -> Result<Self, AddressError> {
        let text = argument.to_str().unwrap_or_default();
        let url = text.split_once("://").filter(|(scheme, _)| !scheme.contains('/'));
        let Some((scheme, rest)) = url else { return Ok(Self::Path(argument)) };
        let scheme = scheme.parse().map_err(|_| AddressError::Scheme(scheme.to_owned()))?;
        let parsed = BucketUrl::parse(scheme, rest);
        // Only a download has a user, a fragment or a query of its own.
        let is_signed = || match &parsed {
            Ok(url) => url.path.contains(['?', '#']) || url.split_first().0.contains('@'),
            Err(_) => true,
        };
        if scheme == Scheme::Https && is_signed() {
            return Ok(Self::Signed(Redacted(text.to_owned())));
        }
        parsed.map(Self::Bucket)
    }

    /// The address of a file in this directory.
    #[must_use]
    pub fn join(&self, file: &str) -> Self {
        match self {
            Self::Path(dir) => Self::Path(dir.join(file)),
            Self::Bucket(url) => {
                let path = format!("{}/{file}", url.path);
                Self::Bucket(BucketUrl { path, is_prefix: false, ..url.clone() })
            }
            Self::Signed(_) => self.clone(),
        }
    }

    /// The path, if the address is on this machine.
    #[must_use]
    pub fn path(&self) -> Option<&Path> {
        match self {
            Self::Path(path) => Some(path),
            Self::Bucket(_) | Self::Signed(_) => None,
        }
    }
}

/// A signed URL is shown without its credentials, and a bucket's URL without a slash at the end.
impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Path(path) => path.display().fmt(f),
            Self::Bucket(url) => write!(f, "{}://{}{}", url.scheme, url.path, url.settings),
            Self::Signed(url) => {
                let public = url.0.split(['?', '#']).next().unwrap_or_default();
                let (_, rest) = public.split_once("://").unwrap_or_default();
                let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
                write!(f, "https://{}/{path}", authority.rsplit('@').next().unwrap_or_default())
            }
        }
    }
}

impl BucketUrl {
    fn parse(scheme: Scheme, rest: &str) -> Result<Self, AddressError> {
        // A prefix may contain a question mark.
        let with_query = rest.rsplit_once('?').filter(|(_, query)| query.contains('='));
        let (path, query) = with_query.unwrap_or((rest, ""));
        let is_prefix = path.ends_with('/');
        let path = path.trim_end_matches('/').to_owned();
        Ok(Self { scheme, path, is_prefix, settings: Settings::parse(query)? })
    }

    /// Whether nothing shows that the server is an object store.
    #[must_use]
    pub fn is_plain_https(&self) -> bool {
        self.scheme == Scheme::Https && self.settings == Settings::default()
    }

    /// The first segment of the path, and the rest.
    pub(super) fn split_first(&self) -> (&str, &str) {
        self.path.split_once('/').unwrap_or((&self.path, ""))
    }
}

impl Settings {
    fn parse(query: &str) -> Result<Self, AddressError> {
        let mut settings = Self::default();
        for parameter in query.split_terminator('&') {
            match parameter.split_once('=').unwrap_or((parameter, "")) {
                ("endpoint", url) if !url.is_empty() => settings.endpoint = Some(url.to_owned()),
                ("region", name) if !name.is_empty() => settings.region = Some(name.to_owned()),
                ("addressing_style", "virtual") => settings.is_virtual_hosted = true,
                ("allow_http", "true") => settings.allows_http = true,
                (name, _) => return Err(AddressError::Parameter(name.to_owned())),
            }
        }
        Ok(settings)
    }
}

/// The query with its question mark, or nothing.
impl fmt::Display for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parameters = [
            self.endpoint.as_ref().map(|url| format!("endpoint={url}")),
            self.region.as_ref().map(|name| format!("region={name}")),
            self.is_virtual_hosted.then(|| "addressing_style=virtual".to_owned()),
            self.allows_http.then(|| "allow_http=true".to_owned()),
        ];
        let query = Vec::from_iter(parameters.into_iter().flatten()).join("&");
        if query.is_empty() { Ok(()) } else { write!(f, "?{query}") }
    }
}

impl From<&Bucket> for Address {
    /// The address that leads a command to this bucket, given only the credentials and the CA.
    fn from(bucket: &Bucket) -> Self {
        let unless_empty = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        let endpoint = unless_empty(bucket.endpoint.trim_end_matches('/'));
        let mut settings = Settings { endpoint, ..Settings::default() };
        let (scheme, path) = match &bucket.provider {
            Provider::S3 { region, .. } => {
                settings.region = unless_empty(region);
                settings.is_virtual_hosted = settings.endpoint.is_some() && !bucket.is_path_style();
                settings.allows_http = bucket.is_plain_http();
                (Scheme::S3, bucket.path.clone())
            }
            Provider::Azure { account, .. } => (Scheme::Abs, format!("{account}/{}", bucket.path)),
            Provider::Google(_) => (Scheme::Gs, bucket.path.clone()),
        };
        Self::Bucket(BucketUrl { scheme, path, is_prefix: false, settings })
    }
}
