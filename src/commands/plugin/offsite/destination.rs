//! Turns a URL and this machine's credentials into the bucket of an EtcdBackup, and into the entries
//! of its Secret. It sends no request.

use std::collections::BTreeMap;
use std::path::Path;

use etcd_operator_api::EtcdBackup;
use etcd_operator_api::backup::{AbsStore, Bucket, GcsStore, S3Store};
use etcd_operator_backup::{
    self as backup, Address, AwsProfile, Credentials, GoogleKey, Location, Provider,
};
use etcd_operator_types::text;
use kube::ResourceExt as _;

use super::existing::{Existing, ca_secret, credentials_secret};
use super::refusal::Refusal;

const CA: &str = "ca.crt";
const AWS_CREDENTIALS: &str = "credentials";
const AWS_CONFIG: &str = "config";
const AZURE_ACCOUNT: &str = "storage-account";
const AZURE_KEY: &str = "storage-key";
const GOOGLE_KEY: &str = "credentials.json";
const GOOGLE_TOKEN: &str = "access-token";
const GOOGLE_KEY_FILE: &str = "GOOGLE_APPLICATION_CREDENTIALS";

/// How the controller proves who it is to the store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Identity {
    /// With credentials in a Secret.
    Stored,
    /// With the identity of its pod or its node.
    Workload,
}

/// The user's arguments.
pub(super) struct Request<'a> {
    pub(super) url: Option<&'a Address>,
    pub(super) ca_file: Option<&'a Path>,
    pub(super) identity: Identity,
}

/// New values for keys of a Secret. `None` removes a key.
pub(super) type Entries = BTreeMap<&'static str, Option<String>>;

/// Where the backup goes.
pub(super) struct Destination {
    pub(super) spec: Bucket,
    pub(super) entries: Entries,
    /// The bucket as this machine's environment describes it, if the user has named one.
    pub(super) local: Option<backup::Bucket>,
}

impl Destination {
    pub(super) fn choose(request: &Request<'_>, existing: &Existing) -> Result<Self, Refusal> {
        let Some(address) = request.url else {
            if request.ca_file.is_some() {
                return Err(Refusal::CaWithoutUrl);
            }
            let spec = existing.bucket().ok_or_else(|| Refusal::NoUrl(existing.name.clone()))?;
            return Ok(Self { spec, entries: Entries::new(), local: None });
        };
        let Address::Bucket(url) = address else {
            return Err(Refusal::NoBucket(address.to_string()));
        };
        let mut local = Location::bucket(url, request.ca_file)?;
        read_google_key(&mut local.provider)?;
        let earlier = earlier_bucket(address, &local, existing)?;

        let found = match request.identity {
            Identity::Stored => credential_entries(&local.provider, existing)?,
            Identity::Workload => Some(workload_entries(&local.provider)),
        };
        let secret = existing.secret_name.as_str();
        let is_azure = matches!(local.provider, Provider::Azure { .. });
        let credentials_in = match (&found, &earlier) {
            // Azure's account is in the Secret in any case.
            (Some(_), _) if request.identity == Identity::Workload && !is_azure => "",
            (Some(_), _) => secret,
            (None, _) if has_stored_credentials(&local.provider, existing) => secret,
            (None, Some(earlier)) => credentials_secret(earlier),
            (None, None) => {
                let variables = variables_of(&local.provider);
                return Err(Refusal::NoCredentials { secret: secret.to_owned(), variables });
            }
        };
        let ca_in = match (&local.ca, &earlier) {
            (Some(_), _) => secret,
            (None, Some(earlier)) => ca_secret(earlier),
            (None, None) if found.is_none() && existing.entry(CA).is_some() => secret,
            (None, None) => "",
        };
        let secrets = SecretNames { credentials: credentials_in.into(), ca: ca_in.into() };
        let spec = spec_of(&local, earlier.as_ref(), secrets);

        let mut entries = found.unwrap_or_default();
        if let Some(ca) = &local.ca {
            entries.insert(CA, Some(text::decode(ca).into_owned()));
        }
        check_not_shared(&entries, existing)?;
        Ok(Self { spec, entries, local: Some(local) })
    }
}

/// The bucket of the existing EtcdBackup, if the URL names the same one. A backup that has stored
/// something is never moved, because a shell that lacks an endpoint's variable would move it too.
fn earlier_bucket(
    address: &Address,
    local: &backup::Bucket,
    existing: &Existing,
) -> Result<Option<Bucket>, Refusal> {
    let named = spec_of(local, None, SecretNames::default());
    let goes_there = |backup: &EtcdBackup| {
        let is_named =
            |bucket: Bucket| bucket.url() == named.url() && bucket.endpoint() == named.endpoint();
        backup.spec.bucket().is_some_and(is_named)
            || backup.bucket_address().is_some_and(|url| Location::is_same_prefix(address, &url))
    };
    let mut recorders = existing.others.iter().filter(|other| other.spec.continuous.is_some());
    if let Some(other) = recorders.find(|other| goes_there(other)) {
        return Err(Refusal::PrefixRecorded(other.name_any()));
    }
    let Some(backup) = &existing.backup else { return Ok(None) };
    if goes_there(backup) {
        return Ok(backup.spec.bucket());
    }
    if backup.status.as_ref().is_none_or(|status| status.newest.is_empty()) {
        return Ok(None);
    }
    let address = backup.bucket_address().unwrap_or_default();
    Err(Refusal::OtherBucket { name: backup.name_any(), address })
}

/// The Secrets that a bucket's spec names. An empty text stands for none.
#[derive(Default)]
struct SecretNames {
    credentials: String,
    ca: String,
}

/// What no URL can say, such as server-side encryption, stays as it is in `earlier`.
fn spec_of(local: &backup::Bucket, earlier: Option<&Bucket>, secrets: SecretNames) -> Bucket {
    let path = local.path.clone();
    let endpoint = local.endpoint.trim_end_matches('/').to_owned();
    let SecretNames { credentials, ca: ca_secret } = secrets;
    match &local.provider {
        Provider::S3 { region, path_style, allows_http, .. } => {
            let earlier = match earlier {
                Some(Bucket::S3(earlier)) => earlier.clone(),
                Some(Bucket::Abs(_) | Bucket::Gcs(_)) | None => S3Store::default(),
            };
            Bucket::S3(S3Store {
                path,
                endpoint,
                allow_http: *allows_http || earlier.allow_http,
                region: if region.is_empty() { earlier.region.clone() } else { region.clone() },
                force_path_style: *path_style,
                aws_secret: credentials,
                ca_secret,
                ..earlier
            })
        }
        Provider::Azure { .. } => {
            Bucket::Abs(AbsStore { path, abs_secret: credentials, endpoint, ca_secret })
        }
        Provider::Google(_) => {
            Bucket::Gcs(GcsStore { path, gcp_secret: credentials, endpoint, ca_secret })
        }
    }
}

/// Google's library would read the key file by itself, but the Secret needs the file's content.
fn read_google_key(provider: &mut Provider) -> Result<(), Refusal> {
    let file = std::env::var_os(GOOGLE_KEY_FILE).filter(|path| !path.is_empty());
    if let (Provider::Google(key), Some(path)) = (provider, file) {
        let json = std::fs::read(&path);
        let json = json.map_err(|source| Refusal::File { path: path.into(), source })?;
        let json = text::decode(&json).into_owned();
        *key = Some(GoogleKey::ServiceAccount(backup::Redacted(json)));
    }
    Ok(())
}

/// The entries that store this machine's credentials, or `None` if it has none.
fn credential_entries(
    provider: &Provider,
    existing: &Existing,
) -> Result<Option<Entries>, Refusal> {
    check_permanent(provider)?;
    Ok(match provider {
        Provider::S3 { credentials: Some(key), .. }
            if stored_aws_key(existing).as_ref() == Some(key) =>
        {
            Some(Entries::new())
        }
        Provider::S3 { credentials: Some(Credentials { id, secret, .. }), .. } => {
            let file = format!(
                "[default]\naws_access_key_id = {id}\naws_secret_access_key = {}\n",
                secret.0
            );
            // The former `config` could name another endpoint.
            Some(Entries::from([(AWS_CREDENTIALS, Some(file)), (AWS_CONFIG, None)]))
        }
        Provider::Azure { account, key: Some(key) } => Some(Entries::from([
            (AZURE_ACCOUNT, Some(account.clone())),
            (AZURE_KEY, Some(key.0.clone())),
        ])),
        Provider::Google(Some(GoogleKey::ServiceAccount(key))) => {
            Some(Entries::from([(GOOGLE_KEY, Some(key.0.clone())), (GOOGLE_TOKEN, None)]))
        }
        Provider::S3 { .. } | Provider::Azure { .. } | Provider::Google(_) => None,
    })
}

fn workload_entries(provider: &Provider) -> Entries {
    match provider {
        Provider::Azure { account, .. } => {
            Entries::from([(AZURE_ACCOUNT, Some(account.clone())), (AZURE_KEY, None)])
        }
        Provider::S3 { .. } | Provider::Google(_) => Entries::new(),
    }
}

/// Whether the Secret was prepared for this store, as by a secret manager.
fn has_stored_credentials(provider: &Provider, existing: &Existing) -> bool {
    match provider {
        Provider::S3 { .. } => stored_aws_key(existing).is_some(),
        Provider::Azure { account, .. } => {
            existing.entry(AZURE_ACCOUNT).is_some_and(|stored| stored.trim() == account)
                && existing.entry(AZURE_KEY).is_some()
        }
        Provider::Google(_) => existing.entry(GOOGLE_KEY).is_some(),
    }
}

fn stored_aws_key(existing: &Existing) -> Option<Credentials> {
    let file = |key| existing.entry(key).unwrap_or_default();
    let profile = AwsProfile::read(&file(AWS_CREDENTIALS), &file(AWS_CONFIG));
    profile.ok().map(|profile| profile.credentials)
}

/// Refuses credentials that expire, such as those of a login or of an assumed role.
fn check_permanent(provider: &Provider) -> Result<(), Refusal> {
    match provider {
        Provider::S3 { credentials: Some(Credentials { token: Some(_), .. }), .. } => {
            Err(Refusal::TemporaryCredentials("an access key without a session token"))
        }
        Provider::Google(Some(GoogleKey::Token(_))) => Err(Refusal::TemporaryCredentials(
            "a service account's key in GOOGLE_APPLICATION_CREDENTIALS",
        )),
        Provider::S3 { .. } | Provider::Azure { .. } | Provider::Google(_) => Ok(()),
    }
}

/// The variables in which a command finds a provider's credentials.
fn variables_of(provider: &Provider) -> &'static str {
    match provider {
        Provider::S3 { .. } => "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE",
        Provider::Azure { .. } => "AZURE_STORAGE_KEY",
        Provider::Google(_) => GOOGLE_KEY_FILE,
    }
}

/// Refuses to replace what another EtcdBackup depends on.
fn check_not_shared(entries: &Entries, existing: &Existing) -> Result<(), Refusal> {
    let secret = existing.secret_name.as_str();
    let uses_secret = |backup: &&EtcdBackup| {
        let bucket = backup.spec.bucket();
        bucket.is_some_and(|bucket| {
            [credentials_secret(&bucket), ca_secret(&bucket)].contains(&secret)
        })
    };
    let is_replaced = |key: &str, new: &Option<String>| {
        existing.entry(key).is_some_and(|old| Some(old.trim()) != new.as_deref().map(str::trim))
    };
    let replaced = entries.iter().find(|(key, new)| is_replaced(key, new));
    match existing.others.iter().find(uses_secret).zip(replaced) {
        Some((user, (key, _))) => Err(Refusal::SharedSecret {
            secret: secret.to_owned(),
            key: (*key).to_owned(),
            user: user.name_any(),
        }),
        None => Ok(()),
    }
}
