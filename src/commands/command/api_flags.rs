//! The flags with which the controller, the agent and `pivot` find the API servers.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::Args;
use etcd_operator_client::ClientOptions;
use etcd_operator_types::url;

/// How to reach the Kubernetes API.
#[derive(Args, Clone, Debug)]
pub struct ApiFlags {
    /// URLs of the API servers, by IP address (comma-separated or repeated). Default: the address
    /// from the pod's environment or the kubeconfig.
    #[arg(
        long = "api-server",
        env = "ETCD_OPERATOR_API_SERVERS",
        value_delimiter = ',',
        value_name = "URL"
    )]
    api_servers: Vec<String>,
    /// Path to a kubeconfig. Default: the pod's service account, or ~/.kube/config.
    #[arg(long, env = "KUBECONFIG", value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Address of this node, whose API server is added to the list. A node that joins later then
    /// does not depend on the earlier ones.
    #[arg(long, env = "NODE_IP", value_name = "IP", hide = true)]
    node_ip: Option<IpAddr>,
}

impl From<ApiFlags> for ClientOptions {
    fn from(flags: ApiFlags) -> Self {
        let mut api_servers = flags.api_servers;
        api_servers.retain(|url| !url.is_empty());
        // The list does not say which port is a load balancer's and which an API server's, and each
        // node may have another. A port that does not respond is skipped.
        let listed = api_servers.iter().filter_map(|server| url::address(server));
        let ports: Vec<u16> = listed.map(|address| address.port()).collect();
        for own in ports.into_iter().filter_map(|port| Some(url::https(flags.node_ip?, port))) {
            if !api_servers.contains(&own) {
                api_servers.push(own);
            }
        }
        Self { api_servers, kubeconfig: flags.kubeconfig }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_joined_later_uses_its_own_api_server_on_each_listed_port() {
        // This is what `install` lists on a single node with `bindPort: 16443`.
        let listed =
            ["https://192.0.2.1:16443", "https://192.0.2.1:6443", "https://api.example:443"]
                .map(String::from);
        let added_on = |ip: &str| {
            let flags = ApiFlags {
                api_servers: listed.to_vec(),
                kubeconfig: None,
                node_ip: ip.parse().ok(),
            };
            ClientOptions::from(flags).api_servers.split_off(listed.len())
        };
        assert!(added_on("192.0.2.1").is_empty());
        assert_eq!(added_on("192.0.2.2"), ["https://192.0.2.2:16443", "https://192.0.2.2:6443"]);
    }
}
