//! The repairs of `doctor --fix`. Each is a series of steps, and the cluster is observed again
//! before every step. They reuse the operator's own rules, on a cluster that has only etcd's member
//! list and no EtcdMember objects.
//!
//! [`Repair::next`] is a pure function of the facts. For a full database it returns `Compact`, then
//! `Defragment` for one member at a time with `Wait` in between, then `Disarm`, and at last `Done`.

use etcd_operator_types::{Bytes, MemberId};

pub use super::finding::Repair;
use super::node::LOG_RESERVE;
use super::space::would_shrink;
use super::{Facts, Fault, Listing, Member, members};
use crate::base::is_caught_up;
use crate::base::quorum::is_healthy;
use crate::maintenance::{defragment, leader, nospace};
use crate::{EtcdHealth, ListedMember, Plan, Space, Step};

/// What a repair does next.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the same fields recur")]
pub enum Action {
    /// `MemberUpdate`. It is rolled back if the cluster does not serve afterwards.
    UpdatePeerUrl { member: MemberId, url: String },
    /// `MemberRemove`.
    Remove { member: MemberId },
    /// Compacts the old revisions away.
    Compact,
    /// Defragments a member.
    Defragment { member: MemberId },
    /// Disarms a member's NOSPACE alarm.
    Disarm { member: MemberId },
    /// Transfers the leadership.
    MoveLeader { from: MemberId, to: MemberId },
    /// Observes again. The text says what is awaited.
    Wait(&'static str),
    /// Gives up, for this reason.
    Refuse(String),
    /// The repair is complete.
    Done,
}

const HEALTHY: &str = "all members to be healthy and to catch up";

impl Repair {
    /// What it will do, for the administrator to confirm.
    #[must_use]
    pub fn describe(&self, facts: &Facts) -> String {
        let pause =
            "one at a time; each serves no clients meanwhile, for about a second per 100 MB";
        match self {
            Self::Salvage => describe_salvage(facts),
            Self::UpdatePeerUrl { member, url } => {
                format!("Change the peer URL of {} to {url}", facts.name(*member))
            }
            Self::Remove { member } => format!(
                "Remove the member {}. It can never rejoin with its data",
                facts.name(*member)
            ),
            Self::FreeSpace { .. } if !self.needs_snapshot(facts) => {
                "Disarm the alarm, because every database is below its quota".into()
            }
            Self::FreeSpace { compacts } => {
                let work = if *compacts {
                    "Compact the old revisions, then defragment"
                } else {
                    "Defragment"
                };
                let disarm =
                    if facts.space.full.is_empty() { "" } else { ", and disarm the alarm" };
                let warning = if facts.members.iter().any(|member| is_down(&member.listed)) {
                    ". A voter is down, so reads may pause on all members"
                } else {
                    ""
                };
                format!(
                    "{work} the members that are full ({pause}){disarm}. No key is deleted{warning}"
                )
            }
            Self::Defragment { members } => {
                let names = Vec::from_iter(members.iter().map(|id| facts.name(*id)));
                format!("Defragment {} ({pause})", names.join(", "))
            }
            Self::MoveLeader => "Move the leadership to a member with a faster disk".into(),
        }
    }

    /// Whether a snapshot should be saved before this repair, because it rewrites a database or
    /// changes the member list.
    #[must_use]
    pub fn needs_snapshot(&self, facts: &Facts) -> bool {
        match self {
            Self::FreeSpace { compacts } => {
                *compacts || facts.space.databases.iter().any(would_shrink)
            }
            Self::UpdatePeerUrl { .. } | Self::Remove { .. } | Self::Defragment { .. } => true,
            // A salvage keeps the old directory.
            Self::Salvage | Self::MoveLeader => false,
        }
    }

    /// The next step. `facts.space` records the steps that have been taken.
    #[must_use]
    pub fn next(&self, facts: &Facts) -> Action {
        if facts.is_managed {
            return Action::Refuse(super::LEFT_TO_OPERATOR.into());
        }
        if facts.listing != Listing::Linearizable {
            return Action::Wait("a quorum");
        }
        let listed = facts.listed();
        match self {
            Self::Salvage => Action::Done,
            Self::UpdatePeerUrl { member, url } => update_peer_url(&listed, *member, url),
            Self::Remove { member } => remove(facts, &listed, *member),
            // Only the repairs above may run while members disagree on their data.
            _ if !facts.corrupt.is_empty() => {
                Action::Refuse("etcd has raised the alarm CORRUPT".into())
            }
            Self::FreeSpace { .. } if facts.members.iter().any(may_be_defragmenting) => {
                Action::Wait("a voter that its peers reach to respond here")
            }
            Self::FreeSpace { compacts } => free_space(facts, &listed, *compacts),
            Self::Defragment { members } => defragment_next(facts, &listed, members),
            Self::MoveLeader => action(facts, leader::off_slow_disk(&listed)),
        }
    }
}

fn update_peer_url(listed: &[ListedMember], member: MemberId, url: &String) -> Action {
    let entry = listed.iter().find(|entry| entry.id == member);
    if entry.is_none_or(|entry| entry.peer_urls.contains(url)) {
        return Action::Done;
    }
    // Wait until all other voters are healthy. If the new URL cuts this member off, changing it
    // back needs a quorum without this member.
    if listed.iter().any(|other| other.id != member && is_down(other)) {
        return Action::Wait(HEALTHY);
    }
    Action::UpdatePeerUrl { member, url: url.clone() }
}

fn remove(facts: &Facts, listed: &[ListedMember], member: MemberId) -> Action {
    if listed.iter().all(|entry| entry.id != member) {
        return Action::Done;
    }
    refusal(facts, member).map_or(Action::Remove { member }, Action::Refuse)
}

/// A voter that only its peers reach may still be defragmenting for a command that was interrupted.
fn may_be_defragmenting(member: &Member) -> bool {
    is_down(&member.listed) && member.is_connected && member.listed.health == EtcdHealth::Unknown
}

/// A member pauses while it defragments, so all members must have caught up before the next one starts.
fn defragment_next(facts: &Facts, listed: &[ListedMember], members: &[MemberId]) -> Action {
    let is_done = |id: &MemberId| facts.space.defragmented.iter().any(|(done, _)| done == id);
    let due = members
        .iter()
        .filter(|id| !is_done(id))
        .filter_map(|id| listed.iter().find(|member| member.id == *id));
    // etcd cannot defragment a learner.
    let mut due = due.filter(|member| !member.is_learner).peekable();
    if due.peek().is_some() && !listed.iter().all(is_caught_up) {
        return Action::Wait(HEALTHY);
    }
    action(facts, defragment::next(listed, due))
}

/// The next step of the operator's own repair of NOSPACE. That disarms the alarm at 95% of the
/// quota, which would leave the finding `NearQuota`. So each database that is near its quota is
/// defragmented first.
fn free_space(facts: &Facts, listed: &[ListedMember], compacts: bool) -> Action {
    let space =
        Space { is_compacted: facts.space.is_compacted || !compacts, ..facts.space.clone() };
    let plan = nospace::repair(&space, listed, &[], facts.now);
    let is_due = |member: &&ListedMember| {
        let is_done = space.defragmented.iter().any(|(id, _)| *id == member.id);
        is_healthy(member)
            && !member.is_learner
            && !is_done
            && space.of(member.id).is_some_and(would_shrink)
    };
    let due = listed.iter().filter(is_due);
    match plan {
        None if !space.is_compacted => Action::Compact,
        None | Some(Plan::Do(Step::DisarmNoSpace { .. })) if due.clone().all(is_caught_up) => {
            action(facts, defragment::next(listed, due).or(plan))
        }
        None | Some(Plan::Do(Step::DisarmNoSpace { .. })) => Action::Wait(HEALTHY),
        plan => action(facts, plan),
    }
}

fn describe_salvage(facts: &Facts) -> String {
    let Some(node) = &facts.node else { return String::new() };
    let is_damaged = node.faults.iter().any(|fault| matches!(fault, Fault::Damaged(_)));
    let checks = if node.may_serve {
        "Check the manifests, the kubelet and the space, and try the salvage on a copy"
    } else {
        "Check the manifests and the space"
    };
    if is_damaged || node.stopped_pods.iter().any(|pod| pod == "etcd") {
        format!(
            "{checks}. Stop etcd and the other control-plane pods, salvage {}, and keep its directory \
             `member` untouched under another name. Restore the result with a revision bump, start \
             the pods, and check that the API serves. If the result is partial, ask again",
            node.data_dir
        )
    } else {
        format!("Start {}, and check that the API serves", node.stopped_pods.join(", "))
    }
}

fn is_down(member: &ListedMember) -> bool {
    !member.is_learner && !is_healthy(member)
}

/// Why a member that the administrator has declared dead must not be removed.
#[must_use]
pub fn refusal(facts: &Facts, member: MemberId) -> Option<String> {
    if facts.is_managed {
        return Some(super::LEFT_TO_OPERATOR.into());
    }
    members::why_not_removable(facts, member)
}

/// Translates a plan of the operator's rules into a step that this command can take.
fn action(facts: &Facts, plan: Option<Plan>) -> Action {
    match plan {
        None | Some(Plan::Done) => Action::Done,
        Some(Plan::Wait { .. }) => Action::Wait(HEALTHY),
        Some(Plan::Hold { next_step, .. }) => Action::Refuse(next_step),
        Some(Plan::Do(Step::Compact)) => Action::Compact,
        Some(Plan::Do(Step::Defragment { member })) => {
            lacks_room(facts, member).map_or(Action::Defragment { member }, Action::Refuse)
        }
        Some(Plan::Do(Step::DisarmNoSpace { member })) => Action::Disarm { member },
        Some(Plan::Do(Step::MoveLeader { from, to })) => Action::MoveLeader { from, to },
        Some(Plan::Do(other)) => Action::Refuse(format!("{} needs the operator", other.kind())),
    }
}

/// Why a member's disk has no room for the second database that a defragmentation writes. Only this
/// machine's disk is known, so other members always pass.
fn lacks_room(facts: &Facts, member: MemberId) -> Option<String> {
    let disk = facts.node.as_ref().filter(|node| node.member == Some(member))?.disk.as_ref()?;
    let needed = facts.space.of(member)?.in_use + LOG_RESERVE;
    (disk.free < needed).then(|| {
        format!(
            "the defragmentation of {} needs {} in {}, where {} are free; free space there, and \
             run this again",
            facts.name(member),
            Bytes(needed),
            disk.path,
            Bytes(disk.free)
        )
    })
}
