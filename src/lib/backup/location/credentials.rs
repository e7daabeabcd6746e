//! Completes a bucket's URL from the variables and files that the cloud's own tools read. Without
//! credentials there, the machine's identity is used.
//!
//! The commands cannot read the bucket's Secret, because they run while the API is down.

use std::path::{Path, PathBuf};

use etcd_operator_types::text;

use super::address::{BucketUrl, Scheme, Settings};
use crate::aws::{AwsProfile, AwsProfileError, Environment, profile_files, variable};
use crate::bucket::{Bucket, Credentials, Encryption, GoogleKey, Provider, Redacted};
use crate::error::Error;
use crate::http::PublicCas;

/// The bucket with this process's credentials. `ca_file` replaces `AWS_CA_BUNDLE`.
pub(super) fn configure(url: &BucketUrl, ca_file: Option<&Path>) -> Result<Bucket, Error> {
    let bucket = locate(url, &variable)?;
    let is_s3 = matches!(bucket.provider, Provider::S3 { .. });
    let aws_ca_file = aws_ca_file().filter(|_| is_s3);
    Ok(Bucket { ca: read_ca(ca_file.or(aws_ca_file.as_deref()))?, ..bucket })
}

/// The CAs for an `https://` download. The variable may be meant for another server, so unlike
/// `ca_file` it does not replace the public CAs.
pub(super) fn download_ca(ca_file: Option<&Path>) -> Result<(Option<Vec<u8>>, PublicCas), Error> {
    Ok(match ca_file {
        Some(_) => (read_ca(ca_file)?, PublicCas::UnlessCaGiven),
        None => (read_ca(aws_ca_file().as_deref())?, PublicCas::Always),
    })
}

fn aws_ca_file() -> Option<PathBuf> {
    variable("AWS_CA_BUNDLE").map(PathBuf::from)
}

fn read_ca(file: Option<&Path>) -> Result<Option<Vec<u8>>, Error> {
    let Some(file) = file else { return Ok(None) };
    let unreadable = |error| {
        Error::Config(format!(
            "the CA in {}: {error}; name a readable PEM file with --bucket-ca or AWS_CA_BUNDLE",
            file.display()
        ))
    };
    std::fs::read(file).map(Some).map_err(unreadable)
}

pub(super) fn locate(url: &BucketUrl, variable: Environment<'_>) -> Result<Bucket, Error> {
    let (first, rest) = url.split_first();
    let endpoint = url.settings.endpoint.clone();
    match url.scheme {
        Scheme::S3 => s3(&url.path, url.settings.clone(), variable),
        Scheme::Https => {
            let endpoint = Some(format!("https://{first}"));
            s3(rest, Settings { endpoint, ..url.settings.clone() }, variable)
        }
        Scheme::Gs => {
            let token = variable("CLOUDSDK_AUTH_ACCESS_TOKEN").map(Redacted).map(GoogleKey::Token);
            Ok(bucket(&url.path, endpoint, Provider::Google(token)))
        }
        Scheme::Abs => {
            let key = variable("AZURE_STORAGE_KEY").map(Redacted);
            let endpoint = endpoint.or_else(|| variable("AZURE_STORAGE_SERVICE_ENDPOINT"));
            Ok(bucket(rest, endpoint, Provider::Azure { account: first.to_owned(), key }))
        }
    }
}

fn bucket(path: &str, endpoint: Option<String>, provider: Provider) -> Bucket {
    let endpoint = endpoint.unwrap_or_default();
    Bucket { path: path.to_owned(), endpoint, ca: None, address: None, provider }
}

/// The URL wins over a variable, and that over the profile, as in the AWS command line.
fn s3(path: &str, settings: Settings, variable: Environment<'_>) -> Result<Bucket, Error> {
    let [credentials_file, config_file] = profile_files(variable)
        .map(|file| file.and_then(|file| std::fs::read(file).ok()).unwrap_or_default())
        .map(|bytes| text::decode(&bytes).into_owned());
    let named = variable("AWS_PROFILE");
    let name = named.as_deref().unwrap_or("default");
    let (profile, missing_key) = AwsProfile::read_named(name, &credentials_file, &config_file);
    let credentials = match (access_key(variable)?, missing_key) {
        (Some(key), _) => Some(key),
        (None, None) => Some(profile.credentials),
        (None, Some(AwsProfileError::NoKey)) if named.is_none() => None,
        (None, Some(_)) => {
            return Err(Error::Config(format!(
                "the AWS profile {name} has no access key; set AWS_ACCESS_KEY_ID and \
                 AWS_SECRET_ACCESS_KEY, as `aws configure export-credentials --format env` prints \
                 them"
            )));
        }
    };
    let endpoint = settings
        .endpoint
        .or_else(|| variable("AWS_ENDPOINT_URL_S3"))
        .or_else(|| variable("AWS_ENDPOINT_URL"))
        .unwrap_or(profile.endpoint);
    let region = settings
        .region
        .or_else(|| variable("AWS_REGION"))
        .or_else(|| variable("AWS_DEFAULT_REGION"))
        .unwrap_or(profile.region);
    let provider = Provider::S3 {
        region,
        path_style: !settings.is_virtual_hosted && (profile.path_style || !endpoint.is_empty()),
        allows_http: settings.allows_http,
        credentials,
        encryption: Encryption::default(),
    };
    Ok(bucket(path, Some(endpoint), provider))
}

fn access_key(variable: Environment<'_>) -> Result<Option<Credentials>, Error> {
    let token = variable("AWS_SESSION_TOKEN").map(Redacted);
    match (variable("AWS_ACCESS_KEY_ID"), variable("AWS_SECRET_ACCESS_KEY")) {
        (Some(id), Some(secret)) => Ok(Some(Credentials { id, secret: Redacted(secret), token })),
        (None, None) => Ok(None),
        _ => Err(Error::Config(
            "only one of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY is set; set both".into(),
        )),
    }
}
