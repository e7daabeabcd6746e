//! etcd's flags. They are rendered at each start and not stored in the manifest, so they cannot
//! become stale.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use etcd_operator_etcd::client::Members;
use etcd_operator_types::url::{self, strict_address};
use etcd_operator_types::{EtcdVersion, MemberId, MinorVersion};

use crate::contract::{EtcdSettings, MAX_LEARNERS, Order, Paths};

/// The oldest version whose flags are supported: `--listen-client-http-urls` was added in 3.5.10,
/// and `/readyz` in 3.5.11. The controller requires 3.5.26, but a cold start does not.
pub const OLDEST: EtcdVersion = EtcdVersion::new(3, 5, 11);

/// Parses a version such as `3.6.16`. A pre-release or build suffix is dropped, because it has no
/// effect on the flags.
#[must_use]
pub fn parse_version(text: &str) -> Option<EtcdVersion> {
    let mut numbers = text.trim().split(['-', '+']).next()?.split('.');
    let mut next = || numbers.next()?.parse().ok();
    Some(EtcdVersion::new(next()?, next()?, next()?))
}

/// Parses the output of `etcd --version`.
#[must_use]
pub fn parse_version_output(output: &str) -> Option<EtcdVersion> {
    parse_version(output.lines().find_map(|line| line.strip_prefix("etcd Version: "))?)
}

/// How etcd starts.
#[derive(Clone, Debug)]
pub enum Start<'a> {
    /// On its existing data. The initial cluster is one that it cannot join, so if the data
    /// disappears in the meantime, etcd exits instead of joining.
    Data(InitialCheck),
    /// By joining the cluster with this member list, under this ID.
    Join(&'a Members, MemberId),
    /// By bootstrapping a new cluster with this token.
    New(&'a str),
}

/// Whether etcd compares its data with its peers' before it serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitialCheck {
    /// It does. This is for a start while a quorum is up.
    On,
    /// It does not. etcd queries its peers one after the other with a timeout of 7 s each, and does
    /// not answer them in the meantime. Members that start together would wait for each other until
    /// all timeouts expire, which is 21 s with three peers. A new member has nothing to compare.
    Off,
}

/// The member that should join is listed with another peer URL than its order has.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the cluster lists this member with {listed}, but the desired state has {ordered}")]
pub struct PeerUrlDiffers {
    listed: String,
    ordered: String,
}

/// This is kubeadm's value, and etcd's default is 10 min. The watches of a failed member resume on
/// the others from the last revision that they saw, and etcd accepts no writes while it reads
/// everything since then (mvcc's `syncWatchers`).
const WATCH_PROGRESS: &str = "watch-progress-notify-interval=5s";

/// Renders etcd's flags.
///
/// # Errors
/// When the joining member is listed with another peer URL, because etcd would refuse to start.
pub fn flags(
    order: &Order,
    paths: &Paths,
    version: &EtcdVersion,
    start: &Start<'_>,
) -> Result<Vec<String>, PeerUrlDiffers> {
    let etcd = &order.etcd;
    let name = &order.member_name;
    let mut flags = vec![
        format!("--name={name}"),
        format!("--data-dir={}", paths.member(name).display()),
        format!("--listen-peer-urls={}", etcd.peer_url),
        format!("--initial-advertise-peer-urls={}", etcd.peer_url),
        format!("--listen-client-urls={}", listen_clients(&etcd.client_url)),
        format!("--advertise-client-urls={}", etcd.client_url),
        format!("--listen-metrics-urls={}", listen_metrics(etcd)),
    ];
    flags.extend(tls_flags(&paths.pki()));
    flags.extend(
        ["--strict-reconfig-check=true", "--logger=zap", "--log-outputs=stderr"].map(str::to_owned),
    );
    // Without this flag etcd serves HTTP on the client port.
    if !etcd.client_http {
        let port = etcd.client_http_port;
        flags.push(format!("--listen-client-http-urls=https://127.0.0.1:{port}"));
    }
    flags.extend(version_flags(etcd, version, start));
    if order.skip_peer_address_check {
        let prefix = if version.minor() >= MinorVersion(3, 6) { "" } else { "experimental-" };
        flags.push(format!("--{prefix}peer-skip-client-san-verification=true"));
    }
    flags.extend(tuning_flags(etcd));
    flags.extend(start_flags(order, start)?);
    Ok(flags)
}

/// The flags that say which cluster etcd joins or bootstraps if it finds no data.
pub(crate) fn start_flags(order: &Order, start: &Start<'_>) -> Result<Vec<String>, PeerUrlDiffers> {
    let name = &order.member_name;
    let etcd = &order.etcd;
    let mut flags = Vec::new();
    match start {
        Start::Data(_) => {
            flags.push(format!("--initial-cluster={name}={}", etcd.peer_url));
            flags.push("--initial-cluster-state=existing".to_owned());
        }
        Start::New(token) => {
            flags.push(format!("--initial-cluster={name}={}", etcd.peer_url));
            flags.push(format!("--initial-cluster-token={token}"));
            flags.push("--initial-cluster-state=new".to_owned());
        }
        Start::Join(members, own) => {
            flags.push(format!("--initial-cluster={}", initial_cluster(order, members, *own)?));
            flags.push("--initial-cluster-state=existing".to_owned());
        }
    }
    Ok(flags)
}

/// The flags for mutual TLS with clients and peers.
#[must_use]
pub fn tls_flags(pki: &Path) -> Vec<String> {
    let file = |flag: &str, name: &str| format!("--{flag}={}", pki.join(name).display());
    vec![
        "--client-cert-auth=true".to_owned(),
        file("trusted-ca-file", "ca.crt"),
        file("cert-file", "server.crt"),
        file("key-file", "server.key"),
        "--peer-client-cert-auth=true".to_owned(),
        file("peer-trusted-ca-file", "ca.crt"),
        file("peer-cert-file", "peer.crt"),
        file("peer-key-file", "peer.key"),
    ]
}

/// The flags whose names depend on etcd's minor version.
fn version_flags(etcd: &EtcdSettings, version: &EtcdVersion, start: &Start<'_>) -> [String; 3] {
    let check = match start {
        Start::Data(InitialCheck::On) => "true",
        Start::Data(InitialCheck::Off) | Start::Join(..) | Start::New(_) => "false",
    };
    if version.minor() >= MinorVersion(3, 6) {
        let learners = if etcd.max_learners == 0 { MAX_LEARNERS } else { etcd.max_learners };
        [
            format!("--max-learners={learners}"),
            format!("--feature-gates=InitialCorruptCheck={check},CompactHashCheck=true"),
            format!("--{WATCH_PROGRESS}"),
        ]
    } else {
        // 3.5 has a fixed limit of one learner. These names were removed in 3.7.
        [
            format!("--experimental-initial-corrupt-check={check}"),
            "--experimental-compact-hash-check-enabled=true".to_owned(),
            format!("--experimental-{WATCH_PROGRESS}"),
        ]
    }
}

/// The settings that override etcd's defaults.
#[must_use]
pub fn tuning_flags(etcd: &EtcdSettings) -> Vec<String> {
    let mut flags = Vec::new();
    for (flag, value) in [
        ("quota-backend-bytes", etcd.quota_backend_bytes),
        ("heartbeat-interval", u64::from(etcd.heartbeat_ms)),
        ("election-timeout", u64::from(etcd.election_ms)),
        ("max-request-bytes", u64::from(etcd.max_request_bytes)),
        ("max-txn-ops", u64::from(etcd.max_txn_ops)),
        ("snapshot-count", u64::from(etcd.snapshot_count)),
    ] {
        if value != 0 {
            flags.push(format!("--{flag}={value}"));
        }
    }
    flags.extend(etcd.extra_args.iter().map(|(flag, value)| format!("--{flag}={value}")));
    flags
}

/// The node's address, and loopback for clients on the node itself. An IPv4 member does not listen
/// on `::1`, which its machine may lack.
fn listen_clients(client_url: &str) -> String {
    let mut urls = vec![client_url.to_owned()];
    if let Some(own) = strict_address(client_url).filter(|own| !own.ip().is_unspecified()) {
        let ipv6: Option<IpAddr> = own.is_ipv6().then_some(Ipv6Addr::LOCALHOST.into());
        let loopback = [Some(Ipv4Addr::LOCALHOST.into()), ipv6].into_iter().flatten();
        urls.extend(loopback.filter(|ip| own.ip() != *ip).map(|ip| url::https(ip, own.port())));
    }
    urls.join(",")
}

/// Loopback for the keeper's readiness check, and the node's address if the metrics are exposed.
fn listen_metrics(etcd: &EtcdSettings) -> String {
    let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, etcd.metrics_port));
    let own = strict_address(&etcd.client_url)
        .map(|client| SocketAddr::new(client.ip(), etcd.metrics_port));
    match own.filter(|own| etcd.expose_metrics && *own != loopback) {
        Some(own) => format!("http://{loopback},http://{own}"),
        None => format!("http://{loopback}"),
    }
}

/// etcd compares the peer URLs of all members, including unnamed ones, with its peers' member list.
/// Only its own name has to be correct.
fn initial_cluster(
    order: &Order,
    members: &Members,
    own: MemberId,
) -> Result<String, PeerUrlDiffers> {
    let mut entries = Vec::new();
    for member in &members.members {
        let name = if member.id == own {
            if member.peer_urls != [order.etcd.peer_url.clone()] {
                let listed = member.peer_urls.join(",");
                let ordered = order.etcd.peer_url.clone();
                return Err(PeerUrlDiffers { listed, ordered });
            }
            order.member_name.clone()
        } else {
            format!("member-{}", member.id)
        };
        entries.extend(member.peer_urls.iter().map(|url| format!("{name}={url}")));
    }
    Ok(entries.join(","))
}

#[cfg(test)]
mod tests {
    use etcd_operator_etcd::client::Member;
    use etcd_operator_types::ClusterId;

    use super::*;
    use crate::order::tests::order;

    fn rendered(version: &str, start: &Start<'_>) -> Vec<String> {
        let paths = Paths::of("/op".into(), "/data".into());
        let version =
            parse_version_output(&format!("etcd Version: {version}\nGit SHA: x\n")).unwrap();
        flags(&order(1, 1), &paths, &version, start).unwrap()
    }

    fn member(id: u64, name: &str, urls: &[&str]) -> Member {
        Member {
            id: MemberId(id),
            name: name.into(),
            peer_urls: urls.iter().map(|u| (*u).to_owned()).collect(),
            client_urls: Vec::new(),
            is_learner: false,
        }
    }

    #[test]
    fn only_an_ipv6_member_listens_on_the_loopback_of_both_families() {
        for (own, more) in [
            ("10.0.0.1", ",https://127.0.0.1:2379"),
            ("127.0.0.1", ""),
            ("[fd00::1]", ",https://127.0.0.1:2379,https://[::1]:2379"),
            ("[::1]", ",https://127.0.0.1:2379"),
        ] {
            let url = format!("https://{own}:2379");
            assert_eq!(listen_clients(&url), format!("{url}{more}"));
        }
    }

    #[test]
    fn a_start_on_existing_data_can_neither_join_nor_bootstrap() {
        let flags = rendered("3.6.16", &Start::Data(InitialCheck::On));
        assert!(flags.contains(&"--initial-cluster=cp1-1=https://10.0.0.1:2380".to_owned()));
        assert!(flags.contains(&"--initial-cluster-state=existing".to_owned()));
        assert!(!flags.iter().any(|f| f.contains("=new")));
    }

    #[test]
    fn a_join_lists_every_member_including_unnamed_ones_and_all_their_urls() {
        let members = Members {
            cluster_id: ClusterId(0xc1),
            members: vec![
                member(0xb0, "boot", &["https://10.0.0.1:12380", "https://10.0.0.9:12380"]),
                member(0xa1, "", &["https://10.0.0.1:2380"]),
                member(0xa2, "", &["https://10.0.0.2:2380"]),
            ],
        };
        let flags = rendered("3.6.16", &Start::Join(&members, MemberId(0xa1)));
        let expected = "--initial-cluster=member-00000000000000b0=https://10.0.0.1:12380,\
                        member-00000000000000b0=https://10.0.0.9:12380,cp1-1=https://10.0.0.1:2380,\
                        member-00000000000000a2=https://10.0.0.2:2380";
        assert!(flags.contains(&expected.to_owned()), "{flags:#?}");
        assert!(flags.contains(&"--initial-cluster-state=existing".to_owned()));
        let paths = Paths::of("/op".into(), "/data".into());
        let moved =
            Members { members: vec![member(0xa1, "", &["https://10.0.0.7:2380"])], ..members };
        let version = EtcdVersion::new(3, 6, 16);
        assert!(
            super::flags(&order(1, 1), &paths, &version, &Start::Join(&moved, MemberId(0xa1)))
                .is_err()
        );
    }

    #[test]
    fn each_minor_version_has_its_own_flag_names() {
        let old = rendered("3.5.26", &Start::Data(InitialCheck::On));
        assert!(old.iter().any(|f| f.starts_with("--experimental-initial-corrupt-check")));
        assert!(
            !old.iter()
                .any(|f| f.starts_with("--max-learners") || f.starts_with("--feature-gates"))
        );
        for version in ["3.6.16", "3.7.0-rc.1", "3.8.0"] {
            let new = rendered(version, &Start::Data(InitialCheck::On));
            assert!(!new.iter().any(|f| f.contains("experimental")));
            assert!(new.contains(&"--max-learners=9".to_owned()));
            assert!(new.contains(&"--watch-progress-notify-interval=5s".to_owned()));
            assert!(new.contains(
                &"--feature-gates=InitialCorruptCheck=true,CompactHashCheck=true".to_owned()
            ));
            let cold = rendered(version, &Start::Data(InitialCheck::Off));
            assert!(cold.contains(
                &"--feature-gates=InitialCorruptCheck=false,CompactHashCheck=true".to_owned()
            ));
        }
        assert_eq!(parse_version_output("etcd: not found"), None);
    }
}
