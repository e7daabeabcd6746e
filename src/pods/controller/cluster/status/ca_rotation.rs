//! The condition CaCurrent, which names the next step of a CA's rotation.

use etcd_operator_api::EtcdClusterStatus;
use etcd_operator_api::cluster::{API_SERVERS_TRUST, CaStatus};
use etcd_operator_api::condition::{ConditionReason as Reason, ConditionType as Type};
use etcd_operator_plan::lifecycle::api_server_restart::{self, Decision};
use etcd_operator_plan::lifecycle::ca_rotation::Stage;
use etcd_operator_types::names::OVERRULE;
use etcd_operator_types::{HoldReason, NodeName, links};

use super::conditions::Conditions;
use crate::cluster::observe::api_server_restart::{api_servers, is_requested, pause};
use crate::cluster::view::{CaRotation, View};

/// Only the command edits the Secret, so a replacement rests while it does not run.
const CONTINUE: &str = "if `kubectl etcd rotate-ca` is not running, run it again to continue";

/// The reason and the message of a cluster whose Secret is not in effect yet.
pub(super) fn pending(view: &View) -> Option<(String, String)> {
    let facts = &view.rotation.as_ref()?.facts;
    let (reason, message) = describe(view, facts.stage().filter(|_| !facts.is_in_effect())?);
    Some((reason.to_string(), message))
}

/// Sets the condition, and records the CAs once a rotation is done.
pub(super) fn record(view: &View, status: &mut EtcdClusterStatus) {
    let generation = status.observed_generation;
    let mut conditions = Conditions { all: &mut status.conditions, now: view.now, generation };
    let Some(CaRotation { secret, facts, .. }) = &view.rotation else {
        match view.credentials_error().filter(|_| status.ca.is_some()) {
            Some(error) => {
                let reason = HoldReason::CaSecretUnusable;
                conditions.set(Type::CaCurrent, None, reason, &error.to_string());
            }
            None => conditions.all.retain(|known| known.type_ != Type::CaCurrent.to_string()),
        }
        return;
    };
    let current =
        CaStatus { chain: secret.chain(), trusted: facts.bundle.clone(), ..CaStatus::default() };
    if let Some(stage) = facts.stage() {
        let needs_restarts = matches!(stage, Stage::Load(_) | Stage::Unload(_));
        let (reason, mut message) = describe(view, stage);
        if needs_restarts && status.reason.parse::<HoldReason>().is_ok() {
            message = format!("{message}, but is blocked by {}: {}", status.reason, status.message);
        }
        if !facts.is_signer_valid {
            message = format!(
                "the CA that is to sign has expired, or is not valid yet (see {}); {message}",
                links::KEY_LEAKED
            );
        }
        conditions.set(Type::CaCurrent, false, reason, &message);
        // Once the old CA has left the Secret, only this record says from which CAs it descends.
        status.ca.get_or_insert(current).chain.clone_from(&facts.settled_chain);
    } else {
        let trusted = facts.bundle.join(", ");
        let message = format!("the CA {} signs; the trusted CAs are: {trusted}", facts.signer);
        conditions.set(Type::CaCurrent, true, Reason::AsExpected, &message);
        status.ca = Some(current);
    }
}

fn describe(view: &View, stage: Stage) -> (Reason, String) {
    match stage {
        Stage::Load(nodes) => (
            Reason::CaNotLoaded,
            format!(
                "waiting for {} to trust the new CA; the operator restarts the members one at a time",
                list(view, &nodes)
            ),
        ),
        Stage::RestartApiServers(nodes) => (Reason::ApiServerRestartNeeded, restarts(view, &nodes)),
        Stage::Confirm(ca) => (
            Reason::ApiServerNotConfirmed,
            format!(
                "the operator does not maintain the files of every API server; add the new CA to \
                 each one's --etcd-cafile, give it a new key and certificate of that CA, and \
                 restart it; then annotate this EtcdCluster with {API_SERVERS_TRUST}={ca}"
            ),
        ),
        Stage::ReplaceKey if is_requested(view) => {
            (Reason::CaKeyNotReplaced, format!("the new CA is trusted; {CONTINUE}"))
        }
        Stage::ReplaceKey => {
            let clients = match view.mode.serves_applications {
                true => "once each application has loaded the new ca.crt, ",
                false => "",
            };
            let message = format!(
                "the new CA is trusted; {clients}put its key into tls.key of the CA's Secret, and \
                 its certificate first in tls.crt (to keep the old CA instead, remove the new one \
                 from tls.crt)"
            );
            (Reason::CaKeyNotReplaced, message)
        }
        Stage::ReplaceCertificates(nodes) => (
            Reason::CertificatesNotReplaced,
            format!("waiting for {} to install new keys and certificates", list(view, &nodes)),
        ),
        Stage::RemoveOld(_) if is_requested(view) => (
            Reason::OldCaInSecret,
            format!(
                "all nodes have certificates of the new CA, but the old CA still opens etcd; {CONTINUE}"
            ),
        ),
        Stage::RemoveOld(cas) => {
            let clients = match view.mode.serves_applications {
                true => "once each application has loaded its new certificate, ",
                false => "",
            };
            let message = format!(
                "all nodes have certificates of the new CA; {clients}remove the old CA ({}) from \
                 tls.crt of the CA's Secret",
                cas.join(", ")
            );
            (Reason::OldCaInSecret, message)
        }
        Stage::Unload(nodes) => (
            Reason::OldCaStillTrusted,
            format!(
                "a CA that was removed from the Secret may still open etcd on {}; the operator \
                 restarts the members one at a time",
                list(view, &nodes)
            ),
        ),
    }
}

/// Who restarts the API servers on these nodes, and what that waits for.
fn restarts(view: &View, nodes: &[NodeName]) -> String {
    let nodes = list(view, nodes);
    let decision =
        is_requested(view).then(|| api_server_restart::decide(&api_servers(view), pause(view)));
    match decision {
        Some(Decision::Restart { .. }) => {
            format!("the operator restarts the API server on {nodes}, one at a time")
        }
        Some(Decision::WaitFor(unready)) => format!(
            "waiting until the API server on {} answers /readyz; the operator then restarts the one \
             on {nodes}, one at a time",
            list(view, &unready)
        ),
        Some(Decision::NeedsPause) => format!(
            "the only API server, on {nodes}, must be restarted, and the API is down meanwhile; to \
             accept that, annotate this EtcdCluster with {OVERRULE}={}",
            HoldReason::ToleranceTooLow
        ),
        Some(Decision::Done) | None => format!(
            "restart the API server on {nodes}, one at a time, because an API server loads the new \
             CA only when it starts"
        ),
    }
}

/// Names the nodes, each with what keeps it from reporting.
fn list(view: &View, nodes: &[NodeName]) -> String {
    let describe = |name: &NodeName| {
        let status = view.member_of(name.as_str()).and_then(|member| member.status.as_ref());
        let trust = status.and_then(|status| status.trust.as_ref());
        let obstacle = if view.is_away(name.as_str()) {
            " (its Node is NotReady or deleted)"
        } else if trust.is_none() {
            " (its agent does not run)"
        } else if status.is_some_and(|status| !status.problem.is_empty()) {
            " (its agent reports a problem)"
        } else {
            ""
        };
        format!("{name}{obstacle}")
    };
    let mut all = Vec::from_iter(nodes.iter().map(describe));
    all.sort();
    all.join(", ")
}
