//! Reads etcd's `--config-file` as etcd does: JSON, or the first document of YAML 1.1.
//!
//! The keys are the names of the flags, apart from those for TLS: `--peer-cert-file` is `cert-file` in
//! the section `peer-transport-security`.

use std::io;
use std::path::Path;

use etcd_operator_node::kubeadm::decode_yaml;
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
    check_syntax(&bytes).map_err(|error| ConfigError::Invalid(error.to_string()))?;
    match decode_yaml(&bytes) {
        Ok(settings) if settings.is_object() || settings.is_null() => Ok(settings),
        Ok(_) => Err(ConfigError::Invalid("it has no lines of the form `name: value`".into())),
        Err(error) => Err(ConfigError::Invalid(error.to_string())),
    }
}

/// Checks the syntax with a parser that descends from libyaml, as etcd's does, and so rejects the
/// same tabs.
fn check_syntax(bytes: &[u8]) -> Result<(), serde_yaml_ng::Error> {
    // This parser cannot read UTF-16, so a file that is not UTF-8 goes unchecked.
    let Ok(text) = str::from_utf8(bytes) else { return Ok(()) };
    let mut documents = serde_yaml_ng::Deserializer::from_str(text.trim_start_matches('\u{feff}'));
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
