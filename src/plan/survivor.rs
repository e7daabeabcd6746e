//! Decides which of several nodes has the most recent data, and whether writes may be lost.

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_operator_types::inspection::{Data, Report, Verdict, problem_summary};
use etcd_operator_types::{Timestamp, quorum_of};

const DAMAGED_DATA: &str = "docs/damaged-data.md";

/// How long the report of a node that is not retired counts. Members that reconnect accept writes
/// again.
const MAX_REPORT_AGE: Duration = Duration::from_secs(15 * 60);

/// A node, and the intact data of its member.
type Candidate<'r> = (&'r Report, &'r Data);

/// Compares the reports of the nodes of one cluster.
///
/// As in a Raft election, the log with the later last term is the more recent, and for equal terms
/// the longer one. Every acknowledged entry, including membership changes, is in the logs of a
/// majority of the voters. So if the compared logs intersect every majority, the most recent one
/// has all acknowledged writes. The voters are taken from that log, including the changes that it
/// does not know to be committed. A log's saved commit index is only a lower bound, and is not
/// used.
#[must_use]
pub fn compare(reports: &[Report]) -> Verdict {
    if let Some(why) = rejection(reports) {
        return Verdict::no_survivor(why, Vec::new());
    }
    let mut notes = Vec::new();
    // Every acknowledged write is in some voters' logs, so a learner's log adds nothing to them.
    let (learners, mut voters): (Vec<_>, Vec<_>) =
        candidates(reports, &mut notes).into_iter().partition(|(_, data)| is_learner(data));
    for (report, data) in &learners {
        notes.push(format!(
            "{} is excluded: its member was a learner, and etcd cannot start a cluster from a \
             learner's data (its log reaches term {} and index {})",
            report.node, data.last_term, data.last_index
        ));
    }
    let clusters: BTreeSet<&str> =
        voters.iter().map(|(report, _)| report.cluster_id.as_str()).collect();
    if clusters.len() > 1 {
        let clusters = Vec::from_iter(clusters).join(", ");
        let why = format!("the nodes have data from different etcd clusters: {clusters}");
        return Verdict::no_survivor(why, notes);
    }
    // The most recent log comes first. The node's name breaks ties.
    voters.sort_by(|(a, x), (b, y)| {
        (y.last_term, y.last_index)
            .cmp(&(x.last_term, x.last_index))
            .then_with(|| a.node.cmp(&b.node))
    });
    let Some(&(survivor, data)) = voters.first() else {
        let why = if learners.is_empty() {
            format!(
                "no inspected node has intact member data; inspect all other disks, and if they are \
                 damaged too, use `recover from-salvage` (see {DAMAGED_DATA})"
            )
        } else {
            format!(
                "no inspected node has intact data of a voter; if no other disk is left, use \
                 `recover from-salvage` on a learner's (see {DAMAGED_DATA}), or restore a backup"
            )
        };
        return Verdict::no_survivor(why, notes);
    };
    let newest = reports
        .iter()
        .filter_map(|report| Timestamp::parse(&report.time))
        .max()
        .unwrap_or_default();
    let mut counted = BTreeSet::new();
    for &(report, data) in &voters {
        match why_not_counted((report, data), survivor, newest) {
            Some(why) => notes.push(format!(
                "{} does not count towards ruling out lost writes: {why}",
                report.node
            )),
            None => drop(counted.insert(data.member_id.as_str())),
        }
    }
    survivor_verdict((survivor, data), &counted, notes)
}

/// Why the reports cannot or need not be compared.
fn rejection(reports: &[Report]) -> Option<String> {
    let clusters: BTreeSet<_> =
        reports.iter().map(|report| (&report.namespace, &report.cluster)).collect();
    if clusters.len() > 1 {
        return Some("the reports are from different EtcdClusters".into());
    }
    let mut nodes: Vec<&str> = reports.iter().map(|report| report.node.as_str()).collect();
    nodes.sort_unstable();
    if let Some((node, _)) = nodes.iter().zip(nodes.iter().skip(1)).find(|(a, b)| a == b) {
        return Some(format!("there are two reports of {node}; keep the newer one"));
    }
    let report = reports.iter().find(|report| report.quorum.is_some())?;
    Some(format!("according to {}, {}", report.node, report.quorum_summary()))
}

/// The nodes with intact data of the newest lineage. It adds a note for each of the others.
fn candidates<'r>(reports: &'r [Report], notes: &mut Vec<String>) -> Vec<Candidate<'r>> {
    let newest = reports.iter().max_by_key(|report| report.lineage);
    let (lineage, cluster) =
        newest.map_or((0, ""), |report| (report.lineage, report.cluster_id.as_str()));
    // The lineage alone is not enough: a node that was retired and then rejoined its cluster has a
    // higher one than the others.
    let (superseded, current): (Vec<&Report>, Vec<&Report>) =
        reports.iter().partition(|report| report.lineage < lineage && report.cluster_id != cluster);
    for report in superseded {
        notes.push(format!(
            "{} is excluded: its lineage {} is from before the last recovery (lineage {lineage})",
            report.node, report.lineage
        ));
    }
    notes.extend(reports.iter().filter_map(|report| {
        Some(format!("{}: {}", report.node, problem_summary(&report.certificates)?))
    }));
    for report in current.iter().filter(|report| report.own().is_none()) {
        let why = match report.data.iter().find(|data| data.is_own) {
            _ if report.removed => "its member was removed from the cluster",
            Some(data) => &data.problem,
            None => "it has no member data",
        };
        notes.push(format!("{} is excluded: {why}", report.node));
    }
    current.into_iter().filter_map(|report| Some((report, report.own()?))).collect()
}

/// Whether the member is a learner at the end of its own log.
fn is_learner(data: &Data) -> bool {
    data.voters.last().is_some_and(|voters| !voters.contains(&data.member_id))
}

/// A log does not count if it may have lost entries, or may have gained some since its report.
fn why_not_counted(
    (report, data): Candidate<'_>,
    survivor: &Report,
    newest: Timestamp,
) -> Option<String> {
    if !data.suspect.is_empty() {
        return Some(data.suspect.clone());
    }
    let age = newest.since(Timestamp::parse(&report.time).unwrap_or(newest));
    // The survivor's later writes are in the data from which the cluster is rebuilt.
    (report.node != survivor.node && !report.is_retired && age > MAX_REPORT_AGE).then(|| {
        format!(
            "its report is {} min older than the newest, so it may have accepted writes since; \
             inspect it again",
            age.as_secs() / 60
        )
    })
}

/// Checks whether the `counted` members intersect every majority of the survivor's voter sets.
fn survivor_verdict(
    (survivor, data): Candidate<'_>,
    counted: &BTreeSet<&str>,
    notes: Vec<String>,
) -> Verdict {
    let compared =
        |voters: &Vec<String>| voters.iter().filter(|id| counted.contains(id.as_str())).count();
    let meets_every_majority =
        |voters: &Vec<String>| compared(voters) > voters.len() - quorum_of(voters.len());
    let complete = !data.voters.is_empty() && data.voters.iter().all(meets_every_majority);
    let last = format!("its log reaches term {} and index {}", data.last_term, data.last_index);
    let weakest =
        data.voters.iter().min_by_key(|voters| (meets_every_majority(voters), compared(voters)));
    let because = match weakest {
        Some(voters) if complete => format!(
            "{last}; the logs of {} of {} voters were compared, so it has every acknowledged write",
            compared(voters),
            voters.len()
        ),
        Some(voters) => format!(
            "{last}; only the logs of {} of {} voters were compared, so acknowledged writes may be \
             missing. Add reports from the other nodes if their disks are readable",
            compared(voters),
            voters.len()
        ),
        None => format!(
            "{last}; it does not record the voters, so it is not known whether writes are missing"
        ),
    };
    Verdict { survivor: Some(survivor.node.clone()), complete, because, notes }
}

/// A lineage above all that this node and the compared nodes know of. Nodes that were retired for
/// this recovery already know its lineage, so only that of their data counts.
#[must_use]
pub fn next_lineage(own: &Report, others: &[Report]) -> u64 {
    let others = others
        .iter()
        .map(|other| if other.is_retired { other.lineage } else { other.known_lineage });
    others.chain([own.known_lineage, own.lineage]).max().unwrap_or(0).max(1) + 1
}

#[cfg(test)]
mod tests;
