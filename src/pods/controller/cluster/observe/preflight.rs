//! The input of the preflight checks.

use etcd_operator_api::EtcdCluster;
use etcd_operator_api::member::{EtcdMember, Role};
use etcd_operator_node::contract::QUOTA_BYTES;
use etcd_operator_plan::lifecycle::preflight::{
    Agent, BootEtcd, BootProcess, BootStatus, Checks, ClusterFacts, EligibleNode, FailedCheck,
};
use etcd_operator_plan::{HoldReason, Preflight};
use etcd_operator_types::{EtcdVersion, Timestamp};
use k8s_openapi::api::core::v1::{Namespace, Node};
use kube::{Api, ResourceExt as _};

use super::{boot, member_sync, relays};
use crate::cluster::validate;
use crate::cluster::view::View;
use crate::context::Context;
use crate::error::{Result, api_error, is_forbidden};
use crate::nodes::{self, ips};
use crate::objects::MemberExt as _;
use crate::state::PreflightRun;

pub(super) fn result(view: &View, run: Option<&PreflightRun>) -> Preflight {
    // Once a standalone cluster has seats, its own members occupy the ports that would be checked.
    if view.status.has_passed_preflight() || view.mode.bootstraps && !view.seats().is_empty() {
        return Preflight::Passed;
    }
    let agents =
        |run: &PreflightRun| participants(view).map(|member| agent(member, &run.id)).collect();
    let checks = Checks {
        now: view.now,
        cluster: cluster(view),
        boot: view.etcd.is_ok().then(|| boot_etcd(view)),
        boot_process: boot_process(view),
        requested_at: run.map(|run| run.requested_at),
        previous_failure: run.and_then(|run| run.previous_failure.clone()),
        agents: run.map(agents).unwrap_or_default(),
    };
    checks.judge()
}

/// The EtcdMembers of the eligible nodes that are Ready, and boot etcd's.
pub(crate) fn participants(view: &View) -> impl Iterator<Item = &EtcdMember> {
    let is_usable = |member: &&EtcdMember| {
        let node = &member.spec.node_name;
        member.spec.role != Role::Boot && view.eligible_node(node).is_some() && !view.is_away(node)
    };
    view.members.iter().filter(is_usable).chain(view.boot_member())
}

fn agent<'a>(member: &'a EtcdMember, id: &str) -> Agent<'a> {
    let status = member.status.as_ref();
    let answer =
        status.and_then(|status| status.preflight.as_ref()).filter(|answer| answer.id == id);
    let failed = answer.into_iter().flat_map(|answer| &answer.checks).filter(|check| !check.ok);
    let has_read_request =
        answer.is_some() || status.is_some_and(|status| status.observed_nonce == id);
    Agent {
        node: &member.spec.node_name,
        is_asked: member.spec.preflight.as_ref().is_some_and(|request| request.id == id),
        clock: answer
            .and(status)
            .map(|status| Timestamp::from_millis(u64::try_from(status.clock_ms).unwrap_or(0))),
        failed_checks: failed
            .map(|check| FailedCheck { name: &check.name, message: &check.message })
            .collect(),
        problem: member.problem().filter(|_| has_read_request),
    }
}

pub(super) fn is_selected(cluster: &EtcdCluster, node: &Node) -> bool {
    etcd_operator_api::workers::selects(cluster, node.labels())
}

fn cluster(view: &View) -> ClusterFacts<'_> {
    let eligible = |node: &Node| EligibleNode {
        name: node.name_any(),
        is_ready: !view.is_away(&node.name_any()),
        addresses: ips(node),
    };
    let without_address = view
        .all_nodes
        .iter()
        .filter(|node| is_selected(&view.cluster, node) && ips(node).is_empty());
    ClusterFacts {
        namespace: view.cluster.metadata.namespace.as_deref().unwrap_or_default(),
        size: usize::try_from(view.cluster.spec.size).unwrap_or(0),
        ca_error: view.ca.as_ref().err().map(ToString::to_string),
        selector: nodes::selector(&view.cluster),
        nodes: view.nodes.iter().map(eligible).collect(),
        without_address: without_address.map(|node| node.name_any()).collect(),
        pod_security: view.pod_security.as_deref(),
        pod_error: validate::pod_error(view).map(|error| error.to_string()),
    }
}

fn boot_etcd(view: &View) -> BootEtcd<'_> {
    let is_harmless = view.overruled() == Some(HoldReason::ClientVersionMix)
        || relays::serving_all(view).is_some();
    BootEtcd {
        members: view.listed().iter().map(member_sync::listed).collect(),
        status: view.listed().first().and_then(|member| member.status.as_ref()).map(|status| {
            BootStatus {
                version: EtcdVersion::parse(&status.version),
                database: u64::try_from(status.db_size).unwrap_or(0),
            }
        }),
        quota: QUOTA_BYTES,
        wanted: EtcdVersion::parse(view.cluster.spec.plain_version()),
        client: view.api_server_client.filter(|_| !is_harmless),
        is_restored: view.status.lineage > 1,
    }
}

fn boot_process(view: &View) -> Option<BootProcess<'_>> {
    let member = view.boot_member().filter(|_| !boot::is_stopped_by_command(view))?;
    let status = member.boot_status();
    Some(BootProcess {
        endpoint: view.boot_endpoint().unwrap_or_default(),
        node: &member.spec.node_name,
        has_process: status.is_some_and(|status| status.process_found),
        has_manifest: status.is_some_and(|status| status.manifest.is_some()),
        message: status.map_or("", |status| &status.message),
    })
}

/// The Pod Security level that the operator's namespace enforces.
pub(super) async fn pod_security(context: &Context) -> Result<Option<String>> {
    let namespaces = Api::<Namespace>::all(context.client.clone());
    let namespace = match namespaces.get_opt(&context.args.namespace).await {
        // The other checks can still be made.
        Err(error) if is_forbidden(&error) => {
            tracing::debug!(%error, "skipping the check of the namespace's Pod Security level");
            None
        }
        other => other.map_err(api_error("reading the namespace"))?,
    };
    Ok(namespace.and_then(|namespace| {
        namespace.labels().get("pod-security.kubernetes.io/enforce").cloned()
    }))
}
