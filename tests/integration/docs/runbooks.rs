//! The runbooks explain every reason and alert, each once, and nothing that does not exist.

use std::collections::BTreeSet;

use etcd_operator_types::{HoldReason, WaitFor};
use strum::VariantArray as _;

use super::{read, rules};

/// Reasons that no enum lists, by the file that has them as string literals.
const LITERALS: [(&str, &[&str]); 4] = [
    (
        "src/controller/status.rs",
        &[
            "Aborted",
            "ClientsNotServed",
            "EndpointsNotPublished",
            "EvictLearner",
            "GuardsNotApplied",
            "PivotComplete",
            "Recovered",
        ],
    ),
    ("src/controller/backups/drill.rs", &["DrillFailed", "DrillSucceeded"]),
    ("src/cli/kubectl/backup.rs", &["UnderWay"]),
    // The steps that are reported as Events.
    (
        "src/plan/outcome.rs",
        &[
            "AddLearner",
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
        ],
    ),
];

#[test]
fn each_reason_has_one_runbook_entry() {
    let mut reasons: BTreeSet<String> =
        HoldReason::VARIANTS.iter().map(ToString::to_string).collect();
    reasons.extend(WaitFor::VARIANTS.iter().map(ToString::to_string));
    reasons.extend(etcd_operator_types::KeeperReason::VARIANTS.iter().map(ToString::to_string));
    reasons.extend(etcd_operator_agent::Reason::ALL.iter().map(|r| r.word().to_owned()));
    reasons.extend(etcd_operator_controller::BackupReason::ALL.iter().map(ToString::to_string));
    reasons.extend(etcd_operator_controller::RestoreReason::ALL.iter().map(ToString::to_string));
    reasons.extend(etcd_operator_backup::Reason::ALL.iter().map(|r| r.word().to_owned()));
    reasons.extend(etcd_operator_api::condition::Reason::ALL.iter().map(|r| r.as_str().to_owned()));
    for (file, names) in LITERALS {
        let source = read(file);
        for name in names {
            assert!(
                source.contains(&format!("\"{name}\"")),
                "{file} no longer has the reason {name}"
            );
            reasons.insert((*name).to_owned());
        }
    }
    assert_explains("docs/runbooks/reasons.md", &reasons);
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
