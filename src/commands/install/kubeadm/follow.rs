//! Shows the operator's progress until there is an outcome: a checklist on a terminal, otherwise
//! one line for each change.

use std::time::Duration;

use etcd_operator_api::EtcdCluster;
use etcd_operator_api::cluster::{AdoptedNode, AdoptionStatus, EtcdClusterStatus};
use etcd_operator_client::clock::{self, Instant};
use etcd_operator_client::retry::is_slow;
use etcd_operator_command::api_error::describe;
use etcd_operator_command::progress::checklist::{Checklist, Frame, Notice};
use etcd_operator_command::progress::screen::{Screen, redraw_during};
use etcd_operator_command::progress::{BlockTimer, Follower};
use etcd_operator_types::{HoldReason, WaitFor};
use kube::{Api, ResourceExt as _};

use super::error::{KubeadmError, has_failed};
use super::goal::{Goal, NodeState, Stage};

/// How long a read may take, with its attempts at all API servers.
const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// A pod that is starting refuses connections, so the details of a shorter wait would only alarm.
const NORMAL_WAIT: Duration = Duration::from_secs(45);
const NOT_RECONCILED: &str = "Waiting for the controller to reconcile the EtcdCluster; see its log";

/// Waits until the goal is reached. `requested` is the EtcdCluster as the command has written it.
/// API errors are retried, because etcd is being restarted.
pub(super) async fn follow(
    api: &Api<EtcdCluster>,
    requested: &EtcdCluster,
    goal: Goal,
    timeout: Duration,
) -> Result<AdoptionStatus, KubeadmError> {
    let name = requested.name_any();
    let generation = requested.metadata.generation.unwrap_or(0);
    let mut view = View::new(goal, requested);
    let mut follower = view.screen.follower(timeout);
    let mut block = BlockTimer::default();
    let mut wait = Wait::new(NOT_RECONCILED);
    while view.draw_during(follower.next_poll()).await {
        let response = view.draw_during(clock::within(READ_TIMEOUT, api.get_opt(&name))).await;
        let message = match response {
            Some(Ok(None)) => return Err(KubeadmError::Deleted(name)),
            Some(Ok(Some(EtcdCluster { status: Some(status), .. })))
                if status.observed_generation >= generation =>
            {
                view.observe(&status, &mut follower);
                if let Some(adoption) = &status.kubeadm
                    && goal.is_reached(adoption, &status)
                {
                    return Ok(view.complete());
                }
                let EtcdClusterStatus { reason, message, .. } = status;
                match block.observe(&reason, clock::instant(), grace_period) {
                    true if has_failed(&reason) => return Err(KubeadmError::Failed(message)),
                    true => return Err(KubeadmError::Blocked { reason, message }),
                    false => Message::of_status(&reason, &message),
                }
            }
            Some(Ok(Some(_))) => Message::whole(NOT_RECONCILED),
            Some(Err(error)) if !is_slow(&error) => {
                follower.back_off();
                Message::whole(&format!("The API fails: {}", describe(&error)))
            }
            Some(Err(_)) | None => {
                follower.back_off();
                Message::whole("The API is slow to respond")
            }
        };
        view.remark.clear();
        if !message.text.is_empty() {
            view.remark = wait.observe(message, follower.elapsed()).to_owned();
            follower.waiting_for.clone_from(&view.remark);
        }
    }
    Err(KubeadmError::TimedOut(wait.message.text))
}

/// What one poll has to report, in a long and a short form.
struct Message {
    text: String,
    summary: String,
}

impl Message {
    /// A message that is never shortened.
    fn whole(text: &str) -> Self {
        Self { text: text.into(), summary: text.into() }
    }

    /// The message of a wait is "Waiting for X: details", and its summary is "Waiting for X". The
    /// status has both parts in one field. Only the display depends on this form.
    fn of_status(reason: &str, text: &str) -> Self {
        let is_wait = reason.parse::<WaitFor>().is_ok();
        match text.split_once(": ") {
            Some((summary, _details)) if is_wait => {
                Self { text: text.into(), summary: summary.into() }
            }
            _ => Self::whole(text),
        }
    }
}

/// What the operator is waiting for, and since when.
struct Wait {
    message: Message,
    since: Duration,
}

impl Wait {
    fn new(text: &str) -> Self {
        Self { message: Message::whole(text), since: Duration::ZERO }
    }

    /// Returns the text to show: the summary, or the whole message once the wait is long.
    fn observe(&mut self, message: Message, now: Duration) -> &str {
        if message.summary != self.message.summary {
            self.since = now;
        }
        self.message = message;
        if now < self.since + NORMAL_WAIT { &self.message.summary } else { &self.message.text }
    }
}

/// How long the operator must be blocked before the command exits.
pub fn grace_period(reason: HoldReason) -> Duration {
    Duration::from_secs(match reason {
        // etcd is unreachable while its only member restarts.
        HoldReason::EtcdUnreachable => 120,
        // The nodes report their findings one after the other.
        HoldReason::AdoptionRefused => 20,
        _ => 10,
    })
}

/// What the command shows.
struct View {
    goal: Goal,
    started: Instant,
    screen: Screen,
    checklist: Checklist<Stage>,
    adoption: AdoptionStatus,
    notice: Option<Notice>,
    remark: String,
}

impl View {
    fn new(goal: Goal, requested: &EtcdCluster) -> Self {
        Self {
            goal,
            started: clock::instant(),
            screen: Screen::new(),
            checklist: Checklist::new(),
            adoption: requested
                .status
                .clone()
                .and_then(|status| status.kubeadm)
                .unwrap_or_default(),
            notice: None,
            remark: String::new(),
        }
    }

    fn observe(&mut self, status: &EtcdClusterStatus, follower: &mut Follower) {
        self.notice = Notice::blocked(status);
        let Some(adoption) = &status.kubeadm else { return };
        if let Some(backup) = &adoption.backup
            && adoption.backup != self.adoption.backup
        {
            self.screen.note(self.started.elapsed(), &format!("Took a backup: {backup}"));
        }
        node_changes(&self.adoption.nodes, &adoption.nodes).for_each(|line| follower.print(&line));
        self.checklist.enter(self.started.elapsed(), self.goal.stage(adoption));
        self.adoption.clone_from(adoption);
    }

    fn draw(&self) {
        let now = self.started.elapsed();
        let stages = self.goal.stages().iter();
        let member =
            |node: &AdoptedNode| (node.name.clone(), NodeState::of(node).describe().into());
        self.screen.draw(&Frame {
            now,
            stages: stages
                .map(|(stage, title)| (*title, self.checklist.mark(now, *stage)))
                .collect(),
            members: self.adoption.nodes.iter().map(member).collect(),
            notice: self.notice.clone(),
            remark: self.remark.clone(),
        });
    }

    async fn draw_during<T>(&self, wait: impl Future<Output = T>) -> T {
        redraw_during(wait, || self.draw()).await
    }

    /// Draws the last frame, and returns the last status.
    fn complete(mut self) -> AdoptionStatus {
        self.checklist.complete(self.started.elapsed());
        self.remark.clear();
        self.draw();
        self.adoption
    }
}

/// One line for each member whose takeover or release has begun or ended.
fn node_changes(before: &[AdoptedNode], now: &[AdoptedNode]) -> impl Iterator<Item = String> {
    now.iter().filter_map(|node| {
        let was = before.iter().find(|earlier| earlier.name == node.name).map(NodeState::of);
        let state = NodeState::of(node);
        let is_event = match state {
            NodeState::Adopting | NodeState::Adopted | NodeState::Releasing => was != Some(state),
            NodeState::Kubeadm => was.is_some_and(NodeState::is_run_by_operator),
            NodeState::Outdated | NodeState::Unsupported | NodeState::Unknown => false,
        };
        is_event.then(|| format!("{}: {}", node.name, state.describe()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn adoption(phase: &str, states: &str) -> AdoptionStatus {
        let node = |(index, state): (usize, &str)| AdoptedNode {
            name: format!("cp{}", index + 1),
            state: state.into(),
            image: String::new(),
        };
        let nodes = states.split_whitespace().enumerate().map(node).collect();
        AdoptionStatus { phase: phase.into(), nodes, ..AdoptionStatus::default() }
    }

    #[test]
    fn the_details_of_a_wait_appear_once_it_is_long() {
        let mut wait = Wait::new("");
        let long = "Waiting for the relays: Connection refused";
        let waiting = || Message::of_status("ApiServersConnect", long);
        assert_eq!(Message::of_status("AdoptionRefused", long).summary, long);
        assert_eq!(wait.observe(waiting(), NORMAL_WAIT), "Waiting for the relays");
        assert_eq!(wait.observe(waiting(), NORMAL_WAIT * 2), long);
        assert_eq!(
            wait.observe(Message::whole("The API fails: 403"), NORMAL_WAIT * 3),
            "The API fails: 403"
        );
    }

    #[test]
    fn only_a_change_of_hands_is_logged() {
        let before = adoption("", "Kubeadm Releasing Unknown Adopted Adopted");
        let now = adoption("", "Adopting Kubeadm Kubeadm Adopted FromANewerRelease");
        assert_eq!(
            Vec::from_iter(node_changes(&before.nodes, &now.nodes)),
            ["cp1: taking over from kubeadm's pod", "cp2: kubeadm's pod runs the member"]
        );
    }

    #[test]
    fn the_stage_and_the_end_follow_from_the_status() {
        for (goal, phase, states, stage, is_reached) in [
            (Goal::Check, "Checking", "Kubeadm", Stage::Check, false),
            (Goal::Check, "Checked", "Kubeadm", Stage::Check, true),
            (Goal::Adopt, "Checked", "Kubeadm", Stage::Check, false),
            (Goal::Adopt, "Adopting", "Adopting Kubeadm", Stage::TakeOver, false),
            (Goal::Adopt, "Adopted", "Adopted Outdated", Stage::TakeOver, false),
            (Goal::Adopt, "Adopted", "Adopted Adopted", Stage::TakeOver, true),
            (Goal::Release, "Releasing", "Kubeadm Adopted", Stage::GiveBack, false),
            (Goal::Release, "Released", "Kubeadm Kubeadm", Stage::CleanUp, true),
        ] {
            let adoption = adoption(phase, states);
            let reached = goal.is_reached(&adoption, &EtcdClusterStatus::default());
            assert!(goal.stage(&adoption) == stage && reached == is_reached, "{phase} {states}");
        }
    }
}
