//! The endpoints and Secrets that an installation allows for an external etcd.
//!
//! The author of an EtcdBackup chooses where the controller connects, and with which certificate.
//! So both must be listed, and an empty list allows nothing. A URL is parsed once, and the controller
//! connects to the parsed form, so that the check and the connection cannot disagree about its host.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::str::FromStr;

use ipnet::IpNet;

/// What an EtcdBackup of an external etcd may use.
#[derive(Clone, Debug, Default)]
pub struct AllowList {
    /// The client URLs to which the controller may connect.
    pub endpoints: Vec<EndpointPattern>,
    /// The Secrets that it may use as client certificates.
    pub secrets: Vec<String>,
}

impl AllowList {
    pub(super) fn allows(&self, url: &ClientUrl) -> bool {
        self.endpoints.iter().any(|pattern| pattern.matches(url))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::Display, strum::EnumString)]
#[strum(serialize_all = "lowercase")]
pub(super) enum Scheme {
    Http,
    Https,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Host {
    Ip(IpAddr),
    Name(String),
}

impl Host {
    fn parse(text: &str) -> Option<Self> {
        if let Some(bracketed) = text.strip_prefix('[') {
            // Many guides to etcdctl put an IPv4 address in brackets too.
            let ip: IpAddr = bracketed.strip_suffix(']')?.parse().ok()?;
            return Some(Self::Ip(ip.to_canonical()));
        }
        if let Ok(ip) = text.parse::<Ipv4Addr>() {
            return Some(Self::Ip(ip.into()));
        }
        let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        let is_name = !text.is_empty() && text.bytes().all(is_valid);
        is_name.then(|| Self::Name(text.to_ascii_lowercase()))
    }
}

/// The URL at which a member serves its clients.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClientUrl {
    pub(super) scheme: Scheme,
    host: Host,
    port: u16,
}

impl ClientUrl {
    /// Parses `SCHEME://HOST:PORT`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (scheme, host, port) = split(text)?;
        Some(Self { scheme, host: Host::parse(host)?, port })
    }
}

impl fmt::Display for ClientUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            Host::Ip(ip) => write!(f, "{}://{}", self.scheme, SocketAddr::new(*ip, self.port)),
            Host::Name(name) => write!(f, "{}://{name}:{}", self.scheme, self.port),
        }
    }
}

fn split(url: &str) -> Option<(Scheme, &str, u16)> {
    let (scheme, authority) = url.trim().trim_end_matches('/').split_once("://")?;
    let (host, port) = authority.rsplit_once(':')?;
    Some((scheme.parse().ok()?, host, port.parse().ok()?))
}

/// A client URL whose host may also be a subnet, or `*.` and a domain.
#[derive(Clone, Debug)]
pub struct EndpointPattern {
    scheme: Scheme,
    hosts: Hosts,
    port: u16,
}

impl EndpointPattern {
    fn matches(&self, url: &ClientUrl) -> bool {
        self.scheme == url.scheme && self.port == url.port && self.hosts.contains(&url.host)
    }
}

impl FromStr for EndpointPattern {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str = "expected a URL with a port, such as https://10.0.0.1:2379, \
                                https://10.0.0.0/24:2379 or https://*.etcd.example.com:2379";
        let (scheme, hosts, port) = split(text).ok_or(EXPECTED)?;
        Ok(Self { scheme, hosts: Hosts::parse(hosts).ok_or(EXPECTED)?, port })
    }
}

#[derive(Clone, Debug)]
enum Hosts {
    One(Host),
    Subnet(IpNet),
    Subdomains { domain: String },
}

impl Hosts {
    fn parse(text: &str) -> Option<Self> {
        if let Some(domain) = text.strip_prefix("*.") {
            let Host::Name(domain) = Host::parse(domain)? else { return None };
            return Some(Self::Subdomains { domain });
        }
        if let Some((network, prefix_bits)) = text.split_once('/') {
            let Host::Ip(network) = Host::parse(network)? else { return None };
            return IpNet::new(network, prefix_bits.parse().ok()?).ok().map(Self::Subnet);
        }
        Host::parse(text).map(Self::One)
    }

    fn contains(&self, host: &Host) -> bool {
        match (self, host) {
            (Self::One(only), _) => only == host,
            (Self::Subnet(subnet), Host::Ip(ip)) => subnet.contains(ip),
            (Self::Subdomains { domain }, Host::Name(name)) => {
                name.ends_with(&format!(".{domain}"))
            }
            (Self::Subnet(_), Host::Name(_)) | (Self::Subdomains { .. }, Host::Ip(_)) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_allowed(url: &str) -> bool {
        let patterns = [
            "https://192.0.2.0/25:2379",
            "https://[2001:db8::]/64:2379",
            "https://*.etcd.example:2379",
            "http://orders-client:2379/",
        ];
        let endpoints = patterns.map(|pattern| pattern.parse().unwrap()).into();
        let list = AllowList { endpoints, secrets: Vec::new() };
        ClientUrl::parse(url).is_some_and(|url| list.allows(&url))
    }

    #[test]
    fn a_pattern_allows_only_its_scheme_its_hosts_and_its_port() {
        for url in [
            "https://192.0.2.127:2379/",
            "https://[192.0.2.127]:2379",
            "https://[2001:DB8:0::7]:2379",
            "https://One.etcd.example:2379",
            "http://orders-client:2379",
        ] {
            assert!(is_allowed(url), "{url}");
            assert!(!AllowList::default().allows(&ClientUrl::parse(url).unwrap()), "{url}");
        }
        for url in [
            "https://192.0.2.128:2379",
            "https://[192.0.2.128]:2379",
            "https://192.0.2.1:2380",
            "http://192.0.2.1:2379",
            "https://192.0.2.1.example:2379",
            "https://[2001:db8:0:1::7]:2379",
            "https://other-etcd.example:2379",
            "https://other.example/.etcd.example:2379",
            "http://orders-client:2379@other.example:2379",
            "http://orders-client.shop:2379",
            "unix://orders-client:2379",
        ] {
            assert!(!is_allowed(url), "{url}");
        }
    }

    #[test]
    fn an_incomplete_pattern_is_refused() {
        for text in ["*", "cp1:2379", "https://cp1", "https://*:2379", "https://192.0.2.0/33:2379"]
        {
            assert!(text.parse::<EndpointPattern>().is_err(), "{text}");
        }
    }
}
