//! Whether a controller holds the Lease. An idle controller writes no status, so the status alone
//! does not show that it is gone.

use std::time::Duration;

use etcd_operator_client::clock;
use etcd_operator_command::output::errln;
use etcd_operator_types::Timestamp;
use etcd_operator_types::names::LEASE;
use k8s_openapi::api::coordination::v1::Lease;

use super::error::KubectlError;
use super::session::Session;

/// The controller renews the Lease every 2 s.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Applies to a Lease without `leaseDurationSeconds`.
const DEFAULT_LEASE_SECONDS: i32 = 15;

/// The reason that is shown when no controller leads. It is also the name of the alert.
pub(crate) const NO_LEADER_ALERT: &str = "EtcdOperatorNotLed";

/// Whether a controller holds the Lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leadership {
    Held,
    /// No controller renews the Lease.
    Vacant {
        last_renewal: Option<Timestamp>,
    },
}

/// Returns at once if the Lease was renewed just now. Otherwise it watches the Lease for its
/// duration, because the leader may have died, or its clock may be wrong.
pub(crate) async fn leadership(session: &Session) -> Result<Leadership, KubectlError> {
    let at_start = api_time(session).await;
    let started = clock::instant();
    let mut first = None;
    loop {
        let Some(lease) = get(session).await? else {
            return Ok(Leadership::Vacant { last_renewal: None });
        };
        if is_renewed(&lease, first.as_ref(), at_start + started.elapsed()) {
            return Ok(Leadership::Held);
        }
        if started.elapsed() > duration(&lease) {
            return Ok(Leadership::Vacant { last_renewal: renew_time(&lease) });
        }
        if first.is_none() {
            errln!(
                "no controller has renewed its Lease recently; waiting up to {}s",
                duration(&lease).as_secs()
            );
            first = Some(lease);
        }
        clock::sleep(POLL_INTERVAL).await;
    }
}

/// The time of the last renewal on the leader's own clock, or `None` if no controller leads.
pub(crate) async fn controller_time(session: &Session) -> Result<Option<Timestamp>, KubectlError> {
    if leadership(session).await? != Leadership::Held {
        return Ok(None);
    }
    Ok(get(session).await?.as_ref().and_then(renew_time))
}

/// The time on the API server's clock, to the second. This machine's clock may differ from the
/// cluster's, so it is used only if the response has no date.
pub(crate) async fn api_time(session: &Session) -> Timestamp {
    let request = http::Request::get("/version").body(kube::client::Body::empty());
    let date = async {
        let response = session.client().send(request.ok()?).await.ok()?;
        Timestamp::parse_http(response.headers().get(http::header::DATE)?.to_str().ok()?)
    };
    date.await.unwrap_or_else(clock::now)
}

pub(crate) async fn get(session: &Session) -> Result<Option<Lease>, KubectlError> {
    session.api().get_opt(LEASE).await.map_err(|error| session.explain("leases", error))
}

/// Whether the Lease is held, and is either fresh or has changed since `first`. A dead leader holds
/// it until it expires, so it is fresh only for two renewals.
fn is_renewed(lease: &Lease, first: Option<&Lease>, now: Timestamp) -> bool {
    let is_held = lease
        .spec
        .as_ref()
        .and_then(|spec| spec.holder_identity.as_deref())
        .is_some_and(|holder| !holder.is_empty());
    let is_fresh =
        renew_time(lease).is_some_and(|at| now.since(at).max(at.since(now)) <= duration(lease) / 3);
    let has_changed = first
        .is_some_and(|first| first.metadata.resource_version != lease.metadata.resource_version);
    is_held && (is_fresh || has_changed)
}

pub(crate) fn renew_time(lease: &Lease) -> Option<Timestamp> {
    Timestamp::from_jiff(lease.spec.as_ref()?.renew_time.as_ref()?.0)
}

fn duration(lease: &Lease) -> Duration {
    let seconds = lease.spec.as_ref().and_then(|spec| spec.lease_duration_seconds);
    Duration::from_secs(u64::try_from(seconds.unwrap_or(DEFAULT_LEASE_SECONDS)).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(holder: &str, version: &str) -> Lease {
        serde_json::from_value(serde_json::json!({
            "metadata": {"name": "etcd-operator", "resourceVersion": version},
            "spec": {
                "holderIdentity": holder,
                "leaseDurationSeconds": 15,
                "renewTime": "1970-01-01T01:00:00.000000Z",
            },
        }))
        .unwrap()
    }

    #[test]
    fn a_lease_counts_as_renewed_if_it_is_fresh_or_has_changed() {
        const RENEWED: Timestamp = Timestamp::from_millis(3_600_000);
        let millis = Duration::from_millis;
        let known = lease("a", "1");
        for (what, holder, version, before, now, expected) in [
            ("just now", "a", "1", None, RENEWED + millis(5_000), true),
            ("by a clock that is ahead a little", "a", "1", None, RENEWED - millis(5_000), true),
            ("not expired yet", "a", "1", None, RENEWED + millis(5_001), false),
            ("long ago, and not since", "a", "1", Some(&known), RENEWED + millis(99_000), false),
            (
                "by a clock that is far behind",
                "a",
                "2",
                Some(&known),
                RENEWED + millis(99_000),
                true,
            ),
            ("released", "", "2", Some(&known), RENEWED, false),
        ] {
            assert_eq!(is_renewed(&lease(holder, version), before, now), expected, "{what}");
        }
    }
}
