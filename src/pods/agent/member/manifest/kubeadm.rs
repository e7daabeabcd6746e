//! Writes the member's manifest on a kubeadm node.

mod pod;

use etcd_operator_api::member::Seat;
use etcd_operator_node::contract::Paths;
use serde::Serialize;

pub(crate) use self::pod::KubeadmPod;
use super::template::{Inputs, KUBEADM_ANNOTATION, digest, render};
use super::{check_ownership, on_disk, saved_copy, uid_seed, write};
use crate::args::{AgentArgs, agent_dir};
use crate::host::files;
use crate::host::static_pods::{self, Priority};
use crate::problem::Problem;

/// Everything that the manifest depends on. As with [`Inputs`], a change to the serialized form
/// restarts etcd.
#[derive(Serialize)]
struct KubeadmInputs<'a> {
    #[serde(flatten)]
    common: Inputs<'a>,
    kubeadm: &'a KubeadmPod,
}

impl<'a> KubeadmInputs<'a> {
    fn new(
        args: &'a AgentArgs,
        cluster: &'a str,
        seat: &Seat,
        kubeadm: &'a KubeadmPod,
        node: &'a Paths,
    ) -> Self {
        Self { common: Inputs::new(args, cluster, &kubeadm.pod, seat.probe_port, node), kubeadm }
    }
}

/// Writes the member's manifest. One that differs is replaced only if `may_replace`.
pub(crate) fn apply(
    args: &AgentArgs,
    cluster: &str,
    seat: &Seat,
    wanted: &KubeadmPod,
    may_replace: bool,
) -> Result<(), Problem> {
    let paths = args.paths(cluster);
    let node = args.node_paths(cluster);
    let inputs = KubeadmInputs::new(args, cluster, seat, wanted, &node);
    let digest = digest(&inputs)?;
    check_ownership(args, cluster)?;
    files::make_dir(&agent_dir(&paths), 0o700)?;
    let existing = saved_copy(args, cluster)?.or(on_disk(args, cluster)?);
    let text = match existing.filter(|existing| existing.digest == digest || !may_replace) {
        Some(existing) => existing.text,
        None => {
            let seed = uid_seed(&paths)?;
            let mut pod = render(&inputs.common, &digest, &seed, Priority::NODE_CRITICAL);
            let annotations = pod.metadata.annotations.get_or_insert_default();
            annotations.insert(KUBEADM_ANNOTATION.into(), "1".into());
            wanted.extend(args, pod.spec.get_or_insert_default());
            static_pods::encode(&pod)?
        }
    };
    if write(args, cluster, &text)? {
        tracing::info!(%cluster, "wrote the static pod manifest");
    }
    Ok(())
}

/// Whether the running keeper was started from this pod.
pub(crate) fn is_running(
    args: &AgentArgs,
    cluster: &str,
    seat: &Seat,
    wanted: &KubeadmPod,
) -> Result<bool, Problem> {
    let node = args.node_paths(cluster);
    let digest_of = |pod: &KubeadmPod| digest(&KubeadmInputs::new(args, cluster, seat, pod, &node));
    let Some(running) = files::read_state(&args.paths(cluster))?.pod else { return Ok(false) };
    // The first release copied fewer settings from kubeadm's pod. Its pods do not count as outdated
    // for that, because an upgrade of the operator must not restart etcd.
    let is_of_first_release =
        saved_copy(args, cluster)?.is_some_and(|copy| !copy.text.contains(KUBEADM_ANNOTATION));
    Ok(running == digest_of(wanted)?
        || is_of_first_release && running == digest_of(&wanted.as_first_released())?)
}

#[cfg(test)]
mod tests;
