//! The pivot's steps on boot etcd's node: its snapshot, its drain, and its tombstone.

mod context;
pub(crate) mod drain;
mod peers;
mod pod;
pub(crate) mod preflight;
pub(crate) mod tombstone;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use etcd_operator_api::member::{BootDrainStep, BootSpec, BootStatus, SnapshotStatus};
use tokio::sync::Notify;

pub(crate) use self::context::Context;
use self::tombstone::TombstoneError;
use crate::agent::Agent;
use crate::host::processes;
use crate::job::Job;
use crate::problem::Problem;
use crate::snapshot::{self, SnapshotError};
use crate::validate;

/// The background jobs for one boot etcd.
#[derive(Default)]
pub(crate) struct BootJobs {
    snapshot: Job<SnapshotStatus, SnapshotError>,
    drain: Job<(), Problem>,
    tombstone: Job<tombstone::Record, TombstoneError>,
}

impl BootJobs {
    /// Starts the jobs that the spec requests, and returns `status.boot`.
    pub(crate) fn reconcile(&self, context: &Context, spec: &BootSpec) -> BootStatus {
        let mut status = BootStatus::default();
        // This cannot fail, because the spec was validated.
        let Ok(endpoint) = validate::endpoint("spec.boot.clientEndpoint", &spec.client_endpoint)
        else {
            return status;
        };
        let mut messages = Vec::new();
        match pod::find(&context.static_pods, endpoint) {
            Ok(pod) => {
                status.max_learners = pod.as_ref().map(|pod| pod.max_learners);
                status.manifest = pod.map(|pod| path_on_node(context, &pod.manifest));
            }
            Err(problem) => messages.push(problem.message),
        }
        let pids = processes::boot_etcds(&context.proc, endpoint);
        status.process_found = !pids.is_empty();
        if let (None, Some(pid)) = (status.max_learners, pids.first()) {
            status.max_learners = Some(pod::max_learners_of_process(&context.proc, *pid));
        }
        self.snapshot(context, spec, &mut status, &mut messages);
        self.drain(context, spec, endpoint, &mut status, &mut messages);
        self.tombstone(context, spec, endpoint, &mut status, &mut messages);
        status.message = messages.join("; ");
        status
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.drain.is_running()
    }

    fn snapshot(
        &self,
        context: &Context,
        spec: &BootSpec,
        status: &mut BootStatus,
        messages: &mut Vec<String>,
    ) {
        let Some(id) = &spec.snapshot else { return };
        self.snapshot.ensure(&context.agent, id, &context.changed, || {
            let request = snapshot::Request {
                id: id.clone(),
                cluster: context.cluster.clone(),
                source: snapshot::Source::Boot,
                endpoint: spec.client_endpoint.clone(),
                pki: context.pki.clone(),
            };
            snapshot::take(Arc::clone(&context.agent), request)
        });
        match self.snapshot.outcome(id) {
            Some(Ok(snapshot)) => status.snapshot = Some(snapshot),
            Some(Err(error)) => messages.push(error.to_string()),
            None => {}
        }
    }

    fn drain(
        &self,
        context: &Context,
        spec: &BootSpec,
        endpoint: SocketAddr,
        status: &mut BootStatus,
        messages: &mut Vec<String>,
    ) {
        if let Some(request) = &spec.drain {
            self.drain.ensure(&context.agent, &request.id, &context.changed, || {
                drain::run(context.clone(), request.clone(), endpoint)
            });
            if let Some(Err(problem)) = self.drain.outcome(&request.id) {
                messages.push(problem.message.clone());
            }
        }
        // The journal is reported while the job runs, and also after the request was withdrawn,
        // because a signal cannot be undone.
        match drain::journal(context) {
            Ok(Some(journal)) => {
                status.drain_id = Some(journal.drain.id);
                status.drain_step = Some(journal.step);
                if !journal.message.is_empty() {
                    messages.push(journal.message);
                }
            }
            Ok(None) => {}
            Err(problem) => messages.push(problem.message),
        }
    }

    fn tombstone(
        &self,
        context: &Context,
        spec: &BootSpec,
        endpoint: SocketAddr,
        status: &mut BootStatus,
        messages: &mut Vec<String>,
    ) {
        let Some(id) = &spec.tombstone else { return };
        self.tombstone.ensure(&context.agent, id, &context.changed, || {
            tombstone::set(context.clone(), id.clone(), endpoint, spec.drain.clone())
        });
        match self.tombstone.outcome(id) {
            Some(Ok(record)) => status.tombstone_id = Some(record.id),
            Some(Err(error)) => messages.push(error.to_string()),
            None => {}
        }
    }
}

/// Resumes the drains that a previous agent started, without waiting for the API.
pub(crate) fn resume_drains(agent: &Arc<Agent>) {
    let unfinished = agent.args.clusters().into_iter().filter_map(|cluster| {
        let context = Context::new(agent, &cluster, &Arc::new(Notify::new()));
        let journal = drain::journal(&context).ok()??;
        (journal.step == BootDrainStep::Signalled).then_some((context, journal))
    });
    for (context, journal) in unfinished {
        tracing::info!(
            drain = %journal.drain.id,
            "resuming the drain of boot etcd that a previous agent started"
        );
        agent.spawn(async move {
            if let Err(problem) = drain::run(context, journal.drain, journal.endpoint).await {
                tracing::warn!(why = %problem.message, "failed to finish the drain of boot etcd");
            }
        });
    }
}

fn path_on_node(context: &Context, manifest: &Path) -> String {
    let name = manifest.file_name().unwrap_or_default();
    context.agent.args.static_pod_path.join(name).to_string_lossy().into_owned()
}
