//! The findings about a member's machine and about certificates.

use std::time::Duration;

use etcd_operator_types::{Bytes, Timestamp};

use super::Severity::{Critical, Warning};
use super::{Certificate, Disk, Facts, Finding, Problem, Signer};

/// A certificate that expires sooner was not renewed in time. The alert EtcdCertificateExpires has
/// the same limit.
const EXPIRY_WARNING: Duration = Duration::from_secs(60 * DAY);
const DAY: u64 = 24 * 3600;
/// etcd allocates its log in segments of 64 MB, one ahead, and exits if it cannot.
pub(super) const LOG_RESERVE: u64 = 128 << 20;

pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    let mut all = certificates(facts);
    let Some(node) = &facts.node else { return all };
    all.extend(node.disk.as_ref().and_then(|disk| full_disk(facts, disk)));
    all.extend(node.unloaded_ca.iter().map(|file| {
        let evidence = format!("{file} was issued after etcd started, which still uses the old CA");
        let next = "once every member has the new file, restart etcd on one machine at a time, \
                    and run this command after each";
        Finding::new(Problem::CertificateExpires, Warning, evidence, next)
    }));
    all.extend(node.api_server_failure.iter().map(|(flag, error)| api_server(flag, error)));
    for (copy, original) in &node.copies {
        let evidence =
            format!("{copy} defines the same pod as {original}, and the kubelet may run either");
        let next = "move the copy out of the directory, on one node at a time, because the kubelet \
                    may restart the pod";
        all.push(Finding::new(Problem::DuplicateManifest, Warning, evidence, next));
    }
    all
}

fn api_server(flag: &str, error: &str) -> Finding {
    let evidence = format!(
        "etcd serves, but this machine's API server cannot connect with its --{flag}: {error}"
    );
    let next = match flag {
        "etcd-servers" => {
            "set --etcd-servers to URLs at which etcd listens, and which its certificate names; if \
             that URL is a relay's, see docs/relay.md#check-a-relay"
        }
        "etcd-cafile" => "set --etcd-cafile to the CA that has signed etcd's --cert-file",
        _ => {
            "set --etcd-certfile and --etcd-keyfile to a client certificate from etcd's \
             --trusted-ca-file, and restart the API server. With kubeadm, move both files aside, and \
             run `kubeadm init phase certs apiserver-etcd-client`"
        }
    };
    Finding::new(Problem::ApiServerCannotConnect, Critical, evidence, next)
}

fn full_disk(facts: &Facts, disk: &Disk) -> Option<Finding> {
    let own = facts.node.as_ref()?.member.and_then(|id| facts.space.of(id));
    let (severity, effect) = match disk.free {
        free if free < LOG_RESERVE => (Critical, "etcd stops when it cannot extend its log"),
        free if free < LOG_RESERVE + own.map_or(0, |db| db.in_use) => {
            (Warning, "a defragmentation or a snapshot from the leader would not fit")
        }
        _ => return None,
    };
    let (path, free, size) = (&disk.path, Bytes(disk.free), Bytes(disk.size));
    let evidence = format!("the file system of {path} has {free} of {size} free: {effect}");
    let next = "free space there, or grow it; delete nothing in etcd's directory `member`";
    Some(Finding::new(Problem::DiskFull, severity, evidence, next))
}

/// Whether a certificate needs the administrator's attention.
#[must_use]
pub fn expires_soon(expires: Timestamp, now: Timestamp) -> bool {
    expires < now + EXPIRY_WARNING
}

/// One finding for those that have expired and one for those that soon will, for each way to renew
/// them. An installer issues its certificates together, so they expire together.
fn certificates(facts: &Facts) -> Vec<Finding> {
    let mut due =
        Vec::from_iter(facts.certificates.iter().filter(|it| expires_soon(it.expires, facts.now)));
    let kind = |it: &Certificate| (it.expires > facts.now, renewal(it.signer, "all"));
    due.sort_by_key(|it| (kind(it), it.expires));
    let finding = |group: &[&Certificate]| {
        let (first, others) = group.split_first()?;
        let date = first.expires.to_string().chars().take(10).collect::<String>();
        let (severity, when) = match first.expires.since(facts.now).as_secs() {
            0 => (Critical, format!("expired on {date}")),
            left => (Warning, format!("expires on {date}, in {} days", left / DAY)),
        };
        let mut evidence = format!("{} {when}", first.name);
        if !others.is_empty() {
            let names = Vec::from_iter(others.iter().map(|it| it.name.as_str()));
            evidence += &format!("; the same goes for {}", names.join(", "));
        }
        let name = match (first.signer, others) {
            (Signer::Kubeadm(name), []) => name,
            _ => "all",
        };
        Some(Finding::new(
            Problem::CertificateExpires,
            severity,
            evidence,
            renewal(first.signer, name),
        ))
    };
    due.chunk_by(|a, b| kind(a) == kind(b)).filter_map(finding).collect()
}

/// How to renew a certificate. `name` is what kubeadm is asked to renew.
#[must_use]
pub fn renewal(signer: Signer, name: &str) -> String {
    match signer {
        Signer::Kubeadm(_) => format!(
            "run `kubeadm certs renew {name}`, and restart the pods that it names, on one \
             control-plane node at a time"
        ),
        Signer::Operator => "see docs/runbooks/certificates-expired.md".into(),
        Signer::Itself => "issue the CA again with the same key and subject; see \
                           EtcdCertificateExpires in docs/runbooks/alerts.md"
            .into(),
        Signer::Other => "renew it with the tool that issued it".into(),
    }
}
