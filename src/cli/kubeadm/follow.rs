//! Prints the operator's progress, one line for each change, until there is an outcome.

use std::time::Duration;

use etcd_operator_api::EtcdCluster;
use etcd_operator_api::cluster::{AdoptionStatus, EtcdClusterStatus};
use etcd_operator_client::clock::{self, Instant};
use etcd_operator_client::retry::{Pace, is_slow};
use etcd_operator_types::HoldReason;
use kube::{Api, ResourceExt as _};

use super::KubeadmError;
use crate::install::error::describe;
use crate::output::say;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the operator must be blocked before the command exits. Short blocks clear by
/// themselves.
const BLOCKED_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// The same for findings, which the nodes report one after the other.
const FINDINGS_GRACE_PERIOD: Duration = Duration::from_secs(20);
/// The same while etcd is unreachable, as when its only member restarts.
const UNREACHABLE_GRACE_PERIOD: Duration = Duration::from_secs(120);
/// After this time without output, the command says what it is waiting for.
const NORMAL_WAIT: Duration = Duration::from_secs(20);

const NOT_RECONCILED: &str = "Waiting for the controller to reconcile the EtcdCluster; see its log";

/// Waits until `is_done`, which also gets the whole status. API errors are retried, because etcd is being restarted.
pub(super) async fn follow(
    api: &Api<EtcdCluster>,
    requested: &EtcdCluster,
    timeout: Duration,
    is_done: impl Fn(&AdoptionStatus, &EtcdClusterStatus) -> bool,
) -> Result<AdoptionStatus, KubeadmError> {
    let (name, generation) = (requested.name_any(), requested.metadata.generation.unwrap_or(0));
    let mut progress = Progress::new(requested.status.as_ref().and_then(|it| it.kubeadm.clone()));
    let mut pace = Pace::new(POLL_INTERVAL);
    while progress.started.elapsed() < timeout {
        let response = clock::within(NORMAL_WAIT, api.get_opt(&name)).await;
        let polled = if let Some(Ok(_)) = response { Ok(()) } else { Err(()) };
        match response {
            Some(Ok(None)) => return Err(KubeadmError::Deleted(name)),
            Some(Ok(Some(EtcdCluster { status: Some(status), .. })))
                if status.observed_generation >= generation =>
            {
                progress.show(&status);
                if let Some(done) = status.kubeadm.as_ref().filter(|it| is_done(it, &status)) {
                    return Ok(done.clone());
                }
                progress.check_blocked(status)?;
            }
            Some(Ok(Some(_))) => NOT_RECONCILED.clone_into(&mut progress.message),
            Some(Err(error)) if !is_slow(&error) => {
                progress.message = format!("The API fails: {}", describe(&error));
            }
            Some(Err(_)) | None => "The API is slow to respond".clone_into(&mut progress.message),
        }
        if progress.printed_at.elapsed() >= NORMAL_WAIT {
            progress.print(&progress.message.clone());
        }
        pace.wait_after(&polled).await;
    }
    Err(KubeadmError::TimedOut(progress.message))
}

struct Progress {
    started: Instant,
    /// What is being waited for.
    message: String,
    printed_at: Instant,
    /// The status that was printed last.
    shown: AdoptionStatus,
    blocked: Option<(HoldReason, Instant)>,
}

impl Progress {
    fn new(before: Option<AdoptionStatus>) -> Self {
        Self {
            started: clock::instant(),
            message: NOT_RECONCILED.to_owned(),
            printed_at: clock::instant(),
            shown: before.unwrap_or_default(),
            blocked: None,
        }
    }

    fn show(&mut self, status: &EtcdClusterStatus) {
        if let Some(now) = &status.kubeadm {
            changes(&self.shown, now).iter().for_each(|line| self.print(line));
            self.shown.clone_from(now);
        }
        if !status.message.is_empty() {
            self.message.clone_from(&status.message);
        }
    }

    fn print(&mut self, line: &str) {
        let seconds = self.started.elapsed().as_secs();
        say!("{}:{:02}  {line}", seconds / 60, seconds % 60);
        self.printed_at = clock::instant();
    }

    fn check_blocked(&mut self, status: EtcdClusterStatus) -> Result<(), KubeadmError> {
        let hold = status.reason.parse().ok();
        let same = self.blocked.filter(|(reason, _)| Some(*reason) == hold);
        self.blocked = same.or(hold.map(|reason| (reason, clock::instant())));
        let is_blocked = self.blocked.is_some_and(|(reason, since)| match reason {
            HoldReason::EtcdUnreachable => since.elapsed() >= UNREACHABLE_GRACE_PERIOD,
            HoldReason::AdoptionRefused => since.elapsed() >= FINDINGS_GRACE_PERIOD,
            _ => since.elapsed() >= BLOCKED_GRACE_PERIOD,
        });
        let EtcdClusterStatus { reason, message, .. } = status;
        match hold {
            _ if !is_blocked => Ok(()),
            Some(HoldReason::AdoptionFailed) => Err(KubeadmError::Failed(message)),
            _ => Err(KubeadmError::Blocked { reason, message }),
        }
    }
}

/// One line for each event between two statuses.
fn changes(before: &AdoptionStatus, now: &AdoptionStatus) -> Vec<String> {
    let backup = now.backup.iter().filter(|_| before.backup != now.backup);
    let mut lines: Vec<String> = backup.map(|at| format!("Took a backup: {at}")).collect();
    for node in &now.nodes {
        let was = before.nodes.iter().find(|it| it.name == node.name).map(|it| it.state.as_str());
        let event = match (was, node.state.as_str()) {
            (Some(was), is) if was == is => continue,
            (_, "Adopting") => "taking over from kubeadm's pod",
            (_, "Adopted") => "the operator runs the member",
            (_, "Releasing") => "starting kubeadm's pod",
            (Some("Adopting" | "Adopted" | "Outdated" | "Releasing"), "Kubeadm") => {
                "kubeadm's pod runs the member"
            }
            _ => continue,
        };
        lines.push(format!("{}: {event}", node.name));
    }
    lines
}
