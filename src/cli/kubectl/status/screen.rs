//! An overview as text: first the health and the next step, then the details. Pure.

use std::collections::BTreeMap;

use etcd_operator_api::cluster::{MemberRole, MemberState};

use super::led::NOT_LED;
use super::overview::{Backup, Notice, Overview};
use super::{Verdict, ago, span};
use crate::output::table;
use crate::{clock, links};

/// One screen, in parts with a line between them.
pub(super) fn screen(seen: &Overview, now_ms: u64) -> String {
    let table = if seen.members.is_empty() {
        String::new()
    } else {
        members(&seen.members, &seen.lags, now_ms)
    };
    let parts =
        [headline(seen), counts(seen, now_ms), table, ends_and_backup(seen, now_ms), notices(seen)];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("\n")
}

fn counts(seen: &Overview, now_ms: u64) -> String {
    let members = match seen.tolerance {
        Some(tolerance) => {
            format!(
                "{} of {} members ready{}; {}\n",
                seen.ready,
                seen.size,
                versions(seen),
                may_fail(tolerance)
            )
        }
        None => format!("{} members desired; no status reported yet\n", seen.size),
    };
    match &seen.pivot {
        Some(pivot) => {
            format!("{members}Pivot: {}, for {}\n", pivot.phase, ago(&pivot.since, now_ms))
        }
        None => members,
    }
}

fn ends_and_backup(seen: &Overview, now_ms: u64) -> String {
    let backup =
        seen.backup.as_ref().map(|backup| format!("Latest backup: {}\n", newest(backup, now_ms)));
    let first = seen.certificates.first().map(|first| {
        let left = clock::parse_rfc3339(&first.ends).unwrap_or(0).saturating_sub(now_ms);
        format!(
            "Next certificate expiry: {} ({} certificate of {})\n",
            span(left),
            first.usage,
            first.node
        )
    });
    backup.into_iter().chain(first).collect()
}

fn notices(seen: &Overview) -> String {
    if seen.notices.is_empty() {
        return String::new();
    }
    let line = |notice: &Notice| {
        let reason =
            if notice.reason.is_empty() { String::new() } else { format!(" {}:", notice.reason) };
        format!("- {}:{reason} {}\n", notice.subject, notice.message)
    };
    format!("Warnings:\n{}", seen.notices.iter().map(line).collect::<String>())
}

fn headline(seen: &Overview) -> String {
    let name = format!("{}/{}", seen.namespace, seen.cluster);
    let why = match (seen.reason.as_str(), seen.message.as_str()) {
        ("", "") => String::new(),
        ("", message) => format!("  {message}\n"),
        (reason, "") => format!("  {reason}\n"),
        (reason, message) => format!("  {reason}: {message}\n"),
    };
    let step = if seen.step.is_empty() {
        String::new()
    } else {
        format!("  In progress: {}\n", seen.step)
    };
    match seen.verdict {
        Verdict::Well => format!("{name}: Healthy\n"),
        Verdict::UnderWay => format!("{name}: Progressing\n{why}"),
        Verdict::Unwell => {
            let runbook = if seen.reason == NOT_LED {
                links::alert(NOT_LED)
            } else {
                links::reason(&seen.reason)
            };
            format!("{name}: UNHEALTHY\n{why}{step}  See {runbook}\n")
        }
    }
}

fn versions(seen: &Overview) -> String {
    match (seen.version.as_str(), seen.target_version.as_str()) {
        ("", _) => String::new(),
        (version, target) if version == target => format!(", etcd {version}"),
        (version, target) => format!(", etcd {version} (desired: {target})"),
    }
}

fn may_fail(tolerance: i64) -> String {
    match tolerance {
        ..0 => "NO QUORUM".into(),
        0 => "tolerates no further failure".into(),
        1 => "tolerates 1 more failure".into(),
        more => format!("tolerates {more} more failures"),
    }
}

fn newest(backup: &Backup, now_ms: u64) -> String {
    let revision = backup.copies.iter().map(|copy| copy.taken.revision).max().unwrap_or(0);
    let place = |copy: &etcd_operator_api::backup::Copy| {
        if copy.node.is_empty() { copy.taken.path.clone() } else { copy.node.clone() }
    };
    let places: Vec<String> = backup.copies.iter().map(place).collect();
    format!(
        "{} ago, by {}, revision {revision}, on {}",
        ago(&backup.time, now_ms),
        backup.name,
        places.join(" and ")
    )
}

/// The column that is left out where nothing is known of it.
const BEHIND: usize = 5;

/// The members as a table. Sizes date from the last status change; lags are current, where they are known.
pub(super) fn members(
    members: &[MemberState],
    lags: &BTreeMap<String, u64>,
    now_ms: u64,
) -> String {
    let mut rows = vec![
        ["NODE", "MEMBER", "ROLE", "VERSION", "SIZE", "BEHIND", "SINCE", "HEALTH"]
            .map(str::to_owned)
            .to_vec(),
    ];
    let known = |text: &str| if text.is_empty() { "-".to_owned() } else { text.to_owned() };
    rows.extend(members.iter().map(|member| {
        let name = if member.name.is_empty() { &member.id } else { &member.name };
        vec![
            known(&member.node),
            name.clone(),
            role(member),
            known(&member.version),
            member.db_size_mib.map_or_else(|| "-".into(), |mib| format!("{mib} MiB")),
            lags.get(&member.node).map_or_else(|| "-".into(), ToString::to_string),
            ago(&member.last_transition_time, now_ms),
            match (member.healthy, member.message.as_str()) {
                (true, _) => "healthy".into(),
                (false, "") => "UNHEALTHY".into(),
                (false, why) => format!("UNHEALTHY: {why}"),
            },
        ]
    }));
    if lags.is_empty() {
        rows.iter_mut().for_each(|row| drop(row.remove(BEHIND)));
    }
    table(&rows)
}

fn role(member: &MemberState) -> String {
    let role = match member.role {
        MemberRole::Voter => "voter",
        MemberRole::Learner => "learner",
        MemberRole::Boot => "boot",
        MemberRole::Foreign => "foreign",
    };
    if member.leader { format!("{role}, leader") } else { role.to_owned() }
}

#[cfg(test)]
mod tests;
