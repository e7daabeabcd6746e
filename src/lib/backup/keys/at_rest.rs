//! Reads values that the API server has encrypted at rest, with a bundle's `EncryptionConfiguration`.
//!
//! Such a value starts with `k8s:enc:PROVIDER:VERSION:NAME:`. The API server reads it only if the
//! configuration lists that key for the value's resource, and a plain value only with `identity`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::Path;

use base64::Engine as _;
use base64::alphabet;
use base64::engine::general_purpose::{GeneralPurpose, PAD};
use etcd_operator_etcd::db::{Db, DbError};
use etcd_operator_types::json::{items, optional_text, strings};
use serde_json::Value;
use strum::VariantArray as _;

use super::bundle::{Bundle, ENCRYPTION_FLAG};
use super::ciphers::Cipher;
use super::component::parse_document;
use super::objects::{Resource, data_of};
use crate::error::Error;

const ENCRYPTED: &[u8] = b"k8s:enc:";
/// Go accepts any value in the unused bits of the last character.
const GO_BASE64: GeneralPurpose =
    GeneralPurpose::new(&alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));

/// An `EncryptionConfiguration`. The default encrypts nothing.
#[derive(Default)]
pub(super) struct EncryptionConfig {
    rules: Vec<Rule>,
}

struct Rule {
    /// Such as `secrets`, `deployments.apps`, `*.apps` or `*.*`.
    resources: Vec<String>,
    providers: Vec<Provider>,
}

/// One way in which a value can be stored.
#[derive(PartialEq, Eq)]
pub(super) enum Provider {
    Identity,
    Key { cipher: Cipher, name: String, secret: Vec<u8> },
    Kms { name: String },
}

/// Why a value cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(super) enum Unreadable {
    #[error("only the KMS can decrypt that")]
    NeedsKms,
    #[error("the saved files have no key of that name")]
    UnknownKey,
    #[error("the saved key of that name is a different one")]
    WrongKey,
    #[error("the saved encryption configuration does not allow that for the resource")]
    NotAllowed,
}

/// A value in the clear, and how it was stored.
pub(super) struct Opened<'a> {
    pub(super) object: Cow<'a, [u8]>,
    pub(super) provider: &'a Provider,
}

impl EncryptionConfig {
    /// The configuration of a bundle's API server. `None` if its file is invalid.
    pub(super) fn of(bundle: &Bundle) -> Option<Self> {
        let Some(file) = bundle.file_of(ENCRYPTION_FLAG) else { return Some(Self::default()) };
        let document = parse_document(file.content())?;
        let rules: Vec<_> =
            items(&document, "/resources").iter().map(parse_rule).collect::<Option<_>>()?;
        (!rules.is_empty()).then_some(Self { rules })
    }

    fn providers(&self) -> impl Iterator<Item = &Provider> {
        self.rules.iter().flat_map(|rule| &rule.providers)
    }

    pub(super) fn kms_names(&self) -> impl Iterator<Item = &str> {
        self.providers().filter_map(|provider| match provider {
            Provider::Kms { name } => Some(name.as_str()),
            Provider::Identity | Provider::Key { .. } => None,
        })
    }

    /// Decrypts a value with any key of the right name, whichever resources that is listed for.
    pub(super) fn open<'a>(
        &'a self,
        etcd_key: &[u8],
        stored: &'a [u8],
    ) -> Result<Opened<'a>, Unreadable> {
        let Some(encrypted) = stored.strip_prefix(ENCRYPTED) else {
            return Ok(Opened { object: stored.into(), provider: &Provider::Identity });
        };
        let after = |prefix: String| encrypted.strip_prefix(prefix.as_bytes());
        let mut failure = Unreadable::UnknownKey;
        for provider in self.providers() {
            match provider {
                Provider::Key { cipher, name, secret } => {
                    let Some(data) = after(format!("{cipher}:v1:{name}:")) else { continue };
                    match cipher.decrypt(secret, etcd_key, data) {
                        Some(object) => return Ok(Opened { object: object.into(), provider }),
                        None => failure = Unreadable::WrongKey,
                    }
                }
                Provider::Kms { name } => {
                    if (1..=2).any(|version| after(format!("kms:v{version}:{name}:")).is_some()) {
                        return Err(Unreadable::NeedsKms);
                    }
                }
                Provider::Identity => {}
            }
        }
        Err(failure)
    }

    /// Whether the API server would use a provider for a resource. The most specific name applies.
    pub(super) fn allows(&self, resource: &Resource<'_>, provider: &Provider) -> bool {
        let group = resource.group.as_str();
        for pattern in [(resource.name, group), ("*", group), ("*", "*")] {
            let matches =
                |listed: &String| listed.split_once('.').unwrap_or((listed, "")) == pattern;
            let mut rules =
                self.rules.iter().filter(|rule| rule.resources.iter().any(matches)).peekable();
            if rules.peek().is_some() {
                return rules.any(|rule| rule.providers.contains(provider));
            }
        }
        *provider == Provider::Identity
    }
}

fn parse_rule(rule: &Value) -> Option<Rule> {
    let mut providers = Vec::new();
    for provider in items(rule, "/providers") {
        if provider.get("identity").is_some_and(Value::is_object) {
            providers.push(Provider::Identity);
        }
        if let Some(name) = optional_text(provider, "/kms/name") {
            providers.push(Provider::Kms { name: name.to_owned() });
        }
        for &cipher in Cipher::VARIANTS {
            for key in items(provider, &format!("/{cipher}/keys")) {
                let name = optional_text(key, "/name")?.to_owned();
                let encoded = optional_text(key, "/secret")?.replace(['\r', '\n'], "");
                let secret = GO_BASE64.decode(encoded).ok()?;
                providers.push(Provider::Key { cipher, name, secret });
            }
        }
    }
    let resources = strings(rule, "/resources").map(str::to_owned);
    Some(Rule { resources: resources.collect(), providers })
}

/// Names what a value is encrypted with, such as `aescbc key "key1"`. `None` for a plain value.
pub(super) fn key_label(stored: &[u8]) -> Option<String> {
    let parts = stored.strip_prefix(ENCRYPTED)?.split(|byte| *byte == b':');
    let mut parts = parts.map(|part| part.escape_ascii().to_string());
    let provider = parts.next().unwrap_or_default();
    let name = parts.nth(1).unwrap_or_default();
    Some(format!("{provider:.20} key \"{name:.100}\""))
}

pub(super) fn unreadable_snapshot(error: DbError) -> Error {
    Error::Damaged(format!("the snapshot {error}"))
}

impl Bundle {
    /// Decrypts the value that etcd has under a key. A plain value is returned as it is.
    ///
    /// # Errors
    /// `Key` if no saved key decrypts it.
    pub fn decrypt(&self, etcd_key: &[u8], stored: &[u8]) -> Result<Vec<u8>, Error> {
        let config = EncryptionConfig::of(self).unwrap_or_default();
        let opened = config.open(etcd_key, stored).map_err(|why| {
            let label = key_label(stored).unwrap_or_default();
            Error::Key(format!("{} is encrypted with {label}: {why}", etcd_key.escape_ascii()))
        })?;
        Ok(opened.object.into_owned())
    }

    /// Reads and decrypts an object of a plain snapshot. `key_suffix` is its key without the API
    /// server's prefix, such as `/configmaps/kube-system/kubeadm-config`.
    ///
    /// # Errors
    /// When the snapshot cannot be read, or no saved key decrypts the object.
    pub fn read(&self, snapshot: &Path, key_suffix: &str) -> Result<Option<Vec<u8>>, Error> {
        let key = self.etcd_prefix() + key_suffix.trim_start_matches('/');
        let stored =
            Db::open(snapshot).and_then(|mut db| db.newest(|found| found == key.as_bytes()));
        let stored = stored.map_err(unreadable_snapshot)?;
        stored.map(|stored| self.decrypt(key.as_bytes(), &stored)).transpose()
    }

    /// Like [`Self::read`], for the `data` of a ConfigMap or a Secret.
    ///
    /// # Errors
    /// Also when the object is neither protobuf nor JSON.
    pub fn read_data(
        &self,
        snapshot: &Path,
        key_suffix: &str,
    ) -> Result<Option<BTreeMap<String, Vec<u8>>>, Error> {
        let unknown = || Error::Damaged(format!("{key_suffix} is stored in an unknown format"));
        let object = self.read(snapshot, key_suffix)?;
        object.map(|object| data_of(&object).ok_or_else(unknown)).transpose()
    }

    /// How all of the API server's keys start, such as `/registry/`.
    pub(super) fn etcd_prefix(&self) -> String {
        match self.api_server.flag("etcd-prefix").unwrap_or("registry").trim_matches('/') {
            "" => "/".to_owned(),
            prefix => format!("/{prefix}/"),
        }
    }
}
