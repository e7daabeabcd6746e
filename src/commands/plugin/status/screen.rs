//! An overview as text: first the health and the next step, then the details. It does no IO.

use etcd_operator_command::links;
use etcd_operator_command::output::coarse_duration;
use etcd_operator_types::Timestamp;

use super::notices::Notice;
use super::overview::{Overview, TimeLeft};
use crate::format::age;
use crate::lease::NO_LEADER_ALERT;
use crate::members::member_table;
use crate::report::{ETCD_UNREAD, is_etcd_unread};
use crate::verdict::Verdict;

/// The whole screen, with a blank line between its sections.
pub(super) fn screen(overview: &Overview, now: Timestamp) -> String {
    let table = if overview.members.is_empty() {
        String::new()
    } else {
        member_table(&overview.members, &overview.lags, now)
    };
    let parts = [
        headline(overview),
        counts(overview, now),
        table,
        backup_and_expiry(overview, now),
        notices(overview),
        hints(overview),
    ];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("\n")
}

fn counts(overview: &Overview, now: Timestamp) -> String {
    let members = match overview.tolerance {
        Some(tolerance) => {
            format!(
                "{} of {} members ready{}; {}\n",
                overview.ready,
                overview.size,
                versions(overview),
                tolerance_text(tolerance)
            )
        }
        None => format!("{} members desired; no status reported yet\n", overview.size),
    };
    let members = match (overview.is_stale, &overview.reported) {
        (true, Some(time)) => {
            format!("The last report is {} old, and may be out of date:\n{members}", age(time, now))
        }
        (true, None) if overview.tolerance.is_some() => {
            format!("The last report may be out of date:\n{members}")
        }
        _ if overview.tolerance.is_some() && is_etcd_unread(&overview.conditions) => {
            format!("{ETCD_UNREAD} When etcd last responded:\n{members}")
        }
        _ => members,
    };
    match &overview.pivot {
        Some(pivot) => {
            format!("{members}Pivot: {}, for {}\n", pivot.phase, age(&pivot.since, now))
        }
        None => members,
    }
}

fn backup_and_expiry(overview: &Overview, now: Timestamp) -> String {
    let backup = overview
        .restorable
        .as_ref()
        .map(|moment| format!("Restorable up to: {}\n", moment.describe(now)));
    let first = overview.certificates.first().map(|first| {
        let left = Timestamp::parse(&first.expires).unwrap_or_default().since(now);
        format!(
            "Next certificate expiry: {} ({} certificate of {})\n",
            coarse_duration(left),
            first.usage,
            first.node
        )
    });
    let survival = format!("Survives the loss of all machines: {}\n", overview.survival.message);
    backup.into_iter().chain([survival]).chain(first).collect()
}

fn notices(overview: &Overview) -> String {
    if overview.notices.is_empty() {
        return String::new();
    }
    let line = |notice: &Notice| {
        let reason =
            if notice.reason.is_empty() { String::new() } else { format!(" {}:", notice.reason) };
        format!("- {}:{reason} {}\n", notice.subject, notice.message)
    };
    format!("Warnings:\n{}", overview.notices.iter().map(line).collect::<String>())
}

fn hints(overview: &Overview) -> String {
    overview.hints.iter().flat_map(|hint| ["Hint: ", hint, "\n"]).collect()
}

fn headline(overview: &Overview) -> String {
    let name = format!("{}/{}", overview.namespace, overview.cluster);
    let why = match (overview.reason.as_str(), overview.message.as_str()) {
        ("", "") => String::new(),
        ("", message) => format!("  {message}\n"),
        (reason, "") => format!("  {reason}\n"),
        (reason, message) => format!("  {reason}: {message}\n"),
    };
    let step = if overview.step.is_empty() {
        String::new()
    } else {
        format!("  In progress: {}\n", overview.step)
    };
    let left = overview.deadline.as_ref().map(time_left).unwrap_or_default();
    match overview.verdict {
        Verdict::Healthy if overview.notices.is_empty() => format!("{name}: Healthy\n{why}"),
        Verdict::Healthy => format!("{name}: Healthy, with warnings\n{why}"),
        Verdict::Progressing => format!("{name}: Progressing\n{why}{left}"),
        Verdict::Unhealthy => {
            let runbook = if overview.reason == NO_LEADER_ALERT {
                links::alert(NO_LEADER_ALERT)
            } else {
                links::reason(&overview.reason)
            };
            format!("{name}: UNHEALTHY\n{why}{step}{left}  See {runbook}\n")
        }
    }
}

fn time_left(TimeLeft { seconds_left, next, .. }: &TimeLeft) -> String {
    let left = match (seconds_left / 60, seconds_left % 60) {
        (0, seconds) => format!("{seconds}s"),
        (minutes, seconds) => format!("{minutes}m{seconds:02}s"),
    };
    format!("  {left} left, then: {next}\n")
}

fn versions(overview: &Overview) -> String {
    match (overview.version.as_str(), overview.target_version.as_str()) {
        ("", _) => String::new(),
        (version, target) if version == target => format!(", etcd {version}"),
        (version, target) => format!(", etcd {version} (desired: {target})"),
    }
}

fn tolerance_text(tolerance: i64) -> String {
    match tolerance {
        ..0 => "NO QUORUM".into(),
        0 => "tolerates no further failure".into(),
        1 => "tolerates 1 more failure".into(),
        more => format!("tolerates {more} more failures"),
    }
}

#[cfg(test)]
mod tests;
