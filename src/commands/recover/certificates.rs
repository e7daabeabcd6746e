//! The certificates on a node, and whether they are valid. Expired certificates look like a lost
//! quorum, although no data is lost.

use std::collections::BTreeSet;
use std::path::PathBuf;

use etcd_operator_command::links::KEY_LEAKED;
use etcd_operator_node::ca_keys::CaKeys;
use etcd_operator_node::contract::Paths;
use etcd_operator_pki::{self as pki, Usage};
use etcd_operator_tls::{ca_ids, ca_with_id};
use etcd_operator_types::Timestamp;
use etcd_operator_types::inspection::{Certificate, problem_summary};

use crate::mode;

/// The file names and usages of a member's certificates.
pub const LEAVES: [(&str, Usage); 3] =
    [("peer", Usage::Peer), ("server", Usage::Server), ("client", Usage::Client)];
/// The file name of the CA's certificate.
pub const CA: &str = "ca";

/// The name of the API server's client certificate, which has a directory of its own.
const API_SERVER: &str = "api-server/client";

/// The names and usages of the certificates that the operator issues on this node.
pub fn leaves(paths: &Paths) -> Vec<(&'static str, Usage)> {
    let has_api_server = file_of(paths, API_SERVER).with_extension("key").exists();
    LEAVES.into_iter().chain(has_api_server.then_some((API_SERVER, Usage::ApiServer))).collect()
}

/// The file of the certificate with this name.
pub fn file_of(paths: &Paths, name: &str) -> PathBuf {
    match name {
        API_SERVER => paths.api_server_pki().join("client.crt"),
        _ => paths.pki().join(format!("{name}.crt")),
    }
}

/// Checks a node's certificates. The result is empty if none of the files can be read.
pub fn check_all(paths: &Paths, now: Timestamp) -> Vec<Certificate> {
    let read = |name: &str| std::fs::read_to_string(file_of(paths, name));
    let names = [CA].into_iter().chain(leaves(paths).into_iter().map(|(name, _)| name));
    let all: Vec<_> = names.map(|name| (name, read(name))).collect();
    if all.iter().all(|(_, text)| text.is_err()) {
        return Vec::new();
    }
    all.into_iter().map(|(name, text)| check(name, &text.unwrap_or_default(), now)).collect()
}

/// Checks the validity period of one certificate.
pub fn check(name: &str, pem: &str, now: Timestamp) -> Certificate {
    let now = i64::try_from(now.since(Timestamp::EPOCH).as_secs()).unwrap_or(i64::MAX);
    let problem = match pki::validity(pem) {
        None => "cannot be read".to_owned(),
        Some(valid) if now >= valid.end => format!("expired at {}", format_time(valid.end)),
        Some(valid) if now < valid.start => {
            format!("is not valid until {}", format_time(valid.start))
        }
        Some(_) => String::new(),
    };
    Certificate { name: name.to_owned(), expires: expiry(pem), problem }
}

/// When a certificate expires, or an empty text if it cannot be read.
pub fn expiry(pem: &str) -> String {
    pki::validity(pem).map(|valid| format_time(valid.end)).unwrap_or_default()
}

/// Seconds since 1970 as RFC 3339.
fn format_time(seconds: i64) -> String {
    Timestamp::from_millis(u64::try_from(seconds).unwrap_or(0).saturating_mul(1000))
        .to_string()
        .replace(".000", "")
}

/// One line about all certificates.
pub fn summary(all: &[Certificate]) -> String {
    match (problem_summary(all), all.iter().map(|certificate| certificate.expires.as_str()).min()) {
        (Some(problems), _) => problems,
        (None, Some(first)) => format!("all valid, next expiry {first}"),
        (None, None) => "none found".to_owned(),
    }
}

/// A replacement of etcd's CA that a recovery would undo, with what the administrator must know.
#[derive(Debug, PartialEq, Eq)]
pub enum CaChange {
    /// The CAs cannot be compared.
    Possible(String),
    /// The backup has other CAs than the node.
    Certain(String),
}

/// Finds out whether the datastore's backup may predate a replacement of the CA.
/// `of_backup` has the CAs of the backup's time, or is empty if they are unknown.
pub fn ca_change(paths: &Paths, of_backup: &str) -> Option<CaChange> {
    if !mode::of_node(paths, None).manages_certificates {
        return None;
    }
    let ids = |pem: &[u8]| BTreeSet::from_iter(ca_ids(pem));
    let list = |ids: BTreeSet<String>| Vec::from_iter(ids).join(", ");
    let on_node = ids(&std::fs::read(file_of(paths, CA)).unwrap_or_default());
    let in_backup = ids(of_backup.as_bytes());
    let remedy = format!("store the present CA again: {KEY_LEAKED}#after-a-recovery");
    if in_backup.is_empty() || on_node.is_empty() {
        return Some(CaChange::Possible(format!(
            "The Secret of etcd's CA goes back too. If you have replaced the CA since, {remedy}"
        )));
    }
    (in_backup != on_node).then(|| {
        CaChange::Certain(format!(
            "the backup has other CAs for etcd ({}) than this node ({}), and their Secret \
             goes back with the backup. The operator then either stops healing, or makes etcd trust \
             the backup's CAs again. As soon as the API serves, {remedy}",
            list(in_backup),
            list(on_node)
        ))
    })
}

/// The CAs that this node trusts, if they may take the place of the backup's in the Secret. The node
/// must have the signer's key, because that Secret gets none. A node that has missed a replacement of
/// the CA must not bring the old one back.
pub fn present_cas(paths: &Paths, keys: &CaKeys, of_backup: &str) -> Option<String> {
    let bundle = std::fs::read_to_string(file_of(paths, CA)).ok()?;
    let on_node = ca_ids(bundle.as_bytes());
    let key = keys.read(on_node.first()?).ok()??;
    let signer = pki::Ca::from_pem("this node", &bundle, key).ok()?;
    let signer_start = pki::validity(signer.pem())?.start;
    let is_older = |id: &String| {
        let certificate = ca_with_id(of_backup.as_bytes(), id);
        pki::validity(&certificate).is_some_and(|valid| valid.start < signer_start)
    };
    let mut dropped = ca_ids(of_backup.as_bytes()).into_iter().filter(|id| !on_node.contains(id));
    dropped.all(|id| is_older(&id)).then_some(bundle)
}

#[cfg(test)]
mod tests {
    use etcd_operator_node::contract::Layout;
    use etcd_operator_pki::Ca;

    use super::*;

    #[test]
    fn a_backup_from_before_or_during_a_replacement_of_the_ca_is_pointed_out() {
        let generate = || Ca::generate("etcd-ca", etcd_operator_client::clock::now()).unwrap().0;
        let old = generate();
        let new = generate();
        let dir = tempfile::tempdir().unwrap();
        let mut paths = Paths::new(dir.path(), dir.path(), "kube-system", "kube-etcd");
        std::fs::create_dir_all(paths.pki()).unwrap();
        std::fs::write(file_of(&paths, CA), &new).unwrap();

        assert_eq!(ca_change(&paths, &new.repeat(3)), None);
        for of_backup in [old.clone(), format!("{new}{old}")] {
            let Some(CaChange::Certain(what)) = ca_change(&paths, &of_backup) else { panic!() };
            assert!(what.contains(&ca_ids(old.as_bytes())[0]), "{what}");
        }
        assert!(matches!(ca_change(&paths, ""), Some(CaChange::Possible(_))));
        paths.layout = Layout::Kubeadm;
        assert_eq!(ca_change(&paths, ""), None, "kubeadm's CA is in no Secret");
    }

    #[test]
    fn the_nodes_cas_replace_only_older_ones_and_only_where_the_key_is() {
        let generate = |seconds| Ca::generate("etcd-ca", Timestamp::from_seconds(seconds)).unwrap();
        let [(old, _), (present, key), (later, _)] = [1 << 20, 2 << 20, 3 << 20].map(generate);
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path(), dir.path(), "kube-system", "kube-etcd");
        std::fs::create_dir_all(paths.pki()).unwrap();
        std::fs::write(file_of(&paths, CA), &present).unwrap();
        let keys = CaKeys::new(dir.path().join("keys/ca"));
        assert_eq!(present_cas(&paths, &keys, &old), None, "a worker has no key");

        keys.store(&ca_ids(present.as_bytes())[0], key.as_bytes()).unwrap();
        for of_backup in [old.clone(), format!("{old}{present}")] {
            assert_eq!(present_cas(&paths, &keys, &of_backup).as_ref(), Some(&present));
        }
        for of_backup in [later.clone(), format!("{present}{later}")] {
            assert_eq!(present_cas(&paths, &keys, &of_backup), None, "this node is behind");
        }
    }
}
