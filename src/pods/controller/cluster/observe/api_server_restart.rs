//! The API servers, as the input of the rule that restarts them for a new CA.

use etcd_operator_api::cluster::NEW_CA;
use etcd_operator_api::member::{ApiServerProcess, EtcdMember};
use etcd_operator_plan::lifecycle::api_server_restart::{ApiServer, Pause, Process};
use etcd_operator_plan::lifecycle::ca_rotation::Stage;
use etcd_operator_types::HoldReason;
use kube::ResourceExt as _;

use crate::cluster::view::View;
use crate::objects::MemberExt as _;

/// Whether `kubectl etcd rotate-ca` has begun. An administrator who only edits the Secret restarts
/// the API servers too, and the operator must not stop a second one meanwhile.
pub(crate) fn is_requested(view: &View) -> bool {
    view.mode.serves_api && view.cluster.annotations().contains_key(NEW_CA)
}

pub(crate) fn pause(view: &View) -> Pause {
    match view.overruled() == Some(HoldReason::ToleranceTooLow) {
        true => Pause::Allowed,
        false => Pause::Refused,
    }
}

pub(crate) fn api_servers(view: &View) -> Vec<ApiServer> {
    let stage = view.rotation.as_ref().and_then(|rotation| rotation.facts.stage());
    let outdated =
        if let Some(Stage::RestartApiServers(nodes)) = stage { nodes } else { Vec::new() };
    let of_member = |member: &EtcdMember| {
        view.node(&member.spec.node_name)?;
        let status = member.status.as_ref()?;
        let restart = member.spec.ca_rotation.as_ref().and_then(|request| request.restart.as_ref());
        let is_foreign = status.trust.as_ref().is_some_and(|trust| trust.foreign_api_server);
        let process = process_on(view, member)
            .map(|reported| Process { id: reported.process.clone(), is_ready: reported.ready });
        (!status.api_servers.is_empty() || restart.is_some()).then(|| ApiServer {
            node: member.node(),
            is_outdated: outdated.contains(&member.node()) && !is_foreign,
            process,
            requested: restart.map(|restart| restart.process.clone()),
        })
    };
    view.node_members().filter_map(of_member).collect()
}

/// The last report of a node that is down says nothing.
pub(crate) fn process_on<'a>(view: &View, member: &'a EtcdMember) -> Option<&'a ApiServerProcess> {
    let report = member.status.as_ref()?.ca_rotation.as_ref()?;
    report.api_server.as_ref().filter(|_| !view.is_away(&member.spec.node_name))
}
