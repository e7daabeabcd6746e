//! Reconstructs the membership over time and checks I5, I7 and I8.

use std::collections::BTreeSet;

use crate::clock::Micros;
use crate::history::{History, Member};
use crate::verdict::{Invariant, Violation};

/// If two lists are at most this far apart, no intermediate change was missed.
const MAX_POLL_GAP: Micros = 400_000;

/// A member list and the period in which it is known to have been current.
#[derive(Clone, Debug)]
pub struct Membership {
    /// When it was first read.
    pub from: Micros,
    /// When the last request that returned it was sent.
    pub until: Micros,
    /// The members.
    pub members: Vec<Member>,
}

impl Membership {
    /// Members that vote.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.learner)
    }

    fn learners(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.learner)
    }

    fn has(&self, id: u64) -> bool {
        self.members.iter().any(|member| member.id == id)
    }

    fn votes(&self, id: u64) -> bool {
        self.voters().any(|member| member.id == id)
    }
}

/// Merges the member lists of all endpoints into one sequence.
///
/// A linearizable list was current at some moment between request and response. A different list is
/// certainly newer only if it was requested after the current one arrived. An overlapping list may
/// be older and is skipped; if it is newer, the next poll returns it again.
pub fn timeline(history: &History) -> Vec<Membership> {
    let Some(cluster) =
        history.lists.iter().min_by_key(|sample| sample.at).map(|sample| sample.cluster)
    else {
        return Vec::new();
    };
    let mut samples: Vec<_> =
        history.lists.iter().filter(|sample| sample.cluster == cluster).collect();
    samples.sort_by_key(|sample| sample.at);
    let mut timeline: Vec<Membership> = Vec::new();
    for sample in samples {
        let Some(members) = history.member_sets.get(sample.set) else { continue };
        match timeline.last_mut() {
            Some(current) if same_roles(&current.members, members) => {
                current.until = current.until.max(sample.sent);
                // A later list may include names and URLs that were not published before.
                current.members.clone_from(members);
            }
            Some(current) if sample.sent < current.from => {}
            Some(_) | None => timeline.push(Membership {
                from: sample.at,
                until: sample.at,
                members: members.clone(),
            }),
        }
    }
    timeline
}

/// Compares IDs and roles only, because publishing a name or URLs is not a membership change.
fn same_roles(a: &[Member], b: &[Member]) -> bool {
    let roles = |members: &[Member]| {
        members.iter().map(|member| (member.id, member.learner)).collect::<BTreeSet<_>>()
    };
    roles(a) == roles(b)
}

/// The ID of the member at boot etcd's endpoint.
pub fn boot(history: &History) -> Option<u64> {
    let endpoint = history.boot_endpoint.as_deref()?.trim_end_matches('/');
    let index = history.endpoints.iter().position(|url| url == endpoint);
    let answered = history
        .statuses
        .iter()
        .filter(|sample| Some(sample.endpoint) == index)
        .find_map(|sample| sample.answer.as_ref())
        .map(|status| status.member);
    let listed = || {
        history
            .member_sets
            .iter()
            .flatten()
            .find(|member| {
                member.client_urls.iter().any(|url| url.trim_end_matches('/') == endpoint)
            })
            .map(|member| member.id)
    };
    answered.or_else(listed)
}

pub fn check(history: &History, timeline: &[Membership], violations: &mut Vec<Violation>) {
    let boot = boot(history);
    let mut removed = BTreeSet::new();
    for (before, after) in timeline.iter().zip(timeline.iter().skip(1)) {
        check_step(before, after, violations);
        for member in &after.members {
            if removed.contains(&member.id) {
                let invariant = if Some(member.id) == boot { Invariant::I8 } else { Invariant::I7 };
                violations.push(Violation::new(
                    invariant,
                    after.from,
                    format!("member {} was removed and is listed again", name(member)),
                ));
            }
        }
        for member in before.members.iter().filter(|member| !after.has(member.id)) {
            removed.insert(member.id);
            if Some(member.id) == boot {
                check_boot_removal(history, before, after, member.id, violations);
            }
        }
    }
}

/// I5: at most one change is in flight, and members join as learners.
fn check_step(before: &Membership, after: &Membership, violations: &mut Vec<Violation>) {
    let mut report =
        |what: String| violations.push(Violation::new(Invariant::I5, after.from, what));
    let is_gapless = after.from.saturating_sub(before.until) <= MAX_POLL_GAP;
    let added: Vec<&Member> =
        after.members.iter().filter(|member| !before.has(member.id)).collect();
    // Several learners are allowed while the cluster has only one voter.
    let learners = after.learners().count();
    if !added.is_empty() && learners > 1 && before.voters().count() > 1 {
        report(format!(
            "{learners} learners at once in a cluster of {} voters: {}",
            before.voters().count(),
            describe(&after.members)
        ));
    }
    if let Some(member) = added.iter().find(|member| !member.learner).filter(|_| is_gapless) {
        report(format!("{} was added as a voter, not as a learner", name(member)));
    }
    for member in before.voters().filter(|member| after.has(member.id) && !after.votes(member.id)) {
        report(format!("{} was a voter and is a learner", name(member)));
    }
    let removed: Vec<&str> =
        before.voters().filter(|member| !after.has(member.id)).map(name).collect();
    if removed.len() > 1 && is_gapless {
        report(format!(
            "{} voters were removed between two polls: {}",
            removed.len(),
            removed.join(", ")
        ));
    }
}

/// I8: when boot etcd is removed, the remaining members can run without it.
fn check_boot_removal(
    history: &History,
    before: &Membership,
    after: &Membership,
    boot: u64,
    violations: &mut Vec<Violation>,
) {
    let mut report =
        |what: String| violations.push(Violation::new(Invariant::I8, after.from, what));
    let is_gapless = after.from.saturating_sub(before.until) <= MAX_POLL_GAP;
    let remaining: Vec<&Member> = before.voters().filter(|member| member.id != boot).collect();
    if is_gapless {
        if let Some(learner) = before.learners().next() {
            report(format!("boot was removed while {} was a learner", name(learner)));
        }
        if remaining.is_empty() {
            report("boot was removed while it was the only voter".into());
        }
    }
    let voters = after.voters().count();
    if history.size.is_some_and(|size| voters != size) {
        report(format!(
            "boot was removed with {voters} voters remaining, {} are wanted",
            history.size.unwrap_or_default()
        ));
    }
    // After a gap in the polls, current health says nothing about the moment of the removal.
    for member in after.voters().filter(|_| is_gapless) {
        if !super::health::healthy(history, after, member.id, after.from) {
            report(format!("boot was removed while {} did not answer", name(member)));
        }
    }
}

/// Name of a member, or its ID in hex while it has none.
pub fn label(member: &Member) -> String {
    if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() }
}

fn name(member: &Member) -> &str {
    if member.name.is_empty() { "a member without a name" } else { &member.name }
}

/// `cp1, cp2, [cp3]`: learners in brackets.
pub fn describe(members: &[Member]) -> String {
    let mut names: Vec<String> = members
        .iter()
        .map(|member| if member.learner { format!("[{}]", label(member)) } else { label(member) })
        .collect();
    names.sort();
    names.join(", ")
}

/// What changed between two lists.
pub fn difference(before: &Membership, after: &Membership) -> String {
    let mut changes = Vec::new();
    for member in &after.members {
        if !before.has(member.id) {
            changes.push(format!(
                "+{} {:x}",
                if member.learner { "learner" } else { "voter" },
                member.id
            ));
        } else if after.votes(member.id) && !before.votes(member.id) {
            changes.push(format!("promoted {}", label(member)));
        }
    }
    changes.extend(
        before
            .members
            .iter()
            .filter(|member| !after.has(member.id))
            .map(|member| format!("-{}", label(member))),
    );
    changes.join(", ")
}
