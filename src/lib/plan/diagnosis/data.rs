//! Whether the members agree on their data.
//!
//! Every two members are compared by revision, key count and hash. A member that agrees with no
//! majority of the voters is an outlier. With 100, 100 and 90 keys, the advice is to replace the third
//! member. With 100, 100 and 110 it is to save all three, because the majority may have lost keys.
//!
//! A lower revision alone may be lag. But if one member had revision 50 with Raft index 70 committed,
//! then a member that has applied index 70 and is at revision 48 has lost writes.

use super::Severity::Critical;
use super::evidence::Missing;
use super::{Facts, Finding, MANUAL, Member, Problem, Sampled};

/// A member whose data could be read.
struct Replica<'a> {
    name: &'a str,
    data: &'a Sampled,
}

pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    let replicas: Vec<Replica<'_>> = facts.members.iter().filter_map(replica).collect();
    let agreeing_with =
        |own: &Sampled| replicas.iter().filter(|other| !differ(own, other.data)).count();
    if replicas.iter().all(|replica| agreeing_with(replica.data) == replicas.len()) {
        return Vec::new();
    }
    let voters = facts.voters().count();
    let (majority, outliers): (Vec<&Replica<'_>>, Vec<&Replica<'_>>) =
        replicas.iter().partition(|replica| agreeing_with(replica.data) * 2 > voters);
    let outlier_has_more = outliers
        .iter()
        .any(|outlier| majority.iter().any(|other| has_more(outlier.data, other.data)));

    let states = Vec::from_iter(replicas.iter().map(describe)).join(", ");
    let names = Vec::from_iter(outliers.iter().map(|outlier| outlier.name)).join(" and ");
    let save_all = format!(
        "save a snapshot of each member before you replace any: see {MANUAL}#a-corrupt-member"
    );
    let finding = |evidence: String, next: String| {
        vec![Finding::new(Problem::DataDiffers, Critical, evidence, next)]
    };
    if majority.is_empty() || outliers.is_empty() {
        return finding(format!("the members have different data: {states}"), save_all);
    }
    if outlier_has_more {
        return finding(format!("{names} has data that the others lack: {states}"), save_all);
    }
    let replace = format!(
        "stop etcd on {names}, keep its data directory, and replace the member: see \
         {MANUAL}#replacing-a-member"
    );
    finding(format!("the data of {names} differs from the others': {states}"), replace)
}

fn replica(member: &Member) -> Option<Replica<'_>> {
    let data = member.data.as_ref()?.as_ref().ok()?;
    Some(Replica { name: &member.listed.name, data })
}

fn describe(replica: &Replica<'_>) -> String {
    let revision = replica.data.later.revision;
    let keys = replica.data.keys.map(|keys| format!(" with {keys} keys")).unwrap_or_default();
    format!("{} is at revision {revision}{keys}", replica.name)
}

fn has_more(own: &Sampled, other: &Sampled) -> bool {
    has_lost_writes(other, own) || own.keys > other.keys
}

/// Whether a member has applied every entry that another had, and still has a lower revision. A
/// member that merely lags has not applied those entries yet.
fn has_lost_writes(own: &Sampled, other: &Sampled) -> bool {
    own.later.index >= other.earlier.index && own.later.revision < other.earlier.revision
}

fn differ(own: &Sampled, other: &Sampled) -> bool {
    let counts_differ = own.keys.zip(other.keys).is_some_and(|(own, other)| own != other);
    let hashes_differ = match (&own.hash, &other.hash) {
        (Some(own), Some(other)) => own.scope == other.scope && own.value != other.value,
        _ => false,
    };
    has_lost_writes(own, other) || has_lost_writes(other, own) || counts_differ || hashes_differ
}

/// What was compared of the data of a member that responds.
pub(super) fn observation(facts: &Facts, member: &Member, name: &str) -> Result<String, Missing> {
    let voters = facts.voters().count();
    match &member.data {
        _ if member.listed.is_learner => Ok(format!("{name} is a learner, and serves no client")),
        _ if voters == 1 => Ok(format!("{name} is the only voter")),
        Some(Ok(Sampled { keys: Some(keys), .. })) => {
            Ok(format!("{name} has {keys} keys at the common revision"))
        }
        Some(Err(why)) => Err(format!("{name} cannot be read: {why}")),
        Some(Ok(_)) | None => {
            Err(format!("{name} has no revision in common with the others; try again"))
        }
    }
}
