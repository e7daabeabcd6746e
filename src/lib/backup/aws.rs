//! The `credentials` and `config` files of the AWS command line and SDKs.
//!
//! The parser is our own, because rust-ini takes an indented comment for a part of the next name, and
//! so loses a nested setting.

pub(crate) mod identity;

use std::collections::BTreeMap;

use crate::bucket::{Credentials, Redacted};

/// The settings for credentials that run a program, need a login or a file, or assume a role.
const UNSUPPORTED: [&str; 7] = [
    "credential_process",
    "sso_session",
    "sso_start_url",
    "login_session",
    "web_identity_token_file",
    "credential_source",
    "role_arn",
];

/// Looks up an environment variable.
pub(crate) type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// A variable of this process, unless it is empty. A value that comes from a file or a Secret often
/// ends with a newline, which is removed.
pub(crate) fn variable(name: &str) -> Option<String> {
    Some(std::env::var(name).ok()?.trim().to_owned()).filter(|value| !value.is_empty())
}

/// The paths of the files `credentials` and `config`, as far as the environment tells them.
pub(crate) fn profile_files(variable: Environment<'_>) -> [Option<String>; 2] {
    let files = [("AWS_SHARED_CREDENTIALS_FILE", "credentials"), ("AWS_CONFIG_FILE", "config")];
    files.map(|(name, default)| {
        variable(name).or_else(|| Some(format!("{}/.aws/{default}", variable("HOME")?)))
    })
}

/// Settings by their lower-case names. A nested one is named `<parent>.<name>`.
type Section = BTreeMap<String, String>;

/// The settings of a profile.
#[derive(Debug, PartialEq, Eq)]
pub struct AwsProfile {
    /// The access key.
    pub credentials: Credentials,
    /// `region`, or empty.
    pub region: String,
    /// The `endpoint_url` for S3, or empty.
    pub endpoint: String,
    /// Whether `addressing_style` is `path`.
    pub path_style: bool,
}

/// Why the files contain no usable access key. Each message is meant to follow the Secret's name.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum AwsProfileError {
    /// The profile gets its credentials in another way.
    #[error(
        "uses {0}, which is not supported; put aws_access_key_id and aws_secret_access_key into \
         [default], or omit the Secret to use the workload identity of the controller's pod"
    )]
    Unsupported(&'static str),
    /// There is no complete access key.
    #[error("has no aws_access_key_id and aws_secret_access_key in [default] of `credentials`")]
    NoKey,
}

impl AwsProfile {
    /// Reads the profile `default` from both files; a setting in `credentials` overrides one in `config`.
    ///
    /// # Errors
    /// When the profile has no access key.
    pub fn read(credentials: &str, config: &str) -> Result<Self, AwsProfileError> {
        let (profile, missing_key) = Self::read_named("default", credentials, config);
        missing_key.map_or(Ok(profile), Err)
    }

    /// Reads any profile. If it has no access key, its credentials are empty, and the error says why.
    #[must_use]
    pub fn read_named(
        name: &str,
        credentials: &str,
        config: &str,
    ) -> (Self, Option<AwsProfileError>) {
        let credentials = sections(credentials);
        let config = sections(config);
        let profiles = [&credentials, &config]
            .into_iter()
            .flat_map(|file| [file.get(name), file.get(&format!("profile {name}"))]);
        let profiles: Vec<&Section> = profiles.flatten().collect();
        let value = |key: &str| {
            profiles
                .iter()
                .find_map(|profile| profile.get(key).filter(|value| !value.is_empty()).cloned())
        };
        let key = profiles.iter().copied().find_map(access_key);
        let missing_key = key.is_none().then(|| {
            let unsupported = UNSUPPORTED.into_iter().find(|key| value(key).is_some());
            unsupported.map_or(AwsProfileError::NoKey, AwsProfileError::Unsupported)
        });
        let service_endpoint = value("services").and_then(|name| {
            config.get(&format!("services {name}"))?.get("s3.endpoint_url").cloned()
        });
        let ignores_endpoint = value("ignore_configured_endpoint_urls")
            .is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let profile = Self {
            credentials: key.unwrap_or_default(),
            region: value("region").unwrap_or_default(),
            endpoint: service_endpoint
                .or_else(|| value("endpoint_url"))
                .filter(|_| !ignores_endpoint)
                .unwrap_or_default(),
            path_style: value("s3.addressing_style").is_some_and(|style| style == "path"),
        };
        (profile, missing_key)
    }
}

/// The parts of a key are never taken from different sections.
fn access_key(profile: &Section) -> Option<Credentials> {
    let value = |key: &str| profile.get(key).filter(|value| !value.is_empty()).cloned();
    Some(Credentials {
        id: value("aws_access_key_id")?,
        secret: Redacted(value("aws_secret_access_key")?),
        token: value("aws_session_token").or_else(|| value("aws_security_token")).map(Redacted),
    })
}

fn sections(file: &str) -> BTreeMap<String, Section> {
    let mut sections: BTreeMap<String, Section> = BTreeMap::new();
    // Settings before the first header count as those of the default profile.
    let mut section = "default".to_owned();
    // The last setting without a value, and its indentation: deeper lines belong to it.
    let mut parent: Option<(String, usize)> = None;
    for line in file.lines() {
        let text = line.trim();
        if text.is_empty() || text.starts_with(['#', ';']) {
            continue;
        }
        if let Some(header) = text.strip_prefix('[') {
            // Even a malformed header ends the section before it.
            section = header
                .split(']')
                .next()
                .unwrap_or_default()
                .replace(['"', '\''], "")
                .split_whitespace()
                .collect::<Vec<_>>()
                .join(" ");
            parent = None;
        } else if let Some((name, value)) = text.split_once(['=', ':']) {
            let name = name.trim().to_lowercase();
            let value = bare_value(value);
            let indent = line.len() - line.trim_start().len();
            let name = match parent.as_ref().filter(|(_, outer)| indent > *outer) {
                Some((parent, _)) => format!("{parent}.{name}"),
                None => {
                    parent = value.is_empty().then(|| (name.clone(), indent));
                    name
                }
            };
            sections.entry(section.clone()).or_default().insert(name, value.to_owned());
        }
    }
    sections
}

/// A value without the comment after it and the quotes around it. A comment starts after white
/// space.
fn bare_value(value: &str) -> &str {
    let comment =
        [" #", " ;", "\t#", "\t;"].into_iter().filter_map(|start| value.find(start)).min();
    let value = comment.and_then(|at| value.get(..at)).unwrap_or(value).trim();
    ['"', '\'']
        .into_iter()
        .find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote))
        .unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "aws_access_key_id = RIGHT\naws_secret_access_key = a/b+c#=\n";
    const OTHER: &str =
        "aws_access_key_id = WRONG\naws_secret_access_key = wrong\naws_session_token = wrong\n";

    #[test]
    fn the_default_profile_is_found_in_every_spelling() {
        for (credentials, config) in [
            (format!("[staging] # not for backups\n{OTHER}\n[default]\n{KEY}"), String::new()),
            (
                format!("[default] ; ours\n{KEY}[staging]#theirs\n{OTHER}[broken\n{OTHER}"),
                String::new(),
            ),
            (format!("[ default ]\n{KEY}[Default]\n{OTHER}").replace('\n', "\r\n"), String::new()),
            (
                "[default]\nAWS_ACCESS_KEY_ID:'RIGHT'\n  aws_secret_access_key=\"a/b+c#=\"\t# new"
                    .into(),
                String::new(),
            ),
            (
                format!(
                    "[default]\naws_access_key_id = OLD\n#aws_session_token = old\n[default]\n{KEY}"
                ),
                String::new(),
            ),
            (KEY.into(), format!("[default]\n{OTHER}")),
            (String::new(), format!("[profile  default]\n{KEY}[profile staging]\n{OTHER}")),
        ] {
            let wanted =
                Credentials { id: "RIGHT".into(), secret: Redacted("a/b+c#=".into()), token: None };
            assert_eq!(
                AwsProfile::read(&credentials, &config).unwrap().credentials,
                wanted,
                "{credentials}{config}"
            );
        }
    }

    #[test]
    fn nested_settings_belong_to_their_parent() {
        let read = |config: &str| {
            let profile = AwsProfile::read(KEY, config).unwrap();
            (profile.region, profile.endpoint, profile.path_style)
        };
        let nested = "[default]\nregion = eu-west-1\ns3 =\n  region = no\n  # for MinIO\n  \
                addressing_style = path\nendpoint_url = https://a:9000";
        assert_eq!(read(nested), ("eu-west-1".into(), "https://a:9000".into(), true));
        let services = format!(
            "{nested}\nservices = x\n[services x]\ns3 =\n  endpoint_url = https://b\nsts =\n  \
             endpoint_url = c"
        );
        assert_eq!(read(&services).1, "https://b");
        assert_eq!(read(&services.replace("[services x]", "[services \"x\"]")).1, "https://b");
        assert_eq!(read(&format!("{nested}\nignore_configured_endpoint_urls = true")).1, "");
    }

    #[test]
    fn unsupported_credential_sources_are_rejected_by_name() {
        for name in UNSUPPORTED {
            let config = format!("[default]\n{name} = x\n");
            assert_eq!(
                AwsProfile::read(&format!("[other]\n{OTHER}"), &config),
                Err(AwsProfileError::Unsupported(name))
            );
        }
        assert_eq!(
            AwsProfile::read("aws_access_key_id = a", "aws_secret_access_key = b"),
            Err(AwsProfileError::NoKey)
        );
    }
}
