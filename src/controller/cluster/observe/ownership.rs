//! What an EtcdCluster stands for, and whether it is being deleted or has a duplicate.

use std::time::Duration;

use etcd_operator_api::member::Role;
use etcd_operator_api::{EtcdCluster, EtcdMember};
use etcd_operator_client::{clock, list};
use etcd_operator_plan::Scope;
use etcd_operator_plan::lifecycle::deletion::{Deleted, DeletedMember, DeletedOrder};
use etcd_operator_plan::lifecycle::ownership::{
    self, Claim, Evidence, Kind, NodeEvidence, Standalones, Standing,
};
use etcd_operator_types::{ClusterPhase, NodeName, Timestamp};
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};

use super::outline::Outline;
use crate::cluster::view::{View, seat_port};
use crate::context::Context;
use crate::error::{ControllerError, api_error};
use crate::objects::{MemberExt as _, clusters};
use crate::state::Lifecycle;

/// How often a cluster that has no duplicate looks for one.
const DUPLICATE_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) fn kind(cluster: &EtcdCluster, members: &[EtcdMember]) -> Kind {
    let status = cluster.status.as_ref();
    let is_foreign = |member: &&EtcdMember| {
        member
            .owner_references()
            .iter()
            .any(|owner| Some(&owner.uid) != cluster.metadata.uid.as_ref())
    };
    let node = |member: &EtcdMember| NodeEvidence {
        name: member.spec.node_name.clone(),
        is_seated: member.spec.role == Role::Member,
        has_pod: member.has_pod(),
        is_running: member.is_etcd_running(),
        knows_later_order: member.is_behind_keeper() || member.is_order_rejected(),
    };
    Kind::of(&Evidence {
        is_self_hosted: cluster.spec.is_datastore(),
        has_boot_member: members.iter().any(|member| member.spec.role == Role::Boot),
        has_cluster_id: status.is_some_and(|status| status.cluster_id.is_some()),
        has_first_port: status.is_some_and(|status| status.first_port.is_some()),
        seat_port: seat_port(members),
        has_started: has_started(cluster, members),
        foreign_member: members.iter().find(is_foreign).map(|member| member.name_any()),
        nodes: members.iter().map(node).collect(),
    })
}

/// Whether the cluster has been bootstrapped, or may have been. Released seats do not count,
/// because an earlier cluster of this name may have left them.
pub(super) fn has_started(cluster: &EtcdCluster, members: &[EtcdMember]) -> bool {
    let mut orders = members.iter().filter_map(|member| member.seated_order());
    cluster
        .status
        .as_ref()
        .is_some_and(|status| status.cluster_id.is_some() || status.founding.is_some())
        || orders.any(|order| order.cluster_id.is_some() || order.bootstrap.is_some())
}

pub(super) fn is_ca_named(cluster: &EtcdCluster) -> bool {
    cluster.spec.tls.as_ref().is_some_and(|tls| tls.ca.is_some())
}

pub(crate) fn standalones(context: &Context, view: &View) -> Standalones {
    let is_allowed = context.args.standalone || has_started(&view.cluster, &view.members);
    if is_allowed { Standalones::Allowed } else { Standalones::Disabled }
}

pub(crate) fn scope(context: &Context, view: &View) -> Scope {
    Scope {
        is_leader: context.lease.is_held(),
        is_paused: view.cluster.spec.paused,
        is_managed: view.kind.is_managed(standalones(context, view)),
    }
}

/// Returns `None` unless the cluster is deleted and has the operator's finalizer.
pub(crate) fn deleted(view: &View) -> Option<Deleted> {
    view.cluster
        .metadata
        .deletion_timestamp
        .as_ref()
        .filter(|_| clusters::has_finalizer(&view.cluster))?;
    let member = |member: &EtcdMember| DeletedMember {
        node: member.node(),
        node_exists: view.node(&member.spec.node_name).is_some(),
        order: match member.order() {
            None => DeletedOrder::None,
            Some(_) if member.spec.role == Role::Member => DeletedOrder::Seated,
            Some(order) if order.retire => DeletedOrder::Finalize,
            Some(_) => DeletedOrder::Released,
        },
        is_order_ignored: member.is_behind_keeper(),
        has_pod: member.has_pod(),
        is_agent_silent: !member.spec.nonce.is_empty() && !member.is_fresh(),
        has_problem: member.problem().is_some(),
    };
    let recorded = view
        .status
        .member_states
        .iter()
        .map(|state| &state.node)
        .chain(view.status.founding.iter().map(|first| &first.node));
    Some(Deleted {
        is_standalone: view.is_standalone(),
        is_paused: view.cluster.spec.paused,
        recorded: recorded.filter(|node| !node.is_empty()).map(NodeName::from).collect(),
        members: view.members.iter().map(member).collect(),
    })
}

/// Returns `None` for a standalone cluster.
pub(crate) fn claim(cluster: &EtcdCluster) -> Option<Claim> {
    cluster.spec.is_datastore().then_some(())?;
    let status = cluster.status.clone().unwrap_or_default();
    let pivot = status.pivot.as_ref();
    Some(Claim {
        namespace: cluster.namespace().unwrap_or_default(),
        name: cluster.name_any(),
        created: cluster.creation_timestamp().and_then(|time| Timestamp::from_jiff(time.0)),
        standing: Standing {
            // After the loss of all machines, only the lineage shows an earlier pivot.
            has_pivoted: status.lineage > 1
                || pivot.is_some_and(|pivot| pivot.boot_removed.is_some()),
            is_running: status.phase() == Some(ClusterPhase::Running),
            has_passed_preflight: pivot.is_some_and(|pivot| pivot.preflight_id.is_some()),
        },
    })
}

/// Why this cluster is blocked, if another one is the datastore.
pub(crate) async fn duplicate(
    context: &Context,
    cluster: &EtcdCluster,
    state: &mut Lifecycle,
) -> Result<Option<String>, ControllerError> {
    let now = clock::now();
    let is_due = state.unique_at.is_none_or(|at| now.since(at) >= DUPLICATE_INTERVAL);
    let Some(own) = claim(cluster).filter(|_| is_due) else { return Ok(None) };
    // An operator that was moved finds the datastore in its previous namespace.
    let api = Api::<Outline>::all(context.client.clone());
    let competing = |Outline(other)| claim(&other).filter(|claim| claim.counts_in(&own.namespace));
    let claims = list::paged(&api, &ListParams::default(), competing)
        .await
        .map_err(api_error("listing EtcdClusters"))?;
    let why = ownership::duplicate(&own.namespace, &own.name, &claims);
    state.unique_at = why.is_none().then_some(now);
    Ok(why)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
    use serde_json::json;

    use super::*;
    use crate::cluster::testing::{cluster, member, seated};

    #[test]
    fn what_may_be_the_datastore_or_an_earlier_cluster_is_never_taken_for_a_new_one() {
        let new = cluster(json!({}));
        let of = |member: EtcdMember| kind(&new, &[member]);
        let is_unclear =
            |kind: Kind, text: &str| matches!(kind, Kind::Unclear { why } if why.contains(text));
        let pod = |removed: bool| json!({"pod": {"image": "etcd:v3.6.16", "putAway": removed}});
        assert_eq!(of(member(Role::Candidate, json!({}))), Kind::Standalone);
        assert_eq!(of(member(Role::Boot, json!({}))), Kind::Datastore);
        assert!(is_unclear(of(member(Role::Candidate, pod(false))), "node cp1"));
        assert!(is_unclear(
            of(member(Role::Candidate, json!({"keeper": {"phase": "Running"}}))),
            "node cp1"
        ));
        assert_eq!(of(member(Role::Candidate, pod(true))), Kind::Standalone, "it is archived");
        assert_eq!(
            of(seated("etcd:v3.6.16", pod(false))),
            Kind::Standalone,
            "only its status is lost"
        );
        let mut orphan = member(Role::Candidate, json!({}));
        orphan.metadata.owner_references =
            Some(vec![OwnerReference { uid: "earlier".into(), ..OwnerReference::default() }]);
        assert!(is_unclear(of(orphan), "EtcdMember c-cp1"));
    }
}
