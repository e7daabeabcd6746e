//! Configures the bucket that an EtcdBackup or an EtcdRestore describes, for the controller and the
//! plugin. This reads its Secrets, resolves its Service, and checks that its location is allowed.
//!
//! The crate `backup` cannot do this: it runs while the API is down, and has no Kubernetes client.

mod error;
#[cfg(test)]
mod tests;

use std::net::IpAddr;

use etcd_operator_api::backup::{Bucket, S3Store};
use etcd_operator_backup::{self as backup, AwsProfile, Encryption, GoogleKey, Provider, Redacted};
use etcd_operator_types::text;
use k8s_openapi::api::core::v1::{Secret, Service};
use kube::Api;

pub use self::error::{ServiceError, StoreError};

/// The bucket with the credentials and the CA from these Secrets, and with its Service's address.
///
/// # Errors
/// When a Secret or the Service cannot be read, or `allowed` is not empty and lacks the bucket.
pub async fn configure_bucket(
    secrets: &Api<Secret>,
    spec: &Bucket,
    allowed: &[String],
) -> Result<backup::Bucket, StoreError> {
    configure(&Secrets { api: secrets, planned: None }, spec, allowed).await
}

/// The bucket that [`configure_bucket`] will return once the Secret `planned` has been written.
///
/// # Errors
/// As for [`configure_bucket`].
pub async fn configure_planned_bucket(
    secrets: &Api<Secret>,
    planned: &Secret,
    spec: &Bucket,
    allowed: &[String],
) -> Result<backup::Bucket, StoreError> {
    configure(&Secrets { api: secrets, planned: Some(planned) }, spec, allowed).await
}

/// The Secrets of a namespace.
struct Secrets<'a> {
    api: &'a Api<Secret>,
    /// Takes the place of the Secret of its name.
    planned: Option<&'a Secret>,
}

impl Secrets<'_> {
    async fn read(&self, field: &str, name: &str) -> Result<Secret, StoreError> {
        match self.planned.filter(|planned| planned.metadata.name.as_deref() == Some(name)) {
            Some(planned) => Ok(planned.clone()),
            None => read_secret(self.api, field, name).await,
        }
    }

    async fn optional(&self, field: &str, name: &str) -> Result<Option<Secret>, StoreError> {
        if name.is_empty() { Ok(None) } else { self.read(field, name).await.map(Some) }
    }
}

async fn configure(
    secrets: &Secrets<'_>,
    spec: &Bucket,
    allowed: &[String],
) -> Result<backup::Bucket, StoreError> {
    let (field, ca_secret) = match spec {
        Bucket::S3(s3) => ("spec.s3", &s3.ca_secret),
        Bucket::Abs(abs) => ("spec.abs", &abs.ca_secret),
        Bucket::Gcs(gcs) => ("spec.gcs", &gcs.ca_secret),
    };
    let (provider, endpoint) = provider(secrets, spec).await?;
    let mut bucket = backup::Bucket {
        path: spec.path().to_owned(),
        endpoint,
        ca: None,
        address: None,
        provider,
    };
    let location = bucket.location();
    if !is_allowed_location(&location, allowed) {
        return Err(StoreError::NotAllowed { field, location, allowed: allowed.into() });
    }
    if let Some((name, namespace)) = service_of(&bucket.endpoint) {
        let address = cluster_ip(secrets.api, name, namespace).await;
        bucket.address = Some(address.map_err(|source| StoreError::Service { field, source })?);
    }
    let field = format!("{field}.caSecret");
    if let Some(secret) = secrets.optional(&field, ca_secret).await? {
        let ca = text(&secret, "ca.crt")
            .ok_or_else(|| StoreError::NoCa { field, name: ca_secret.clone() })?;
        bucket.ca = Some(ca.into_bytes());
    }
    Ok(bucket)
}

/// The provider with its credentials, and the endpoint.
async fn provider(secrets: &Secrets<'_>, spec: &Bucket) -> Result<(Provider, String), StoreError> {
    match spec {
        Bucket::S3(s3) => {
            let secret = secrets.optional("spec.s3.awsSecret", &s3.aws_secret).await?;
            aws_provider(s3, secret.as_ref())
        }
        Bucket::Abs(abs) => {
            let secret = secrets.read("spec.abs.absSecret", &abs.abs_secret).await?;
            Ok((azure_provider(&abs.abs_secret, &secret)?, abs.endpoint.clone()))
        }
        Bucket::Gcs(gcs) => {
            let provider = match secrets.optional("spec.gcs.gcpSecret", &gcs.gcp_secret).await? {
                Some(secret) => google_provider(&gcs.gcp_secret, &secret)?,
                None => Provider::Google(None),
            };
            Ok((provider, gcs.endpoint.clone()))
        }
    }
}

/// An entry allows itself and everything below it. An empty list allows all.
fn is_allowed_location(location: &str, allowed: &[String]) -> bool {
    let covers = |entry: &String| {
        format!("{location}/").starts_with(&format!("{}/", entry.trim_end_matches('/')))
    };
    allowed.is_empty() || allowed.iter().any(covers)
}

/// The name and namespace of the Service in `https://<name>.<namespace>.svc[.cluster.local]`.
#[must_use]
pub fn service_of(endpoint: &str) -> Option<(&str, &str)> {
    let host = endpoint.split_once("://")?.1.split([':', '/']).next()?.trim_end_matches('.');
    let names = host.strip_suffix(".cluster.local").unwrap_or(host).strip_suffix(".svc")?;
    names.split_once('.').filter(|(_, namespace)| !namespace.contains('.'))
}

/// The operator's pods do not use the cluster's DNS, which depends on the datastore. So a Service
/// is looked up in the API.
async fn cluster_ip(
    secrets: &Api<Secret>,
    name: &str,
    namespace: &str,
) -> Result<IpAddr, ServiceError> {
    let full_name = || format!("{namespace}/{name}");
    let service =
        Api::<Service>::namespaced(secrets.clone().into_client(), namespace).get(name).await;
    let service =
        service.map_err(|error| ServiceError::Unreadable(full_name(), Box::new(error)))?;
    let address = service.spec.and_then(|spec| spec.cluster_ip?.parse().ok());
    address.ok_or_else(|| ServiceError::NoClusterIp(full_name()))
}

/// Reads the Secret that this field of a spec names.
///
/// # Errors
/// When it is missing, or may not be read.
pub async fn read_secret(
    secrets: &Api<Secret>,
    field: &str,
    name: &str,
) -> Result<Secret, StoreError> {
    let secret = secrets.get(name).await;
    let field = field.to_owned();
    let name = name.to_owned();
    secret.map_err(|error| match error {
        kube::Error::Api(status) if status.code == 404 => StoreError::SecretMissing { field, name },
        // No Secret has a name such as `kube-system/etcd-backup`, so a retry would not help.
        kube::Error::BuildRequest(_) => StoreError::SecretMissing { field, name },
        kube::Error::Api(status) if status.code == 403 => {
            StoreError::SecretForbidden { field, name }
        }
        error => StoreError::SecretUnreadable { field, name, source: Box::new(error) },
    })
}

/// The provider and the endpoint, from the spec and the files of the AWS command line. The spec
/// takes precedence.
fn aws_provider(s3: &S3Store, secret: Option<&Secret>) -> Result<(Provider, String), StoreError> {
    let read = |secret: &Secret| {
        let file = |key: &str| text(secret, key).unwrap_or_default();
        AwsProfile::read(&file("credentials"), &file("config"))
    };
    let profile = secret
        .map(read)
        .transpose()
        .map_err(|source| StoreError::AwsProfile { name: s3.aws_secret.clone(), source })?;
    let or = |own: &String, other: Option<&String>| {
        other.filter(|_| own.is_empty()).unwrap_or(own).clone()
    };
    let endpoint = or(&s3.endpoint, profile.as_ref().map(|profile| &profile.endpoint));
    let provider = Provider::S3 {
        region: or(&s3.region, profile.as_ref().map(|profile| &profile.region)),
        path_style: s3.force_path_style
            || profile.as_ref().is_some_and(|profile| profile.path_style),
        allows_http: s3.allow_http,
        credentials: profile.map(|profile| profile.credentials),
        encryption: Encryption {
            algorithm: s3.server_side_encryption.clone(),
            key_id: s3.kms_key_id.clone(),
        },
    };
    Ok((provider, endpoint))
}

/// The Secret's keys are those of v1beta2.
fn azure_provider(name: &str, secret: &Secret) -> Result<Provider, StoreError> {
    let account = trimmed(secret, "storage-account")
        .ok_or_else(|| StoreError::AzureAccount(name.to_owned()))?;
    Ok(Provider::Azure { account, key: trimmed(secret, "storage-key").map(Redacted) })
}

/// The Secret's keys are those of v1beta2, which allows only one of them.
fn google_provider(name: &str, secret: &Secret) -> Result<Provider, StoreError> {
    let key = match (text(secret, "credentials.json"), trimmed(secret, "access-token")) {
        (Some(json), None) => GoogleKey::ServiceAccount(Redacted(json)),
        (None, Some(token)) => GoogleKey::Token(Redacted(token)),
        _ => return Err(StoreError::GoogleKey(name.to_owned())),
    };
    Ok(Provider::Google(Some(key)))
}

/// The value of a key, if it is text. It may be a file that a user has saved.
#[must_use]
pub fn text(secret: &Secret, key: &str) -> Option<String> {
    let bytes = secret.data.as_ref()?.get(key)?;
    text::decode_exactly(&bytes.0).map(String::from)
}

/// A non-empty value, without the trailing newline that it has if it was created from a file.
fn trimmed(secret: &Secret, key: &str) -> Option<String> {
    text(secret, key).map(|text| text.trim().to_owned()).filter(|value| !value.is_empty())
}
