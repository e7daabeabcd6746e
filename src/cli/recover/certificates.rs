//! The certificates on a node, and whether they are valid. Expired certificates look like a lost
//! quorum, although no data is lost.

use std::path::Path;

use etcd_operator_pki::{self as pki, Usage};
use etcd_operator_types::Timestamp;
use serde::{Deserialize, Serialize};

/// The file names and usages of a member's certificates.
pub(super) const LEAVES: [(&str, Usage); 3] =
    [("peer", Usage::Peer), ("server", Usage::Server), ("client", Usage::Client)];
/// The file name of the CA's certificate.
pub(super) const CA: &str = "ca";

/// A certificate on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Certificate {
    /// `ca`, `peer`, `server` or `client`.
    pub name: String,
    /// When it expires, in RFC 3339. Empty if it cannot be read.
    #[serde(rename = "ends")]
    pub expires: String,
    /// Why it is invalid according to this node's clock. Empty if it is valid.
    pub problem: String,
}

/// Checks a node's certificates. The result is empty if none of the files can be read.
pub(super) fn check_all(pki: &Path, now: Timestamp) -> Vec<Certificate> {
    let read = |name: &str| std::fs::read_to_string(pki.join(format!("{name}.crt")));
    let names = [CA].into_iter().chain(LEAVES.map(|(name, _)| name));
    let all: Vec<_> = names.map(|name| (name, read(name))).collect();
    if all.iter().all(|(_, text)| text.is_err()) {
        return Vec::new();
    }
    all.into_iter().map(|(name, text)| check(name, &text.unwrap_or_default(), now)).collect()
}

/// Checks the validity period of one certificate.
pub(super) fn check(name: &str, pem: &str, now: Timestamp) -> Certificate {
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
pub(super) fn expiry(pem: &str) -> String {
    pki::validity(pem).map(|valid| format_time(valid.end)).unwrap_or_default()
}

/// Seconds since 1970 as RFC 3339.
fn format_time(seconds: i64) -> String {
    Timestamp::from_millis(u64::try_from(seconds).unwrap_or(0).saturating_mul(1000))
        .to_string()
        .replace(".000", "")
}

/// Describes the invalid certificates and the remedy, if there are any.
pub(super) fn problem_summary(all: &[Certificate]) -> Option<String> {
    let invalid = all.iter().filter(|certificate| !certificate.problem.is_empty());
    let problems = Vec::from_iter(invalid.map(|it| format!("{}.crt {}", it.name, it.problem)));
    (!problems.is_empty()).then(|| {
        format!(
            "{} according to this node's clock. Other members reject this one, which looks like a \
             lost quorum. If the clock is correct, run `recover renew-certs` on each node",
            problems.join(", ")
        )
    })
}

/// One line about all certificates.
pub(super) fn summary(all: &[Certificate]) -> String {
    match (problem_summary(all), all.iter().map(|certificate| certificate.expires.as_str()).min()) {
        (Some(problems), _) => problems,
        (None, Some(first)) => format!("all valid, next expiry {first}"),
        (None, None) => "none found".to_owned(),
    }
}
