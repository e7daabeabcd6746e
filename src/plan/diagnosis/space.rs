//! The findings about the alarms and the databases.

use etcd_operator_types::{Bytes, MemberId};

use super::Severity::{Advice, Critical, Warning};
use super::{Facts, Finding, Problem, Repair};
use crate::base::quorum::is_healthy;
use crate::{Database, Space};

/// The alert EtcdDatabaseLarge has the same limit.
const NEAR_QUOTA_PERCENT: u64 = 80;

pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    let mut all = alarms(&facts.space, &facts.corrupt, |id| facts.name(id));
    if all.is_empty() {
        all.extend(near_quota(facts).or_else(|| unused_pages(facts)));
    }
    if facts.has_backup == Some(false) {
        let evidence = "no member has sent a snapshot since it started, and no backup was found";
        let next = match facts.is_managed {
            true => "run `kubectl etcd backup`; docs/backup.md has schedules",
            false => "run `etcd-operator snapshot save`, or `etcdctl snapshot save`, on a schedule",
        };
        all.push(Finding::new(Problem::NoBackup, Advice, evidence.into(), next));
    }
    all
}

/// The alarms, during which etcd rejects writes.
pub(crate) fn alarms(
    space: &Space,
    corrupt: &[MemberId],
    name: impl Fn(MemberId) -> String,
) -> Vec<Finding> {
    let mut all = Vec::new();
    if !space.full.is_empty() {
        let size = fullest(space).map(|db| format!(": {}", describe(space, db, &name(db.member))));
        let evidence = format!("etcd rejects writes (alarm NOSPACE){}", size.unwrap_or_default());
        let next = "run `etcd-operator doctor --fix` on a control-plane node";
        let repair = corrupt.is_empty().then_some(Repair::FreeSpace);
        all.push(Finding::new(Problem::NoSpace, Critical, evidence, next).with(repair));
    }
    if !corrupt.is_empty() {
        let named =
            Vec::from_iter(corrupt.iter().filter(|id| **id != crate::NOBODY).map(|id| name(*id)));
        let whose = if named.is_empty() { "a member".to_owned() } else { named.join(" and ") };
        let evidence = format!(
            "etcd rejects writes (alarm CORRUPT): the data of {whose} differs from the leader's"
        );
        let next = "do not disarm the alarm yet; compare the members with `etcdctl endpoint hashkv \
                    --cluster`, and see docs/doctor.md#a-corrupt-member";
        all.push(Finding::new(Problem::Corrupt, Critical, evidence, next));
    }
    all
}

fn fullest(space: &Space) -> Option<&Database> {
    space.databases.iter().max_by_key(|db| (percent(db.size, db.quota), db.size))
}

fn percent(part: u64, whole: u64) -> u64 {
    part.saturating_mul(100).checked_div(whole).unwrap_or(0)
}

fn describe(space: &Space, db: &Database, name: &str) -> String {
    let (size, in_use, quota) = (Bytes(db.size), Bytes(db.in_use), Bytes(db.quota));
    let top = space.top_consumer.as_ref().map(|top| format!(". The top consumer is {top}"));
    format!(
        "the database of {name} has {size} of its quota of {quota}, and {in_use} are in use{}",
        top.unwrap_or_default()
    )
}

fn near_quota(facts: &Facts) -> Option<Finding> {
    let is_near = |bytes, db: &Database| percent(bytes, db.quota) >= NEAR_QUOTA_PERCENT;
    let db = fullest(&facts.space).filter(|db| is_near(db.size, db))?;
    let evidence = describe(&facts.space, db, &facts.name(db.member));
    let next = "delete what is not needed (`etcd-operator snapshot usage` lists it), or raise \
                --quota-backend-bytes on all members";
    let helps =
        |db: &Database| is_near(db.size, db) && !is_near(db.in_use, db) || db.is_fragmented();
    Some(Finding::new(Problem::NearQuota, Warning, evidence, next).with(defragment(facts, helps)))
}

fn unused_pages(facts: &Facts) -> Option<Finding> {
    let fragmented = facts.space.databases.iter().filter(|db| db.is_fragmented());
    let db = fragmented.max_by_key(|db| db.size - db.in_use)?;
    let (unused, size, name) = (Bytes(db.size - db.in_use), Bytes(db.size), facts.name(db.member));
    let evidence = format!("{unused} of the {size} in the database of {name} are unused");
    let next = "once all members are healthy, run `etcd-operator doctor --fix`";
    let finding = Finding::new(Problem::UnusedPages, Warning, evidence, next);
    Some(finding.with(defragment(facts, Database::is_fragmented)))
}

fn defragment(facts: &Facts, is_due: impl Fn(&Database) -> bool) -> Option<Repair> {
    let due = facts.space.databases.iter().filter(|db| is_due(db)).map(|db| db.member);
    let members = Vec::from_iter(due);
    // With another member down, the pause of one could be that of the quorum.
    let is_safe = facts.members.iter().all(|member| is_healthy(&member.listed));
    (is_safe && !members.is_empty()).then_some(Repair::Defragment { members })
}
