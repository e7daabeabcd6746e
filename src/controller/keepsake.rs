//! A backup on a node before a member comes or goes because somebody wants it so: the way back if all else fails. One that was taken within the last hour will do, whoever
//! wanted it, if it lies beside a member that stays: there an EtcdRestore finds it. It holds the change up for a minute at most, and none where a lost member is replaced,
//! as far as this process knows of that: there each second counts. Before a restore replaces the data one is taken in any case.

use etcd_operator_api::member::{BackupOrder, BackupReport};
use etcd_operator_api::{EtcdMember, EtcdMemberSpec};
use etcd_operator_etcd::client::MemberStatus;
use etcd_operator_plan::Step;
use etcd_operator_types::MemberId;

use super::memory::Memory;
use super::observe::View;
use super::{Context, ControllerError, members};
use crate::clock;

/// In place of an EtcdBackup's name: its directory among the backups of the node.
pub(crate) const NAME: &str = "before-changes";
/// The same of what a restore replaces.
pub(crate) const REPLACED: &str = "before-restore";
/// So old a backup may be, ms.
const FRESH_MS: u64 = 3_600_000;
/// So long is one waited for, ms; its agent gives it up before, and says why.
const PATIENCE_MS: u64 = 60_000;
const TIMEOUT_SECONDS: i64 = 50;
/// As long as the API serves on, and a restore is no hurry.
const REPLACED_TIMEOUT_SECONDS: i64 = 3600;
/// So many each node keeps.
const KEEP: u32 = 3;
/// Within this time after a dead member was removed whoever is added takes its place, ms.
const REPLACED_WITHIN_MS: u64 = 600_000;

/// One that was asked for.
pub(crate) struct Asked {
    id: String,
    at_ms: u64,
    /// It was not taken, or not in time: the change goes on without.
    given_up: bool,
}

/// Whether the step may be taken, as far as this goes; else a backup is under way.
pub(crate) async fn is_there(
    context: &Context,
    view: &View,
    memory: &mut Memory,
    step: &Step,
) -> Result<bool, ControllerError> {
    if !is_wanted(view, memory, step)
        || taken(view, step).any(|at| view.now_ms.saturating_sub(at) < FRESH_MS)
    {
        return Ok(true);
    }
    if let Some(asked) =
        memory.keepsake.as_mut().filter(|asked| view.now_ms.saturating_sub(asked.at_ms) < FRESH_MS)
    {
        let mut reports = view
            .members
            .iter()
            .filter_map(|member| member.status.as_ref())
            .flat_map(|status| &status.backups);
        let answer = reports.find(|report| report.name == NAME && report.id == asked.id);
        if !asked.given_up
            && answer.is_none()
            && view.now_ms.saturating_sub(asked.at_ms) < PATIENCE_MS
        {
            return Ok(false);
        }
        if !std::mem::replace(&mut asked.given_up, true) {
            let why = answer.map_or_else(
                || "its agent does not respond".into(),
                |report| format!("{}: {}", report.reason, report.message),
            );
            tracing::warn!(cluster = %view.name(), why, "proceeding without a pre-change backup");
            withdraw(context, &view.members, |order| order.name == NAME).await?;
        }
        return Ok(true);
    }
    let Some(source) = source(view, step) else { return Ok(true) };
    let id = members::ask(NAME, view.now_ms);
    order(context, source, NAME, &id, TIMEOUT_SECONDS).await?;
    memory.keepsake = Some(Asked { id, at_ms: view.now_ms, given_up: false });
    Ok(false)
}

/// Has a backup taken, in the place of any other of that name.
async fn order(
    context: &Context,
    member: &EtcdMember,
    name: &str,
    id: &str,
    timeout_seconds: i64,
) -> Result<(), ControllerError> {
    let order = BackupOrder {
        name: name.into(),
        id: id.into(),
        keep: KEEP,
        max_age_seconds: 0,
        timeout_seconds,
        cluster_uid: String::new(),
    };
    let edit = |spec: &mut EtcdMemberSpec| {
        spec.backups.retain(|other| other.name != name);
        spec.backups.push(order.clone());
    };
    members::change(context, member, edit).await.map(drop)
}

/// What became of the backup of the data that a restore replaces, which is ordered here: however old the last one is, what came since would be lost.
pub(crate) async fn of_replaced<'m>(
    context: &Context,
    member: &'m EtcdMember,
) -> Result<Option<&'m BackupReport>, ControllerError> {
    let Some(ordered) = member.spec.backups.iter().find(|order| order.name == REPLACED) else {
        let id = members::ask(REPLACED, clock::now_ms());
        order(context, member, REPLACED, &id, REPLACED_TIMEOUT_SECONDS).await?;
        return Ok(None);
    };
    Ok(member
        .status
        .as_ref()
        .and_then(|status| status.backups.iter().find(|report| report.is_of(ordered))))
}

/// Whether the step takes out a member that was lost.
pub(crate) fn is_loss(view: &View, step: &Step) -> bool {
    match step {
        Step::RemoveMember { member, .. } => view.status_of(MemberId(member.0)).is_none(),
        Step::RemoveCorrupt { .. } | Step::Evict { .. } => true,
        _ => false,
    }
}

/// Whether somebody wants that change. A pivot has its snapshot of boot.
fn is_wanted(view: &View, memory: &Memory, step: &Step) -> bool {
    let Ok(reading) = &view.etcd else { return false };
    if reading.members.iter().any(|(member, _)| Some(member.id) == view.boot_id()) {
        return false;
    }
    match step {
        Step::RemoveMember { .. } => !is_loss(view, step),
        Step::AddLearner { .. } => {
            let replaces = memory
                .lost_ms
                .is_some_and(|at| view.now_ms.saturating_sub(at) < REPLACED_WITHIN_MS);
            // Of five voters the lost one goes after another has come in its place.
            !replaces && reading.members.iter().all(|(_, status)| status.is_some())
        }
        _ => false,
    }
}

/// When the backups beside members that stay were begun, ms.
fn taken(view: &View, step: &Step) -> impl Iterator<Item = u64> {
    let reports = fit(view, step)
        .into_iter()
        .filter_map(|(_, member)| member.status.as_ref())
        .flat_map(|status| &status.backups);
    reports.filter_map(|report| clock::parse_rfc3339(&report.taken.as_ref()?.time))
}

/// Who is to take it: a follower, where a member comes; where one goes the leader, as it goes last.
fn source<'a>(view: &'a View, step: &Step) -> Option<&'a EtcdMember> {
    let wants_leader = matches!(step, Step::RemoveMember { .. });
    let leads = |status: &MemberStatus| status.leader == Some(status.member_id);
    let best = fit(view, step)
        .into_iter()
        .min_by_key(|(status, member)| (leads(status) != wants_leader, &member.spec.node_name));
    best.map(|(_, member)| member)
}

/// Voters that are well and stay.
fn fit<'a>(view: &'a View, step: &Step) -> Vec<(&'a MemberStatus, &'a EtcdMember)> {
    let goes =
        if let Step::RemoveMember { member, .. } = step { Some(MemberId(member.0)) } else { None };
    let status = |member: &EtcdMember| -> Option<&'a MemberStatus> {
        let id = member.spec.seat.as_ref()?.order.member_id.as_deref()?.parse().ok()?;
        let is_going = Some(id) == goes || view.is_leaving(&member.spec.node_name);
        view.status_of(id).filter(|status| !is_going && status.is_healthy() && !status.is_learner)
    };
    view.seats().into_iter().filter_map(|member| Some((status(member)?, member))).collect()
}

/// Takes back what nobody has answered and nobody waits for any more: it would keep the databases from being defragmented.
pub(crate) async fn withdraw(
    context: &Context,
    members: &[EtcdMember],
    is_over: impl Fn(&BackupOrder) -> bool,
) -> Result<(), ControllerError> {
    let is_open = |member: &&EtcdMember| {
        member.spec.backups.iter().any(|order| is_over(order) && members::is_open(member, order))
    };
    for member in members.iter().filter(is_open) {
        members::change(context, member, |spec| spec.backups.retain(|order| !is_over(order)))
            .await?;
    }
    Ok(())
}
