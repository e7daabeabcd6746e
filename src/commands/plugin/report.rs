//! Whether the status of an EtcdCluster is current. The controller notes in its Lease when it has
//! last confirmed each status. All times that are compared here are of that controller's clock.

use std::time::Duration;

use etcd_operator_api::EtcdCluster;
use etcd_operator_api::cluster::Reports;
use etcd_operator_api::condition::{Condition, ConditionType};
use etcd_operator_client::clock;
use etcd_operator_command::output::coarse_duration;
use etcd_operator_types::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use kube::ResourceExt as _;

use super::error::KubectlError;
use super::lease::{self, Leadership};
use super::session::Session;
use super::verdict::Verdict;

/// The reason that is shown for a status that the leading controller has not confirmed.
pub(crate) const STALE: &str = "StatusStale";

/// Introduces the members of a status for which [`is_etcd_unread`] holds.
pub(crate) const ETCD_UNREAD: &str = "The controller cannot read etcd.";

/// The controller confirms a status every 10 s.
const CURRENT_FOR: Duration = Duration::from_secs(30);
/// After this time the delay is a fault. The alert `EtcdOperatorPassesFail` has the same limit.
const OVERDUE_AFTER: Duration = Duration::from_secs(300);
/// How long a command waits for the next report. A new leader publishes its first within 2 s.
const AWAITED_FOR: Duration = Duration::from_secs(5);

/// Whether the controller's last attempt to read etcd has failed. Even a current status then has
/// the members of an earlier reading.
pub(crate) fn is_etcd_unread(conditions: &[Condition]) -> bool {
    let available = ConditionType::Available.to_string();
    conditions.iter().any(|condition| condition.type_ == available && condition.status == "Unknown")
}

/// What is known about the age of a status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) leadership: Leadership,
    /// When a controller has last confirmed the status.
    pub(crate) time: Option<Timestamp>,
    /// Why the status may be out of date although a controller leads.
    pub(crate) delay: Option<Delay>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delay {
    /// The leader has not reported since it took the Lease.
    NewLeader,
    /// Its reconciles are slow, or fail.
    Late,
    /// Either has lasted too long.
    Overdue,
}

impl Report {
    /// Waits a moment if the status is not current. The status must be read after this.
    pub(crate) async fn of(session: &Session, cluster: &EtcdCluster) -> Result<Self, KubectlError> {
        let leadership = lease::leadership(session).await?;
        let started = clock::instant();
        loop {
            let lease = lease::get(session).await?.unwrap_or_default();
            let time = Reports::of(&lease).and_then(|all| all.time_of(&cluster.name_any()));
            let delay = delay(&lease, cluster).filter(|_| leadership == Leadership::Held);
            if matches!(delay, None | Some(Delay::Overdue)) || started.elapsed() >= AWAITED_FOR {
                return Ok(Self { leadership, time, delay });
            }
            clock::sleep(lease::POLL_INTERVAL).await;
        }
    }

    pub(crate) fn is_current(&self) -> bool {
        self.leadership == Leadership::Held && self.delay.is_none()
    }

    /// The age of the status, to follow "the last report is".
    pub(crate) fn age(&self, now: Timestamp) -> String {
        self.time.map_or_else(
            || "of unknown age".into(),
            |time| format!("{} old", coarse_duration(now.since(time))),
        )
    }
}

impl Delay {
    pub(crate) fn verdict(self) -> Verdict {
        match self {
            Self::NewLeader | Self::Late => Verdict::Progressing,
            Self::Overdue => Verdict::Unhealthy,
        }
    }

    pub(crate) fn describe(self, namespace: &str) -> String {
        match self {
            Self::NewLeader => "a controller has taken over, and has not reported yet".into(),
            Self::Late | Self::Overdue => format!(
                "the controller has not finished a reconcile recently; see `kubectl -n {namespace} \
                 logs -l app.kubernetes.io/component=controller`"
            ),
        }
    }
}

fn delay(lease: &Lease, cluster: &EtcdCluster) -> Option<Delay> {
    let spec = lease.spec.as_ref()?;
    // A holder that publishes no reports says nothing about their age.
    let reports = Reports::of(lease)
        .filter(|reports| Some(&reports.holder) == spec.holder_identity.as_ref())?;
    let now = lease::renew_time(lease)?;
    let acquired = Timestamp::from_jiff(spec.acquire_time.as_ref()?.0)?;
    let own_report = reports.time_of(&cluster.name_any()).filter(|time| *time >= acquired);
    let created = cluster.creation_timestamp().and_then(|time| Timestamp::from_jiff(time.0));
    let silence = now.since(own_report.unwrap_or(acquired.max(created.unwrap_or(acquired))));
    match own_report {
        _ if silence > OVERDUE_AFTER => Some(Delay::Overdue),
        _ if silence > CURRENT_FOR => Some(Delay::Late),
        None => Some(Delay::NewLeader),
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_status_is_current_only_if_the_present_leader_has_confirmed_it_recently() {
        let time = |seconds: u64| Timestamp::EPOCH + Duration::from_secs(seconds);
        let micro = |seconds: u64| time(seconds).to_string().replace('Z', "000Z");
        for (writer, acquired, reported, created, expected) in [
            ("a", 1, Some(970), 0, None),
            ("a", 1, Some(969), 0, Some(Delay::Late)),
            ("a", 1, Some(699), 0, Some(Delay::Overdue)),
            ("a", 999, Some(998), 0, Some(Delay::NewLeader)),
            ("a", 999, Some(1), 0, Some(Delay::NewLeader)),
            ("a", 1, None, 0, Some(Delay::Overdue)),
            ("a", 1, None, 900, Some(Delay::Late)),
            ("another", 1, Some(1), 0, None),
        ] {
            let spec = json!({
                "holderIdentity": "a", "acquireTime": micro(acquired), "renewTime": micro(1000),
            });
            let mut lease: Lease = from_value(json!({"metadata": {}, "spec": spec})).unwrap();
            let times = reported.map(|at| ("c".to_owned(), time(at).to_string()));
            Reports { holder: writer.into(), times: times.into_iter().collect() }
                .annotate(&mut lease);
            let metadata = json!({"name": "c", "creationTimestamp": time(created).to_string()});
            let cluster = from_value(json!({"metadata": metadata, "spec": {}})).unwrap();
            assert_eq!(delay(&lease, &cluster), expected, "{writer} {acquired} {reported:?}");
        }
    }
}
