//! Frames as text: a whole screen for a terminal, or one line per change for a log.

use std::time::Duration;

use super::checklist::{BOOT, Frame, Item, Mark, Member, Membership, Notice, NoticeKind};
use super::stage::Stage;
use crate::output::{Color, Theme, duration, one_line, printable, table};

/// A notice whose text keeps changing, as with a count in it, is logged at most this often.
const NOTICE_REPEATS_AFTER: Duration = Duration::from_secs(30);
/// The width of the longest stage title.
const TITLE_WIDTH: usize = 34;

/// The checklist, the members and the notice. There is no final newline.
pub(super) fn screen(frame: &Frame, theme: Theme) -> String {
    let mut lines: Vec<String> =
        frame.items.iter().map(|item| item_line(frame, item, theme)).collect();
    if !frame.members.is_empty() {
        let row = |member: &Member| [format!("  {}", member.name), member_state(member)];
        lines.push(String::new());
        lines.extend(
            table(&frame.members.iter().map(row).collect::<Vec<_>>()).lines().map(str::to_owned),
        );
    }
    let active = frame.items.iter().find(|item| item.mark == Mark::Active);
    if let Some(notice) = &frame.notice {
        let color = if notice.kind == NoticeKind::Slow { Color::Yellow } else { Color::Red };
        lines.extend([
            String::new(),
            theme.paint(color, &one_line(&notice.text)),
            printable(&notice.advice),
        ]);
    } else if let Some(remark) = active.and_then(|item| item.stage.remark()) {
        lines.extend([String::new(), theme.paint(Color::Dim, &format!("This step {remark}."))]);
    } else if frame.items.iter().all(|item| item.mark == Mark::Pending) {
        lines.extend([
            String::new(),
            theme.paint(
                Color::Dim,
                &format!("Waiting for the controller ({})", duration(frame.now)),
            ),
        ]);
    }
    lines.join("\n")
}

fn item_line(frame: &Frame, item: &Item, theme: Theme) -> String {
    let title = item.stage.title();
    let is_blocked = frame.notice.as_ref().is_some_and(|notice| notice.kind != NoticeKind::Slow);
    let mark = match item.mark {
        Mark::Pending => return theme.paint(Color::Dim, &format!("[ ] {title}")),
        Mark::Skipped => return theme.paint(Color::Dim, &format!("[-] {title} (skipped)")),
        Mark::Active if is_blocked => theme.paint(Color::Red, "!"),
        Mark::Active => {
            theme.paint(Color::Cyan, if theme.unicode { spinner(frame.now) } else { ">" })
        }
        Mark::Done => theme.paint(Color::Green, if theme.unicode { "✓" } else { "x" }),
    };
    match item.took {
        Some(took) => format!("[{mark}] {title:TITLE_WIDTH$} {:>5}", duration(took)),
        None => format!("[{mark}] {title}"),
    }
}

fn spinner(now: Duration) -> &'static str {
    match now.subsec_millis() / 250 {
        0 => "⠋",
        1 => "⠹",
        2 => "⠴",
        _ => "⠧",
    }
}

fn member_state(member: &Member) -> String {
    let state = state_name(member.state);
    if member.is_leader { format!("{state}, leader") } else { state.to_owned() }
}

fn state_name(state: Membership) -> &'static str {
    match state {
        Membership::Preparing => "starting its pod",
        Membership::Prepared => "ready to join",
        Membership::Learner => "learner, catching up",
        Membership::Voter => "voter",
        Membership::Unhealthy => "voter, unhealthy",
        Membership::Stopping => "stopping",
        Membership::Removed => "removed",
    }
}

/// A line of the log, with the time since the command started.
pub(super) fn log_line(now: Duration, text: &str) -> String {
    format!("{:>6}  {}", duration(now), one_line(text))
}

/// Turns successive frames into one line per change.
#[derive(Default)]
pub(super) struct Log {
    stage: Option<Stage>,
    members: Vec<Member>,
    /// The notice that was logged last, and when.
    notice: Option<(Notice, Duration)>,
}

impl Log {
    /// The lines for what has changed since the previous frame.
    pub(super) fn changes(&mut self, frame: &Frame) -> Vec<String> {
        let (cleared, raised) = self.notice_changes(frame);
        let members = self.member_changes(frame);
        let active =
            frame.items.iter().find(|item| item.mark == Mark::Active).map(|item| item.stage);
        let entered = active.filter(|_| active != self.stage);
        let title = entered.map(|stage| match stage.remark() {
            Some(remark) => format!("{} ({remark})", stage.title()),
            None => stage.title().to_owned(),
        });
        // The last member's promotion is seen together with the next stage, and belongs to the one
        // before.
        let ends_a_stage = self.stage == Some(Stage::Join);
        self.stage = active;
        let (before, after) =
            if ends_a_stage { (members, Vec::new()) } else { (Vec::new(), members) };
        let lines = cleared.into_iter().chain(before).chain(title).chain(after).chain(raised);
        lines.map(|text| log_line(frame.now, &text)).collect()
    }

    /// Changes of etcd's membership and of a voter's health.
    fn member_changes(&mut self, frame: &Frame) -> Vec<String> {
        let is_change = |member: &&Member| {
            let before = self
                .members
                .iter()
                .find(|before| before.name == member.name)
                .map(|before| before.state);
            match member.state {
                Membership::Preparing | Membership::Prepared | Membership::Stopping => false,
                Membership::Voter if member.name == BOOT && before.is_none() => false,
                Membership::Learner
                | Membership::Voter
                | Membership::Unhealthy
                | Membership::Removed => before != Some(member.state),
            }
        };
        let line = |member: &Member| format!("  {}: {}", member.name, state_name(member.state));
        let lines = frame.members.iter().filter(is_change).map(line).collect();
        self.members.clone_from(&frame.members);
        lines
    }

    /// The line for a problem that is over, and the lines for a new one.
    fn notice_changes(&mut self, frame: &Frame) -> (Option<String>, Vec<String>) {
        let Some(notice) = &frame.notice else {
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
                && (logged == notice || frame.now.saturating_sub(*at) < NOTICE_REPEATS_AFTER)
        });
        if is_logged {
            return (None, Vec::new());
        }
        self.notice = Some((notice.clone(), frame.now));
        (None, vec![notice.text.clone(), format!("  {}", notice.advice)])
    }
}
