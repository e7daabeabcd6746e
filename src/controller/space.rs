//! The members' databases, as etcd tells of them, and what is done to them (`plan/space.rs`).

use std::time::Duration;

use etcd_operator_api::cluster::Defragment;
use etcd_operator_etcd::client::{Member, MemberStatus};
use etcd_operator_etcd::error::ErrorKind;
use etcd_operator_plan::{self as plan, Database, Space};
use etcd_operator_types::MemberId;
use futures::future::join_all;
use kube::ResourceExt as _;

use super::act::{self, Outcome, any_voter, passing};
use super::memory::Memory;
use super::observe::View;
use super::{ControllerError, alarm, etcd, settings};
use crate::clock;

/// How long a pass waits for a compaction or a defragmentation: less than an announced step keeps other controllers away. etcd goes on with it all the
/// same, and the next passes see a member that answers nobody, or old revisions that are still on their way out.
const LIMIT: Duration = Duration::from_secs(20);
/// How often old revisions are compacted while etcd refuses writes, ms: each delete makes one, of a human or of what has expired.
const COMPACT_AGAIN_MS: u64 = 60_000;
/// And how often where none has come: a read that was under way, as of a backup, may have kept pages in use meanwhile.
const COUNT_AGAIN_MS: u64 = 3_600_000;
/// How often a member is asked for the same compaction. Each call ends with a commit, and pages count as unused only after as many: bbolt keeps them for reads
/// that began before (`freePages`), and etcd reads the count of the commit before (`backend.begin`). Nothing else is written then that would bring one about.
const COMMITS: usize = 4;

/// When and up to which revision the old ones were compacted.
pub(crate) struct Compacted {
    at_ms: u64,
    revision: i64,
}

/// As the planner takes it.
pub(crate) fn observed(view: &View, memory: &Memory) -> Space {
    let defragment = match view
        .cluster
        .spec
        .etcd
        .as_ref()
        .and_then(|etcd| etcd.defragment)
        .unwrap_or_default()
    {
        Defragment::Auto => plan::Defragment::Auto,
        Defragment::Always => plan::Defragment::Always,
        Defragment::Never => plan::Defragment::Never,
    };
    let asked_ms = view
        .cluster
        .annotations()
        .get(etcd_operator_types::names::DEFRAGMENT)
        .and_then(|time| clock::parse_rfc3339(time));
    let Ok(reading) = &view.etcd else { return Space { defragment, asked_ms, ..Space::default() } };
    let bytes = |size: i64| u64::try_from(size).unwrap_or(0);
    let answering = || reading.members.iter().filter_map(|(m, s)| Some((m, s.as_ref()?)));
    let database = |(member, status): (&Member, &MemberStatus)| Database {
        member: plan::MemberId(member.id.0),
        size: bytes(status.db_size),
        in_use: bytes(status.db_in_use),
        quota: bytes(if status.db_quota > 0 {
            status.db_quota
        } else {
            settings::quota_of(view, member.id)
        }),
    };
    let newest = answering().map(|(_, status)| status.revision).max();
    let is_compacted = |done: &Compacted| {
        let is_all = newest.is_some_and(|newest| newest <= done.revision);
        view.now_ms.saturating_sub(done.at_ms)
            < if is_all { COUNT_AGAIN_MS } else { COMPACT_AGAIN_MS }
    };
    Space {
        defragment,
        asked_ms,
        is_read: false,
        databases: answering().map(database).collect(),
        defragmented: reading
            .members
            .iter()
            .filter_map(|(m, _)| defragmented(view, memory, m.id))
            .collect(),
        full: alarm::full(reading),
        disarmed: memory.disarmed.iter().map(|(id, at)| (plan::MemberId(*id), *at)).collect(),
        is_compacted: memory.compacted.as_ref().is_some_and(is_compacted),
    }
}

/// When a member was defragmented last, ms: by this process, or by one that has written that down.
fn defragmented(view: &View, memory: &Memory, id: MemberId) -> Option<(plan::MemberId, u64)> {
    let written = view.status.member_states.iter().find(|state| state.id == id.to_string());
    let written =
        written.and_then(|state| clock::parse_rfc3339(state.last_defragmentation_time.as_deref()?));
    let own = memory.defragmented.get(&id.0).copied();
    // One of a clock that was ahead would count for as long as it was.
    let at = own.into_iter().chain(written).filter(|at| *at <= view.now_ms).max()?;
    Some((plan::MemberId(id.0), at))
}

/// Compacts all revisions but the current ones. What the API servers keep of them, for slow watches and for lists in pages, is 5 min old: no write has come since
/// the alarm, so whoever watches is up to date by now, and a list that is read in pages begins anew. Their own compaction is a put, and refused.
pub(crate) async fn compact(view: &View, memory: &mut Memory) -> Result<Outcome, ControllerError> {
    let reading = view.etcd.as_ref().map_err(|why| ControllerError::Object(why.clone()))?;
    let answering = || {
        reading
            .members
            .iter()
            .filter_map(|(m, s)| Some((m, s.as_ref().filter(|s| !s.is_learner && s.is_healthy())?)))
    };
    // One that every member has: none refuses it as one of the future.
    let Some(revision) = answering().map(|(_, status)| status.revision).min() else {
        return Ok(Outcome::NotYet);
    };
    let mut clients = Vec::new();
    for url in answering().filter_map(|(member, _)| member.client_urls.first()) {
        clients.push(etcd::client(memory, url).await?);
    }
    for _ in 0..COMMITS {
        for done in join_all(clients.iter().map(|client| client.compact(revision, LIMIT))).await {
            if passing("Compact", done)? == Outcome::NotYet {
                return Ok(Outcome::NotYet);
            }
        }
    }
    memory.compacted = Some(Compacted { at_ms: clock::now_ms(), revision });
    Ok(Outcome::Done)
}

/// Defragments a member's database, if all that answered still do: another controller may be at one of them.
pub(crate) async fn defragment(
    view: &View,
    memory: &mut Memory,
    id: MemberId,
) -> Result<Outcome, ControllerError> {
    let Some(now) = act::still_healthy(view, memory).await? else { return Ok(Outcome::NotYet) };
    // An election may have come in between.
    let leads = now
        .iter()
        .any(|other| other.member_id != id && !other.is_learner && other.leader == Some(id));
    if leads || !now.iter().any(|status| status.member_id == id) {
        return Ok(Outcome::NotYet);
    }
    let url = view
        .etcd
        .iter()
        .flat_map(|r| &r.members)
        .find(|(m, _)| m.id == id)
        .and_then(|(m, _)| m.client_urls.first());
    let Some(url) = url else { return Ok(Outcome::NotYet) };
    let own = etcd::client(memory, url).await?;
    // Whatever comes of it: it is not tried again and again.
    memory.defragmented.insert(id.0, clock::now_ms());
    let done = own.defragment(LIMIT).await;
    tracing::info!(member = %id, ?done, "defragmented");
    match done {
        Err(error) if error.kind() == ErrorKind::Timeout => Ok(Outcome::Done),
        // Whoever asked for it is to hear of it.
        done => Ok(done.map(|()| Outcome::Done)?),
    }
}

/// Takes back the alarm that names a member.
pub(crate) async fn disarm(
    view: &View,
    memory: &mut Memory,
    full: MemberId,
) -> Result<Outcome, ControllerError> {
    // With the last one writes pass: what they leave is to go as well if it is raised again.
    if view.etcd.as_ref().is_ok_and(|reading| alarm::full(reading).len() == 1) {
        memory.compacted = None;
    }
    let done = passing("Alarm", any_voter(view, memory).await?.disarm_no_space(full).await)?;
    if done == Outcome::Done {
        memory.disarmed.insert(full.0, clock::now_ms());
    }
    Ok(done)
}

#[cfg(test)]
#[path = "space_tests.rs"]
mod tests;
