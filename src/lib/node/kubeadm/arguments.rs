//! etcd's arguments in kubeadm's manifest, and the keeper's changes to them. Flags that this
//! release does not know are passed on.

use std::net::{Ipv4Addr, SocketAddr};

use etcd_operator_types::{EtcdVersion, MinorVersion, flags};

use super::listeners::{CLIENT, Listener, METRICS, PEER_URLS};
use crate::contract::{EtcdSettings, Order};
use crate::render::{self, InitialCheck, PeerUrlDiffers, Start};

/// etcd ignores these flags once it has data, and `kubeadm upgrade` rewrites them.
const INITIAL_CLUSTER: [&str; 3] =
    ["initial-cluster", "initial-cluster-state", "initial-cluster-token"];
/// etcd's default `--name`.
pub(super) const DEFAULT_NAME: &str = "default";
const CHECK_FLAGS: [&str; 2] =
    ["experimental-initial-corrupt-check", "experimental-compact-hash-check-enabled"];
const CHECK_GATES: [&str; 2] = ["InitialCorruptCheck", "CompactHashCheck"];

/// The arguments of an etcd, each in the form `--name=value` or `--name`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Arguments(Vec<String>);

/// Where the keeper's etcd listens. Neither includes the loopback port of the API server, which the
/// relay has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listeners {
    /// At the addresses in kubeadm's manifest, and on a loopback port for the relay.
    Public,
    /// Only on loopback, for the relay. kubeadm's etcd can then open all its ports, and waits for
    /// the lock on the database instead of exiting. The keeper's etcd still reaches its peers,
    /// because it opens those connections itself.
    Private,
    /// Only on loopback, for the relay and the keeper, because the node has lost its address.
    Loopback,
}

impl Arguments {
    /// Also accepts `--name value`.
    pub fn new<'a>(words: impl IntoIterator<Item = &'a str>) -> Self {
        let joined = flags::parse(words).into_iter().map(|(name, value)| match value {
            Some(value) => format!("--{name}={value}"),
            None => format!("--{name}"),
        });
        Self(joined.collect())
    }

    /// The name of a flag's environment variable.
    #[must_use]
    pub fn variable(flag: &str) -> String {
        format!("ETCD_{}", flag.to_ascii_uppercase().replace('-', "_"))
    }

    /// The value of a flag. As in etcd, the last one counts.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().rev().map(|word| split(word)).find(|flag| flag.0 == name).map(|flag| flag.1)
    }

    /// The items of a flag's comma-separated value.
    pub fn list(&self, name: &str) -> impl Iterator<Item = &str> {
        self.get(name).unwrap_or_default().split(',').map(str::trim).filter(|item| !item.is_empty())
    }

    /// The arguments that matter to a member with data.
    #[must_use]
    pub fn without_initial_cluster(mut self) -> Vec<String> {
        self.remove(&INITIAL_CLUSTER);
        self.0
    }

    /// Adds a URL at which etcd listens for clients.
    #[must_use]
    pub fn with_client_listener(mut self, url: &str) -> Self {
        let urls = Vec::from_iter(self.list(CLIENT).chain([url])).join(",");
        self.set(CLIENT, &urls);
        self
    }

    /// Its words.
    #[must_use]
    pub fn into_words(self) -> Vec<String> {
        self.0
    }

    /// The flags with which the keeper starts etcd. `is_in_environment` tells whether the pod sets
    /// a flag by its environment variable.
    ///
    /// # Errors
    /// When the joining member is listed with another peer URL.
    pub fn render(
        mut self,
        order: &Order,
        version: &EtcdVersion,
        start: &Start<'_>,
        listeners: Listeners,
        is_in_environment: impl Fn(&str) -> bool,
    ) -> Result<Vec<String>, PeerUrlDiffers> {
        self.set_listeners(&order.etcd, listeners);
        self.set_checks(version, matches!(start, Start::Data(InitialCheck::On)));
        // The members that kubeadm adds have the quota of the manifest, and all must have the same.
        let settings = EtcdSettings { quota_backend_bytes: 0, ..order.etcd.clone() };
        for flag in render::tuning_flags(&settings) {
            let name = split(&flag).0;
            if self.get(name).is_none() && !is_in_environment(name) {
                self.0.push(flag);
            }
        }
        // The peer URL comes from the arguments, because the order's is outdated after the node's
        // address has changed. It is the only one, as for a member that the operator adds.
        let peer_url = self.peer().map(|peer| format!("https://{peer}")).unwrap_or_default();
        if self.list(PEER_URLS).count() > 1 {
            self.set(PEER_URLS, &peer_url);
        }
        let member_name = self.get("name").unwrap_or(DEFAULT_NAME).to_owned();
        let order =
            Order { member_name, etcd: EtcdSettings { peer_url, ..settings }, ..order.clone() };
        Ok([self.without_initial_cluster(), render::start_flags(&order, start)?].concat())
    }

    fn set_listeners(&mut self, etcd: &EtcdSettings, listeners: Listeners) {
        let for_relay = etcd.local_url();
        match listeners {
            Listeners::Public => {
                let of_relay = self.loopback();
                let is_kept =
                    |url: &&str| Listener::parse(url).map(|listener| listener.address) != of_relay;
                let urls = Vec::from_iter(self.list(CLIENT).filter(is_kept).chain([&*for_relay]));
                self.set(CLIENT, &urls.join(","));
                // With SO_REUSEPORT on both sockets, the relay can listen on an address that etcd's
                // wildcard includes. kubeadm's etcd lacks that option, so it still cannot start.
                if self
                    .listeners(CLIENT)
                    .any(|listener| of_relay.is_some_and(|own| listener.includes(own)))
                {
                    self.set("socket-reuse-port", "true");
                }
                let for_keeper = SocketAddr::from((Ipv4Addr::LOCALHOST, etcd.metrics_port));
                if !self.listeners(METRICS).any(|listener| listener.includes(for_keeper)) {
                    let url = format!("http://{for_keeper}");
                    let urls = Vec::from_iter(self.list(METRICS).chain([&*url])).join(",");
                    self.set(METRICS, &urls);
                }
            }
            Listeners::Private => {
                self.remove(&[METRICS, "listen-client-http-urls"]);
                self.set(CLIENT, &for_relay);
                self.set("listen-peer-urls", "https://127.0.0.1:0");
            }
            Listeners::Loopback => {
                self.set_listeners(etcd, Listeners::Private);
                self.set(METRICS, &format!("http://127.0.0.1:{}", etcd.metrics_port));
            }
        }
    }

    fn set_checks(&mut self, version: &EtcdVersion, has_initial_check: bool) {
        self.remove(&CHECK_FLAGS);
        let values = [has_initial_check, true];
        if version.minor() < MinorVersion(3, 6) {
            for (flag, value) in CHECK_FLAGS.into_iter().zip(values) {
                self.set(flag, &value.to_string());
            }
            return;
        }
        let is_other = |gate: &&str| !CHECK_GATES.contains(&split(gate).0);
        let own = CHECK_GATES.into_iter().zip(values).map(|(gate, on)| format!("{gate}={on}"));
        let gates: Vec<String> =
            self.list("feature-gates").filter(is_other).map(str::to_owned).chain(own).collect();
        self.set("feature-gates", &gates.join(","));
    }

    pub(super) fn set(&mut self, name: &str, value: &str) {
        self.remove(&[name]);
        self.0.push(format!("--{name}={value}"));
    }

    fn remove(&mut self, names: &[&str]) {
        self.0.retain(|word| !names.contains(&split(word).0));
    }
}

fn split(word: &str) -> (&str, &str) {
    let word = word.trim_start_matches('-');
    word.split_once('=').unwrap_or((word, "true"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubeadm::Manifest;
    use crate::kubeadm::testing::ORIGINAL;
    use crate::order::tests::order;

    fn rendered(extra: &[&str], minor: u64, listeners: Listeners) -> Arguments {
        let mut original = Manifest::parse(ORIGINAL.into()).unwrap().arguments();
        original.0.extend(Arguments::new(extra.iter().copied()).0);
        let mut order = order(1, 1);
        let etcd = &mut order.etcd;
        (etcd.quota_backend_bytes, etcd.snapshot_count) = (8 << 30, 7);
        (etcd.max_txn_ops, etcd.max_request_bytes) = (256, 9);
        let version = EtcdVersion::new(3, minor, 30);
        let start = Start::Data(InitialCheck::Off);
        let is_in_environment = |name: &str| name == "max-request-bytes";
        Arguments(original.render(&order, &version, &start, listeners, is_in_environment).unwrap())
    }

    #[test]
    fn the_keepers_etcd_cannot_bootstrap_and_leaves_the_loopback_port_to_the_relay() {
        let flags = rendered(&["--initial-cluster-state", "new"], 6, Listeners::Public);
        assert_eq!(flags.get("initial-cluster-state"), Some("existing"));
        let listeners = "https://10.0.0.1:2379,https://127.0.0.1:2382";
        assert_eq!(flags.get("listen-client-urls"), Some(listeners));
        assert_eq!(flags.get("data-dir"), Some("/var/lib/etcd"));
    }

    #[test]
    fn the_listeners_stay_and_the_relay_and_the_keeper_get_theirs() {
        let own = "https://127.0.0.1:2382";
        let probed = "http://127.0.0.1:2381";
        for (given, expected, is_shared) in [
            ("https://0.0.0.0:2379", "https://0.0.0.0:2379", true),
            ("https://[::]:2379", "https://[::]:2379", true),
            ("https://localhost:2379, https://10.0.0.1:2379", "https://10.0.0.1:2379", false),
            ("https://10.0.0.1:2379", "https://10.0.0.1:2379", false),
            ("https://[::1]:2379,https://127.0.0.1:2379", "https://[::1]:2379", false),
        ] {
            let flags = rendered(&["--listen-client-urls", given], 6, Listeners::Public);
            assert_eq!(flags.get(CLIENT).unwrap(), format!("{expected},{own}"));
            assert_eq!(flags.get("socket-reuse-port").is_some(), is_shared, "{given}");
        }
        for (given, expected) in [
            ("", vec![probed]),
            ("http://[::1]:2381", vec!["http://[::1]:2381", probed]),
            ("http://10.0.0.1:2381", vec!["http://10.0.0.1:2381", probed]),
            ("http://[::]:2381", vec!["http://[::]:2381"]),
            ("http://localhost:2381", vec!["http://localhost:2381"]),
        ] {
            let flags = rendered(&["--listen-metrics-urls", given], 6, Listeners::Public);
            assert_eq!(Vec::from_iter(flags.list(METRICS)), expected);
        }
    }

    #[test]
    fn the_member_keeps_its_name_and_has_one_peer_url() {
        let urls = "--initial-advertise-peer-urls=https://cp1:2380,https://10.0.0.1:2380";
        let flags = rendered(&["--name=etcd1", urls], 6, Listeners::Public);
        assert_eq!(flags.get("initial-cluster"), Some("etcd1=https://10.0.0.1:2380"));
        assert_eq!(flags.get(PEER_URLS), Some("https://10.0.0.1:2380"));
    }

    #[test]
    fn a_private_etcd_has_no_port_of_kubeadms() {
        let flags = rendered(&[], 6, Listeners::Private);
        let listeners = flags.0.iter().filter(|flag| flag.starts_with("--listen-"));
        let ports: Vec<_> = listeners.map(|flag| flag.rsplit_once(':').unwrap().1).collect();
        assert_eq!(ports, ["2382", "0"]);
    }

    #[test]
    fn only_what_the_manifest_does_not_name_is_tuned() {
        let flags = rendered(&["--new-flag"], 6, Listeners::Public);
        let names = ["snapshot-count", "max-txn-ops", "max-request-bytes", "quota-backend-bytes"];
        assert_eq!(names.map(|name| flags.get(name)), [Some("10000"), Some("256"), None, None]);
        assert_eq!((flags.get("new-flag"), flags.get("max-learners")), (Some("true"), None));
    }

    #[test]
    fn the_corruption_checks_are_the_keepers_in_each_version() {
        let gates = ["--feature-gates=Other=true,InitialCorruptCheck=true"];
        let expected = "Other=true,InitialCorruptCheck=false,CompactHashCheck=true";
        assert_eq!(rendered(&gates, 6, Listeners::Public).get("feature-gates"), Some(expected));
        let old = ["--experimental-initial-corrupt-check=true"];
        assert_eq!(rendered(&old, 6, Listeners::Public).get(CHECK_FLAGS[0]), None);
        assert_eq!(rendered(&old, 5, Listeners::Public).get(CHECK_FLAGS[0]), Some("false"));
    }
}
