//! Checks that the keeper can run the member of a manifest, and extracts what identifies it.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::Manifest;
use super::arguments::DEFAULT_NAME;
use super::error::Finding;
use super::listeners::{CLIENT, PEER_URLS};

/// The flags that the keeper cannot work with, each with the reason and the remedy.
const REFUSED_FLAGS: [(&str, &str); 4] = [
    (
        "wal-dir",
        "and the keeper looks for the log in the data directory; stop this member, move that \
         directory to member/wal in the data directory, and only then remove the flag",
    ),
    ("config-file", "which hides etcd's settings; give all of them as flags instead, data-dir too"),
    ("force-new-cluster", "which drops all other members at each start; remove it"),
    ("socket-reuse-port", "with which two etcds could share the member's ports; remove it"),
];
/// The flags that name the files of [`Certificates`], in the order of its fields.
const CERTIFICATE_FLAGS: [&str; 5] =
    ["trusted-ca-file", "cert-file", "key-file", "peer-cert-file", "peer-key-file"];
/// etcd's default `--quota-backend-bytes`.
const DEFAULT_QUOTA: i64 = 2 << 30;

/// The member that kubeadm's manifest runs. Its paths are those on the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its name, which need not be its node's.
    pub name: String,
    /// The address of its peer URL.
    pub peer: SocketAddr,
    /// The address of its client URL.
    pub client: SocketAddr,
    /// The address at which kubeadm's API server expects it, and which the relay takes. etcd need
    /// not listen there.
    pub loopback: SocketAddr,
    /// Its data directory.
    pub data_dir: PathBuf,
    /// The directory of its CA's certificate.
    pub pki_dir: PathBuf,
    /// Its certificates and keys.
    pub certificates: Certificates,
    /// Its `--quota-backend-bytes`.
    pub quota: i64,
}

/// A member's certificates and keys on the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificates {
    /// The CA of its clients.
    pub ca: PathBuf,
    /// Its server certificate.
    pub server_cert: PathBuf,
    /// The key of the server certificate.
    pub server_key: PathBuf,
    /// Its peer certificate.
    pub peer_cert: PathBuf,
    /// The key of the peer certificate.
    pub peer_key: PathBuf,
}

impl Certificates {
    /// The directories that hold the files.
    #[must_use]
    pub fn dirs(&self) -> BTreeSet<&Path> {
        let Self { ca, server_cert, server_key, peer_cert, peer_key } = self;
        let files = [ca, server_cert, server_key, peer_cert, peer_key];
        files.into_iter().filter_map(|file| file.parent()).collect()
    }
}

/// All reasons why the member of a manifest cannot be adopted. The message follows the manifest's
/// name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{} (an edit restarts the member, so change one node at a time)",
    Vec::from_iter(.0.iter().map(Finding::to_string)).join(". It also ")
)]
pub struct Unsupported(Vec<Finding>);

impl Manifest {
    /// The member that this manifest runs.
    ///
    /// # Errors
    /// When the keeper cannot run it.
    pub fn member(&self) -> Result<Member, Unsupported> {
        let mut findings = self.check_pod();
        findings.extend(self.check_flags());
        // After these findings the flags' values are unknown, so further checks would mislead.
        let hides_values = |finding: &Finding| {
            matches!(
                finding,
                Finding::NotKubeadm(_) | Finding::Reference(_) | Finding::Flag("config-file", _)
            )
        };
        let is_known = !findings.iter().any(hides_values);
        let member = is_known.then(|| self.extract(&mut findings)).flatten();
        member.filter(|_| findings.is_empty()).ok_or(Unsupported(findings))
    }

    fn extract(&self, findings: &mut Vec<Finding>) -> Option<Member> {
        let addresses = self.arguments().addresses(findings);
        let data_dir = self.data_dir();
        findings.extend(data_dir.is_none().then_some(Finding::DataNotOnNode));
        let [ca, server_cert, server_key, peer_cert, peer_key] = CERTIFICATE_FLAGS.map(|flag| {
            let file = self.value(flag).and_then(|file| self.on_node(file.as_ref()));
            findings.extend(file.is_none().then_some(Finding::FileNotOnNode(flag)));
            file.unwrap_or_default()
        });
        let [peer, client, loopback] = addresses?;
        let quota = self.value("quota-backend-bytes").and_then(|bytes| bytes.parse().ok());
        Some(Member {
            name: self.value("name").unwrap_or_else(|| DEFAULT_NAME.into()),
            peer,
            client,
            loopback,
            data_dir: data_dir?,
            pki_dir: ca.parent()?.to_owned(),
            certificates: Certificates { ca, server_cert, server_key, peer_cert, peer_key },
            quota: quota.filter(|quota| *quota > 0).unwrap_or(DEFAULT_QUOTA),
        })
    }

    /// Sidecars need no check, because they stay in the stand-in.
    fn check_pod(&self) -> Vec<Finding> {
        let program = self.of_container("command/0").and_then(Value::as_str).map(Path::new);
        let user = self.of_container("securityContext/runAsUser");
        let user = user.or(self.field("/spec/securityContext/runAsUser")).and_then(Value::as_i64);
        let findings = [
            (!self.is_kubeadms(), Finding::NotKubeadm("it lacks kubeadm's annotation")),
            (
                !program.is_some_and(|program| program.ends_with("etcd")),
                Finding::NotKubeadm("its command does not start with etcd"),
            ),
            (self.field("/spec/initContainers/0").is_some(), Finding::InitContainer),
            (user.is_some_and(|user| user != 0), Finding::Rootless),
            (
                self.command_line.get(CLIENT).is_none() && self.value(CLIENT).is_some(),
                Finding::ListenersInEnvironment,
            ),
        ];
        findings.into_iter().filter_map(|(applies, finding)| applies.then_some(finding)).collect()
    }

    fn check_flags(&self) -> impl Iterator<Item = Finding> {
        // These are the spellings of Go's `strconv.ParseBool`.
        let is_on = |value: String| !["0", "f", "false"].contains(&&*value.to_lowercase());
        let refused =
            REFUSED_FLAGS.into_iter().filter(move |(flag, _)| self.value(flag).is_some_and(is_on));
        let needed = ["name", "data-dir", "advertise-client-urls", PEER_URLS, CLIENT];
        let unknown = needed.into_iter().chain(CERTIFICATE_FLAGS);
        let unknown =
            unknown.filter(|flag| self.value(flag).is_some_and(|value| value.contains("$(")));
        refused.map(|(flag, why)| Finding::Flag(flag, why)).chain(unknown.map(Finding::Reference))
    }
}

#[cfg(test)]
mod tests;
