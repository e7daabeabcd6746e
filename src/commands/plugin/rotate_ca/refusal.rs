//! What the command refuses before it changes anything.

use etcd_operator_command::links::KEY_LEAKED;
use etcd_operator_types::names::OVERRULE;

/// Why the command has changed nothing.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error(
        "an adopted cluster keeps kubeadm's CA, which the operator does not replace; see {KEY_LEAKED}"
    )]
    Adopted,
    #[error(
        "a standalone cluster's clients must be restarted between the steps, and only you know \
         them; edit its Secret as {KEY_LEAKED}#a-standalone-cluster describes"
    )]
    Standalone,
    #[error(
        "the cluster is not Ready ({0}), and each member is going to be restarted; see `kubectl \
         etcd status`"
    )]
    NotReady(String),
    #[error("the EtcdCluster is paused, so the operator restarts no member; unset spec.paused")]
    Paused,
    #[error(
        "the CA's Secret has an edit that is not finished ({0}); finish or undo it, as \
         {KEY_LEAKED}#bring-your-own-ca describes"
    )]
    Unsettled(String),
    #[error("the Secret {0} is immutable; re-create it without that field")]
    Immutable(String),
    #[error(
        "with {0}, the API is down during each restart; add control-plane nodes and scale to 3, or \
         accept that with --allow-pause"
    )]
    NeedsPause(String),
    #[error("--allow-pause needs the annotation {OVERRULE}, which has the value {0}; remove it")]
    OtherOverride(String),
    #[error("it was not confirmed; --yes confirms it")]
    NotConfirmed,
}
