//! The certificates on a node, and whether they are valid. Expired certificates look like a lost quorum, although no data is
//! lost.

use std::path::Path;

use etcd_operator_pki::{self as pki, Usage};
use serde::{Deserialize, Serialize};

use crate::clock::rfc3339;

/// What a member shows, to its peers and its clients, and as a client.
pub(super) const LEAVES: [(&str, Usage); 3] =
    [("peer", Usage::Peer), ("server", Usage::Server), ("client", Usage::Client)];
/// Whom it trusts.
pub(super) const CA: &str = "ca";

/// A certificate on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Certificate {
    /// `ca`, `peer`, `server` or `client`.
    pub name: String,
    /// Until when it is valid, RFC 3339; empty = it cannot be read.
    pub ends: String,
    /// Why nobody takes it, by this node's clock; empty = it is valid.
    pub problem: String,
}

/// Looks at those of a node; none if there is none at all.
pub(super) fn look(pki: &Path, now_ms: u64) -> Vec<Certificate> {
    let read = |name: &str| std::fs::read_to_string(pki.join(format!("{name}.crt")));
    let names = [CA].into_iter().chain(LEAVES.map(|(name, _)| name));
    let all: Vec<_> = names.map(|name| (name, read(name))).collect();
    if all.iter().all(|(_, text)| text.is_err()) {
        return Vec::new();
    }
    all.into_iter().map(|(name, text)| judge(name, &text.unwrap_or_default(), now_ms)).collect()
}

/// Of one, by what is in it.
pub(super) fn judge(name: &str, pem: &str, now_ms: u64) -> Certificate {
    let now = i64::try_from(now_ms / 1000).unwrap_or(i64::MAX);
    let (ends, problem) = match pki::validity(pem) {
        None => (String::new(), "cannot be read".to_owned()),
        Some(valid) if now >= valid.end => {
            (time(valid.end), format!("expired at {}", time(valid.end)))
        }
        Some(valid) if now < valid.start => {
            (time(valid.end), format!("is not valid until {}", time(valid.start)))
        }
        Some(valid) => (time(valid.end), String::new()),
    };
    Certificate { name: name.to_owned(), ends, problem }
}

/// Seconds since 1970 as RFC 3339.
pub(super) fn time(seconds: i64) -> String {
    rfc3339(u64::try_from(seconds).unwrap_or(0).saturating_mul(1000)).replace(".000", "")
}

/// What is wrong with them, and the way out.
pub(super) fn complaint(all: &[Certificate]) -> Option<String> {
    let bad: Vec<&Certificate> = all.iter().filter(|one| !one.problem.is_empty()).collect();
    let words: Vec<String> =
        bad.iter().map(|one| format!("{}.crt {}", one.name, one.problem)).collect();
    (!bad.is_empty()).then(|| {
        format!(
            "{} according to this node's clock. Other members reject this one, which looks like a lost quorum. If the clock \
             is correct, run `recover renew-certs` on each node",
            words.join(", ")
        )
    })
}

/// For a human.
pub(super) fn words(all: &[Certificate]) -> String {
    match (complaint(all), all.iter().map(|one| one.ends.as_str()).min()) {
        (Some(complaint), _) => complaint,
        (None, Some(first)) => format!("all valid, next expiry {first}"),
        (None, None) => "none found".to_owned(),
    }
}
