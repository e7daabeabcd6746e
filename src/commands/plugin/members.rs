//! `members`, and the table of members that other commands print too.

use std::collections::BTreeMap;

use clap::Args;
use etcd_operator_api::cluster::{MemberRole, MemberState};
use etcd_operator_client::clock;
use etcd_operator_command::output::{Format, Output, errln, print, table};
use etcd_operator_types::Timestamp;

use super::error::KubectlError;
use super::format::{age, print_json};
use super::lease::{self, NO_LEADER_ALERT};
use super::report::{ETCD_UNREAD, Report, STALE, is_etcd_unread};
use super::session::Session;
use super::vacancy::Vacancy;
use super::verdict::Verdict;

#[derive(Args)]
pub(crate) struct Members {
    #[command(flatten)]
    format: Format,
}

impl Members {
    pub(crate) async fn run(self, session: &Session) -> Result<Verdict, KubectlError> {
        let report = Report::of(session, &session.cluster().await?).await?;
        let status = session.cluster().await?.status.unwrap_or_default();
        let now = lease::api_time(session).await;
        print_at(&status.member_states, self.format, now)?;
        if let Some(vacancy) = Vacancy::investigate(session, report.leadership).await {
            errln!("{NO_LEADER_ALERT}: {}", vacancy.describe(now));
            return Ok(Verdict::Unhealthy);
        }
        if let Some(delay) = report.delay {
            let why = delay.describe(&session.namespace);
            errln!("{STALE}: the last report is {}: {why}", report.age(now));
            return Ok(delay.verdict());
        }
        if is_etcd_unread(&status.conditions) {
            errln!("{ETCD_UNREAD} The list may be out of date; see `kubectl etcd status`.");
            return Ok(Verdict::Progressing);
        }
        Ok(Verdict::Healthy)
    }
}

pub(crate) fn print_members(members: &[MemberState], format: Format) -> Result<(), KubectlError> {
    print_at(members, format, clock::now())
}

fn print_at(members: &[MemberState], format: Format, now: Timestamp) -> Result<(), KubectlError> {
    match format.output {
        Output::Json => print_json(&members)?,
        Output::Table => print(&member_table(members, &BTreeMap::new(), now)),
    }
    Ok(())
}

/// The index of the column that is left out if no lag is known.
const LAG_COLUMN: usize = 5;

/// The members as a table. Sizes date from the last status change; lags are current, where they are
/// known.
pub(crate) fn member_table(
    members: &[MemberState],
    lags: &BTreeMap<String, u64>,
    now: Timestamp,
) -> String {
    let mut rows = vec![
        ["NODE", "MEMBER", "ROLE", "VERSION", "SIZE", "BEHIND", "HEALTH"]
            .map(str::to_owned)
            .to_vec(),
    ];
    let or_dash = |text: &str| if text.is_empty() { "-".to_owned() } else { text.to_owned() };
    rows.extend(members.iter().map(|member| {
        let name = if member.name.is_empty() { &member.id } else { &member.name };
        let since = age(&member.last_transition_time, now);
        vec![
            or_dash(&member.node),
            name.clone(),
            role(member),
            or_dash(&member.version),
            member.db_size_mib.map_or_else(|| "-".into(), |mib| format!("{mib} MiB")),
            lags.get(&member.node).map_or_else(|| "-".into(), ToString::to_string),
            match (member.healthy, member.message.as_str()) {
                // A healthy member gets no duration. It could be wrong, because no controller
                // records an outage of the whole cluster.
                (true, _) => "healthy".to_owned(),
                (false, _) if member.restart_deadline.is_some() => {
                    format!("restarting for {since}")
                }
                (false, why) if member.role == MemberRole::Learner => {
                    format!("joining for {since}: {why}")
                }
                (false, "") => format!("UNHEALTHY for {since}"),
                (false, why) => format!("UNHEALTHY for {since}: {why}"),
            },
        ]
    }));
    if lags.is_empty() {
        rows.iter_mut().for_each(|row| drop(row.remove(LAG_COLUMN)));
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
