//! Whether the members agree on their data.

use super::Severity::Critical;
use super::evidence::Missing;
use super::{Facts, Finding, MANUAL, Member, Problem, Sampled};

pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    let sampled =
        facts.members.iter().filter_map(|it| Some((it, it.data.as_ref()?.as_ref().ok()?)));
    let all = Vec::from_iter(sampled);
    let opponents = |own: &Sampled| all.iter().filter(|(_, other)| differ(own, other)).count();
    if all.iter().all(|(_, it)| opponents(it) == 0) {
        return Vec::new();
    }
    let voters = facts.members.iter().filter(|it| !it.listed.is_learner).count();
    let (most, odd): (Vec<_>, Vec<_>) =
        all.iter().partition(|(_, it)| (all.len() - opponents(it)) * 2 > voters);
    let describe = |(member, data): &(&Member, &Sampled)| {
        let keys = data.keys.map(|keys| format!(" with {keys} keys")).unwrap_or_default();
        format!("{} is at revision {}{keys}", member.listed.name, data.later.1)
    };
    let states = Vec::from_iter(all.iter().map(describe)).join(", ");
    let names = Vec::from_iter(odd.iter().map(|(it, _)| it.listed.name.as_str())).join(" and ");
    // A majority may have lost what one member still has.
    let has_more =
        |own: &Sampled| most.iter().any(|(_, it)| is_behind(it, own) || own.keys > it.keys);
    let (evidence, next) = match most.is_empty() || odd.is_empty() {
        false if !odd.iter().any(|(_, it)| has_more(it)) => (
            format!("the data of {names} differs from the others': {states}"),
            format!(
                "stop etcd on {names}, keep its data directory, and replace the member: see \
                 {MANUAL}#replacing-a-member"
            ),
        ),
        is_open => (
            match is_open {
                true => format!("the members have different data: {states}"),
                false => format!("{names} has data that the others lack: {states}"),
            },
            format!(
                "save a snapshot of each member before you replace any: see {MANUAL}#a-corrupt-member"
            ),
        ),
    };
    vec![Finding::new(Problem::DataDiffers, Critical, evidence, next)]
}

/// Whether a member has applied all that another had, and is at a lower revision than that was.
fn is_behind(own: &Sampled, other: &Sampled) -> bool {
    let ((applied, revision), (had, committed)) = (own.later, other.earlier);
    applied >= committed && revision < had
}

fn differ(a: &Sampled, b: &Sampled) -> bool {
    let hashes = a.hash.as_ref().zip(b.hash.as_ref());
    is_behind(a, b)
        || is_behind(b, a)
        || a.keys.zip(b.keys).is_some_and(|(a, b)| a != b)
        || hashes.is_some_and(|(a, b)| a.0 == b.0 && a.1 != b.1)
}

/// What was compared of the data of a member that responds.
pub(super) fn observation(facts: &Facts, member: &Member, name: &str) -> Result<String, Missing> {
    let voters = facts.members.iter().filter(|member| !member.listed.is_learner).count();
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
