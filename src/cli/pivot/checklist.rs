//! What `pivot` shows, derived from successive EtcdCluster and EtcdMember objects. It reads no
//! clock and prints nothing.
//!
//! Only phases, reasons and member states are interpreted. The controller's messages are passed on
//! when something is wrong.

use std::collections::BTreeMap;
use std::time::Duration;

use etcd_operator_api::cluster::{EtcdCluster, EtcdClusterStatus, MemberRole};
use etcd_operator_api::member::{EtcdMember, Role};
use etcd_operator_types::{HoldReason, PivotPhase, WaitFor};

use super::stage::{Goal, Stage};
use crate::links;

/// The controller often returns to an earlier phase for a moment. It must stay there this long to
/// be shown.
const SETBACK_SHOWN_AFTER: Duration = Duration::from_secs(5);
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

/// One line of the member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Member {
    /// The node's name, or "boot etcd".
    pub(super) name: String,
    pub(super) state: Membership,
    pub(super) is_leader: bool,
}

/// The name of boot etcd in the member list. No node name has a space.
pub(super) const BOOT: &str = "boot etcd";

/// The state of a stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mark {
    Pending,
    Active,
    Done,
    Skipped,
}

/// One line of the checklist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Item {
    pub(super) stage: Stage,
    pub(super) mark: Mark,
    /// The time spent in it, if this command saw it.
    pub(super) took: Option<Duration>,
}

/// A problem that needs attention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Notice {
    pub(super) kind: NoticeKind,
    pub(super) text: String,
    /// What to do about it.
    pub(super) advice: String,
}

/// Notices of the same kind are about the same problem, even if their texts differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NoticeKind {
    /// With the status reason.
    Blocked(String),
    Slow,
    ApiUnreachable,
}

/// Everything that is shown at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Frame {
    /// Time since the command started.
    pub(super) now: Duration,
    pub(super) items: Vec<Item>,
    pub(super) members: Vec<Member>,
    pub(super) notice: Option<Notice>,
}

/// Follows one pivot. All times count from the start of the command.
pub(super) struct Checklist {
    goal: Goal,
    namespace: String,
    /// A status of an older generation describes an earlier run.
    generation: i64,
    status: Option<EtcdClusterStatus>,
    /// The current stage, and when it was entered.
    stage: Option<(Stage, Duration)>,
    /// Time spent in stages that were left.
    spent: BTreeMap<Stage, Duration>,
    setback_since: Option<Duration>,
    members: Vec<Member>,
    /// When a stage was first reached, or a member last advanced.
    progressed: Duration,
    outage: Option<(Duration, String)>,
    is_complete: bool,
}

impl Checklist {
    pub(super) fn new(goal: Goal, namespace: &str, generation: i64) -> Self {
        Self {
            goal,
            namespace: namespace.to_owned(),
            generation,
            status: None,
            stage: None,
            spent: BTreeMap::new(),
            setback_since: None,
            members: Vec::new(),
            progressed: Duration::ZERO,
            outage: None,
            is_complete: false,
        }
    }

    /// Records the objects as they are at `now`.
    pub(super) fn observe(&mut self, now: Duration, cluster: &EtcdCluster, members: &[EtcdMember]) {
        self.outage = None;
        let Some(status) = cluster
            .status
            .as_ref()
            .filter(|status| status.observed_generation >= self.generation.max(1))
        else {
            return;
        };
        self.goal = self.goal.adjusted_to(cluster);
        self.enter(now, Stage::of(self.goal, status));
        if self.goal != Goal::Check {
            self.update_members(now, member_lines(status, members));
        }
        self.status = Some(status.clone());
    }

    /// Records a failed read.
    pub(super) fn observe_error(&mut self, now: Duration, error: String) {
        let since = self.outage.as_ref().map_or(now, |(since, _)| *since);
        self.outage = Some((since, error));
    }

    /// Records that the goal was reached.
    pub(super) fn complete(&mut self, now: Duration) {
        self.leave_stage(now);
        self.is_complete = true;
    }

    /// The client URLs that API servers should use after a completed pivot.
    pub(super) fn etcd_servers(&self) -> Option<String> {
        let is_wanted = self.is_complete && matches!(self.goal, Goal::Pivot | Goal::KeepBoot);
        self.status.as_ref().filter(|status| is_wanted && !status.endpoints.is_empty()).map(
            |status| status.relay_endpoint.clone().unwrap_or_else(|| status.endpoints.join(",")),
        )
    }

    pub(super) fn frame(&self, now: Duration) -> Frame {
        let items = self.goal.stages().iter().map(|stage| self.item(now, *stage)).collect();
        let notice = if self.is_complete { None } else { self.notice(now) };
        Frame { now, items, members: self.members.clone(), notice }
    }

    fn enter(&mut self, now: Duration, stage: Stage) {
        let current = self.stage.map(|(current, _)| current);
        if Some(stage) < current
            && now.saturating_sub(*self.setback_since.get_or_insert(now)) < SETBACK_SHOWN_AFTER
        {
            return;
        }
        self.setback_since = None;
        if Some(stage) != current {
            // Returning to an earlier stage is not progress.
            if !self.spent.contains_key(&stage) {
                self.progressed = now;
            }
            self.leave_stage(now);
            self.stage = Some((stage, now));
        }
    }

    fn leave_stage(&mut self, now: Duration) {
        if let Some((stage, since)) = self.stage.take() {
            *self.spent.entry(stage).or_default() += now.saturating_sub(since);
        }
    }

    fn update_members(&mut self, now: Duration, mut members: Vec<Member>) {
        for before in &self.members {
            let was_listed = !matches!(before.state, Membership::Preparing | Membership::Prepared);
            let removed =
                Member { state: Membership::Removed, is_leader: false, name: before.name.clone() };
            match members.iter_mut().find(|member| member.name == before.name) {
                // Its EtcdMember outlives its entry in etcd's member list.
                Some(member)
                    if was_listed
                        && matches!(member.state, Membership::Preparing | Membership::Prepared) =>
                {
                    *member = removed;
                }
                None if was_listed => members.push(removed),
                Some(_) | None => {}
            }
        }
        members.sort_by(|a, b| (a.name != BOOT, &a.name).cmp(&(b.name != BOOT, &b.name)));
        let has_advanced = |member: &Member| {
            let before = self
                .members
                .iter()
                .find(|before| before.name == member.name)
                .map(|before| before.state);
            matches!(
                (before, member.state),
                (Some(Membership::Preparing), Membership::Prepared)
                    | (Some(Membership::Preparing | Membership::Prepared), Membership::Learner)
                    | (Some(Membership::Prepared | Membership::Learner), Membership::Voter)
                    | (Some(Membership::Voter | Membership::Stopping), Membership::Removed)
            )
        };
        if members.iter().any(has_advanced) {
            self.progressed = now;
        }
        self.members = members;
    }

    fn item(&self, now: Duration, stage: Stage) -> Item {
        let took = self.spent.get(&stage).copied();
        let has_snapshot = self
            .status
            .as_ref()
            .and_then(|status| status.pivot.as_ref())
            .is_some_and(|p| p.snapshot.is_some());
        let is_past = self.is_complete || self.stage.is_some_and(|(current, _)| stage < current);
        let (mark, took) = match self.stage {
            Some((current, since)) if current == stage => {
                (Mark::Active, Some(took.unwrap_or_default() + now.saturating_sub(since)))
            }
            // No snapshot is possible of a boot etcd that runs outside the cluster's nodes.
            _ if is_past && stage == Stage::Snapshot && !has_snapshot => (Mark::Skipped, None),
            _ if is_past => (Mark::Done, took),
            _ => (Mark::Pending, None),
        };
        Item { stage, mark, took }
    }

    fn notice(&self, now: Duration) -> Option<Notice> {
        // A short outage leaves the notice as it is, or each failed request would clear it and
        // raise it again.
        if let Some((_, error)) = self
            .outage
            .as_ref()
            .filter(|(since, _)| now.saturating_sub(*since) >= OUTAGE_SHOWN_AFTER)
        {
            return Some(Notice {
                kind: NoticeKind::ApiUnreachable,
                text: format!("No status from the Kubernetes API: {error}"),
                advice: "Retrying until --timeout expires.".into(),
            });
        }
        let namespace = &self.namespace;
        let (Some(status), Some((stage, _))) = (&self.status, self.stage) else {
            return (now >= CONTROLLER_NORMAL_WAIT).then(|| Notice {
                kind: NoticeKind::Slow,
                text: "The controller has not reconciled the EtcdCluster yet.".into(),
                advice: format!(
                    "Check that it is running: kubectl -n {namespace} get pods -l \
                     app.kubernetes.io/component=controller"
                ),
            });
        };
        let (reason, message) = (status.reason.as_str(), status.message.as_str());
        let waits_for = reason.parse::<WaitFor>().ok();
        if reason.parse::<HoldReason>().is_ok() || waits_for == Some(WaitFor::Unpause) {
            return Some(Notice {
                kind: NoticeKind::Blocked(reason.to_owned()),
                text: format!("Blocked ({reason}): {message}"),
                advice: format!("See {}", links::reason(reason)),
            });
        }
        let normal = match waits_for {
            // An abort waits for the API servers too.
            Some(WaitFor::ApiServersConnect | WaitFor::ApiServersReconnect) => {
                Stage::Clients.normal_wait()
            }
            _ => stage.normal_wait(),
        };
        let text = match (reason, message) {
            ("", "") => "Slower than usual.".to_owned(),
            ("", text) | (text, "") => format!("Slower than usual: {text}"),
            (reason, message) => format!("Slower than usual ({reason}): {message}"),
        };
        (now.saturating_sub(self.progressed) > normal).then(|| Notice {
            kind: NoticeKind::Slow,
            text,
            advice: stage.advice(namespace),
        })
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
