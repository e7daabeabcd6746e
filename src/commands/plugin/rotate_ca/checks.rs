//! Finds out, before any change, whether the replacement can work, and says what it will do.

use std::collections::BTreeSet;

use etcd_operator_api::EtcdCluster;
use etcd_operator_api::cluster::MemberRole;
use etcd_operator_api::condition::ConditionType;
use etcd_operator_client::clock;
use etcd_operator_command::links::KEY_LEAKED;
use etcd_operator_command::mode::Mode;
use etcd_operator_command::output::count;
use etcd_operator_plan::lifecycle::api_server_restart::Pause;
use etcd_operator_types::HoldReason;
use etcd_operator_types::names::OVERRULE;
use kube::ResourceExt as _;

use super::refusal::Refusal;
use super::state::State;
use super::writes::{self, KUBEADM_CERTS, Request};
use crate::error::KubectlError;
use crate::lease::{self, Leadership};
use crate::session::Session;
use crate::upgrade;

pub(super) fn check_kind(cluster: &EtcdCluster) -> Result<(), Refusal> {
    match Mode::of_spec(&cluster.spec) {
        Mode { manages_certificates: false, .. } => Err(Refusal::Adopted),
        Mode { is_datastore: false, .. } => Err(Refusal::Standalone),
        Mode { .. } => Ok(()),
    }
}

/// Returns the request that is in progress, or the one to make.
pub(super) async fn run(
    session: &Session,
    state: &State,
    pause: Pause,
) -> Result<Request, KubectlError> {
    if state.secret.immutable == Some(true) {
        return Err(Refusal::Immutable(state.secret.name_any()).into());
    }
    // The cluster is not Ready during a replacement, and its controller may be restarting.
    let request = match state.request() {
        Some(id) => Request(id.to_owned()),
        None => {
            let request = new_request(state, pause)?;
            if lease::leadership(session).await? != Leadership::Held {
                return Err(KubectlError::NoController);
            }
            upgrade::check_finished(session, &state.cluster.name_any()).await?;
            request
        }
    };
    writes::try_all(session, state, &request).await?;
    Ok(request)
}

fn new_request(state: &State, pause: Pause) -> Result<Request, Refusal> {
    if state.cluster.spec.paused {
        return Err(Refusal::Paused);
    }
    let why_not = |type_| match state.condition(type_) {
        Some(condition) if condition.status == "True" => None,
        Some(condition) => Some(format!("{}: {}", condition.reason, condition.message)),
        None => Some(format!("it has no condition {type_}")),
    };
    if let Some(why) = why_not(ConditionType::Ready) {
        return Err(Refusal::NotReady(why));
    }
    if let Some(why) = why_not(ConditionType::CaCurrent) {
        return Err(Refusal::Unsettled(why));
    }
    let overruled = state.cluster.annotations().get(OVERRULE);
    let is_allowed = overruled == Some(&HoldReason::ToleranceTooLow.to_string());
    match (cause_of_pause(state).filter(|_| !is_allowed), pause, overruled) {
        (None, ..) => Ok(Request::new(clock::now(), Pause::Refused)),
        (Some(cause), Pause::Refused, _) => Err(Refusal::NeedsPause(cause)),
        (Some(_), Pause::Allowed, Some(other)) => Err(Refusal::OtherOverride(other.clone())),
        (Some(_), Pause::Allowed, None) => Ok(Request::new(clock::now(), Pause::Allowed)),
    }
}

fn cause_of_pause(state: &State) -> Option<String> {
    let members = state.status().into_iter().flat_map(|status| &status.member_states);
    let voters = members.filter(|member| member.role == MemberRole::Voter).count();
    if voters < 3 {
        return Some(count(voters, "member"));
    }
    let statuses = state.members.iter().filter_map(|member| member.status.as_ref());
    let api_servers = statuses.filter(|status| !status.api_servers.is_empty()).count();
    (api_servers == 1).then(|| count(api_servers, "API server"))
}

/// What the user is asked to confirm.
pub(super) fn plan(state: &State) -> String {
    let cluster = state.cluster.name_any();
    let chain = state.ca().map(|ca| ca.chain.as_slice()).unwrap_or_default();
    let mut lines = vec![match state.request() {
        Some(id) => format!("The replacement {id} of the CA of {cluster} is not finished."),
        None => {
            format!("No replacement is in progress. The CA of {cluster} is {}.", chain.join(", "))
        }
    }];
    lines.push(format!(
        "A replacement:
  1. deletes the Secret {KUBEADM_CERTS}, so that no node joins with the old CA;
  2. creates a new CA, whose key stays on the control-plane nodes;
  3. restarts each member twice and each API server once, one at a time;
  4. gives each node new keys, and removes the old CA;
  5. proves that each port refuses the old CA, and takes a backup.
Add no node until it is finished."
    ));
    lines.extend(
        cause_of_pause(state)
            .map(|cause| format!("Warning: with {cause}, the API is down during each restart.")),
    );
    let mut others = state.trusted();
    others.retain(|ca| state.request().is_none() && !chain.contains(ca));
    if !others.is_empty() {
        lines.push(format!("These further CAs in the Secret stay trusted: {}.", others.join(", ")));
    }
    lines.extend(own_clients(state));
    lines.push(format!(
        "Warning: after a leak, close etcd's ports first. Whoever reaches etcd with the old CA can \
         get the new key too. See {KEY_LEAKED}"
    ));
    lines.join("\n")
}

/// The clients whose certificates the operator does not replace.
fn own_clients(state: &State) -> Vec<String> {
    let mut addresses = BTreeSet::new();
    let mut foreign = Vec::new();
    for member in &state.members {
        let Some(status) = &member.status else { continue };
        addresses.extend(status.direct_clients.iter().flatten().map(String::as_str));
        if status.trust.as_ref().is_some_and(|trust| trust.foreign_api_server) {
            foreign.push(member.spec.node_name.as_str());
        }
    }
    let mut lines = vec![
        "Warning: each client whose certificate you have signed, such as Prometheus, loses etcd \
         until it has a certificate of the new CA."
            .to_owned(),
    ];
    if !addresses.is_empty() {
        let addresses = Vec::from_iter(addresses).join(", ");
        lines.push(format!("Warning: etcd has clients without a relay at {addresses}."));
    }
    if !foreign.is_empty() {
        lines.push(format!(
            "Warning: the operator does not maintain the files of the API server on {}. The \
             command waits until you have replaced them: see {KEY_LEAKED}#another-installer",
            foreign.join(", ")
        ));
    }
    lines
}
