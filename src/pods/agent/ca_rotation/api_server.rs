//! Reports whether the node's API server is ready, and stops it so that the kubelet starts it again.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_api::member::{ApiServerProcess, ApiServerRestart};
use etcd_operator_client::clock;
use etcd_operator_node::control_plane::ApiServer;
use rustix::process::Signal;

use crate::agent::Agent;
use crate::context::MemberContext;
use crate::host::processes;
use crate::member::trust;
use crate::task::{Outcome, Task};

const POLL: Duration = Duration::from_secs(1);
const READINESS_INTERVAL_MS: u64 = 2000;
/// In how many polls in a row the others must be ready. A load balancer needs that time to use the
/// API server again that was restarted last.
const READY_POLLS: u32 = 10;
/// The termination grace period of kubeadm's control-plane pods.
const GRACE_PERIOD: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
enum RestartError {
    #[error(
        "the API server is no static pod of a running kubelet, so nothing might start it again; \
         restart it yourself"
    )]
    NoStaticPod,
    #[error(
        "the agent has no record that the API server is older than its CA file; check that the \
         operator's directory can be written"
    )]
    NotOutdated,
    #[error("the API server is not restarted while the one at {0} is not ready; repair that one")]
    OtherNotReady(String),
    #[error(
        "the API server is not restarted, because the one at {0} refuses anonymous requests to \
         /readyz, and may not be ready; restart it yourself"
    )]
    OtherHidden(String),
    #[error("the agent cannot stop the API server ({0}); restart it yourself")]
    Signal(#[from] std::io::Error),
}

#[derive(Default)]
pub(super) struct Tasks {
    readiness: Task<Option<ApiServerProcess>>,
    /// The result of the last check, while the next one runs.
    last: Option<ApiServerProcess>,
    restart: Task<()>,
}

impl Tasks {
    pub(super) fn cancel(&mut self) {
        self.readiness.cancel();
        self.restart.cancel();
        self.last = None;
    }

    pub(super) fn observe(&mut self, context: &MemberContext) -> Option<ApiServerProcess> {
        if let Some(found) = self.readiness.last_result() {
            self.last = found;
        }
        let agent = Arc::clone(&context.agent);
        let pki = context.node_paths().api_server_pki();
        let check = async move {
            let Some(server) = processes::main_api_server(&agent.args.proc, &pki) else {
                return Ok::<_, Infallible>(None);
            };
            // One that hides its readiness must not keep its request open for ever.
            let ready = readiness(&agent, &server.local_url).await != Readiness::NotReady;
            Ok(Some(ApiServerProcess { process: server.id, url: server.url, ready }))
        };
        let period = clock::now().as_millis() / READINESS_INTERVAL_MS;
        self.readiness.run(context, &period.to_string(), check);
        self.last.clone()
    }

    pub(super) fn restart(
        &self,
        context: &MemberContext,
        request: Option<&ApiServerRestart>,
    ) -> Outcome<()> {
        let Some(request) = request else {
            self.restart.cancel();
            return None;
        };
        self.restart.run(context, &request.process, stop(context.clone(), request.clone()))
    }
}

async fn stop(context: MemberContext, request: ApiServerRestart) -> Result<(), RestartError> {
    let (agent, args) = (&context.agent, context.args());
    let found = processes::main_api_server(&args.proc, &context.node_paths().api_server_pki());
    let Some(server) = found.filter(|found| found.id == request.process) else { return Ok(()) };
    let instance = server.instance;
    // Otherwise its successor would look outdated too, and the restarts would never end.
    if !server.has_own_files || !trust::predates_a_ca(&context.paths(), &instance) {
        return Err(RestartError::NotOutdated);
    }
    // The controller has decided from reports, which may be old by now.
    for _ in 0..READY_POLLS {
        clock::sleep(POLL).await;
        for url in &request.others {
            match readiness(agent, url).await {
                Readiness::Ready => {}
                Readiness::NotReady => return Err(RestartError::OtherNotReady(url.clone())),
                Readiness::Hidden => return Err(RestartError::OtherHidden(url.clone())),
            }
        }
    }
    let is_static_pod = !ApiServer::all(Path::new("/"), &args.static_pods()).is_empty();
    if !is_static_pod || !processes::has_kubelet(&args.proc) {
        return Err(RestartError::NoStaticPod);
    }
    tracing::info!(process = request.process, "stopping the API server, which lacks the new CA");
    // A second SIGTERM would end it without finishing its requests.
    agent.host.signal_instance(&args.proc, &instance, Signal::TERM)?;
    let stopped_at = clock::instant();
    while instance.runs(&args.proc) && stopped_at.elapsed() < GRACE_PERIOD {
        clock::sleep(POLL).await;
    }
    agent.host.signal_instance(&args.proc, &instance, Signal::KILL)?;
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Readiness {
    Ready,
    NotReady,
    /// A hardened API server refuses anonymous requests.
    Hidden,
}

async fn readiness(agent: &Agent, url: &str) -> Readiness {
    match agent.host.get(url, "/readyz").await.map(|response| response.status.as_u16()) {
        Some(200) => Readiness::Ready,
        Some(401 | 403) => Readiness::Hidden,
        Some(_) | None => Readiness::NotReady,
    }
}
