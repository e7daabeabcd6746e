//! The agent applies the spec of its node's EtcdMembers to the disk (keys, order, manifest), and
//! reports what it observes in their status. It needs the API, so it is absent in a cold start;
//! etcd does not depend on it.
//!
//! Invariants:
//!
//! - Without the API the agent changes nothing, with two exceptions. It finishes a removal of boot
//!   etcd once the other members confirm it. And it rolls back a forced rollout after which etcd
//!   does not stay up, because the API may depend on that member.
//! - It deletes only temporary files and backups beyond their retention. Manifests are archived,
//!   and data is renamed.
//! - No part of a spec reaches the disk before [`validate()`] has accepted it.
//! - It has no access to Secrets in the API, and decodes none in etcd's data. Keys are generated on
//!   the node and stay there. It passes the control plane's keys on only as ciphertext.

mod agent;
mod args;
mod boot;
mod ca_keys;
mod ca_rotation;
mod context;
mod error;
pub mod host;
mod key_backup;
mod known_servers;
mod kubeadm;
mod member;
mod mode;
mod past;
mod problem;
mod provision;
mod reconcile;
pub mod relay;
mod status;
mod task;
mod tasks;
mod validate;
mod watch;

#[cfg(test)]
mod testing;

pub use args::AgentArgs;
pub use error::AgentError;
pub use host::key_dirs::KeyDirs;
pub use key_backup::{KeyReaderArgs, read_keys};
pub use kubeadm::expiry::read_expiry;
pub use kubeadm::rehearsal::{RehearsalArgs, rehearse};
pub use past::{PastError, prepare_past};
pub use problem::{Problem, ProblemReason};
pub use reconcile::member_database;
pub use validate::validate;

/// The files that the agent keeps on a node. They are public only for the golden tests, which pin
/// their formats.
#[doc(hidden)]
pub mod stored {
    pub use crate::boot::drain::Journal as DrainJournal;
    pub use crate::boot::tombstone::Record as TombstoneNote;
    pub use crate::kubeadm::expiry::Report as Expiry;
    pub use crate::kubeadm::rehearsal::Report as Rehearsal;
    pub use crate::member::disk::Record as DiskRecord;
    pub use crate::member::manifest::Replace;
    pub use crate::member::manifest::forced::ForcedRollout as Trial;

    /// Writes the manifest of a member that was not adopted, as a reconcile does.
    pub fn write_manifest(
        args: &crate::AgentArgs,
        cluster: &str,
        seat: &etcd_operator_api::member::Seat,
        running: Option<&str>,
        replace: Replace,
    ) -> Result<bool, crate::Problem> {
        let priority = crate::mode::Mode::of_seat(seat).priority;
        crate::member::manifest::apply(args, cluster, seat, priority, running, replace)
    }
}

use std::sync::Arc;

use etcd_operator_client::{ApiServers, ClientOptions};
use tokio::signal::unix::{SignalKind, signal};

use crate::agent::{AbortTasksOnDrop, Agent};

/// Runs until SIGTERM or SIGINT. A rustls provider must have been installed.
///
/// If [`serve`] fails, the process exits with code 1.
///
/// # Errors
/// If the agent cannot start. Later failures of the API or of a disk are not errors.
pub async fn run(args: AgentArgs) -> Result<(), AgentError> {
    check_args(&args)?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let options = ClientOptions {
        api_servers: args.api_servers.clone(),
        kubeconfig: args.kubeconfig.clone(),
    };
    let servers = ApiServers::connect_with_known(&options, known_servers::keep(&args)).await?;
    tracing::info!(
        node = %args.node_name,
        namespace = %args.namespace,
        servers = ?servers.urls(),
        "agent started"
    );
    let received = tokio::select! {
        // The error is already logged. Returning it would delay the exit, because dropping the
        // runtime waits for blocking tasks, which may hang on a disk.
        _ = serve(args, servers, Arc::new(host::Linux)) => std::process::exit(1),
        _ = terminate.recv() => "SIGTERM",
        _ = interrupt.recv() => "SIGINT",
    };
    tracing::info!("received {received}; the agent exits and etcd keeps running");
    Ok(())
}

/// Runs the agent, and returns only when its container has to restart.
///
/// Dropping the future aborts all background work. The next agent resumes it from the files on the
/// node.
pub async fn serve(args: AgentArgs, servers: ApiServers, host: Arc<dyn host::Host>) -> AgentError {
    let agent = Agent::new(args, host);
    let _tasks = AbortTasksOnDrop(Arc::clone(&agent));
    // An unfinished removal of boot etcd must not wait for the API.
    boot::resume_drains(&agent);
    agent.spawn(member::rollback::watch(Arc::clone(&agent)));
    watch::run(agent, servers).await
}

fn check_args(args: &AgentArgs) -> Result<(), AgentError> {
    let bad = |flag, why: &str| Err(AgentError::Argument { flag, why: why.to_owned() });
    if args.node_name.is_empty() {
        return bad("--node-name", "must be set; in a pod, from spec.nodeName (NODE_NAME)");
    }
    if args.namespace.is_empty() {
        return bad("--namespace", "must be set; in a pod, from metadata.namespace");
    }
    for (flag, path) in [
        ("--static-pod-path", &args.static_pod_path),
        ("--operator-root", &args.operator_root),
        ("--data-root", &args.data_root),
    ] {
        if !path.is_absolute() {
            return bad(flag, "must be an absolute path");
        }
    }
    if args.allowed_image_prefixes.is_empty() {
        tracing::warn!(
            "no image is allowed, so every member will be rejected; set --allowed-image"
        );
    }
    Ok(())
}
