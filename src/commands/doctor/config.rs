//! Reads etcd's `--config-file` as etcd does: JSON, or the first document of YAML 1.1.
//!
//! The keys are the names of the flags, apart from those for TLS: `--peer-cert-file` is `cert-file` in
//! the section `peer-transport-security`.

use std::io;
use std::path::Path;

use etcd_operator_etcd::yaml;
use etcd_operator_types::text;
use serde::de::{Deserialize as _, IgnoredAny};
use serde_json::Value;

/// A configuration file whose settings are unknown.
pub(crate) struct UnusableConfig {
    /// Its path for messages.
    pub(crate) path: String,
    pub(crate) error: ConfigError,
}

/// Why the settings in a configuration file are unknown.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    /// etcd may be able to read the file although this command is not.
    #[error(transparent)]
    Unreadable(#[from] io::Error),
    /// etcd does not start with this file.
    #[error("{0}")]
    Invalid(String),
}

pub(crate) fn read(path: &Path) -> Result<Value, ConfigError> {
    let bytes = std::fs::read(path)?;
    let settings = yaml::decode(&bytes).map_err(|error| ConfigError::Invalid(error.to_string()))?;
    check_tabs(&text::decode(&bytes)).map_err(|error| ConfigError::Invalid(error.to_string()))?;
    if settings.is_object() || settings.is_null() {
        Ok(settings)
    } else {
        Err(ConfigError::Invalid("it has no lines of the form `name: value`".into()))
    }
}

/// etcd does not start with some tabs that [`yaml::decode`] accepts, such as one on an empty line.
/// This parser descends from libyaml, as etcd's does, and so rejects the same tabs.
fn check_tabs(text: &str) -> Result<(), serde_yaml_ng::Error> {
    let mut documents = serde_yaml_ng::Deserializer::from_str(text);
    documents.next().map_or(Ok(()), |first| IgnoredAny::deserialize(first).map(drop))
}

/// A flag in etcd's configuration file, where the certificates have sections of their own.
pub(crate) fn value(config: &Value, flag: &str) -> Option<String> {
    let (section, name) = match flag.strip_prefix("peer-") {
        Some(name) => ("peer-transport-security", name),
        None => ("client-transport-security", flag),
    };
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    match config.get(flag).or_else(|| config.get(section)?.get(name))? {
        Value::Null => None,
        Value::Array(items) => Some(Vec::from_iter(items.iter().map(text)).join(",")),
        value => Some(text(value)),
    }
}
