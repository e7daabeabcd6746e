//! The controller reconciles the EtcdClusters, EtcdBackups and EtcdRestores of its namespace. It
//! talks to the API and to etcd, never to a node.
//!
//! A file here observes, applies or reports. The decisions are in [`etcd_operator_plan`]. Start
//! reading at `cluster/reconcile.rs`.

mod access;
mod args;
mod backup;
mod cluster;
mod context;
mod error;
mod external;
mod instrumented;
mod keys;
mod lease;
pub mod metrics;
mod mode;
mod nodes;
mod objects;
mod recorders;
mod replicas;
mod restore;
mod schedule;
mod state;
mod stores;
mod uploads;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

pub use args::{ControllerArgs, RollOutTimers, Scope};
pub use cluster::{PodError, check_pod};
pub use error::ControllerError;
use etcd_operator_client::process::shutdown_signal;
use etcd_operator_client::{ApiServers, clock};
use etcd_operator_etcd::dial::{Dial, Grpc};
use etcd_operator_node::binary;
pub use external::{AllowList, EndpointPattern};
use kube::Client;
pub use lease::LeaseTimes;
pub use metrics::Metrics;
pub use restore::RestoreReason;

use crate::context::Context;

/// How long reconciles may go on after SIGTERM: longer than any step, and shorter than the pod's
/// grace period of 30 s.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs the controller until SIGTERM or SIGINT.
///
/// # Errors
/// If no client can be configured, or the watchdog finds the process stuck. An API that is
/// unavailable is waited for.
pub async fn run(mut args: ControllerArgs) -> Result<(), ControllerError> {
    if args.binary.is_none() {
        args.binary = own_binary().await;
    }
    let servers = ApiServers::connect(&args.api).await?;
    tracing::info!(holder = %args.holder, servers = ?servers.urls(), "controller started");
    let metrics = args.metrics.clone();
    servers.observe(Arc::new(metrics.clone()));
    if let Some(address) = args.metrics_address {
        let address = metrics::http::in_family_of(address, &servers.urls());
        tokio::spawn(metrics::http::serve(address, metrics.clone()));
    }
    let stuck = OnceLock::new();
    let shutdown = async {
        tokio::select! {
            () = shutdown_signal() => {}
            why = metrics::http::watchdog(metrics) => drop(stuck.set(why)),
        }
    };
    serve(args, servers.client(), Arc::new(Grpc), shutdown).await;
    stuck.into_inner().map_or(Ok(()), |why| Err(ControllerError::Stuck(why)))
}

/// Runs the reconcilers until `shutdown` resolves. Dropping the future cancels all their work.
pub async fn serve(
    args: ControllerArgs,
    client: Client,
    dial: Arc<dyn Dial>,
    shutdown: impl Future<Output = ()>,
) {
    let context = Arc::new(Context::new(args, client, dial));
    let stop = async {
        shutdown.await;
        // A reconcile may be between a drain and a removal.
        if let Some(names) = clock::within(SHUTDOWN_TIMEOUT, context.stop()).await {
            cluster::withdraw_intents(&context, &names).await;
        }
    };
    let has_clusters = context.args.scope == Scope::Everything;
    if !has_clusters {
        context.args.metrics.require_watch("etcdbackups");
    }
    let clusters = async {
        tokio::join!(cluster::serve(context.clone()), replicas::spread(&context));
    };
    tokio::select! {
        () = clusters, if has_clusters => {}
        () = backup::serve(context.clone()) => {}
        () = restore::serve(context.clone()), if has_clusters => {}
        () = stop => {}
    }
    context.lease.release().await;
}

async fn own_binary() -> Option<String> {
    let hash = tokio::task::spawn_blocking(|| binary::sha256(binary::OWN.as_ref())).await.ok()?;
    hash.inspect_err(|error| {
        tracing::error!(%error, "cannot read its own binary; keepers will not be upgraded");
    })
    .ok()
}
