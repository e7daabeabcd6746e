//! Finds and merges kubeconfig files as kubectl does.

use std::net::IpAddr;

use hyper_util::client::proxy::matcher::Matcher;
use kube::Config;
use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};

/// Merges the files in `$KUBECONFIG`, or else reads `~/.kube/config`. A listed file that does not
/// exist is skipped, unless all are missing.
pub(crate) fn read() -> Result<Kubeconfig, KubeconfigError> {
    let listed = std::env::var_os("KUBECONFIG").unwrap_or_default();
    let mut existing = std::env::split_paths(&listed).filter(|path| path.exists()).peekable();
    if existing.peek().is_none() {
        return Kubeconfig::read();
    }
    existing
        .try_fold(Kubeconfig::default(), |merged, path| merged.merge(Kubeconfig::read_from(path)?))
}

/// Builds the configuration, and chooses the proxy as kubectl does. kube itself differs in two
/// ways: `NO_PROXY` turns off the kubeconfig's `proxy-url`, and `HTTPS_PROXY` applies to loopback.
pub(crate) async fn config(
    kubeconfig: Kubeconfig,
    options: &KubeConfigOptions,
) -> Result<Config, KubeconfigError> {
    let context_name = options.context.as_ref().or(kubeconfig.current_context.as_ref());
    let context = kubeconfig.contexts.iter().find(|named| Some(&named.name) == context_name);
    let cluster_name =
        options.cluster.as_ref().or_else(|| Some(&context?.context.as_ref()?.cluster));
    let own_proxy = kubeconfig
        .clusters
        .iter()
        .find(|named| Some(&named.name) == cluster_name)
        .and_then(|named| named.cluster.as_ref()?.proxy_url.clone())
        .filter(|url| !url.is_empty());

    let mut config = Config::from_custom_kubeconfig(kubeconfig, options).await?;
    let is_exempt = config.cluster_url.host().is_some_and(is_loopback)
        || Matcher::from_env().intercept(&config.cluster_url).is_none();
    if let Some(url) = own_proxy {
        config.proxy_url = Some(url.parse().map_err(KubeconfigError::ParseProxyUrl)?);
    } else if is_exempt {
        config.proxy_url = None;
    }
    Ok(config)
}

fn is_loopback(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}
