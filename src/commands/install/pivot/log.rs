//! The progress of a pivot as one line per change, for output that is not a terminal.

use std::time::Duration;

use etcd_operator_command::progress::checklist::{Notice, NoticeKind};
use etcd_operator_command::progress::log_line;

use super::stage::Stage;
use super::view::{BOOT, Member, Membership, View};

/// A notice whose text keeps changing, as with a count in it, is logged at most this often.
const NOTICE_REPEATS_AFTER: Duration = Duration::from_secs(30);

/// What has been logged.
#[derive(Default)]
pub(super) struct Log {
    stage: Option<Stage>,
    members: Vec<Member>,
    /// The notice that was logged last, and when.
    notice: Option<(Notice, Duration)>,
}

impl Log {
    /// The lines for what has changed since the previous call.
    pub(super) fn changes(&mut self, view: &View, now: Duration) -> Vec<String> {
        let (cleared, raised) = self.notice_changes(view.notice(now), now);
        let members = self.member_changes(&view.members);
        let active = view.checklist.current();
        let entered = active.filter(|_| active != self.stage);
        let title = entered.map(|stage| match stage.remark() {
            Some(remark) => format!("{} ({remark})", stage.title()),
            None => stage.title().to_owned(),
        });
        // The last member's promotion is seen together with the next stage, and belongs to the one
        // before.
        let ends_a_stage = self.stage == Some(Stage::Join);
        self.stage = active;
        let mut lines = Vec::from_iter(cleared);
        if ends_a_stage {
            lines.extend(members);
            lines.extend(title);
        } else {
            lines.extend(title);
            lines.extend(members);
        }
        lines.extend(raised);
        lines.iter().map(|text| log_line(now, text)).collect()
    }

    /// Changes of etcd's membership and of a voter's health.
    fn member_changes(&mut self, members: &[Member]) -> Vec<String> {
        let is_change = |member: &&Member| match (member.state_in(&self.members), member.state) {
            (_, Membership::Preparing | Membership::Prepared | Membership::Stopping) => false,
            (None, Membership::Voter) if member.name == BOOT => false,
            (before, state) => before != Some(state),
        };
        let line = |member: &Member| format!("  {}: {}", member.name, member.state.describe());
        let lines = members.iter().filter(is_change).map(line).collect();
        self.members = members.to_vec();
        lines
    }

    /// The line for a problem that is over, and the lines for a new one.
    fn notice_changes(
        &mut self,
        notice: Option<Notice>,
        now: Duration,
    ) -> (Option<String>, Vec<String>) {
        let Some(notice) = &notice else {
            let cleared = self.notice.take().and_then(|(logged, _)| match logged.kind {
                NoticeKind::Blocked(reason) => Some(format!("No longer blocked ({reason})")),
                NoticeKind::ApiUnreachable => {
                    Some("The Kubernetes API is reachable again".to_owned())
                }
                NoticeKind::Slow => None,
            });
            return (cleared, Vec::new());
        };
        let is_logged = self.notice.as_ref().is_some_and(|(logged, at)| {
            logged.kind == notice.kind
                && (logged == notice || now.saturating_sub(*at) < NOTICE_REPEATS_AFTER)
        });
        if is_logged {
            return (None, Vec::new());
        }
        self.notice = Some((notice.clone(), now));
        (None, vec![notice.text.clone(), format!("  {}", notice.advice)])
    }
}
