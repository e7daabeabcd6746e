//! The status of a cluster that is being deleted.

use etcd_operator_api::condition::ConditionType;
use etcd_operator_plan::lifecycle::deletion::Pending;
use etcd_operator_types::{KeeperPhase, NodeName};

use super::conditions::Conditions;
use crate::cluster::view::View;
use crate::context::Context;
use crate::error::Result;
use crate::objects::{MemberExt as _, clusters};

const REASON: &str = "Retiring";
pub(crate) const PAUSED: &str = "the EtcdCluster is being deleted, but spec.paused is true; set it \
                                 to false to stop its members";

pub(crate) async fn write(context: &Context, view: &View, message: &str) -> Result<()> {
    let mut status = view.status.clone();
    let generation = view.cluster.metadata.generation.unwrap_or(0);
    (status.reason, status.message, status.observed_generation) =
        (REASON.into(), message.into(), generation);
    status.deadline = None;
    let mut conditions = Conditions { all: &mut status.conditions, now: view.now, generation };
    conditions.set(ConditionType::Ready, false, REASON, message);
    conditions.set(ConditionType::Available, false, REASON, message);
    if status == view.status {
        return Ok(());
    }
    if view.status.reason != REASON {
        tracing::info!(message, "deleting the cluster");
    }
    clusters::set_status(context, &view.cluster, status).await.map(drop)
}

pub(crate) fn stopping(view: &View, pending: &[(NodeName, Pending)]) -> String {
    let nodes: Vec<String> = pending
        .iter()
        .map(|(node, what)| format!("{node} ({})", describe(view, node, *what)))
        .collect();
    format!(
        "the EtcdCluster is being deleted: stopping its members and moving their data to \
         <data>/archive/ on their nodes; remaining: {}; if a node is permanently gone, delete its \
         Node object",
        nodes.join("; ")
    )
}

fn describe(view: &View, node: &NodeName, what: Pending) -> String {
    let member = view.member_of(node.as_str());
    match what {
        Pending::Agent => "its agent has not responded".into(),
        Pending::Problem => member.and_then(|member| member.problem()).unwrap_or_default(),
        Pending::OrphanedPod => format!(
            "its EtcdMember was deleted while etcd was running; move etcd-{}.yaml out of the \
             kubelet's static pod directory on that node; the data stays in place",
            view.name()
        ),
        Pending::Keeper => {
            let keeper = member.and_then(|member| member.keeper()).cloned().unwrap_or_default();
            let hint = if keeper.phase() == Some(KeeperPhase::Stopped) {
                "; if this persists, check the agent's log"
            } else {
                ""
            };
            format!(
                "its keeper reports {} {} {}{hint}",
                keeper.phase, keeper.reason, keeper.message
            )
        }
    }
}
