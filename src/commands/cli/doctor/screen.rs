//! Prints a diagnosis, as one screen or as JSON.
//!
//! The screen has four parts: the table of members, the findings with the most urgent first, the
//! outcomes of the checks, and the verdict.

use std::io::{IsTerminal as _, Write as _};

use etcd_operator_command::output::{Color, Output, Theme, count, one_line, printable, say, table};
use etcd_operator_plan::EtcdHealth;
use etcd_operator_plan::diagnosis::{
    Check, Facts, Finding, Member, Outcome, Severity, Verdict, checks, diagnose,
};
use etcd_operator_types::Bytes;
use serde_json::{Value, json};

const WIDTH: usize = 100;

pub(super) struct Report {
    pub(super) facts: Facts,
    pub(super) findings: Vec<Finding>,
    pub(super) verdict: Verdict,
    checks: Vec<(Check, Outcome)>,
    /// Where the endpoints come from.
    source: String,
}

impl Report {
    pub(super) fn new(facts: Facts, source: &str) -> Self {
        let findings = diagnose(&facts);
        let checks = checks(&facts, &findings);
        let verdict = Verdict::of(&checks, &findings);
        Self { facts, findings, verdict, checks, source: source.to_owned() }
    }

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
        let cluster =
            self.facts.cluster.map_or("etcd".to_owned(), |id| format!("etcd cluster {id}"));
        let mut text = printable(&format!("{cluster}, found through {}\n\n", self.source));
        if !self.facts.members.is_empty() {
            text += &(self.member_table() + "\n");
        }
        for finding in &self.findings {
            let color = match finding.severity {
                Severity::Critical => Color::Red,
                Severity::Warning => Color::Yellow,
                Severity::Advice => Color::Cyan,
            };
            text += &theme.paint(color, &format!("{}: {}", finding.severity, finding.problem));
            text += &format!(
                "\n{}{}\n",
                wrap(&finding.evidence),
                wrap(&format!("Next: {}", finding.next))
            );
        }
        let verdict = self.verdict_line(theme);
        format!("{text}Checks:\n{}\n{verdict}\n", self.outcomes())
    }

    fn member_table(&self) -> String {
        let heading = ["MEMBER", "ID", "STATE", "VERSION", "DATABASE", "IN USE", "QUOTA", "SYNC"];
        let mut members = Vec::from_iter(self.facts.members.iter().map(|member| self.row(member)));
        members.sort();
        members.insert(0, heading.map(str::to_owned));
        table(&members)
    }

    fn verdict_line(&self, theme: Theme) -> String {
        let problems =
            self.findings.iter().filter(|finding| finding.severity != Severity::Advice).count();
        match self.verdict {
            Verdict::Healthy => theme.paint(Color::Green, "Healthy"),
            Verdict::Unknown => {
                theme.paint(Color::Yellow, "Unknown: not everything that matters was checked")
            }
            Verdict::Unhealthy => {
                theme.paint(Color::Red, &format!("Unhealthy: {}", count(problems, "problem")))
            }
        }
    }

    /// Groups the checks: those that passed, those that failed, and the skipped ones by their
    /// reason.
    fn outcomes(&self) -> String {
        let mut passed = Vec::new();
        let mut failed = Vec::new();
        let mut by_reason: Vec<(&String, Vec<String>)> = Vec::new();
        for (check, outcome) in &self.checks {
            let name = check.to_string();
            match outcome {
                Outcome::Passed(_) => passed.push(name),
                Outcome::Failed => failed.push(name),
                Outcome::NotChecked(why) => {
                    match by_reason.iter_mut().find(|(reason, _)| *reason == why) {
                        Some((_, names)) => names.push(name),
                        None => by_reason.push((why, vec![name])),
                    }
                }
            }
        }
        let failed_label = if self.verdict == Verdict::Healthy { "With advice" } else { "Failed" };
        let mut text = String::new();
        for (label, names) in [("Passed", passed), (failed_label, failed)] {
            if !names.is_empty() {
                text += &wrap(&format!("{label}: {}", names.join(", ")));
            }
        }
        for (why, names) in by_reason {
            text += &wrap(&format!("Not checked: {}: {why}", names.join(", ")));
        }
        text
    }

    fn row(&self, member: &Member) -> [String; 8] {
        let db = self.facts.space.databases.iter().find(|db| db.member == member.listed.id);
        let cell = |text: Option<String>| text.unwrap_or_else(|| "-".into());
        let size = |bytes: Option<u64>| {
            cell(bytes.filter(|bytes| *bytes < u64::MAX).map(|bytes| Bytes(bytes).to_string()))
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
                "next": finding.next,
                "fixable": finding.repair.is_some(),
            })
        };
        let check = |(check, outcome): &(Check, Outcome)| {
            let reason = if let Outcome::NotChecked(why) = outcome { Some(why) } else { None };
            let evidence = if let Outcome::Passed(seen) = outcome { Some(seen) } else { None };
            json!({
                "check": check.to_string(),
                "outcome": outcome.to_string(),
                "reason": reason,
                "evidence": evidence.map(ToString::to_string),
            })
        };
        json!({
            "healthy": self.verdict == Verdict::Healthy,
            "verdict": self.verdict.to_string(),
            "checks": Vec::from_iter(self.checks.iter().map(check)),
            "clusterID": self.facts.cluster.map(|id| id.to_string()),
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

/// Indented lines that are broken between words, but not within a command in backticks.
fn wrap(text: &str) -> String {
    let mut lines = String::new();
    let mut line = String::new();
    let mut word = String::new();
    for character in one_line(text).chars().chain([' ']) {
        word.push(character);
        let is_in_command = word.matches('`').count() % 2 == 1;
        if character == ' ' && !is_in_command {
            if !line.is_empty() && line.chars().count() + word.chars().count() > WIDTH {
                lines += &format!("  {}\n", std::mem::take(&mut line).trim_end());
            }
            line += &std::mem::take(&mut word);
        }
    }
    format!("{lines}  {}\n", (line + &word).trim_end())
}
