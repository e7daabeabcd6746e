//! Finds out why no controller holds the Lease.

use etcd_operator_client::installation::image::MissingImage;
use etcd_operator_client::installation::pods::{self, CONTROLLERS};
use etcd_operator_command::output::coarse_duration;
use etcd_operator_types::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::ListParams;

use super::lease::Leadership;
use super::session::Session;
use super::trial_write::{self, Trial};

/// A Lease that no controller renews.
pub(crate) struct Vacancy {
    pub(crate) last_renewal: Option<Timestamp>,
    /// What was found out, with the next step.
    pub(crate) cause: String,
}

impl Vacancy {
    /// Returns `None` if a controller leads.
    pub(crate) async fn investigate(session: &Session, leadership: Leadership) -> Option<Self> {
        let Leadership::Vacant { last_renewal } = leadership else { return None };
        // A refusal comes first, because it may also keep the controllers' pods from being created.
        let cause = match trial_write::lease(session).await {
            Trial::Failed(why) => format!("A trial write of the Lease fails: {why}"),
            Trial::Accepted => controllers(session).await,
            Trial::Inconclusive(why) => {
                let controllers = controllers(session).await;
                format!("{controllers}. Whether the Lease can be written is unknown: {why}")
            }
        };
        Some(Self { last_renewal, cause })
    }

    /// Explains the vacancy to the user.
    pub(crate) fn describe(&self, now: Timestamp) -> String {
        let since = self
            .last_renewal
            .map(|renewal| format!(" for {}", coarse_duration(now.since(renewal))))
            .unwrap_or_default();
        format!(
            "no controller has renewed its Lease{since}, so nothing is being reconciled and this \
             status may be stale. {}",
            self.cause
        )
    }
}

/// The state of the controllers' pods, and the command that shows more.
async fn controllers(session: &Session) -> String {
    let kubectl = format!("kubectl -n {}", session.namespace);
    let Ok(all) = session.list::<Pod>(&ListParams::default().labels(CONTROLLERS)).await else {
        return "The controllers' pods cannot be listed".into();
    };
    let running = all.iter().find(|pod| pods::is_ready(pod));
    match (running.map(Pod::name_any), all.first().map(Pod::name_any)) {
        (Some(pod), _) => format!("A controller is running; see `{kubectl} logs {pod}`"),
        (None, Some(pod)) => {
            let client = session.client();
            let mut nodes = pods::unreachable_nodes(&client, all.iter()).await;
            if let Some(pod) = all.iter().find(|pod| MissingImage::of(pod).is_some()) {
                nodes.push(pods::why_not_ready(&client, &session.namespace, pod).await);
            }
            if nodes.is_empty() {
                format!("No controller is running; see `{kubectl} describe pod {pod}`")
            } else {
                format!("No controller is running: {}", nodes.join(". "))
            }
        }
        (None, None) => format!(
            "No controller has a pod; see `{kubectl} describe deployment etcd-operator-controller`"
        ),
    }
}
