//! The runbooks explain every reason and alert, each once, and nothing that does not exist.

use std::collections::BTreeSet;

use etcd_operator_agent::ProblemReason;
use etcd_operator_api::backup::BackupReason;
use etcd_operator_api::condition::ConditionReason;
use etcd_operator_backup::FailureReason;
use etcd_operator_controller::RestoreReason;
use etcd_operator_plan::Step;
use etcd_operator_types::{HoldReason, KeeperReason, PivotPhase, WaitFor};
use strum::VariantArray;

use super::monitoring::rules;
use super::read;
use crate::golden::reasons::all_steps;
use crate::golden::sources::production_code;

/// Reasons that no enum lists, by the directory whose code has them as string literals.
const LITERALS: [(&str, &[&str]); 2] = [
    (
        "src/pods/controller",
        &[
            "AmbiguousBackup",
            "ClientsNotServed",
            "DefaultBackupNotCreated",
            "DrillFailed",
            "DrillSucceeded",
            "EndpointsNotPublished",
            "EvictLearner",
            "GuardsNotApplied",
            "SizeNotRaised",
            "KeysNotSaved",
            "PivotComplete",
            "Recovered",
        ],
    ),
    ("src/commands/plugin", &["RecorderUnknown", "StatusStale", "UnderWay"]),
];

/// The kinds of the steps that are reported as Events.
const STEP_EVENTS: &[&str] = &[
    "AddLearner",
    "AdoptMember",
    "ReleaseMember",
    "CancelDowngrade",
    "Compact",
    "Defragment",
    "DisarmCorrupt",
    "DisarmNoSpace",
    "EnableDowngrade",
    "HandOverKeeper",
    "MoveLeader",
    "Promote",
    "Readdress",
    "RemoveBoot",
    "RemoveCorrupt",
    "RemoveMember",
    "RollBack",
    "RollOut",
];

#[test]
fn each_reason_has_one_runbook_entry() {
    let mut reasons = BTreeSet::from([PivotPhase::Aborted.to_string()]);
    reasons.extend(names::<HoldReason>());
    reasons.extend(names::<WaitFor>());
    reasons.extend(names::<KeeperReason>());
    reasons.extend(names::<ProblemReason>());
    reasons.extend(names::<BackupReason>());
    reasons.insert(etcd_operator_api::backup::Recording::MOVED.to_owned());
    reasons.extend(names::<RestoreReason>());
    reasons.extend(names::<FailureReason>());
    reasons.extend(names::<ConditionReason>());
    for (dir, literals) in LITERALS {
        let code = production_code(dir);
        for name in literals {
            assert!(code.contains(&format!("\"{name}\"")), "{dir} no longer has the reason {name}");
            reasons.insert((*name).to_owned());
        }
    }
    let kinds: Vec<&str> = all_steps().iter().map(Step::kind).collect();
    for name in STEP_EVENTS {
        assert!(kinds.contains(name), "no step has the kind {name}");
        reasons.insert((*name).to_owned());
    }
    assert_explains("docs/runbooks/reasons.md", &reasons);
}

fn names<T: VariantArray + ToString>() -> impl Iterator<Item = String> {
    T::VARIANTS.iter().map(ToString::to_string)
}

#[test]
fn each_alert_has_one_runbook_entry() {
    let alerts = rules().iter().map(|rule| rule["alert"].as_str().unwrap().to_owned()).collect();
    assert_explains("docs/runbooks/alerts.md", &alerts);
}

fn assert_explains(page: &str, names: &BTreeSet<String>) {
    let mut explained = BTreeSet::new();
    for entry in entries(&read(page)) {
        assert!(explained.insert(entry.to_owned()), "{page} explains {entry} twice");
    }
    let missing: Vec<_> = names.difference(&explained).collect();
    let stale: Vec<_> = explained.difference(names).collect();
    assert!(
        missing.is_empty() && stale.is_empty(),
        "{page} lacks {missing:?}, and explains {stale:?}, which do not exist"
    );
}

/// The third-level headings, and the names in the first column of the table of normal states.
fn entries(page: &str) -> Vec<&str> {
    let headings = page.lines().filter_map(|line| line.strip_prefix("### "));
    let normal = page
        .split("\n## ")
        .filter(|section| section.starts_with("Normal states\n"))
        .flat_map(str::lines);
    let cells = normal.filter_map(|row| row.strip_prefix('|')?.split('|').next());
    headings.chain(cells.flat_map(|cell| cell.split('`').skip(1).step_by(2))).collect()
}

#[test]
fn the_manual_of_doctor_explains_every_finding() {
    let manual = read("docs/doctor.md");
    let rows = manual.lines().filter_map(|line| Some(line.strip_prefix("| `")?.split_once('`')?.0));
    let all = etcd_operator_plan::diagnosis::Problem::VARIANTS.iter().map(ToString::to_string);
    assert_eq!(rows.map(String::from).collect::<BTreeSet<_>>(), all.collect());
}
