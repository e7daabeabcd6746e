//! The operator's settings: the keys of ConfigMap `etcd-operator`, which its pods read as
//! environment variables.

use std::collections::BTreeMap;

use clap::{Arg, ArgAction, Args as _, Command};
use sha2::{Digest as _, Sha256};

use super::paths::NodePath;
use crate::flags::{AgentFlags, ControllerFlags};

pub(crate) type Settings = BTreeMap<String, String>;

pub(super) const API_SERVERS: &str = "ETCD_OPERATOR_API_SERVERS";
pub(super) const DEFAULT_REPOSITORY: &str = "ETCD_OPERATOR_DEFAULT_REPOSITORY";
pub(super) const ALLOWED_IMAGES: &str = "ETCD_OPERATOR_ALLOWED_IMAGES";
pub(super) const STANDALONE: &str = "ETCD_OPERATOR_STANDALONE";
/// The log filter. It is the one setting that no flag of the controller or the agent stands for.
const LOG_FILTER: &str = "RUST_LOG";

/// Parses `--set`. The value is judged by the parser of the pod that will read it, so a typo cannot
/// put the pods into a crash loop.
pub(crate) fn parse_assignment(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    let key = parse_key(key)?;
    if key != LOG_FILTER {
        let known = known();
        let Some(arg) = known.get(&key) else {
            let keys: Vec<&str> =
                known.keys().map(String::as_str).filter(|key| own_flag(key).is_none()).collect();
            return Err(format!(
                "{key} is not a setting; the settings are {}, {LOG_FILTER}",
                keys.join(", ")
            ));
        };
        let probe = Arg::new("value")
            .long("value")
            .action(ArgAction::Set)
            .value_parser(arg.get_value_parser().clone());
        Command::new("setting")
            .arg(probe)
            .try_get_matches_from(["setting".to_owned(), format!("--value={value}")])
            .map_err(|error| {
                let cause = std::error::Error::source(&error)
                    .map_or_else(|| error.kind().to_string(), ToString::to_string);
                format!("{key}: {cause}")
            })?;
    }
    Ok((key, value.to_owned()))
}

/// Parses `--unset`. Unknown keys pass, so that a misspelled one can be removed from the ConfigMap.
pub(super) fn parse_key(key: &str) -> Result<String, String> {
    own_flag(key)
        .map_or_else(|| Ok(key.to_owned()), |flag| Err(format!("use {flag} to change {key}")))
}

/// Settings that take more than a key in the ConfigMap, such as a mount or a Role, have a flag of
/// their own.
fn own_flag(key: &str) -> Option<&'static str> {
    match key {
        API_SERVERS => Some("--api-server"),
        DEFAULT_REPOSITORY => Some("--etcd-repository"),
        STANDALONE => Some("--standalone"),
        _ => NodePath::ALL.into_iter().find(|path| path.setting() == Some(key)).map(NodePath::flag),
    }
}

fn known() -> BTreeMap<String, Arg> {
    let commands = [
        ControllerFlags::augment_args(Command::new("controller")),
        AgentFlags::augment_args(Command::new("agent")),
    ];
    let args = commands.iter().flat_map(Command::get_arguments);
    args.filter_map(|arg| Some((arg.get_env()?.to_str()?.to_owned(), arg.clone())))
        .filter(|(key, _)| key.starts_with("ETCD_OPERATOR_"))
        .collect()
}

/// The items of a comma-separated setting.
pub(super) fn items<'a>(settings: &'a Settings, key: &str) -> Vec<&'a str> {
    settings
        .get(key)
        .into_iter()
        .flat_map(|list| list.split(','))
        .filter(|item| !item.is_empty())
        .collect()
}

/// Pods read their settings only at the start, so the pod templates carry this sum. The chart
/// computes the same one.
pub(super) fn checksum(settings: &Settings) -> String {
    let lines: String = settings.iter().map(|(key, value)| format!("{key}={value}\n")).collect();
    format!("{:x}", Sha256::digest(lines))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_a_pod_would_refuse_is_refused() {
        for good in [
            "ETCD_OPERATOR_REPLACE_AFTER=600",
            "ETCD_OPERATOR_METRICS_ADDRESS=off",
            "RUST_LOG=kube=debug",
        ] {
            let (key, value) = parse_assignment(good).unwrap();
            assert_eq!(format!("{key}={value}"), good);
        }
        for (bad, message) in [
            ("ETCD_OPERATOR_REPLACE_AFTER=10m", "ETCD_OPERATOR_REPLACE_AFTER: "),
            ("ETCD_OPERATOR_BACKUP_RESERVE=95", "1..=90"),
            ("ETCD_OPERATOR_METRICS_ADDRESS=8080", "<IP>:<port>"),
            ("REPLACE_AFTER=600", "ETCD_OPERATOR_REPLACE_AFTER, "),
            ("POD_NAMESPACE=other", "is not a setting"),
            ("ETCD_OPERATOR_DATA_ROOT=/mnt", "--data-root"),
            ("ETCD_OPERATOR_REPLACE_AFTER", "KEY=VALUE"),
        ] {
            let error = parse_assignment(bad).unwrap_err();
            assert!(error.contains(message), "{bad}: {error}");
        }
    }
}
