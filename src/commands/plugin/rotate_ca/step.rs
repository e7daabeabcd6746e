//! Chooses the next step. It does no IO.
//!
//! Each edit of the Secret waits for a state of the condition CaCurrent that only the edit before it
//! brings about. So a status that is behind the Secret delays a step, and never brings one forward.

use std::collections::BTreeMap;

use etcd_operator_api::cluster::NextCa;
use etcd_operator_api::condition::{ConditionReason as Reason, ConditionType};
use etcd_operator_api::member::{CaProof, CaRotationReport, EtcdMember, Role};
use etcd_operator_tls as tls;

use super::state::State;
use crate::wait::WAITING_FOR_CONTROLLER;

/// The stages, in the order in which they are reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Create,
    Trust,
    ApiServers,
    Certificates,
    Remove,
    Prove,
    Backup,
}

impl Stage {
    pub(super) const ALL: [Self; 7] = [
        Self::Create,
        Self::Trust,
        Self::ApiServers,
        Self::Certificates,
        Self::Remove,
        Self::Prove,
        Self::Backup,
    ];

    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Create => "Create the new CA on the nodes",
            Self::Trust => "Restart the members with both CAs",
            Self::ApiServers => "Restart the API servers",
            Self::Certificates => "Give each node new keys",
            Self::Remove => "Restart the members with one CA",
            Self::Prove => "Try the old CA on each port",
            Self::Backup => "Take a backup",
        }
    }
}

/// The proof of each node, by its name.
pub(super) type Proofs = BTreeMap<String, CaProof>;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// With a remark for the user.
    Wait(Stage, String),
    /// A port has not given the expected answer. Its agent tries again.
    Unproven(String),
    /// Stores these certificates in the Secret, with or without its key.
    Edit(Stage, String, Key),
    Finish(Proofs),
}

/// What an edit does with the Secret's `tls.key`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Key {
    Keep,
    /// The first certificate then signs, with the key that the nodes have.
    Empty,
}

/// The next step of the replacement that the annotation names.
pub(super) fn next(state: &State) -> Step {
    let next = state.ca().and_then(|ca| ca.next.as_ref());
    let next = next.filter(|next| Some(next.request.as_str()) == state.request());
    let Some(NextCa { id: new, certificate, .. }) = next else {
        let remark = "waiting until each control-plane node has the key; if that lasts, check \
                      with `kubectl etcd status` that all their agents run";
        return Step::Wait(Stage::Create, remark.into());
    };
    let trusted = state.trusted();
    if !trusted.contains(new) {
        if !state.is_true(ConditionType::CaCurrent) {
            return wait(state, Stage::Create);
        }
        let old = String::from_utf8_lossy(state.bundle());
        return Step::Edit(Stage::Trust, format!("{}\n{certificate}", old.trim_end()), Key::Keep);
    }
    if trusted.first() != Some(new) || state.has_key() {
        return before_signing(state, new);
    }
    let chain = state.ca().map(|ca| ca.chain.as_slice()).unwrap_or_default();
    if state.is_true(ConditionType::CaCurrent) && chain.first() == Some(new) {
        return prove(state, new);
    }
    if !trusted.iter().any(|ca| ca != new && chain.contains(ca)) {
        return wait(state, Stage::Remove);
    }
    if !has_reason(state, Reason::OldCaInSecret) {
        return wait(state, Stage::Certificates);
    }
    Step::Edit(Stage::Remove, bundle(state, new, chain), Key::Empty)
}

fn before_signing(state: &State, new: &str) -> Step {
    let is_restarting = |member: &&EtcdMember| {
        member.spec.ca_rotation.as_ref().is_some_and(|request| request.restart.is_some())
    };
    // The condition moves on as soon as the last old process has ended.
    if let Some(member) = state.members.iter().find(is_restarting) {
        let node = &member.spec.node_name;
        let remark = failure(member).unwrap_or_else(|| {
            format!("restarting the API server on {node}, and waiting until it is ready")
        });
        return Step::Wait(Stage::ApiServers, remark);
    }
    if has_reason(state, Reason::CaKeyNotReplaced) {
        return Step::Edit(Stage::Certificates, bundle(state, new, &[]), Key::Empty);
    }
    let of_api_servers = [Reason::ApiServerRestartNeeded, Reason::ApiServerNotConfirmed];
    match of_api_servers.into_iter().any(|reason| has_reason(state, reason)) {
        true => wait(state, Stage::ApiServers),
        false => wait(state, Stage::Trust),
    }
}

fn prove(state: &State, new: &str) -> Step {
    let has_ports = |member: &&EtcdMember| {
        let relay = member.status.as_ref().and_then(|status| status.relay.as_ref());
        member.spec.role == Role::Member || relay.is_some_and(|relay| !relay.endpoint.is_empty())
    };
    let nodes = || state.members.iter().filter(has_ports);
    if let Some(why) = nodes().find_map(failure) {
        return Step::Unproven(why);
    }
    let mut proofs = Proofs::new();
    for member in nodes() {
        let node = &member.spec.node_name;
        let proof = report(member).and_then(|report| report.proof.as_ref());
        match proof.filter(|proof| proof.accepted == new && !proof.ports.is_empty()) {
            Some(proof) => proofs.insert(node.clone(), proof.clone()),
            None => return Step::Wait(Stage::Prove, format!("waiting for the agent on {node}")),
        };
    }
    match proofs.is_empty() {
        true => Step::Wait(Stage::Prove, WAITING_FOR_CONTROLLER.into()),
        false => Step::Finish(proofs),
    }
}

/// The Secret's certificates with `first` in front, and without those of `removed`. A CA that the
/// administrator has added for other clients stays.
fn bundle(state: &State, first: &str, removed: &[String]) -> String {
    let mut ids = state.trusted();
    ids.retain(|ca| ca != first && !removed.contains(ca));
    ids.insert(0, first.to_owned());
    ids.iter().map(|ca| tls::ca_with_id(state.bundle(), ca)).collect()
}

fn has_reason(state: &State, reason: Reason) -> bool {
    let condition = state.condition(ConditionType::CaCurrent);
    condition.is_some_and(|condition| condition.reason == reason.to_string())
}

/// The condition says what the operator waits for, unless it asks for the edit that was just made.
fn wait(state: &State, stage: Stage) -> Step {
    let is_behind = [Reason::AsExpected, Reason::CaKeyNotReplaced, Reason::OldCaInSecret]
        .into_iter()
        .any(|reason| has_reason(state, reason));
    let condition = state.condition(ConditionType::CaCurrent).filter(|_| !is_behind);
    let remark = condition.map_or(WAITING_FOR_CONTROLLER, |condition| &condition.message);
    Step::Wait(stage, remark.to_owned())
}

fn report(member: &EtcdMember) -> Option<&CaRotationReport> {
    member.status.as_ref()?.ca_rotation.as_ref()
}

fn failure(member: &EtcdMember) -> Option<String> {
    let message = &report(member)?.message;
    (!message.is_empty()).then(|| format!("on {}, {message}", member.spec.node_name))
}

#[cfg(test)]
mod tests;
