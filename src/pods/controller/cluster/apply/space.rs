//! Compacts and defragments the members' databases, and disarms NOSPACE alarms.

use std::time::Duration;

use etcd_operator_client::clock;
use etcd_operator_etcd::compaction;
use etcd_operator_etcd::dial::Endpoint;
use etcd_operator_etcd::error::ErrorKind;
use etcd_operator_types::MemberId;

use super::etcd::{Applied, StepResult, any_voter, applied, still_healthy};
use crate::cluster::observe::maintenance;
use crate::cluster::view::View;
use crate::state::{Compaction, Connections, Listed, Maintenance};

/// How long a reconcile waits for one call, which is less than an intent's lifetime. etcd goes on
/// afterwards.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Compacts all but the current revisions. Only deletes have passed since the alarm, so few
/// watchers lag; those and paginated lists start over. The API servers' own compaction is a put,
/// and is rejected.
pub(super) async fn compact(
    view: &View,
    connections: &mut Connections,
    state: &mut Maintenance,
) -> StepResult {
    let is_healthy_voter = |member: &&Listed| {
        member.status.as_ref().is_some_and(|status| !status.is_learner && status.is_healthy())
    };
    let healthy_voters = view.reading()?.members.iter().filter(is_healthy_voter);
    let urls: Vec<&str> = healthy_voters.filter_map(Listed::client_url).collect();
    let clients = connections.clients(&urls).await?;
    let voters: Vec<&dyn Endpoint> = clients.iter().map(AsRef::as_ref).collect();

    let current = match compaction::current_revision(&voters, TIMEOUT).await {
        Ok(current) => current,
        Err(error) => return applied("Compact", Err(error)),
    };
    let newest_observed = view.statuses().map(|status| status.revision).max();
    let (Some(current), Some(newest_observed)) = (current, newest_observed) else {
        return Ok(Applied::NotYet);
    };
    // Another controller may have disarmed the alarm since the observation. Watchers may still need
    // the revisions that were written after that.
    let revision = current.min(newest_observed);

    let result = applied("Compact", compaction::compact(&voters, revision, TIMEOUT).await)?;
    if result == Applied::Done {
        state.compaction = Some(Compaction { at: clock::now(), revision });
    }
    Ok(result)
}

/// All members are asked again first, because another controller may be defragmenting one, and an
/// election may have happened.
pub(super) async fn defragment(
    view: &View,
    connections: &mut Connections,
    state: &mut Maintenance,
    id: MemberId,
) -> StepResult {
    let Some(statuses) = still_healthy(view, connections).await? else {
        return Ok(Applied::NotYet);
    };
    let leads = statuses
        .iter()
        .any(|other| other.member_id != id && !other.is_learner && other.leader == Some(id));
    let responds = statuses.iter().any(|status| status.member_id == id);
    let Some(url) = view.by_id(id).and_then(Listed::client_url).filter(|_| responds && !leads)
    else {
        return Ok(Applied::NotYet);
    };
    let client = connections.client(url).await?;
    // The attempt counts even if it fails, so that it is not repeated at once.
    state.repairs.defragmented.insert(id, clock::now());
    let result = client.defragment(TIMEOUT).await;
    tracing::info!(member = %id, ?result, "defragmented");
    match result {
        Err(error) if error.kind() != ErrorKind::Timeout => Err(error.into()),
        Ok(()) | Err(_) => Ok(Applied::Done),
    }
}

pub(super) async fn disarm(
    view: &View,
    connections: &mut Connections,
    state: &mut Maintenance,
    id: MemberId,
) -> StepResult {
    // Writes pass after the last alarm, so a new one needs a new compaction.
    if maintenance::full(view).len() == 1 {
        state.compaction = None;
    }
    let result = applied("Alarm", any_voter(view, connections).await?.disarm_no_space(id).await)?;
    if result == Applied::Done {
        state.repairs.disarmed.insert(id, clock::now());
    }
    Ok(result)
}

#[cfg(test)]
mod tests;
