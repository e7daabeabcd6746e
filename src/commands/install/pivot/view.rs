//! What `pivot` shows, derived from successive EtcdCluster and EtcdMember objects. It reads no
//! clock and prints nothing.
//!
//! Only phases, reasons and member states are interpreted. The controller's messages are passed on
//! when something is wrong.

use std::time::Duration;

use etcd_operator_api::cluster::{EtcdCluster, EtcdClusterStatus, MemberRole};
use etcd_operator_api::growth;
use etcd_operator_api::member::{EtcdMember, Role};
use etcd_operator_command::output::duration;
use etcd_operator_command::progress::checklist::{Checklist, Frame, Mark, Notice, NoticeKind};
use etcd_operator_types::{PivotPhase, WaitFor};

use super::join_command::{join_command, relay_url};
use super::stage::{Goal, Stage};

/// The smallest number of members that keeps its quorum after a failure.
const FAULT_TOLERANT_SIZE: i32 = 3;
/// A request may fail while etcd changes its leader. The API must be unreachable this long to be
/// reported.
const OUTAGE_SHOWN_AFTER: Duration = Duration::from_secs(5);
/// A controller that has just started may have to wait 15 s for the Lease.
const CONTROLLER_NORMAL_WAIT: Duration = Duration::from_secs(30);

/// The state of a member, or of a node that is about to run one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Membership {
    /// Its pod has not reported yet.
    Preparing,
    /// Its pod runs, and etcd does not list it.
    Prepared,
    Learner,
    Voter,
    /// A voter that does not answer, has no leader or reports an alarm.
    Unhealthy,
    /// Boot etcd, during its removal.
    Stopping,
    Removed,
}

impl Membership {
    pub(super) fn describe(self) -> &'static str {
        match self {
            Self::Preparing => "starting its pod",
            Self::Prepared => "ready to join",
            Self::Learner => "learner, catching up",
            Self::Voter => "voter",
            Self::Unhealthy => "voter, unhealthy",
            Self::Stopping => "stopping",
            Self::Removed => "removed",
        }
    }

    fn has_joined(self) -> bool {
        !matches!(self, Self::Preparing | Self::Prepared)
    }
}

/// One line of the member list.
#[derive(Clone)]
pub(super) struct Member {
    /// The node's name, or "boot etcd".
    pub(super) name: String,
    pub(super) state: Membership,
    is_leader: bool,
}

impl Member {
    /// Its state in an earlier list.
    pub(super) fn state_in(&self, members: &[Self]) -> Option<Membership> {
        members.iter().find(|member| member.name == self.name).map(|member| member.state)
    }
}

/// The name of boot etcd in the member list. No node name has a space.
pub(super) const BOOT: &str = "boot etcd";

/// What is known about one pivot. All times count from the start of the command.
pub(super) struct View {
    goal: Goal,
    namespace: String,
    /// A status of an older generation describes an earlier run.
    generation: i64,
    /// `spec.size`.
    size: i32,
    /// Whether the size grows with the control plane.
    is_size_automatic: bool,
    status: EtcdClusterStatus,
    pub(super) checklist: Checklist<Stage>,
    pub(super) members: Vec<Member>,
    /// The URL of the relays, if a node has one or is getting one.
    relay: Option<String>,
    /// The command that prepares a further node.
    join_command: Option<String>,
    /// When a stage was first reached, or a member last advanced.
    progressed: Duration,
    /// Since when reads have failed, and the last error.
    outage: Option<(Duration, String)>,
}

impl View {
    pub(super) fn new(goal: Goal, namespace: &str, generation: i64) -> Self {
        Self {
            goal,
            namespace: namespace.to_owned(),
            generation: generation.max(1),
            size: 0,
            is_size_automatic: false,
            status: EtcdClusterStatus::default(),
            checklist: Checklist::new(),
            members: Vec::new(),
            relay: None,
            join_command: None,
            progressed: Duration::ZERO,
            outage: None,
        }
    }

    /// Records the objects as they are at `now`.
    pub(super) fn observe(&mut self, now: Duration, cluster: &EtcdCluster, members: &[EtcdMember]) {
        self.outage = None;
        let status = cluster.status.clone().unwrap_or_default();
        if status.observed_generation < self.generation {
            return;
        }
        self.goal = self.goal.adjusted_to(cluster);
        if self.checklist.enter(now, Stage::of(self.goal, &status)) {
            self.progressed = now;
        }
        if self.goal != Goal::Check {
            self.update_members(now, member_lines(&status, members));
        }
        self.relay = members.iter().find_map(relay_url);
        self.join_command = join_command(cluster, members);
        self.is_size_automatic = growth::is_automatic(cluster);
        self.size = cluster.spec.size;
        self.status = status;
    }

    /// Records a failed read.
    pub(super) fn observe_error(&mut self, now: Duration, error: String) {
        let since = self.outage.as_ref().map_or(now, |(since, _)| *since);
        self.outage = Some((since, error));
    }

    fn update_members(&mut self, now: Duration, mut members: Vec<Member>) {
        use Membership::{Learner, Prepared, Preparing, Removed, Stopping, Voter};
        for before in self.members.iter().filter(|before| before.state.has_joined()) {
            if !before.state_in(&members).is_some_and(Membership::has_joined) {
                // A removed member still has its EtcdMember for a while, and must not be shown as a
                // new one.
                members.retain(|member| member.name != before.name);
                members.push(Member { state: Removed, is_leader: false, ..before.clone() });
            }
        }
        members.sort_by_key(|member| (member.name != BOOT, member.name.clone()));
        let has_advanced = |member: &Member| {
            matches!(
                (member.state_in(&self.members), member.state),
                (Some(Preparing), Prepared)
                    | (Some(Preparing | Prepared), Learner)
                    | (Some(Prepared | Learner), Voter)
                    | (Some(Voter | Stopping), Removed)
            )
        };
        if members.iter().any(has_advanced) {
            self.progressed = now;
        }
        self.members = members;
    }

    /// What the installer has to do after a completed pivot.
    pub(super) fn advice(&self, cluster: &str, uses_kubeadm: bool) -> Option<String> {
        let servers = self.etcd_servers()?;
        Some(if uses_kubeadm {
            let command = self.join_command.as_ref()?;
            let scaling = self.advice_on_scaling(cluster).unwrap_or_default();
            format!(
                "On each further control-plane node, and on no worker, run this before `kubeadm \
                 join`:\n  {command}{scaling}"
            )
        } else {
            format!("Configure the API servers with:\n  --etcd-servers={servers}")
        })
    }

    /// With a size that the user has chosen, a node that joins gets no member by itself.
    fn advice_on_scaling(&self, cluster: &str) -> Option<String> {
        (self.size < FAULT_TOLERANT_SIZE).then(|| {
            if self.is_size_automatic {
                return format!("\nEach join adds a member of etcd, up to {FAULT_TOLERANT_SIZE}.");
            }
            format!(
                "\nWhen there are {FAULT_TOLERANT_SIZE} control-plane nodes, scale etcd so that it \
                 survives the loss of a node:\n  kubectl -n {} scale etcd/{cluster} \
                 --replicas={FAULT_TOLERANT_SIZE}",
                self.namespace
            )
        })
    }

    /// The client URLs that API servers should use after a completed pivot. The status has the relays'
    /// only once all API servers use one, but a list of members would be wrong before that too.
    fn etcd_servers(&self) -> Option<String> {
        let EtcdClusterStatus { endpoints, relay_endpoint, .. } = &self.status;
        let is_pivot = matches!(self.goal, Goal::Pivot | Goal::KeepBoot);
        let relay = relay_endpoint.clone().or_else(|| self.relay.clone());
        (is_pivot && self.checklist.is_complete() && !endpoints.is_empty())
            .then(|| relay.unwrap_or_else(|| endpoints.join(",")))
    }

    pub(super) fn frame(&self, now: Duration) -> Frame {
        let has_snapshot = self.status.pivot.as_ref().is_some_and(|pivot| pivot.snapshot.is_some());
        let mark = |stage: Stage| match self.checklist.mark(now, stage) {
            // No snapshot is possible of a boot etcd that runs outside the cluster's nodes.
            Mark::Done(_) if stage == Stage::Snapshot && !has_snapshot => Mark::Skipped,
            mark => mark,
        };
        let member = |member: &Member| {
            let leader = if member.is_leader { ", leader" } else { "" };
            (member.name.clone(), format!("{}{leader}", member.state.describe()))
        };
        let remark = match self.checklist.current() {
            Some(stage) => stage.remark().map(|remark| format!("This step {remark}.")),
            None if self.checklist.is_complete() => None,
            None => Some(format!("Waiting for the controller ({})", duration(now))),
        };
        Frame {
            now,
            stages: self.goal.stages().iter().map(|stage| (stage.title(), mark(*stage))).collect(),
            members: self.members.iter().map(member).collect(),
            notice: self.notice(now),
            remark: remark.unwrap_or_default(),
        }
    }

    pub(super) fn notice(&self, now: Duration) -> Option<Notice> {
        if self.checklist.is_complete() {
            return None;
        }
        // A short outage leaves the notice as it is, or each failed request would clear it and
        // raise it again.
        if let Some((since, error)) = &self.outage
            && now.saturating_sub(*since) >= OUTAGE_SHOWN_AFTER
        {
            return Some(Notice {
                kind: NoticeKind::ApiUnreachable,
                text: format!("No status from the Kubernetes API: {error}"),
                advice: "Retrying until --timeout expires.".into(),
            });
        }
        let Some(stage) = self.checklist.current() else {
            return (now >= CONTROLLER_NORMAL_WAIT).then(|| Notice {
                kind: NoticeKind::Slow,
                text: "The controller has not reconciled the EtcdCluster yet.".into(),
                advice: format!(
                    "Check that it is running: kubectl -n {} get pods -l \
                     app.kubernetes.io/component=controller",
                    self.namespace
                ),
            });
        };
        Notice::blocked(&self.status).or_else(|| self.slowness(now, stage))
    }

    fn slowness(&self, now: Duration, stage: Stage) -> Option<Notice> {
        let reason = self.status.reason.as_str();
        let message = self.status.message.as_str();
        let normal = match reason.parse() {
            // An abort waits for the API servers too.
            Ok(WaitFor::ApiServersConnect | WaitFor::ApiServersReconnect) => {
                Stage::Clients.normal_wait()
            }
            _ => stage.normal_wait(),
        };
        let text = match (reason, message) {
            ("", "") => "Slower than usual.".to_owned(),
            ("", text) | (text, "") => format!("Slower than usual: {text}"),
            (reason, message) => format!("Slower than usual ({reason}): {message}"),
        };
        let notice = Notice { kind: NoticeKind::Slow, text, advice: stage.advice(&self.namespace) };
        (now.saturating_sub(self.progressed) > normal).then_some(notice)
    }
}

/// The members that etcd lists, and the nodes that were chosen to run one.
fn member_lines(status: &EtcdClusterStatus, members: &[EtcdMember]) -> Vec<Member> {
    let is_removing_boot =
        status.pivot.as_ref().is_some_and(|pivot| pivot.phase() == Some(PivotPhase::RemovingBoot));
    let listed = status.member_states.iter().map(|member| {
        let state = match member.role {
            MemberRole::Learner => Membership::Learner,
            MemberRole::Boot if is_removing_boot => Membership::Stopping,
            MemberRole::Boot | MemberRole::Voter | MemberRole::Foreign if member.healthy => {
                Membership::Voter
            }
            MemberRole::Boot | MemberRole::Voter | MemberRole::Foreign => Membership::Unhealthy,
        };
        let name = match member.role {
            MemberRole::Boot => BOOT.to_owned(),
            MemberRole::Foreign => format!("unmanaged member {}", member.id),
            MemberRole::Learner | MemberRole::Voter => member.node.clone(),
        };
        Member { name, state, is_leader: member.leader }
    });
    let mut lines: Vec<Member> = listed.collect();
    for member in members.iter().filter(|member| member.spec.role == Role::Member) {
        if lines.iter().all(|line| line.name != member.spec.node_name) {
            let keeper = member.status.as_ref().and_then(|status| status.keeper.as_ref());
            let is_prepared = keeper.is_some_and(|keeper| keeper.etcd_version.is_some());
            let state = if is_prepared { Membership::Prepared } else { Membership::Preparing };
            lines.push(Member { name: member.spec.node_name.clone(), state, is_leader: false });
        }
    }
    lines
}
