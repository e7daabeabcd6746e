//! Every reason and alert is explained in the runbooks.

use std::collections::BTreeSet;

use etcd_operator_plan::{HoldReason, WaitFor};

use super::{read, rules};

fn sections() -> BTreeSet<String> {
    read("docs/runbooks.md").lines().filter_map(|l| l.strip_prefix("### ")).map(|s| s.trim().to_owned()).collect()
}

#[test]
fn each_reason_that_can_be_shown_has_a_runbook_section() {
    let mut reasons: BTreeSet<String> = HoldReason::ALL.iter().map(|r| r.as_str().to_owned()).collect();
    reasons.extend(WaitFor::ALL.iter().map(|r| r.as_str().to_owned()));
    reasons.extend(etcd_operator_keeper::table::Reason::ALL.iter().map(ToString::to_string));
    reasons.extend(etcd_operator_agent::Reason::ALL.iter().map(|r| r.word().to_owned()));
    reasons.extend(etcd_operator::controller::BackupReason::ALL.iter().map(ToString::to_string));
    reasons.extend(etcd_operator::controller::RestoreReason::ALL.iter().map(ToString::to_string));
    reasons.extend(etcd_operator_backup::Reason::ALL.iter().map(|r| r.word().to_owned()));
    reasons.extend(etcd_operator_api::condition::Reason::ALL.iter().map(|r| r.as_str().to_owned()));
    // A phase that ends a pivot.
    reasons.insert("Aborted".to_owned());
    reasons.extend(rules().iter().map(|rule| rule["alert"].as_str().unwrap().to_owned()));
    let sections = sections();
    let missing: Vec<_> = reasons.difference(&sections).collect();
    assert!(missing.is_empty(), "docs/runbooks.md lacks {missing:?}");
    let stale: Vec<_> = sections.difference(&reasons).collect();
    assert!(stale.is_empty(), "docs/runbooks.md explains what does not exist: {stale:?}");
}
