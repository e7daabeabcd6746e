//! Writes `spec.caRotation` of the EtcdMembers, while `kubectl etcd rotate-ca` replaces the CA.

use etcd_operator_api::member::{ApiServerRestart, CaRotationRequest, EtcdMember};
use etcd_operator_plan::lifecycle::api_server_restart::{self, Decision};

use crate::cluster::observe::api_server_restart::{api_servers, is_requested, pause, process_on};
use crate::cluster::view::View;
use crate::context::Context;
use crate::error::Result;
use crate::objects::{MemberExt as _, members};

/// Returns whether anything has changed.
pub(crate) async fn request(context: &Context, view: &View) -> Result<bool> {
    // Without the Secret nothing is known, and an open request must not be forgotten.
    if is_requested(view) && view.rotation.is_none() {
        return Ok(false);
    }
    let decision = api_server_restart::decide(&api_servers(view), pause(view));
    let mut requests =
        Vec::from_iter(view.node_members().map(|member| {
            (member, is_requested(view).then(|| request_for(view, member, &decision)))
        }));
    // The last request is withdrawn before the next is made.
    requests.sort_by_key(|(_, request)| request.as_ref().is_some_and(|new| new.restart.is_some()));
    let mut is_changed = false;
    for (member, request) in requests {
        is_changed |=
            members::update(context, member, |spec| spec.ca_rotation.clone_from(&request)).await?;
    }
    Ok(is_changed)
}

fn request_for(view: &View, member: &EtcdMember, decision: &Decision) -> CaRotationRequest {
    let restart = match decision {
        Decision::Restart { node, process } if *node == member.node() => {
            Some(restart_of(view, member, process))
        }
        Decision::Restart { .. } | Decision::WaitFor(_) | Decision::NeedsPause | Decision::Done => {
            None
        }
    };
    let facts = view.rotation.as_ref().map(|rotation| &rotation.facts);
    let prove = facts.filter(|facts| facts.stage().is_none()).map(|facts| facts.signer.clone());
    CaRotationRequest { restart, prove }
}

/// An open request keeps its URLs, because an API server that has stopped since reports none.
fn restart_of(view: &View, member: &EtcdMember, process: &str) -> ApiServerRestart {
    let open = member.spec.ca_rotation.as_ref().and_then(|request| request.restart.clone());
    open.filter(|open| open.process == process).unwrap_or_else(|| {
        let others = view.node_members().filter(|other| other.node() != member.node());
        let others = others.filter_map(|other| Some(process_on(view, other)?.url.clone()));
        ApiServerRestart { process: process.to_owned(), others: others.collect() }
    })
}
