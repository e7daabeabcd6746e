//! The findings about a member's machine and about certificates.
//!
//! They are: certificates that expire within 60 days, a CA file that etcd has not loaded yet, and
//! copies of static pod manifests. None has a repair, so each finding says what to do by hand.

use std::time::Duration;

use etcd_operator_types::Timestamp;

use super::Severity::{Critical, Warning};
use super::{Certificate, Facts, Finding, ManifestCopy, Problem, Signer};

/// A certificate that expires sooner was not renewed in time. The alert EtcdCertificateExpires has
/// the same limit.
const EXPIRY_WARNING: Duration = Duration::from_secs(60 * DAY);
const DAY: u64 = 24 * 3600;
/// The free bytes that `disks` and `repair` require on the data's file system. etcd allocates its
/// log in segments of 64 MB, one ahead, and exits if it cannot.
pub(super) const LOG_RESERVE: u64 = 128 << 20;

pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    let mut all = certificates(facts);
    let Some(node) = &facts.node else { return all };
    all.extend(node.unloaded_ca.iter().map(|file| {
        let evidence = format!("{file} was issued after etcd started, which still uses the old CA");
        let next = "once every member has the new file, restart etcd on one machine at a time, \
                    and run this command after each";
        Finding::new(Problem::CertificateExpires, Warning, evidence, next)
    }));
    for ManifestCopy { path, original } in &node.copies {
        let evidence =
            format!("{path} defines the same pod as {original}, and the kubelet may run either");
        let next = "move the copy out of the directory, on one node at a time, because the kubelet \
                    may restart the pod";
        all.push(Finding::new(Problem::DuplicateManifest, Warning, evidence, next));
    }
    all
}

/// Whether a certificate needs the administrator's attention.
#[must_use]
pub fn expires_soon(expires: Timestamp, now: Timestamp) -> bool {
    expires < now + EXPIRY_WARNING
}

/// Groups the certificates by the way to renew them. Each group gets one finding for its expired
/// certificates, and one for those that expire soon. An installer issues its certificates together,
/// so they expire together.
fn certificates(facts: &Facts) -> Vec<Finding> {
    let mut due = Vec::from_iter(
        facts
            .certificates
            .iter()
            .filter(|certificate| expires_soon(certificate.expires, facts.now)),
    );
    let validity_and_renewal =
        |certificate: &Certificate| (certificate.expires > facts.now, renewal(certificate.signer));
    due.sort_by_key(|certificate| (validity_and_renewal(certificate), certificate.expires));
    let groups =
        due.chunk_by(|first, second| validity_and_renewal(first) == validity_and_renewal(second));
    groups.filter_map(|group| expiry_of_group(group, facts.now)).collect()
}

/// One finding for certificates that are sorted by their expiry. It has the date of the first.
fn expiry_of_group(group: &[&Certificate], now: Timestamp) -> Option<Finding> {
    let (first, others) = group.split_first()?;
    let date = first.expires.to_string().chars().take(10).collect::<String>();
    // `since` gives zero for an expiry in the past.
    let (severity, when) = match first.expires.since(now).as_secs() {
        0 => (Critical, format!("expired on {date}")),
        left => (Warning, format!("expires on {date}, in {} days", left / DAY)),
    };
    let mut evidence = format!("{} {when}", first.name);
    if !others.is_empty() {
        let names = Vec::from_iter(others.iter().map(|certificate| certificate.name.as_str()));
        evidence += &format!("; the same goes for {}", names.join(", "));
    }
    Some(Finding::new(Problem::CertificateExpires, severity, evidence, renewal(first.signer)))
}

/// How to renew a certificate. kubeadm's certificates expire together, so the advice renews all.
#[must_use]
pub fn renewal(signer: Signer) -> String {
    match signer {
        Signer::Kubeadm => "run `kubeadm certs renew all` (with --cert-dir unless they are in \
                            /etc/kubernetes/pki), and restart the API server, the \
                            controller manager and the scheduler, on one control-plane node at a time"
            .into(),
        Signer::Kubelet => "kubeadm does not renew it; see \
                            docs/runbooks/certificates-expired.md#the-kubelets-certificate"
            .into(),
        Signer::Operator => "see docs/runbooks/certificates-expired.md".into(),
        Signer::Itself => "issue the CA again with the same key and subject; see \
                           EtcdCertificateExpires in docs/runbooks/alerts.md"
            .into(),
        Signer::Other => "renew it with the tool that issued it".into(),
    }
}
