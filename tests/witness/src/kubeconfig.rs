//! Address and credentials of the API server, from a kubeconfig.

use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::Deserialize;

use crate::error::{WitnessError, read};

/// The settings of a kubeconfig's current context.
pub struct Access {
    /// URL of the API server.
    pub server: String,
    /// CA of the API server, PEM.
    pub ca: Vec<u8>,
    /// Client certificate and key, PEM.
    pub identity: Option<(Vec<u8>, Vec<u8>)>,
    /// Bearer token.
    pub token: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Kubeconfig {
    current_context: Option<String>,
    #[serde(default)]
    contexts: Vec<Named<Context>>,
    #[serde(default)]
    clusters: Vec<Named<Cluster>>,
    #[serde(default)]
    users: Vec<Named<User>>,
}

#[derive(Deserialize)]
struct Named<T> {
    name: String,
    #[serde(alias = "context", alias = "cluster", alias = "user")]
    value: T,
}

#[derive(Deserialize)]
struct Context {
    cluster: String,
    user: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Cluster {
    server: String,
    certificate_authority: Option<PathBuf>,
    certificate_authority_data: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct User {
    client_certificate: Option<PathBuf>,
    client_certificate_data: Option<String>,
    client_key: Option<PathBuf>,
    client_key_data: Option<String>,
    token: Option<String>,
}

impl Access {
    /// Reads a kubeconfig's current context, or its only one.
    pub fn read(path: &Path) -> Result<Self, WitnessError> {
        let invalid = |reason: String| WitnessError::Content { path: path.into(), reason };
        let config: Kubeconfig = serde_saphyr::from_slice(&read(path)?)
            .map_err(|error| invalid(format!("not a kubeconfig: {error}")))?;
        let context = match &config.current_context {
            Some(name) if !name.is_empty() => find(&config.contexts, name),
            _ => config.contexts.first().map(|context| &context.value),
        }
        .ok_or_else(|| invalid("it has no current context".into()))?;
        let cluster = find(&config.clusters, &context.cluster).ok_or_else(|| {
            invalid(format!("cluster {:?} of the context is not in it", context.cluster))
        })?;
        let user = find(&config.users, &context.user).ok_or_else(|| {
            invalid(format!("user {:?} of the context is not in it", context.user))
        })?;

        let pem = |data: &Option<String>,
                   file: &Option<PathBuf>,
                   what: &str|
         -> Result<Option<Vec<u8>>, WitnessError> {
            match (data, file) {
                (Some(data), _) => BASE64_STANDARD
                    .decode(data)
                    .ok()
                    .map(Some)
                    .ok_or_else(|| invalid(format!("{what}-data is not base64"))),
                (None, Some(file)) => {
                    read(&path.parent().unwrap_or(Path::new(".")).join(file)).map(Some)
                }
                (None, None) => Ok(None),
            }
        };
        let ca = pem(
            &cluster.certificate_authority_data,
            &cluster.certificate_authority,
            "certificate-authority",
        )?
        .ok_or_else(|| {
            invalid(
                "the cluster has no certificate authority: the witness does not talk to \
                servers it cannot verify"
                    .into(),
            )
        })?;
        let certificate =
            pem(&user.client_certificate_data, &user.client_certificate, "client-certificate")?;
        let key = pem(&user.client_key_data, &user.client_key, "client-key")?;
        let identity = certificate.zip(key);
        if identity.is_none() && user.token.is_none() {
            return Err(invalid(
                "the user has neither a client certificate with a key nor a token".into(),
            ));
        }
        Ok(Access { server: cluster.server.clone(), ca, identity, token: user.token.clone() })
    }
}

fn find<'a, T>(list: &'a [Named<T>], name: &str) -> Option<&'a T> {
    list.iter().find(|item| item.name == name).map(|item| &item.value)
}
