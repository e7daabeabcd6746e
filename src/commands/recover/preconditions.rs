//! The checks that keep a recovery from creating a second cluster, or from filling the disk.

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_operator_etcd::client::{EtcdClient, Tls};
use etcd_operator_node::contract::Paths;
use etcd_operator_node::disk::LOG_RESERVE;
use etcd_operator_types::Bytes;
use etcd_operator_types::inspection::{Report, problem_summary};
use etcd_operator_types::url::strict_address;
use futures::future::try_join_all;

use crate::collect::missing_address;
use crate::error::RecoverError;
use crate::target::keeper_state;

/// How long another member may take to answer.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// A recovery holds at most two copies of the database at a time: its source, and the new one.
pub const DB_COPIES: u64 = 2;

/// Checks that quorum is really lost, and that this node knows its cluster.
pub fn check_quorum_lost(report: &Report) -> Result<(), RecoverError> {
    if let Some(ip) = missing_address(&report.own_endpoint) {
        return Err(RecoverError::MissingAddress(ip));
    }
    if report.quorum.is_some() {
        return Err(RecoverError::HasQuorum(report.quorum_summary()));
    }
    // With invalid certificates no member can be queried, and a recovered cluster would be
    // unreachable too.
    if let Some(problems) = problem_summary(&report.certificates) {
        return Err(RecoverError::InvalidCertificates(problems));
    }
    if report.own_endpoint.is_empty() || report.cluster_id.is_empty() {
        return Err(RecoverError::NeverHadMember(report.message.clone()));
    }
    Ok(())
}

/// Checks that no other member runs, and that all of them are listed with `--gone`.
pub async fn check_others_gone(
    paths: &Paths,
    report: &Report,
    gone: &[String],
) -> Result<(), RecoverError> {
    check_others_stopped(paths, report).await?;
    let own = report.data.iter().find(|data| data.is_own && !report.removed);
    let voters = own.and_then(|own| own.voters.iter().map(Vec::len).max()).unwrap_or(0);
    check_all_listed(report, gone, voters)
}

/// Checks that no other node that had a member runs an etcd.
pub async fn check_others_stopped(paths: &Paths, report: &Report) -> Result<(), RecoverError> {
    match running_elsewhere(paths, report).await?.into_iter().next() {
        None => Ok(()),
        Some((endpoint, cluster)) if cluster == report.cluster_id => {
            Err(RecoverError::MemberRunning(endpoint))
        }
        Some((endpoint, cluster)) => Err(RecoverError::OtherClusterRunning { endpoint, cluster }),
    }
}

/// Checks afterwards that no other node was recovered at the same time. Neither could see the other
/// before it served.
pub async fn check_recovered_once(paths: &Paths, report: &Report) -> Result<(), RecoverError> {
    let own = keeper_state(paths).and_then(|state| state.identity).map(|own| own.cluster_id);
    let running = running_elsewhere(paths, report).await?;
    match running.into_iter().find(|(_, cluster)| Some(cluster) != own.as_ref()) {
        None => Ok(()),
        Some((endpoint, cluster)) => Err(RecoverError::RecoveredTwice { endpoint, cluster }),
    }
}

/// The endpoints of the other members at which an etcd answers, each with its cluster ID.
async fn running_elsewhere(
    paths: &Paths,
    report: &Report,
) -> Result<Vec<(String, String)>, RecoverError> {
    let tls = Tls::read(&paths.pki()).map_err(RecoverError::file(&paths.pki()))?;
    let ask = async |endpoint: &String| -> Result<_, RecoverError> {
        let status = EtcdClient::new(endpoint, &tls).await?.status(QUERY_TIMEOUT).await.ok();
        Ok(status.map(|status| (endpoint.clone(), status.cluster_id.to_string())))
    };
    let answers = try_join_all(other_endpoints(report).map(ask)).await?;
    Ok(answers.into_iter().flatten().collect())
}

/// The last known client URLs of the other members.
pub fn other_endpoints(report: &Report) -> impl Iterator<Item = &String> {
    report.endpoints.iter().filter(|endpoint| **endpoint != report.own_endpoint)
}

/// Checks that the administrator has listed every other member, as an IP, as `IP:port` or as a URL.
fn check_all_listed(report: &Report, gone: &[String], voters: usize) -> Result<(), RecoverError> {
    let without_scheme = |text: &str| text.trim_start_matches("https://").to_owned();
    let address = |text: &str| strict_address(&format!("https://{}", without_scheme(text)));
    let ip = |text: &str| {
        let bare = || text.trim_matches(['[', ']']).parse().ok();
        let ip = address(text).map(|address| address.ip()).or_else(bare);
        ip.map_or_else(|| without_scheme(text), |ip| ip.to_string())
    };
    let port = |text: &str| address(text).map(|address| address.port());
    let own = ip(&report.own_endpoint);
    // Another etcd on this node, such as boot etcd, has just failed to answer. It counts as a
    // member that is gone if it is listed with its port.
    let is_colocated = |gone: &str| {
        ip(gone) == own && port(gone).is_some() && port(gone) != port(&report.own_endpoint)
    };
    let listed: BTreeSet<String> = gone
        .iter()
        .map(|gone| {
            address(gone)
                .filter(|_| is_colocated(gone))
                .map_or_else(|| ip(gone), |address| address.to_string())
        })
        .filter(|gone| *gone != own)
        .collect();
    let unlisted: Vec<String> = report
        .endpoints
        .iter()
        .filter(|endpoint| ip(endpoint) != own && !listed.contains(&ip(endpoint)))
        .cloned()
        .collect();
    if !unlisted.is_empty() {
        return Err(RecoverError::UnlistedMembers(unlisted));
    }
    if voters > listed.len() + 1 {
        return Err(RecoverError::TooFewListed { voters, listed: listed.len() });
    }
    Ok(())
}

/// Checks that the data disk can hold [`DB_COPIES`] copies of a database of this size, and a new log.
pub fn check_space(paths: &Paths, db_bytes: u64) -> Result<(), RecoverError> {
    let stat = rustix::fs::statvfs(&paths.data)
        .map_err(std::io::Error::from)
        .map_err(RecoverError::file(&paths.data))?;
    let free = stat.f_bavail.saturating_mul(stat.f_frsize);
    let needed = db_bytes.saturating_mul(DB_COPIES).saturating_add(LOG_RESERVE);
    if free < needed {
        return Err(RecoverError::NoSpace {
            dir: paths.data.clone(),
            free: Bytes(free),
            needed: Bytes(needed),
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(endpoints: &[&str]) -> Report {
        let endpoints = endpoints.iter().map(|endpoint| (*endpoint).to_owned()).collect();
        Report { own_endpoint: "https://10.0.0.1:2379".into(), endpoints, ..Report::default() }
    }

    #[test]
    fn a_machine_that_lacks_its_members_address_is_neither_recovered_nor_retired() {
        let at = |ip: &str| Report {
            own_endpoint: format!("https://{ip}:2379"),
            cluster_id: "1".into(),
            ..Report::default()
        };
        check_quorum_lost(&at("127.0.0.1")).unwrap();
        let why = check_quorum_lost(&at("192.0.2.1")).unwrap_err().to_string();
        assert!(
            why.contains("does not have the address 192.0.2.1")
                && why.contains("addresses-changed.md"),
            "{why}"
        );
    }

    #[test]
    fn a_database_of_which_only_one_copy_fits_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::of(dir.path().into(), dir.path().into());
        let disk = rustix::fs::statvfs(dir.path()).unwrap();
        check_space(&paths, 0).unwrap();
        let refused = check_space(&paths, disk.f_blocks * disk.f_frsize / 2);
        assert!(matches!(refused, Err(RecoverError::NoSpace { .. })), "{refused:?}");
    }

    #[test]
    fn an_ipv6_member_may_be_listed_in_any_spelling_and_counts_once() {
        let all = Report {
            own_endpoint: "https://[fd00::1]:2379".into(),
            ..report(&["https://[fd00::1]:2379", "https://[fd00::2]:2379"])
        };
        let spellings =
            ["fd00::2", "FD00:0::02", "[fd00::2]", "[fd00:0::2]:2379", "https://[fd00::2]:2379"]
                .map(str::to_owned);
        for gone in spellings.chunks(1) {
            check_all_listed(&all, gone, 2).unwrap();
        }
        check_all_listed(&all, &[&spellings[..], &["fd00:0::1".into()]].concat(), 3).unwrap_err();
    }

    #[test]
    fn each_other_member_must_be_listed_in_any_notation() {
        let all = report(&[
            "https://10.0.0.1:2379",
            "https://10.0.0.1:12379",
            "https://10.0.0.2:2379",
            "https://10.0.0.3:2379",
        ]);
        let check = |gone: &[&str], voters| {
            check_all_listed(
                &all,
                &gone.iter().map(|gone| (*gone).to_owned()).collect::<Vec<_>>(),
                voters,
            )
        };
        check(&["10.0.0.2", "https://10.0.0.3:2379"], 3).unwrap();
        check(&["10.0.0.2:2379", "10.0.0.3"], 0).unwrap();
        let why = check(&["10.0.0.3"], 3).unwrap_err().to_string();
        assert!(
            why.contains("10.0.0.2:2379") && !why.contains("10.0.0.3") && !why.contains("12379"),
            "{why}"
        );
        // Duplicates and this node do not count.
        let why = check(&["10.0.0.2", "10.0.0.3", "https://10.0.0.3:2379", "10.0.0.1"], 4)
            .unwrap_err()
            .to_string();
        assert!(why.contains("4 voting members, but only 2 others"), "{why}");
        // A member that this node does not know is listed by its address alone.
        check(&["10.0.0.2", "10.0.0.3", "10.0.0.4"], 4).unwrap();
    }
}
