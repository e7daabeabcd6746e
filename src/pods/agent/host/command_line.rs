//! Parses the flags of etcd and of the API server.

use std::net::{IpAddr, SocketAddr};

use etcd_operator_node::kubeadm::Arguments;
use etcd_operator_node::sockets::covers;

/// The value of `--name=value` or `--name value`. As in Go, the last one counts.
pub(crate) fn flag(arguments: &[String], name: &str) -> Option<String> {
    Arguments::new(arguments.iter().map(String::as_str)).get(name).map(str::to_owned)
}

/// Whether one of the comma-separated listen URLs covers `endpoint`. The port must be equal, and
/// the host must be the endpoint's IP, the wildcard address, or a name that only the pod can
/// resolve. A listener on loopback alone belongs to another etcd.
pub(crate) fn serves(urls: &str, endpoint: SocketAddr) -> bool {
    urls.split(',').any(|url| {
        let rest = url.trim().split_once("://").map_or(url.trim(), |(_, rest)| rest);
        let Some((host, port)) = rest.trim_end_matches('/').rsplit_once(':') else { return false };
        let Ok(port) = port.parse::<u16>() else { return false };
        let ip = host.trim_matches(['[', ']']).parse::<IpAddr>().unwrap_or(endpoint.ip());
        covers(SocketAddr::new(ip, port), endpoint)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoint() -> SocketAddr {
        "192.0.2.10:12379".parse().unwrap()
    }

    #[test]
    fn the_last_of_a_repeated_flag_counts() {
        let arguments = ["etcd", "--name=old", "-name", "new", "--other"].map(String::from);
        assert_eq!(flag(&arguments, "name").as_deref(), Some("new"));
    }

    #[test]
    fn an_address_of_another_machine_does_not_match() {
        assert!(serves("https://192.0.2.10:12379", endpoint()));
        assert!(serves("http://0.0.0.0:12379/", endpoint()));
        assert!(serves("http://[::]:12379", endpoint()));
        assert!(!serves("https://192.0.2.11:12379", endpoint()));
        assert!(!serves("https://127.0.0.1:12379", endpoint()));
        assert!(!serves("https://192.0.2.10:2379", endpoint()));
        assert!(!serves("", endpoint()));
    }
}
