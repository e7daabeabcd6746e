//! The operator's settings: the keys of ConfigMap `etcd-operator`, which its pods read as
//! environment variables.

use std::collections::BTreeMap;

use etcd_operator_types::{Sha256, hex};

use super::paths::NodePath;
use crate::error::FlagError;

pub(crate) type Settings = BTreeMap<String, String>;

pub(crate) const API_SERVERS: &str = "ETCD_OPERATOR_API_SERVERS";
pub(crate) const DEFAULT_REPOSITORY: &str = "ETCD_OPERATOR_DEFAULT_REPOSITORY";
pub(crate) const ALLOWED_IMAGES: &str = "ETCD_OPERATOR_ALLOWED_IMAGES";
pub(crate) const STANDALONE: &str = "ETCD_OPERATOR_STANDALONE";

/// Parses `--set`. Only the program, which has the pods' flags, can check the key and the value.
///
/// # Errors
/// When it is no assignment, or the setting has a flag of its own.
pub fn parse_assignment(text: &str) -> Result<(String, String), FlagError> {
    let (key, value) = text.split_once('=').ok_or(FlagError::Expected("KEY=VALUE".into()))?;
    Ok((parse_key(key)?, value.to_owned()))
}

/// Parses `--unset`. Unknown keys pass, so that a misspelled one can be removed from the ConfigMap.
pub(crate) fn parse_key(key: &str) -> Result<String, FlagError> {
    let key = key.to_owned();
    match own_flag(&key) {
        Some(flag) => Err(FlagError::OwnFlag { flag, key }),
        None => Ok(key),
    }
}

/// Settings that take more than a key in the ConfigMap, such as a mount or a Role, have a flag of
/// their own.
#[must_use]
pub fn own_flag(key: &str) -> Option<&'static str> {
    match key {
        API_SERVERS => Some("--api-server"),
        DEFAULT_REPOSITORY => Some("--etcd-repository"),
        STANDALONE => Some("--standalone"),
        _ => NodePath::ALL.into_iter().find(|path| path.setting() == Some(key)).map(NodePath::flag),
    }
}

/// The items of a comma-separated setting.
pub(crate) fn items<'a>(settings: &'a Settings, key: &str) -> Vec<&'a str> {
    settings
        .get(key)
        .into_iter()
        .flat_map(|list| list.split(','))
        .filter(|item| !item.is_empty())
        .collect()
}

/// Pods read their settings only at the start, so the pod templates carry this sum. The chart
/// computes the same one.
pub(crate) fn checksum(settings: &Settings) -> String {
    let lines: String = settings.iter().map(|(key, value)| format!("{key}={value}\n")).collect();
    hex(&Sha256::digest(lines))
}
