//! Writes the member's manifest on a kubeadm node.

use etcd_operator_api::member::Seat;
use etcd_operator_node::contract::State;

use super::kubeadm_pod::KubeadmPod;
use super::template::{Inputs, KUBEADM_ANNOTATION, digest, render};
use super::{check_ownership, on_disk, saved_copy, uid_seed, write};
use crate::args::{AgentArgs, agent_dir};
use crate::host::files;
use crate::host::static_pods::Priority;
use crate::problem::Problem;

/// Writes the member's manifest. One that differs is replaced only if `may_replace`.
pub(crate) fn apply_kubeadm(
    args: &AgentArgs,
    cluster: &str,
    seat: &Seat,
    wanted: &KubeadmPod,
    may_replace: bool,
) -> Result<(), Problem> {
    let (paths, node) = (args.paths(cluster), args.node_paths(cluster));
    let inputs = Inputs::new(args, cluster, &wanted.pod, seat.probe_port, &node).with(wanted);
    let digest = digest(&inputs)?;
    check_ownership(args, cluster)?;
    files::make_dir(&agent_dir(&paths), 0o700)?;
    let existing = saved_copy(args, cluster)?.or(on_disk(args, cluster)?);
    let text = match existing.filter(|existing| existing.digest == digest || !may_replace) {
        Some(existing) => existing.text,
        None => render(&inputs, &digest, &uid_seed(&paths)?, Priority::NODE_CRITICAL)?,
    };
    if write(args, cluster, &text)? {
        tracing::info!(%cluster, "wrote the static pod manifest");
    }
    Ok(())
}

/// Whether the running keeper was started from this pod.
pub(crate) fn runs_kubeadm(
    args: &AgentArgs,
    cluster: &str,
    seat: &Seat,
    wanted: &KubeadmPod,
) -> Result<bool, Problem> {
    let node = args.node_paths(cluster);
    let digest_of = |pod: &KubeadmPod| {
        digest(&Inputs::new(args, cluster, &pod.pod, seat.probe_port, &node).with(pod))
    };
    let state: Option<State> = files::read_json(&args.paths(cluster).state())?;
    let Some(running) = state.and_then(|state| state.pod) else { return Ok(false) };
    // An upgrade of the operator restarts no etcd, so an earlier release's pod is not outdated for
    // what that release left out.
    let is_earlier =
        saved_copy(args, cluster)?.is_some_and(|copy| !copy.text.contains(KUBEADM_ANNOTATION));
    Ok(running == digest_of(wanted)?
        || is_earlier && running == digest_of(&wanted.as_first_released())?)
}

#[cfg(test)]
mod tests;
