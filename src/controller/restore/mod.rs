//! EtcdRestores: the data of a backup takes the place of a cluster's, its own datastore's among them. In order: the backup is proven and unpacked on its node, while nothing
//! has changed; the members of the other nodes go, one after the other, as in any scaling in (`observe.rs`, `plan/shrink.rs`); the last one's data is backed up, and its keeper replaces
//! it (`keeper/recover.rs`), for which it needs no API; what comes of it is taken over as any recovery is (`recovered.rs`), and the cluster grows back to its size. So there is
//! never a second etcd of the old data, whatever dies in between.

use std::sync::Arc;
use std::time::Duration;

use etcd_operator_api::cluster::{MemberRole, MemberState};
use etcd_operator_api::member::{BackupReport, RestoreOrder, RestoreReport, RestoreStep};
use etcd_operator_api::restore::{ANOTHER_CLUSTER, PREFIX, Restore};
use etcd_operator_api::{
    EtcdBackup, EtcdCluster, EtcdClusterStatus, EtcdMember, EtcdMemberSpec, EtcdRestore,
    EtcdRestoreStatus,
};
use etcd_operator_client::{list, watch_config};
use etcd_operator_etcd::snapshot::hex;
use futures::StreamExt as _;
use kube::api::PostParams;
use kube::core::DeserializeGuard;
use kube::runtime::controller::Action;
use kube::{Api, ResourceExt as _};
use sha2::{Digest as _, Sha256};

use super::backups::{named, signed};
use super::observe::View;
use super::{
    AFTER_CONFLICT, AFTER_ERROR, Context, ControllerError, api_error, is_conflict, keepsake,
    members, status,
};
use crate::clock;

/// How soon one that is under way is looked at again.
const LOOK: Duration = Duration::from_secs(1);
/// For whoever follows it: `kubectl etcd restore` looks twice a second.
const READ: Duration = Duration::from_secs(3);
/// A member that restarts is back before.
const LOST_AFTER_MS: u64 = 120_000;
/// How long one may wait until it can begin, ms.
const BEGUN_WITHIN_MS: u64 = 600_000;
/// After so long the data is not replaced any more, ms: its agent was away, or the other members could not go.
const GO_WITHIN_MS: u64 = 3_600_000;
/// So many that were given up are remembered.
const GIVEN_UP: usize = 50;
/// In the record that etcd keeps their IDs begin with this.
pub(crate) const NOT: &str = "not-";
/// How soon one that waits for something else.
const SLOW_LOOK: Duration = Duration::from_secs(10);

/// Reasons of an EtcdRestore's status. Each is described in `docs/runbooks/reasons.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The cluster has the data of the backup.
    Restored,
    /// It was given up; the cluster has the data that it had.
    RestoreFailed,
    /// The backup, or a healthy member on its node, is not there.
    BackupNotFound,
    /// The cluster is not as wanted: that comes first.
    ClusterNotReady,
    /// It is being carried out.
    Restoring,
}

impl Reason {
    /// All of them.
    pub const ALL: [Self; 5] = [
        Self::Restored,
        Self::RestoreFailed,
        Self::BackupNotFound,
        Self::ClusterNotReady,
        Self::Restoring,
    ];
}

impl std::fmt::Display for Reason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Debug::fmt(self, f)
    }
}

/// The same name and spec are carried out once.
#[must_use]
pub fn id_of(restore: &EtcdRestore) -> String {
    let spec = serde_json::to_vec(&restore.spec).unwrap_or_default();
    format!("{PREFIX}{}-{:.8}", restore.name_any(), hex(&Sha256::digest(spec)))
}

/// Whether this object is the one that is under way: one that was deleted and made again at once is called off.
fn is_it(restore: &EtcdRestore, under_way: &Restore) -> bool {
    under_way.id == id_of(restore)
        && (under_way.uid.is_empty() || restore.uid().as_ref() == Some(&under_way.uid))
}

fn is_over(restore: &EtcdRestore) -> bool {
    restore.status.as_ref().is_some_and(|s| s.succeeded || s.phase == "Failed")
}

/// Looks after all EtcdRestores of the operator's namespace; never ends.
pub(crate) async fn serve(context: Arc<Context>) {
    kube::runtime::Controller::new(list::guarded(&context.restores()), watch_config())
        .trigger_backoff(etcd_operator_client::retry::WatchBackoff::default())
        .reconcile_all_on(context.lease.acquired())
        .run(reconcile, after_error, context)
        .for_each(|_| std::future::ready(()))
        .await;
}

fn after_error(
    restore: Arc<DeserializeGuard<EtcdRestore>>,
    error: &ControllerError,
    _: Arc<Context>,
) -> Action {
    if is_conflict(error) {
        return Action::requeue(AFTER_CONFLICT);
    }
    tracing::warn!(restore = %restore.name_any(), error = %error, "failed to reconcile the EtcdRestore; retrying");
    Action::requeue(AFTER_ERROR)
}

async fn reconcile(
    restore: Arc<DeserializeGuard<EtcdRestore>>,
    context: Arc<Context>,
) -> Result<Action, ControllerError> {
    if !context.lease.is_held() || context.is_stopping() || restore.0.as_ref().is_ok_and(is_over) {
        return Ok(Action::await_change());
    }
    // What the cache holds may be from before our last write.
    let fresh = context
        .restores()
        .get_opt(&restore.name_any())
        .await
        .map_err(api_error("reading an EtcdRestore"))?;
    let Some(restore) =
        fresh.filter(|restore| !is_over(restore) && restore.metadata.deletion_timestamp.is_none())
    else {
        return Ok(Action::await_change());
    };
    let name = &restore.spec.etcd_cluster.name;
    let Some(cluster) =
        context.clusters().get_opt(name).await.map_err(api_error("reading an EtcdCluster"))?
    else {
        let why = format!(
            "spec.etcdCluster.name: EtcdCluster {name} not found in this namespace; an EtcdRestore requires a running cluster"
        );
        return say(&context, &restore, Reason::ClusterNotReady, &why, SLOW_LOOK).await;
    };
    let status = cluster.status.clone().unwrap_or_default();
    let id = id_of(&restore);
    if status.restored.contains(&id) {
        if let Some(under_way) = status.restore.as_ref().filter(|under_way| under_way.id == id) {
            give_up(&context, &cluster, under_way).await?;
        }
        let why = "the backup has been restored; to restore again, create an EtcdRestore with another name";
        return say(&context, &restore, Reason::Restored, why, LOOK).await;
    }
    match status.restore.clone() {
        Some(under_way) if is_it(&restore, &under_way) => {
            go_on(&context, &restore, &cluster, under_way).await
        }
        Some(other) => {
            let why = format!("EtcdRestore {} is in progress", other.name);
            say(&context, &restore, Reason::ClusterNotReady, &why, SLOW_LOOK).await
        }
        // Its object may come from the very backup that was restored.
        None if restore.status.as_ref().is_some_and(|s| s.phase == "Running") => {
            let why = "the restore was interrupted by another restore or a recovery, or was removed from the EtcdCluster's status";
            never(&context, &restore, cluster, id, why).await
        }
        // A tool that keeps objects in files or in a backup of its own makes them anew, at any later time and without a status.
        None if status.given_up_restores.contains(&id) => {
            let why = "an EtcdRestore with the same name and spec already failed or was cancelled; to retry, create it with \
                       another name";
            say(&context, &restore, Reason::RestoreFailed, why, LOOK).await
        }
        None if is_of_another_day(&restore, clock::now_ms()) => {
            let why = format!(
                "the EtcdRestore could not start within {} min of its creation (by the controller's clock), and restoring now \
                 would discard the writes made since",
                BEGUN_WITHIN_MS / 60_000
            );
            never(&context, &restore, cluster, id, &why).await
        }
        None => begin(&context, &restore, &cluster, id).await,
    }
}

/// It is not begun any more, also if a tool makes it again.
async fn never(
    context: &Context,
    restore: &EtcdRestore,
    mut cluster: EtcdCluster,
    id: String,
    why: &str,
) -> Result<Action, ControllerError> {
    remember(cluster.status.get_or_insert_default(), [id]);
    status::replace(context, cluster).await?;
    say(
        context,
        restore,
        Reason::RestoreFailed,
        &format!("{why}. Create another EtcdRestore to retry"),
        LOOK,
    )
    .await
}

/// How long ago it was made, by the controller's clock.
fn age_ms(restore: &EtcdRestore, now_ms: u64) -> u64 {
    let made = restore
        .metadata
        .creation_timestamp
        .as_ref()
        .and_then(|made| u64::try_from(made.0.as_millisecond()).ok());
    made.map_or(0, |made| now_ms.saturating_sub(made))
}

/// Whoever posted it has long done something else about what it was for.
fn is_of_another_day(restore: &EtcdRestore, now_ms: u64) -> bool {
    age_ms(restore, now_ms) > BEGUN_WITHIN_MS
}

/// Chooses the node, and writes down that it is under way.
async fn begin(
    context: &Context,
    restore: &EtcdRestore,
    cluster: &EtcdCluster,
    id: String,
) -> Result<Action, ControllerError> {
    let status = cluster.status.clone().unwrap_or_default();
    let is_ready = status.conditions.iter().any(|c| c.type_ == "Ready" && c.status == "True");
    if !is_ready || cluster.spec.paused || cluster.metadata.deletion_timestamp.is_some() {
        let why = format!(
            "EtcdCluster {} is not Ready, or is paused: {} {}",
            cluster.name_any(),
            status.reason,
            status.message
        );
        return say(context, restore, Reason::ClusterNotReady, why.trim_end(), SLOW_LOOK).await;
    }
    let from = restore.spec.node.clone().unwrap_or_default();
    let places: Vec<(String, String)> = if let Some(bucket) = restore.spec.bucket() {
        let found = async {
            let bucket = named(context, bucket, cluster).await?;
            signed(context, &bucket).await.map(|_| bucket)
        };
        let bucket = match found.await {
            Ok(bucket) => bucket,
            Err((reason, why)) => {
                return say(
                    context,
                    restore,
                    Reason::BackupNotFound,
                    &format!("{reason}: {why}"),
                    SLOW_LOOK,
                )
                .await;
            }
        };
        // Each node can fetch it.
        status.member_states.iter().map(|state| (state.node.clone(), bucket.url())).collect()
    } else if from.backup_name.is_empty() {
        vec![(from.node_name.clone(), from.path.clone())]
    } else {
        let api: Api<EtcdBackup> = Api::namespaced(context.client.clone(), &context.args.namespace);
        let backup =
            api.get_opt(&from.backup_name).await.map_err(api_error("reading an EtcdBackup"))?;
        let newest = backup.and_then(|backup| backup.status).unwrap_or_default().newest;
        newest.into_iter().map(|copy| (copy.node, copy.taken.path)).collect()
    };
    let Some((node, path)) = choose(&status, &places) else {
        let places: Vec<String> =
            places.iter().map(|(node, path)| format!("{node}:{path}")).collect();
        let why = format!(
            "no node with a healthy voter has the backup (it is stored at: {}); name a backup on such a node, or copy it there \
             with its manifest and set spec.node.nodeName and spec.node.path",
            if places.is_empty() { "nowhere".to_owned() } else { places.join(", ") }
        );
        return say(context, restore, Reason::BackupNotFound, &why, SLOW_LOOK).await;
    };
    tracing::warn!(restore = %restore.name_any(), cluster = %cluster.name_any(), node, path, "starting a restore");
    let name = members::name_of(&cluster.name_any(), &node);
    if let Some(member) =
        context.members().get_opt(&name).await.map_err(api_error("reading an EtcdMember"))?
    {
        forget(context, &member).await?;
    }
    let (name, uid) = (restore.name_any(), restore.uid().unwrap_or_default());
    let under_way = Restore { name, uid, id, node, path, proven: false };
    write(context, cluster, under_way).await?;
    say(context, restore, Reason::Restoring, "verifying and unpacking the backup", LOOK).await
}

/// The first whose node has a healthy voter.
fn choose(status: &EtcdClusterStatus, places: &[(String, String)]) -> Option<(String, String)> {
    let is_healthy = |node: &str| {
        status
            .member_states
            .iter()
            .any(|state| state.node == node && state.role == MemberRole::Voter && state.healthy)
    };
    places.iter().find(|(node, _)| is_healthy(node)).cloned()
}

/// Whether the member beside the backup is lost: others are not replaced meanwhile, so that nothing may hang on it.
fn is_lost(status: &EtcdClusterStatus, node: &str, now_ms: u64) -> bool {
    let own = status
        .member_states
        .iter()
        .find(|state| state.node == node && state.role == MemberRole::Voter);
    let since =
        |state: &MemberState| clock::parse_rfc3339(&state.last_transition_time).unwrap_or(now_ms);
    own.is_none_or(|own| !own.healthy && now_ms.saturating_sub(since(own)) > LOST_AFTER_MS)
}

/// What comes next.
#[derive(Debug, PartialEq, Eq)]
enum Next {
    /// The node is asked for the backup.
    Prove,
    /// The other members may go.
    Shrink,
    /// What is there now is backed up; then the keeper may replace the data.
    Replace,
    /// It does.
    Replacing,
    /// Something is under way.
    Wait(&'static str),
    /// It is not possible.
    GiveUp(String),
}

fn next(
    status: &EtcdClusterStatus,
    under_way: &Restore,
    order: Option<&RestoreOrder>,
    report: Option<&RestoreReport>,
) -> Next {
    let Some(order) = order.filter(|order| order.id == under_way.id) else { return Next::Prove };
    match report
        .filter(|report| report.id == under_way.id)
        .map(|report| (report.step, &report.message))
    {
        None => Next::Wait("verifying and unpacking the backup"),
        Some((RestoreStep::Failed, why)) => Next::GiveUp(why.clone()),
        Some((RestoreStep::Proven, _)) if !under_way.proven => Next::Shrink,
        Some((RestoreStep::Proven, _)) if !order.go && !is_alone(status, &under_way.node) => {
            Next::Wait(
                "removing the members on the other nodes, one at a time; see the EtcdCluster's status",
            )
        }
        Some((RestoreStep::Proven, _)) if !order.go => Next::Replace,
        Some((RestoreStep::Proven | RestoreStep::Replacing, _)) => Next::Replacing,
        Some((RestoreStep::Done, _)) => Next::Wait("adopting the restored cluster"),
    }
}

/// Whether the member of this node is the only one, and nothing else is going on.
fn is_alone(status: &EtcdClusterStatus, node: &str) -> bool {
    matches!(status.member_states.as_slice(), [only] if only.node == node && only.healthy && only.role == MemberRole::Voter)
        && status.reason.is_empty()
        && status.intent.is_none()
}

async fn go_on(
    context: &Context,
    restore: &EtcdRestore,
    cluster: &EtcdCluster,
    under_way: Restore,
) -> Result<Action, ControllerError> {
    let status = cluster.status.clone().unwrap_or_default();
    let name = members::name_of(&cluster.name_any(), &under_way.node);
    let member =
        context.members().get_opt(&name).await.map_err(api_error("reading an EtcdMember"))?;
    let Some(member) = member.filter(|member| member.spec.seat.is_some()) else {
        give_up(context, cluster, &under_way).await?;
        let why =
            format!("the member on {}, the node that has the backup, is gone", under_way.node);
        return say(context, restore, Reason::RestoreFailed, &why, LOOK).await;
    };
    let report = member.status.as_ref().and_then(|status| status.restore.as_ref());
    // Not before its agent has read that: it may be away, and be back at any time.
    let has_begun = report
        .is_some_and(|report| report.id == under_way.id && report.step != RestoreStep::Proven);
    let is_told = has_begun
        && member.spec.restore.as_ref().is_some_and(|order| order.id == under_way.id && order.go);
    if !is_told && is_lost(&status, &under_way.node, clock::now_ms()) {
        give_up(context, cluster, &under_way).await?;
        let why = format!(
            "the member on {}, the node that has the backup, does not respond. Nothing was changed; create another EtcdRestore \
             when the cluster is healthy again",
            under_way.node
        );
        return say(context, restore, Reason::RestoreFailed, &why, LOOK).await;
    }
    if !is_told && age_ms(restore, clock::now_ms()) > GO_WITHIN_MS {
        give_up(context, cluster, &under_way).await?;
        let why = format!(
            "the data could not be replaced within {} min of the EtcdRestore's creation, and restoring now would discard the \
             writes made since. The cluster keeps its data, and removed members are added back; create another EtcdRestore to \
             retry",
            GO_WITHIN_MS / 60_000
        );
        return say(context, restore, Reason::RestoreFailed, &why, LOOK).await;
    }
    let what = match next(&status, &under_way, member.spec.restore.as_ref(), report) {
        Next::Prove => {
            let remote = match restore.spec.bucket() {
                Some(bucket) => match signed(context, &bucket.at(&under_way.path)).await {
                    Ok(remote) => Some(remote),
                    Err((reason, why)) => {
                        return say(
                            context,
                            restore,
                            Reason::Restoring,
                            &format!("{reason}: {why}"),
                            SLOW_LOOK,
                        )
                        .await;
                    }
                },
                None => None,
            };
            let order = RestoreOrder {
                id: under_way.id.clone(),
                path: under_way.path.clone(),
                go: false,
                before: before(&status),
                remote,
                cluster_uid: if may_be_of_another(restore) {
                    String::new()
                } else {
                    cluster.uid().unwrap_or_default()
                },
            };
            members::change(context, &member, |spec| spec.restore = Some(order.clone())).await?;
            "verifying and unpacking the backup".to_owned()
        }
        Next::Shrink | Next::Replace if cluster.spec.paused => {
            // What is written meanwhile would not be in it.
            members::change(context, &member, |spec| {
                spec.backups.retain(|order| order.name != keepsake::REPLACED)
            })
            .await?;
            "spec.paused is true".to_owned()
        }
        Next::Shrink => {
            write(context, cluster, Restore { proven: true, ..under_way }).await?;
            "removing the members on the other nodes".to_owned()
        }
        Next::Replace => {
            let Some(kept) = keepsake::of_replaced(context, &member).await? else {
                return say(
                    context,
                    restore,
                    Reason::Restoring,
                    "backing up the current data",
                    LOOK,
                )
                .await;
            };
            let words = replacing(kept, &under_way.node);
            if restore.status.as_ref().is_none_or(|status| status.message != words) {
                // After this nobody is told anything. The next pass looks at everything anew.
                say(context, restore, Reason::Restoring, &words, LOOK).await?;
                clock::sleep(READ).await;
                return Ok(Action::requeue(LOOK));
            }
            tracing::warn!(cluster = %cluster.name_any(), node = under_way.node, words, "replacing the cluster's data with a backup");
            members::change(context, &member, |spec| {
                if let Some(order) = &mut spec.restore {
                    order.go = true;
                }
            })
            .await?;
            return Ok(Action::requeue(LOOK));
        }
        Next::Replacing => return Ok(Action::requeue(LOOK)),
        Next::Wait(what) => what.to_owned(),
        Next::GiveUp(why) => {
            give_up(context, cluster, &under_way).await?;
            let why = format!(
                "{why}. Nothing was changed: the cluster keeps its data and scales back to its size"
            );
            return say(context, restore, Reason::RestoreFailed, &why, LOOK).await;
        }
    };
    say(context, restore, Reason::Restoring, &what, LOOK).await
}

fn may_be_of_another(restore: &EtcdRestore) -> bool {
    restore
        .annotations()
        .get(etcd_operator_types::names::OVERRULE)
        .is_some_and(|overruled| overruled == ANOTHER_CLUSTER)
}

/// What the record of the restored store is to know: of what was given up since the backup nothing else tells there.
pub(crate) fn before(status: &EtcdClusterStatus) -> Vec<String> {
    let given_up = status.given_up_restores.iter().map(|id| format!("{NOT}{id}"));
    status.restored.iter().cloned().chain(given_up).collect()
}

/// Where the way back is, as long as anybody can be told.
fn replacing(kept: &BackupReport, node: &str) -> String {
    match &kept.taken {
        Some(taken) => {
            format!("replacing the data; the previous data is backed up at {node}:{}", taken.path)
        }
        None => format!(
            "replacing the data; the backup of the previous data failed ({}: {}), so it is kept only in the archive on {node}",
            kept.reason, kept.message
        ),
    }
}

/// The cluster goes on with the data that it has.
async fn give_up(
    context: &Context,
    cluster: &EtcdCluster,
    under_way: &Restore,
) -> Result<(), ControllerError> {
    let name = members::name_of(&cluster.name_any(), &under_way.node);
    if let Some(member) =
        context.members().get_opt(&name).await.map_err(api_error("reading an EtcdMember"))?
    {
        forget(context, &member).await?;
    }
    let mut object = cluster.clone();
    let status = object.status.get_or_insert_default();
    status.restore = None;
    remember(status, [under_way.id.clone()]);
    status::replace(context, object).await.map(drop)
}

/// What must not begin any more.
pub(crate) fn remember(status: &mut EtcdClusterStatus, given_up: impl IntoIterator<Item = String>) {
    for id in given_up {
        if !status.restored.contains(&id) && !status.given_up_restores.contains(&id) {
            status.given_up_restores.push(id);
        }
    }
    let surplus = status.given_up_restores.len().saturating_sub(GIVEN_UP);
    status.given_up_restores.drain(..surplus);
}

/// No restore is under way there. What stands there may be of one that was called off, or of a store that was restored.
async fn forget(context: &Context, member: &EtcdMember) -> Result<(), ControllerError> {
    let edit = |spec: &mut EtcdMemberSpec| {
        spec.restore = None;
        spec.backups.retain(|order| order.name != keepsake::REPLACED);
    };
    members::change(context, member, edit).await.map(drop)
}

async fn write(
    context: &Context,
    cluster: &EtcdCluster,
    restore: Restore,
) -> Result<(), ControllerError> {
    let mut object = cluster.clone();
    object.status.get_or_insert_default().restore = Some(restore);
    status::replace(context, object).await.map(drop)
}

/// An EtcdRestore that was deleted is given up. Its keeper may have begun: what comes of that is taken over as any recovery is; one that has not does not any more, as the
/// agent takes its order back, and as other members come. Returns how many objects were written.
pub(crate) async fn ensure(context: &Context, view: &View) -> Result<usize, ControllerError> {
    let Some(under_way) = &view.status.restore else { return Ok(0) };
    let there = context
        .restores()
        .get_opt(&under_way.name)
        .await
        .map_err(api_error("reading an EtcdRestore"))?;
    if there.is_some_and(|there| is_it(&there, under_way)) {
        return Ok(0);
    }
    tracing::warn!(cluster = %view.name(), restore = under_way.name, "the EtcdRestore was deleted; cancelling the restore");
    give_up(context, &view.cluster, under_way).await?;
    Ok(1)
}

/// What asked for a restore when the backup was taken asks no more: it would replace the data that was just brought back. Returns the IDs of those of
/// this cluster.
pub(crate) async fn of_before(
    context: &Context,
    cluster: &str,
    done: &[String],
) -> Result<Vec<String>, ControllerError> {
    let all = crate::list_readable(&context.restores(), "listing EtcdRestores").await?;
    let not_done: Vec<EtcdRestore> =
        all.into_iter().filter(|restore| !done.contains(&id_of(restore))).collect();
    for restore in not_done.iter().filter(|restore| !is_over(restore)) {
        let why = "this EtcdRestore was part of the backup from which the cluster was restored. Create another EtcdRestore to retry";
        say(context, restore, Reason::RestoreFailed, why, LOOK).await?;
    }
    Ok(not_done
        .iter()
        .filter(|restore| restore.spec.etcd_cluster.name == cluster)
        .map(id_of)
        .collect())
}

/// Writes the status, if it changes.
async fn say(
    context: &Context,
    restore: &EtcdRestore,
    reason: Reason,
    message: &str,
    again: Duration,
) -> Result<Action, ControllerError> {
    let phase = match reason {
        Reason::Restored => "Succeeded",
        Reason::RestoreFailed => "Failed",
        Reason::Restoring => "Running",
        Reason::BackupNotFound | Reason::ClusterNotReady => "",
    };
    let new = EtcdRestoreStatus {
        succeeded: reason == Reason::Restored,
        phase: phase.into(),
        reason: reason.to_string(),
        message: message.into(),
    };
    if restore.status.as_ref() != Some(&new) {
        let object = EtcdRestore { status: Some(new), ..restore.clone() };
        let written = context
            .restores()
            .replace_status(&restore.name_any(), &PostParams::default(), &object)
            .await;
        written.map_err(api_error("writing the status of an EtcdRestore"))?;
    }
    Ok(Action::requeue(again))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voter(node: &str, leader: bool, healthy: bool) -> MemberState {
        MemberState {
            id: node.into(),
            name: format!("{node}-1"),
            node: node.into(),
            role: MemberRole::Voter,
            healthy,
            message: String::new(),
            leader,
            version: String::new(),
            db_size_mib: None,
            last_defragmentation_time: None,
            last_transition_time: String::new(),
        }
    }

    fn status(voters: Vec<MemberState>) -> EtcdClusterStatus {
        EtcdClusterStatus { member_states: voters, ..EtcdClusterStatus::default() }
    }

    #[test]
    fn the_newest_backup_beside_a_healthy_voter_is_taken() {
        let three = status(vec![
            voter("cp1", false, true),
            voter("cp2", true, true),
            voter("cp3", false, false),
        ]);
        let place = |node: &str| (node.to_owned(), "/b".to_owned());
        assert_eq!(choose(&three, &[place("cp1"), place("cp2")]), Some(place("cp1")));
        assert_eq!(choose(&three, &[place("cp3"), place("cp1")]), Some(place("cp1")));
        assert_eq!(choose(&three, &[place("cp3"), place("cp9")]), None);
        assert_eq!(choose(&three, &[]), None);
    }

    #[test]
    fn one_that_could_not_begin_does_not_on_another_day() {
        let mut restore: EtcdRestore =
            serde_json::from_value(serde_json::json!({"metadata": {"creationTimestamp": "2026-01-01T10:00:00Z"}, "spec": {"etcdCluster": {"name": "c"}}}))
                .unwrap();
        let made = clock::parse_rfc3339("2026-01-01T10:00:00Z").unwrap();
        assert!(
            !is_of_another_day(&restore, made + BEGUN_WITHIN_MS)
                && is_of_another_day(&restore, made + BEGUN_WITHIN_MS + 1)
        );
        // The API server's clock is ahead.
        assert!(!is_of_another_day(&restore, made - 1_000));
        restore.metadata.creation_timestamp = None;
        assert!(!is_of_another_day(&restore, made));
    }

    #[test]
    fn nothing_hangs_on_a_member_that_is_lost() {
        let at = |healthy, since: &str| {
            status(vec![
                MemberState { last_transition_time: since.into(), ..voter("cp1", false, healthy) },
                voter("cp2", true, true),
            ])
        };
        let now_ms = clock::parse_rfc3339("2026-01-01T00:10:00Z").unwrap();
        assert!(!is_lost(&at(true, "2026-01-01T00:00:00Z"), "cp1", now_ms));
        assert!(!is_lost(&at(false, "2026-01-01T00:09:00Z"), "cp1", now_ms));
        assert!(is_lost(&at(false, "2026-01-01T00:07:00Z"), "cp1", now_ms));
        assert!(is_lost(&at(true, ""), "cp3", now_ms));
    }

    #[test]
    fn another_backup_under_the_same_name_is_another_restore() {
        let restore = |path: &str| -> EtcdRestore {
            let spec = serde_json::json!({"etcdCluster": {"name": "c"}, "node": {"nodeName": "cp1", "path": path}});
            EtcdRestore::new("r", serde_json::from_value(spec).unwrap())
        };
        assert_eq!(id_of(&restore("/a")), id_of(&restore("/a")));
        assert_ne!(id_of(&restore("/a")), id_of(&restore("/b")));
        assert!(id_of(&restore("/a")).starts_with("restore-r-"));
    }

    #[test]
    fn one_made_again_is_not_the_one_that_is_under_way() {
        let made = |uid: &str| -> EtcdRestore {
            let spec = serde_json::json!({"etcdCluster": {"name": "c"}, "node": {"nodeName": "cp1", "path": "/a"}});
            let mut restore = EtcdRestore::new("r", serde_json::from_value(spec).unwrap());
            restore.metadata.uid = Some(uid.into());
            restore
        };
        let under_way =
            |uid: &str| Restore { id: id_of(&made("1")), uid: uid.into(), ..Restore::default() };
        assert!(is_it(&made("1"), &under_way("1")));
        assert!(!is_it(&made("2"), &under_way("1")));
        // Begun by a controller that did not write it down yet.
        assert!(is_it(&made("2"), &under_way("")));
    }

    #[test]
    fn no_member_goes_before_the_backup_is_proven_and_no_data_before_the_members() {
        let three = status(vec![voter("cp1", false, true), voter("cp2", true, true)]);
        let alone = status(vec![voter("cp1", true, true)]);
        let under_way = |proven| Restore {
            name: "r".into(),
            id: "restore-r".into(),
            node: "cp1".into(),
            path: "/b".into(),
            proven,
            ..Restore::default()
        };
        let order = |go| RestoreOrder {
            id: "restore-r".into(),
            path: "/b".into(),
            go,
            before: Vec::new(),
            remote: None,
            cluster_uid: String::new(),
        };
        let report = |step| RestoreReport { id: "restore-r".into(), step, message: "why".into() };
        let proven = report(RestoreStep::Proven);
        assert_eq!(next(&three, &under_way(false), None, Some(&proven)), Next::Prove);
        assert!(matches!(
            next(&alone, &under_way(false), Some(&order(false)), None),
            Next::Wait(_)
        ));
        assert_eq!(
            next(&three, &under_way(false), Some(&order(false)), Some(&proven)),
            Next::Shrink
        );
        assert!(matches!(
            next(&three, &under_way(true), Some(&order(false)), Some(&proven)),
            Next::Wait(_)
        ));
        assert_eq!(
            next(&alone, &under_way(true), Some(&order(false)), Some(&proven)),
            Next::Replace
        );
        // Not while anything else is going on, nor on another node.
        let busy = EtcdClusterStatus { reason: "MemberDrain".into(), ..alone.clone() };
        assert!(matches!(
            next(&busy, &under_way(true), Some(&order(false)), Some(&proven)),
            Next::Wait(_)
        ));
        let elsewhere = status(vec![voter("cp2", true, true)]);
        assert!(matches!(
            next(&elsewhere, &under_way(true), Some(&order(false)), Some(&proven)),
            Next::Wait(_)
        ));
        for step in [RestoreStep::Proven, RestoreStep::Replacing] {
            assert_eq!(
                next(&alone, &under_way(true), Some(&order(true)), Some(&report(step))),
                Next::Replacing
            );
        }
        let done = report(RestoreStep::Done);
        assert!(matches!(
            next(&alone, &under_way(true), Some(&order(true)), Some(&done)),
            Next::Wait(_)
        ));
        let failed = report(RestoreStep::Failed);
        assert_eq!(
            next(&alone, &under_way(true), Some(&order(true)), Some(&failed)),
            Next::GiveUp("why".into())
        );
        // What was said of another one says nothing.
        let other = RestoreReport { id: "restore-s".into(), ..failed };
        assert!(matches!(
            next(&alone, &under_way(true), Some(&order(false)), Some(&other)),
            Next::Wait(_)
        ));
    }
}
