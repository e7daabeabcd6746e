//! After a recovery on a node, without an API and so without a controller: the cluster lives on under another ID, and what the API says is of its life before,
//! as it stood in the store that was recovered. The new life is taken over from the record in etcd itself ([`etcd_operator_node::lineage`]); then the
//! recovered member gets its EtcdMember back, and every other seat is void, so that its node gets a new member.

use std::net::SocketAddr;
use std::sync::Arc;

use etcd_operator_api::cluster::Intent;
use etcd_operator_api::member::{BootSpec, Role};
use etcd_operator_api::restore::PREFIX;
use etcd_operator_api::{EtcdCluster, EtcdClusterStatus, EtcdMember};
use etcd_operator_etcd::client::{Member, MemberStatus};
use etcd_operator_etcd::dial::Endpoint;
use etcd_operator_node::lineage::{KEY, Record};
use etcd_operator_types::ClusterId;
use futures::future::join_all;
use kube::api::ListParams;
use kube::{Resource, ResourceExt};

use super::etcd::READ_LIMIT;
use super::memory::Memory;
use super::observe::{View, endpoints};
use super::{
    Context, ControllerError, act, etcd, found, members, readdress, restores, status, structure,
};
use crate::clock;

/// How long the cluster of the status must not have answered: an election takes a second or two.
const SILENT_MS: u64 = 10_000;

/// What an endpoint is.
enum At {
    /// A member of the cluster of the status that knows a leader: that lives.
    Known,
    /// Of another life, which it says follows that one.
    Life(String, Record),
    Nothing,
}

/// Looks for a life of this cluster after the one that does not answer any more. Returns whether there is one, which is in the status now.
pub(crate) async fn adopt(
    context: &Context,
    view: &View,
    memory: &mut Memory,
) -> Result<bool, ControllerError> {
    let Some(known) = view
        .status
        .cluster_id
        .as_ref()
        .filter(|_| view.etcd.is_err())
        .and_then(|id| id.parse().ok())
    else {
        memory.life_since = None;
        return Ok(false);
    };
    let Ok(life) = newest_life(view, memory, known).await else {
        memory.life_since = None;
        return Ok(false);
    };
    let boot = if life.is_none() { boot_alone(view, memory, known).await } else { None };
    if life.is_none() && boot.is_none() {
        memory.life_since = None;
        return Ok(false);
    }
    let since = *memory.life_since.get_or_insert(view.now_ms);
    if view.now_ms.saturating_sub(since) < SILENT_MS {
        return Ok(false);
    }
    if let Some((boot, cluster)) = boot {
        let has_begun = begin_anew(context, view, boot.as_ref(), cluster).await?;
        // Each try is a write.
        memory.life_since = None;
        return Ok(has_begun);
    }
    let Some((endpoint, life)) = life else { return Ok(false) };
    if !stands_on(context, view, &life).await? {
        return Ok(false);
    }
    let Ok(lineage) = i64::try_from(life.lineage) else { return Ok(false) };
    let lineage = lineage.max(view.status.lineage + 1);
    let is_own = view.cluster.spec.self_hosted.is_some();
    let given_up = if is_own {
        restores::of_before(context, &view.name(), &life.restored).await?
    } else {
        Vec::new()
    };
    let mut object = view.cluster.clone();
    let new = object.status.get_or_insert_default();
    (new.lineage, new.cluster_id, new.intent) = (lineage, Some(life.cluster_id.clone()), None);
    // What the store says of one is of the time of its backup.
    new.restore = None;
    recall_restores(new, &life);
    restores::remember(new, given_up);
    // The seats may know no other that answers.
    new.endpoints = vec![endpoint];
    let written = status::replace(context, object).await?;
    let note = format!(
        "etcd cluster {known} was recovered on a node and is now {} (lineage {lineage}); replacing its members",
        life.cluster_id
    );
    tracing::warn!(cluster = %view.name(), note);
    status::recovered(context, &written, note).await;
    Ok(true)
}

/// What etcd itself knows of its life, where the EtcdCluster does not: it was posted again, or has lost its status. So may what asked for a restore have been.
pub(super) async fn recall(view: &mut View, memory: &mut Memory) -> Result<(), String> {
    let Some(reading) = view.etcd.as_ref().ok().filter(|_| view.status.cluster_id.is_none()) else {
        return Ok(());
    };
    // In an ordinary pivot there is nothing to tell.
    if view.seats().is_empty() && !view.members.iter().any(found::is_running) {
        return Ok(());
    }
    let answers =
        |(member, status): &&(Member, Option<MemberStatus>)| !member.is_learner && status.is_some();
    let mut whys = Vec::new();
    for url in
        reading.members.iter().filter(answers).filter_map(|(member, _)| member.client_urls.first())
    {
        let client = etcd::client(memory, url).await.map_err(|error| error.to_string())?;
        match client.get(KEY, READ_LIMIT).await {
            Ok((cluster, value)) => {
                let value = value.unwrap_or_default();
                let own = Record::of(cluster, &value)
                    .and_then(|record| i64::try_from(record.lineage).ok());
                view.status.lineage = view.status.lineage.max(own.unwrap_or(0));
                // Also one of the life before tells what the data has gone through.
                recall_restores(
                    &mut view.status,
                    &serde_json::from_slice(&value).unwrap_or_default(),
                );
                return Ok(());
            }
            Err(error) => whys.push(error.to_string()),
        }
    }
    Err(format!("cannot read the lineage record from etcd: {}", whys.join("; ")))
}

/// What the record tells of EtcdRestores. Of those that a human made on a node there is no object.
fn recall_restores(status: &mut EtcdClusterStatus, record: &Record) {
    status.restored = record.restored.iter().filter(|id| id.starts_with(PREFIX)).cloned().collect();
    restores::remember(
        status,
        record.restored.iter().filter_map(|id| id.strip_prefix(restores::NOT)).map(str::to_owned),
    );
}

/// Boot, where it answers and is the only member of its cluster, though it should be out, or of another one.
async fn boot_alone(
    view: &View,
    memory: &mut Memory,
    known: ClusterId,
) -> Option<(Arc<dyn Endpoint>, ClusterId)> {
    let boot = etcd::client(memory, view.boot_endpoint()?).await.ok()?;
    let (list, status) =
        (boot.member_list(READ_LIMIT).await.ok()?, boot.status(READ_LIMIT).await.ok()?);
    let is_alone = matches!(list.members.as_slice(), [only] if only.id == status.member_id);
    // Whoever has a seat is no boot, whatever the endpoint says.
    let is_ours = |m: &EtcdMember| {
        let order =
            m.spec.seat.as_ref().filter(|_| m.spec.role == Role::Member).map(|seat| &seat.order);
        order.is_some_and(|order| order.member_id == Some(status.member_id.to_string()))
    };
    let is_new =
        (view.boot_is_out() || list.cluster_id != known) && !view.members.iter().any(is_ours);
    (is_new && is_alone && status.leader == Some(status.member_id))
        .then_some((boot, list.cluster_id))
}

/// All machines were lost, and an installer's boot etcd serves a backup of the cluster: what the API says of members and of the pivot is of before, and there is another pivot to be made.
async fn begin_anew(
    context: &Context,
    view: &View,
    boot: &dyn Endpoint,
    cluster: ClusterId,
) -> Result<bool, ControllerError> {
    let Some(mut object) = stands_on_boot(context, view, boot).await? else {
        tracing::warn!(
            boot = boot.url(),
            "boot etcd responds, but does not appear to hold the data that the API server serves; ignoring it"
        );
        return Ok(false);
    };
    let lineage = view.status.lineage + 1;
    for member in &view.members {
        match member.spec.role {
            Role::Member => act::take_seat(context, member, lineage).await?,
            Role::Boot => {
                let node = view.boot_node.clone().unwrap_or_else(|| member.spec.node_name.clone());
                members::change(context, member, |spec| {
                    (spec.lineage, spec.boot) = (lineage, Some(BootSpec::new(boot.url())));
                    spec.node_name.clone_from(&node);
                })
                .await?;
            }
            Role::Candidate => {}
        }
    }
    // They are of before the loss.
    let given_up = restores::of_before(context, &view.name(), &view.status.restored).await?;
    let status = object.status.get_or_insert_default();
    let (restored, given_up_restores) =
        (view.status.restored.clone(), view.status.given_up_restores.clone());
    let cluster_id = Some(cluster.to_string());
    *status = EtcdClusterStatus {
        lineage,
        restored,
        given_up_restores,
        cluster_id,
        ..EtcdClusterStatus::default()
    };
    restores::remember(status, given_up);
    let written = status::replace(context, object).await?;
    let note = format!(
        "no member responds, and boot etcd at {} serves a backup of this cluster (lineage {lineage}); restarting the pivot",
        boot.url()
    );
    tracing::warn!(cluster = %view.name(), note);
    status::recovered(context, &written, note).await;
    Ok(true)
}

/// Where API servers keep an EtcdCluster, by `--etcd-prefix`: Kubernetes' own, and OpenShift's.
const PREFIXES: [&str; 2] = ["registry", "kubernetes.io"];

/// Whether the API that this is read from stands on boot: what is written to it this moment is there. By its IDs it could not be told, as etcd makes those of a restored
/// cluster from its names and URLs. Returns the object as written.
async fn stands_on_boot(
    context: &Context,
    view: &View,
    boot: &dyn Endpoint,
) -> Result<Option<EtcdCluster>, ControllerError> {
    let token = members::unique("boot");
    let mark = Intent {
        step: token.clone(),
        holder: context.args.holder.clone(),
        expires: clock::rfc3339(view.now_ms),
        cluster_id: view.status.cluster_id.clone().unwrap_or_default(),
        lineage: view.status.lineage,
    };
    let written = status::set_intent(context, view.cluster.clone(), Some(mark)).await?;
    Ok(holds(boot, &written, &token).await.then_some(written))
}

/// Whether an etcd holds this EtcdCluster, with these words in it.
pub(super) async fn holds(etcd: &dyn Endpoint, cluster: &EtcdCluster, words: &str) -> bool {
    for prefix in PREFIXES {
        let (group, plural) = (EtcdCluster::group(&()), EtcdCluster::plural(&()));
        let key = format!(
            "/{prefix}/{group}/{plural}/{}/{}",
            cluster.namespace().unwrap_or_default(),
            cluster.name_any()
        );
        let found = etcd.get(&key, READ_LIMIT).await.ok().and_then(|(_, value)| value);
        if found.is_some_and(|value| String::from_utf8_lossy(&value).contains(words)) {
            return true;
        }
    }
    false
}

/// The cluster of the status lives.
struct Lives;

/// The life that follows the one of the status, and where it answers. `None` also where two claim to follow it.
async fn newest_life(
    view: &View,
    memory: &mut Memory,
    known: ClusterId,
) -> Result<Option<(String, Record)>, Lives> {
    let mut all = endpoints(view);
    // It may be where no seat of the store that was recovered ever was, or on a node that came after the backup.
    let has_been = view.all_nodes.iter().filter(|node| view.member_of(&node.name_any()).is_some());
    all.extend(has_been.chain(&view.nodes).flat_map(|node| readdress::client_urls(view, node)));
    all.sort();
    all.dedup();
    let mut clients = Vec::new();
    for endpoint in all {
        if let Ok(client) = etcd::client(memory, &endpoint).await {
            clients.push(client);
        }
    }
    let answers = join_all(clients.iter().map(|client| look(client.as_ref(), known))).await;
    let mut lives = Vec::new();
    for answer in answers {
        match answer {
            At::Known => return Err(Lives),
            At::Life(endpoint, record) => lives.push((endpoint, record)),
            At::Nothing => {}
        }
    }
    Ok(only(lives))
}

async fn look(client: &dyn Endpoint, known: ClusterId) -> At {
    match client.status(READ_LIMIT).await {
        Ok(status) if status.leader.is_none() => At::Nothing,
        Ok(status) if status.cluster_id == known => At::Known,
        Ok(_) => {
            let read = client
                .get(KEY, READ_LIMIT)
                .await
                .ok()
                .and_then(|(cluster, value)| Record::of(cluster, &value?));
            let life = read.filter(|record| record.ends(known));
            life.map_or(At::Nothing, |record| At::Life(client.url().to_owned(), record))
        }
        Err(_) => At::Nothing,
    }
}

/// The one life that no other of them has ended.
fn only(lives: Vec<(String, Record)>) -> Option<(String, Record)> {
    let is_over =
        |life: &Record| lives.iter().any(|(_, other)| other.supersedes.contains(&life.cluster_id));
    let mut left: Vec<(String, Record)> =
        lives.iter().filter(|(_, life)| !is_over(life)).cloned().collect();
    left.sort_by(|(a, x), (b, y)| (&x.cluster_id, a).cmp(&(&y.cluster_id, b)));
    left.dedup_by(|(_, x), (_, y)| x.cluster_id == y.cluster_id);
    match left.as_slice() {
        [] => None,
        [one] => Some(one.clone()),
        // On nodes that did not know of each other: which of them counts only a human can say.
        [(_, one), (_, other), ..] => {
            let (one, other) = (&one.cluster_id, &other.cluster_id);
            tracing::error!(
                one,
                other,
                "the cluster was recovered on more than one node; stop all but the one that you want to keep"
            );
            None
        }
    }
}

/// Whether the API that this is written to stands on that life, where the cluster is its own datastore: another one would be of the old life, whose members this
/// controller does not reach. Revisions of a new life are far above those of all before it.
async fn stands_on(context: &Context, view: &View, life: &Record) -> Result<bool, ControllerError> {
    if view.cluster.spec.self_hosted.is_none() {
        return Ok(true);
    }
    let params = ListParams { limit: Some(1), ..ListParams::default() };
    let list = etcd_operator_client::list::guarded(&context.members())
        .list(&params)
        .await
        .map_err(super::api_error("listing EtcdMembers"))?;
    let revision = list.metadata.resource_version.and_then(|version| version.parse::<i64>().ok());
    Ok(is_of(revision, life.revision))
}

/// Whether an API that is at this revision stands on a life that began at that one. What is not known does not.
fn is_of(revision: Option<i64>, began: i64) -> bool {
    revision.is_some_and(|revision| revision >= began)
}

/// Gives the seats of the life before up, and its EtcdMember back to the one that was recovered. Returns how many objects were written.
pub(crate) async fn ensure(context: &Context, view: &View) -> Result<usize, ControllerError> {
    let Ok(reading) = &view.etcd else { return Ok(0) };
    let (cluster, lineage) = (reading.cluster_id.to_string(), view.status.lineage);
    let mut written = 0;
    for member in view
        .members
        .iter()
        .filter(|member| member.spec.role != Role::Boot && member.spec.lineage < lineage)
    {
        let Some(seat) = &member.spec.seat else { continue };
        let node_name = &member.spec.node_name;
        let node = view.all_nodes.iter().find(|node| node.name_any() == *node_name);
        let mut addresses = node.map(|node| readdress::own_ips(view, node)).unwrap_or_default();
        addresses
            .extend(members::address(&seat.order.peer_url).parse::<SocketAddr>().map(|a| a.ip()));
        if let Some(found) = structure::there(view, node_name, &addresses) {
            written += structure::again(context, view, member, found).await?;
            continue;
        }
        // One of it may be listed at an address that is not known yet, or be about to start: what its node runs is right.
        let is_of_node = |m: &Member| members::generation(&m.name, node_name).is_some();
        let is_at = |m: &Member| {
            addresses.iter().any(|ip| m.peer_urls.contains(&members::url(*ip, view.ports().peer)))
        };
        if reading.members.iter().any(|(m, _)| is_of_node(m) || is_at(m)) {
            continue;
        }
        if seat.order.cluster_id.as_ref().is_none_or(|id| *id == cluster) {
            // Not added yet: only the order has to be one that counts.
            members::change(context, member, |spec| {
                spec.lineage = lineage;
                if let Some(seat) = &mut spec.seat {
                    seat.order.sequence += 1;
                }
            })
            .await?;
            written += 1;
        } else if member.spec.role == Role::Member {
            act::take_seat(context, member, lineage).await?;
            written += 1;
        }
    }
    Ok(written)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn life(at: &str, cluster: &str, supersedes: &[&str]) -> (String, Record) {
        let supersedes = supersedes.iter().map(|id| (*id).to_owned()).collect();
        (
            at.to_owned(),
            Record { lineage: 2, cluster_id: cluster.to_owned(), supersedes, ..Record::default() },
        )
    }

    #[test]
    fn an_api_of_the_old_life_is_not_taken_over() {
        let began = 1_000_000_007;
        assert!(is_of(Some(began), began) && !is_of(Some(5_000), began) && !is_of(None, began));
    }

    #[test]
    fn of_several_lives_the_last_counts_and_of_two_that_do_not_know_of_each_other_none() {
        let found = |lives: Vec<_>| only(lives).map(|(_, life)| life.cluster_id);
        assert_eq!(found(Vec::new()), None);
        assert_eq!(
            found(vec![life("a", "b1", &["a1"]), life("b", "b1", &["a1"])]).as_deref(),
            Some("b1")
        );
        assert_eq!(
            found(vec![life("a", "b1", &["a1"]), life("b", "c1", &["a1", "b1"])]).as_deref(),
            Some("c1")
        );
        assert_eq!(found(vec![life("a", "b1", &["a1"]), life("b", "c1", &["a1"])]), None);
    }

    #[test]
    fn the_record_tells_which_restores_are_not_begun_again_and_how_they_ended() {
        let mut status = EtcdClusterStatus {
            restored: vec!["restore-a".into()],
            ..EtcdClusterStatus::default()
        };
        restores::remember(
            &mut status,
            ["restore-a".into(), "restore-b".into(), "restore-b".into()],
        );
        assert_eq!(
            status.given_up_restores,
            ["restore-b"],
            "what was carried out was not given up"
        );
        let mut before = restores::before(&status);
        before.push("by-hand".into());
        let mut again = EtcdClusterStatus::default();
        recall_restores(&mut again, &Record { restored: before, ..Record::default() });
        assert_eq!(again, status);
        restores::remember(&mut status, (0..60).map(|n| format!("restore-{n}")));
        assert_eq!(
            (status.given_up_restores.len(), status.given_up_restores[49].as_str()),
            (50, "restore-59")
        );
    }
}
