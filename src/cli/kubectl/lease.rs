//! Whether a controller holds the Lease. An idle controller writes no status, so the status alone does not show that it is gone.

use std::time::Duration;

use etcd_operator_types::names::LEASE;
use k8s_openapi::api::coordination::v1::Lease;

use super::api::{Failure, Here};
use super::span;
use crate::clock;
use crate::output::errln;

/// How often the Lease is looked at: it is renewed every 2 s.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Where the Lease does not say for how long it is good, s.
const USUAL_SECONDS: i32 = 15;

/// Whether a controller leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Led {
    /// It does.
    Yes,
    /// Nobody renews the Lease, since then (ms since 1970) if that is known.
    No { since_ms: Option<u64> },
}

/// Reason, and alert, where nobody does.
pub(super) const NOT_LED: &str = "EtcdOperatorNotLed";

impl Led {
    /// What it means that nobody does.
    pub(super) fn hindrance(&self, now_ms: u64, namespace: &str) -> Option<String> {
        let Self::No { since_ms } = self else { return None };
        let since = since_ms
            .map(|at| format!(" for {}", span(now_ms.saturating_sub(at))))
            .unwrap_or_default();
        Some(format!(
            "no controller has renewed its Lease{since}, so nothing is being reconciled and this status may be stale. \
             Either no controller is running (kubectl -n {namespace} get pods -l app.kubernetes.io/component=controller), or \
             etcd rejects writes"
        ))
    }
}

/// Looks once where the Lease was just renewed; else for as long as it is good, since this machine's clock may be wrong.
pub(super) async fn look(here: &Here) -> Result<Led, Failure> {
    let api = here.api::<Lease>();
    let began = clock::instant();
    let mut before = None;
    loop {
        let lease = api.get_opt(LEASE).await.map_err(|error| here.failure("leases", error))?;
        let Some(lease) = lease else { return Ok(Led::No { since_ms: None }) };
        if is_renewed(&lease, before.as_ref(), clock::now_ms()) {
            return Ok(Led::Yes);
        }
        if began.elapsed() > good_for(&lease) {
            return Ok(Led::No { since_ms: renewed_ms(&lease) });
        }
        if before.is_none() {
            errln!(
                "no controller has renewed its Lease recently; waiting up to {}s",
                good_for(&lease).as_secs()
            );
            before = Some(lease);
        }
        clock::sleep(LOOK_EVERY).await;
    }
}

/// When a controller renewed its Lease last, by its own clock, ms since 1970; `None` = none leads.
pub(super) async fn renewed(here: &Here) -> Result<Option<u64>, Failure> {
    if look(here).await? != Led::Yes {
        return Ok(None);
    }
    let lease =
        here.api::<Lease>().get_opt(LEASE).await.map_err(|error| here.failure("leases", error))?;
    Ok(lease.as_ref().and_then(renewed_ms))
}

/// By this clock, or because it has changed since it was first looked at.
fn is_renewed(lease: &Lease, before: Option<&Lease>, now_ms: u64) -> bool {
    let is_held = lease
        .spec
        .as_ref()
        .and_then(|spec| spec.holder_identity.as_deref())
        .is_some_and(|holder| !holder.is_empty());
    let is_fresh = renewed_ms(lease)
        .is_some_and(|at| u128::from(at.abs_diff(now_ms)) <= good_for(lease).as_millis());
    let has_changed = before
        .is_some_and(|before| before.metadata.resource_version != lease.metadata.resource_version);
    is_held && (is_fresh || has_changed)
}

fn renewed_ms(lease: &Lease) -> Option<u64> {
    u64::try_from(lease.spec.as_ref()?.renew_time.as_ref()?.0.as_millisecond()).ok()
}

fn good_for(lease: &Lease) -> Duration {
    let seconds =
        lease.spec.as_ref().and_then(|spec| spec.lease_duration_seconds).unwrap_or(USUAL_SECONDS);
    Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(holder: &str, version: &str) -> Lease {
        serde_json::from_value(serde_json::json!({
            "metadata": {"name": "etcd-operator", "resourceVersion": version},
            "spec": {"holderIdentity": holder, "leaseDurationSeconds": 15, "renewTime": "1970-01-01T01:00:00.000000Z"},
        }))
        .unwrap()
    }

    #[test]
    fn a_lease_is_renewed_by_its_time_or_where_clocks_differ_by_its_change() {
        const RENEWED: u64 = 3_600_000;
        let known = lease("a", "1");
        for (what, holder, version, before, now_ms, wanted) in [
            ("just now", "a", "1", None, RENEWED + 15_000, true),
            ("by a clock that is ahead a little", "a", "1", None, RENEWED - 15_000, true),
            ("long ago", "a", "1", None, RENEWED + 15_001, false),
            ("long ago, and not since", "a", "1", Some(&known), RENEWED + 99_000, false),
            ("by a clock that is far behind", "a", "2", Some(&known), RENEWED + 99_000, true),
            ("given back", "", "2", Some(&known), RENEWED, false),
        ] {
            assert_eq!(is_renewed(&lease(holder, version), before, now_ms), wanted, "{what}");
        }
    }
}
