//! Calls etcd as this machine's API server does: at its endpoints, with its CA and its certificate.
//! If that works, it checks that the API server has a process.

use std::io;
use std::time::Duration;

use etcd_operator_etcd::client::EtcdClient;
use etcd_operator_etcd::error::{ErrorKind, EtcdError};
use etcd_operator_node::control_plane::Process;
use etcd_operator_plan::EtcdHealth;
use etcd_operator_plan::diagnosis::{ApiServerFault, Facts, Listing, Node};
use futures::future::join_all;

use crate::access::{Access, is_rejection};
use crate::cluster::brief;
use crate::credentials::as_client;
use crate::local::{Machine, Program, STOPPED_PODS};
use crate::logs;
use crate::relay::Relay;

pub(crate) const TLS_FLAGS: [&str; 3] = ["etcd-cafile", "etcd-certfile", "etcd-keyfile"];

/// What keeps the API server from using an etcd that serves.
pub(crate) async fn fault(
    machine: &Machine,
    access: &Access,
    facts: &Facts,
    node: &Node,
) -> Option<ApiServerFault> {
    if let Some(fault) = fault_of_relay(machine, access, facts, node).await {
        return Some(fault);
    }
    let is_own_healthy = facts.members.iter().map(|member| &member.listed).any(|listed| {
        Some(listed.id) == node.member
            && !listed.is_learner
            && matches!(listed.health, EtcdHealth::Healthy { .. })
    });
    // An etcd that does not serve has a finding of its own, and the API server's flags are not at fault.
    let serves = facts.listing == Listing::Linearizable && (is_own_healthy || !node.has_etcd);
    if !serves || !access.is_local || machine.is_in_other_network() {
        return None;
    }
    let server = machine.api_server.as_ref()?;
    // An API server without etcd soon exits, and its files are then no longer found through
    // `/proc`. Use its manifest in that case.
    let has_exited =
        server.process.is_some_and(|id| !machine.path(format!("/proc/{id}/root")).exists());
    let pods = machine.pods_of("kube-apiserver");
    let server = if has_exited { pods.first()? } else { server };
    cannot_connect(server, access.timeout).await.or_else(|| not_running(machine, pods.first()?))
}

/// A relay that is missing, or through which no member responds to a machine that has none.
async fn fault_of_relay(
    machine: &Machine,
    access: &Access,
    facts: &Facts,
    node: &Node,
) -> Option<ApiServerFault> {
    let relay = Relay::of_api_server(machine)?;
    if !relay.is_installed(machine) {
        return Some(ApiServerFault::NoRelay { url: relay.url });
    }
    let is_silent = facts.members.is_empty() && matches!(facts.listing, Listing::Failed(_));
    if node.has_etcd || !access.is_local || !is_silent {
        return None;
    }
    Some(relay.explain_silence(access.timeout).await)
}

fn not_running(machine: &Machine, pod: &Program) -> Option<ApiServerFault> {
    let processes = machine.processes().own;
    // If PID 1 is hidden from this command, then the API server's process may be too.
    let sees_all = processes.iter().any(|process| process.id == 1);
    let is_api_server = |process: &Process| {
        let has_its_flag = process.arguments().get("etcd-servers").is_some();
        (process.is("kube-apiserver") || has_its_flag) && !process.has_own_network()
    };
    // A pod that a repair has stopped is part of the finding RepairUnfinished.
    if !sees_all || processes.iter().any(is_api_server) || pod.origin.starts_with(STOPPED_PODS) {
        return None;
    }
    let last_error = logs::of_pod(machine, pod).and_then(|log| logs::last_kubernetes_error(&log));
    Some(ApiServerFault::NotRunning { manifest: pod.origin.clone(), last_error })
}

/// Calls etcd with the API server's flags, and returns the flag at fault with the error. One
/// endpoint that works is enough, because `--etcd-servers` may name former and future members.
async fn cannot_connect(server: &Program, timeout: Duration) -> Option<ApiServerFault> {
    for flag in TLS_FLAGS {
        let Some(file) = server.file(flag) else { continue };
        if let Err(error) = std::fs::File::open(&file.path) {
            // The API server may be able to read a file that this command cannot.
            let is_missing = error.kind() == io::ErrorKind::NotFound;
            let error = format!("{} does not exist", file.shown);
            return is_missing.then_some(ApiServerFault::CannotConnect { flag, error });
        }
    }
    let has_tls_flag = TLS_FLAGS.into_iter().any(|flag| server.get(flag).is_some());
    let tls = as_client(server, TLS_FLAGS);
    let ask = async |url: &String| {
        let tls = tls.clone().filter(|_| has_tls_flag || url.starts_with("https:"));
        EtcdClient::like_etcdctl(url, tls).await?.stale_member_list(timeout).await
    };
    let urls = server.list("etcd-servers");
    let mut errors = Vec::new();
    for result in join_all(urls.iter().map(ask)).await {
        match result {
            Err(error) if error.kind() != ErrorKind::Denied => errors.push(error),
            Ok(_) | Err(_) => return None,
        }
    }
    let error = errors.iter().find(|error| is_rejection(error)).or(errors.first())?;
    let flag = if tls.is_none() { "etcd-cafile" } else { flag_at_fault(error) };
    Some(ApiServerFault::CannotConnect { flag, error: brief(error) })
}

fn flag_at_fault(error: &EtcdError) -> &'static str {
    let text = error.to_string();
    let signs_of_wrong_url = ["not valid for name", "InvalidContentType", "http://"];
    if signs_of_wrong_url.iter().any(|sign| text.contains(sign)) || !is_rejection(error) {
        "etcd-servers"
    } else if text.contains("invalid peer certificate") {
        "etcd-cafile"
    } else {
        "etcd-certfile"
    }
}
