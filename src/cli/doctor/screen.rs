//! Prints a diagnosis, as one screen or as JSON.

use std::io::{IsTerminal as _, Write as _};

use etcd_operator_plan::EtcdHealth;
use etcd_operator_plan::diagnosis::{Facts, Finding, Member, Repair, Severity};
use etcd_operator_types::{Bytes, ClusterId};
use serde_json::{Value, json};

use super::is_healthy;
use crate::output::{Color, Output, Theme, count, one_line, printable, say, table};

const WIDTH: usize = 100;
const FIX: &str = "run `etcd-operator doctor --fix`";

pub(super) struct Report<'a> {
    pub(super) facts: &'a Facts,
    pub(super) findings: &'a [Finding],
    pub(super) id: Option<ClusterId>,
    /// Where the endpoints come from.
    pub(super) source: &'a str,
}

impl Report<'_> {
    pub(super) fn print(&self, output: Output) {
        let theme = if std::io::stdout().is_terminal() {
            Theme::from_environment()
        } else {
            Theme::default()
        };
        match output {
            Output::Json => say!("{:#}", self.json()),
            Output::Table => drop(std::io::stdout().write_all(self.screen(theme).as_bytes())),
        }
    }

    fn screen(&self, theme: Theme) -> String {
        let cluster = self.id.map_or("etcd".to_owned(), |id| format!("etcd cluster {id}"));
        let mut text = printable(&format!("{cluster}, found through {}\n\n", self.source));
        if !self.facts.members.is_empty() {
            let heading =
                ["MEMBER", "ID", "STATE", "VERSION", "DATABASE", "IN USE", "QUOTA", "SYNC"];
            let mut members = Vec::from_iter(self.facts.members.iter().map(|it| self.row(it)));
            members.sort();
            members.insert(0, heading.map(str::to_owned));
            text += &(table(&members) + "\n");
        }
        for finding in self.findings {
            let color = match finding.severity {
                Severity::Critical => Color::Red,
                Severity::Warning => Color::Yellow,
                Severity::Advice => Color::Cyan,
            };
            text += &theme.paint(color, &format!("{}: {}", finding.severity, finding.problem));
            text += &format!(
                "\n{}{}\n",
                wrap(&finding.evidence),
                wrap(&format!("Next: {}", next(finding)))
            );
        }
        let problems = self.findings.iter().filter(|it| it.severity != Severity::Advice).count();
        text + &match problems {
            0 => theme.paint(Color::Green, "Healthy"),
            _ => theme.paint(Color::Red, &format!("Unhealthy: {}", count(problems, "problem"))),
        } + "\n"
    }

    fn row(&self, member: &Member) -> [String; 8] {
        let db = self.facts.space.databases.iter().find(|db| db.member == member.listed.id);
        let cell = |text: Option<String>| text.unwrap_or_else(|| "-".into());
        let size = |bytes: Option<u64>| {
            cell(bytes.filter(|it| *it < u64::MAX).map(|it| Bytes(it).to_string()))
        };
        [
            self.facts.name(member.listed.id),
            member.listed.id.to_string(),
            state(member).into(),
            cell(member.version.as_ref().map(ToString::to_string)),
            size(db.map(|db| db.size)),
            size(db.map(|db| db.in_use)),
            size(db.map(|db| db.quota)),
            cell(
                member.syncs.map(|syncs| format!("{:.1} ms", syncs.mean().as_secs_f64() * 1000.0)),
            ),
        ]
    }

    /// Fields may be added, but not renamed.
    fn json(&self) -> Value {
        let member = |member: &Member| {
            let db = self.facts.space.databases.iter().find(|db| db.member == member.listed.id);
            json!({
                "name": member.listed.name,
                "id": member.listed.id.to_string(),
                "peerURLs": member.listed.peer_urls,
                "state": state(member),
                "version": member.version.as_ref().map(ToString::to_string),
                "dbBytes": db.map(|db| db.size),
                "dbBytesInUse": db.map(|db| db.in_use),
                "quotaBytes": db.map(|db| db.quota).filter(|quota| *quota < u64::MAX),
                "syncSeconds": member.syncs.map(|syncs| syncs.mean().as_secs_f64()),
            })
        };
        let finding = |finding: &Finding| {
            json!({
                "problem": finding.problem.to_string(),
                "severity": finding.severity.to_string(),
                "evidence": finding.evidence,
                "next": next(finding),
                "fixable": finding.repair.is_some(),
            })
        };
        json!({
            "healthy": is_healthy(self.findings),
            "clusterID": self.id.map(|id| id.to_string()),
            "source": self.source,
            "managed": self.facts.is_managed,
            "members": Vec::from_iter(self.facts.members.iter().map(member)),
            "findings": Vec::from_iter(self.findings.iter().map(finding)),
        })
    }
}

fn state(member: &Member) -> &'static str {
    match member.listed.health {
        EtcdHealth::Unknown => "no response",
        EtcdHealth::Unhealthy => "unhealthy",
        EtcdHealth::Healthy { is_leader: true, .. } => "leader",
        EtcdHealth::Healthy { .. } if member.listed.is_learner => "learner",
        EtcdHealth::Healthy { .. } => "follower",
    }
}

fn next(finding: &Finding) -> String {
    match &finding.repair {
        None | Some(Repair::Remove { .. }) => finding.next.clone(),
        Some(Repair::MoveLeader) => format!("{FIX} to move the leadership; then {}", finding.next),
        Some(_) => FIX.into(),
    }
}

/// Indented lines that are broken between words, but not within a command in backticks.
fn wrap(text: &str) -> String {
    let (mut lines, mut line, mut word) = (String::new(), String::new(), String::new());
    for c in one_line(text).chars().chain([' ']) {
        word.push(c);
        if c == ' ' && word.matches('`').count() % 2 == 0 {
            if !line.is_empty() && line.chars().count() + word.chars().count() > WIDTH {
                lines += &format!("  {}\n", std::mem::take(&mut line).trim_end());
            }
            line += &std::mem::take(&mut word);
        }
    }
    format!("{lines}  {}\n", (line + &word).trim_end())
}
