//! The pivot: from one boot member to `size` members on our seats, without boot (see `docs/design/pivot.md`). Level-triggered:
//! everything is derived from what is observed, so that a crash at any point only means that the next controller looks again.
//!
//! In order: preflight → snapshot of boot → seats prepared → learners joined and promoted → clients seen → gate → leader moved →
//! boot drained, removed, killed → tombstone. At size 1 the clients are waited for while the new member is still a learner, so that
//! the time with two voters, of which none may fail, is under a second.

use crate::quorum::{is_healthy, may_remove};
use crate::{
    Boot, BootDrain, BootHost, ClientCounts, Etcd, EtcdHealth, EtcdMember, FAST_LOOK_MS, Gate,
    HoldReason, MemberId, Observed, Plan, Preflight, Removal, SLOW_LOOK_MS, Seat, Snapshot, Step,
    Tombstone, WaitFor, grow, ways,
};

/// gRPC's longest reconnect backoff, 120 s + 20 %, and a second: after that every channel has tried the new members at least once.
/// Stands in for the comparison of counts, never for "none at all".
pub(crate) const CLIENTS_LONGEST_BACKOFF_MS: u64 = 145_000;
/// How old a passed gate may be.
pub(crate) const GATE_FRESH_MS: u64 = 5_000;
/// How long to wait before a gate that was not passed is checked again.
const GATE_RETRY_MS: u64 = 1_000;
/// How often boot may be signalled and come back before a human has to look; at size 1 two voters hang on it.
const DRAIN_ATTEMPTS: u32 = 3;
const DRAIN_ATTEMPTS_AT_SIZE_1: u32 = 2;

/// A removal that was begun comes before everything else: nothing may be started beside it.
pub(crate) fn in_flight(o: &Observed, members: &[EtcdMember]) -> Option<Plan> {
    let Boot::Member { drain, .. } = &o.boot else { return None };
    o.boot.listed(members)?;
    match drain {
        // It is killed if it is removed, and started again after 10 s if it is not: both end this wait.
        BootDrain::Signalled { .. } => Some(Plan::wait(WaitFor::BootDrain)),
        // Who gave the order takes it back when no signal follows. It still stands, so he is gone: boot must not be stopped by an
        // agent that reads the order at some later time.
        BootDrain::Ordered { .. } => Some(Plan::Do(Step::WithdrawBootDrain)),
        BootDrain::None
        | BootDrain::StartedAgain { .. }
        | BootDrain::Failed { .. }
        | BootDrain::Unanswered
        | BootDrain::Gone => None,
    }
}

pub(crate) fn plan(o: &Observed, members: &[EtcdMember]) -> Plan {
    let Boot::Member { snapshot, .. } = &o.boot else { return Plan::Done };
    let Some(boot) = o.boot.listed(members) else { return after_removal(o, members) };

    if let Some(plan) = before_the_first_change(o, members, *snapshot) {
        return plan;
    }
    if let Some(plan) = tried_too_often(o, members) {
        return plan;
    }
    if let Some(plan) = crate::heal::plan(o, members) {
        return plan;
    }
    if let Some(plan) = crate::evict::plan(o, members) {
        return plan;
    }
    // If boot stays, there is no moment of two voters to keep short.
    let promotion = if one_for_one(o) && !o.spec.skip_boot_removal {
        grow::Promotion::ByThePivot
    } else {
        grow::Promotion::WhenCaughtUp
    };
    if let Some(plan) = grow::plan(o, members, promotion) {
        return plan;
    }
    if o.spec.skip_boot_removal {
        return Plan::Done;
    }
    let two_voters = one_for_one(o) && !ours(o, members).is_empty();
    if let Some(plan) = clients_wanted(o, members, two_voters) {
        return plan;
    }
    if o.spec.hold_boot_removal && two_voters && !gate_was_passed(o) {
        // These two voters come from elsewhere, as from a larger size: without boot's gate the way is back, not forward.
        return crate::shrink::back_to_boot(o, members);
    }
    if o.spec.hold_boot_removal && !two_voters {
        return Plan::hold(
            HoldReason::HoldBootRemoval,
            "selfHosted.holdBootRemoval is set; boot etcd stays a member until you set it to false",
        );
    }
    remove_boot(o, members, boot)
}

/// Preflight and snapshot, while boot is still alone. Not repeated once a member of ours is listed.
fn before_the_first_change(
    o: &Observed,
    members: &[EtcdMember],
    snapshot: Snapshot,
) -> Option<Plan> {
    if o.seats.iter().any(|s| grow::listed(s, members).is_some()) {
        return None;
    }
    match &o.preflight {
        Preflight::NotRun => return Some(Plan::Do(Step::RunPreflight)),
        Preflight::Pending { .. } => return Some(Plan::wait(WaitFor::PreflightChecks)),
        Preflight::Failed { reason, message } => return Some(Plan::hold(*reason, message.clone())),
        Preflight::Passed => {}
    }
    if o.spec.preflight_only {
        return Some(Plan::Done);
    }
    match snapshot {
        Snapshot::None => Some(Plan::Do(Step::SnapshotBoot)),
        Snapshot::Pending => Some(Plan::wait(WaitFor::BootSnapshot)),
        Snapshot::Taken | Snapshot::Impossible => None,
    }
}

/// The gate was only checked because the clients had been seen. Counts go up and down with every reconnect, so while the gate counts they
/// are not compared again; and at two voters, where nothing may rest, nothing that was seen is asked for again.
fn clients_wanted(o: &Observed, members: &[EtcdMember], two_voters: bool) -> Option<Plan> {
    let is_ours = |id: &MemberId| {
        o.seats.iter().filter_map(|seat| grow::listed(seat, members)).any(|member| member.id == *id)
    };
    if ways::a_relay_lacks(o, is_ours) && !(two_voters && gate_was_passed(o)) {
        return Some(Plan::wait(WaitFor::ApiServersConnect));
    }
    match clients_seen(o, two_voters)? {
        _ if two_voters && gate_was_passed(o) => None,
        Plan::Wait { what: WaitFor::ApiServersConnect, .. }
            if gate(o).is_none() && !anybody_lost(o) =>
        {
            None
        }
        plan => Some(plan),
    }
}

/// Whether some address has connections to boot and to no new member.
fn anybody_lost(o: &Observed) -> bool {
    match &o.clients {
        ClientCounts::Unknown { .. } => true,
        ClientCounts::Known { remotes, .. } => remotes.iter().any(is_lost),
    }
}

/// Connections from one address of which a few to the new members may be our own: a keeper asks the others for the member list now and
/// then, and cannot be told from an API server, both being root.
const FEW_CONNECTIONS: u32 = 4;

/// Whether a client would lose its etcd with boot. An API server holds a connection per resource to each etcd that it lists, so one that
/// lists the new members has about as many to them as to boot, and one that doesn't has none.
fn is_lost(remote: &crate::RemoteClient) -> bool {
    let best = remote.to_members.iter().copied().max().unwrap_or(0);
    if remote.to_boot <= FEW_CONNECTIONS {
        return remote.to_boot > 0 && best == 0;
    }
    u64::from(best) * 5 < u64::from(remote.to_boot) * 4
}

/// Whether the API servers would go on without boot. `None` = they would.
fn clients_seen(o: &Observed, two_voters: bool) -> Option<Plan> {
    let (since, remotes) = match &o.clients {
        ClientCounts::Unknown { .. } => return Some(Plan::Do(Step::CountClients)),
        ClientCounts::Known { listening_since_ms, remotes } => (*listening_since_ms, remotes),
    };
    let backoff_over = o.now_ms.saturating_sub(since) >= CLIENTS_LONGEST_BACKOFF_MS;
    // One that a member was away from, or all of them were, may not have tried it again yet.
    let are_tried = backoff_over && ways::are_tried(o);
    // No agent stands beside such a boot: that no remote was counted does not mean that there is none, so time alone has to do.
    let is_beside = !matches!(
        o.boot,
        Boot::Member { host: BootHost::Elsewhere, .. }
            | Boot::Member { host: BootHost::Command, snapshot: Snapshot::Impossible, .. }
    );
    // Nor does an agent see the clients of one in a container with a network of its own: the API rests on boot, and so somebody is connected to it.
    let nobody_counts =
        !(o.all_relayed || is_beside && remotes.iter().any(|r| r.to_boot > FEW_CONNECTIONS));
    // At two voters only the first time counts: they cannot wait for what an outage may have done to the clients.
    if nobody_counts && !(are_tried || two_voters && backoff_over) {
        return Some(Plan::wait(WaitFor::ApiServersConnect));
    }
    if let Some(lost) = remotes.iter().find(|r| is_lost(r)) {
        if !are_tried {
            return Some(Plan::wait(WaitFor::ApiServersConnect));
        }
        return Some(Plan::hold(
            HoldReason::ApiServerOnBootMember,
            format!(
                "{} has {} connections to boot etcd but few or none to any new member: an API server there would lose its etcd; \
                 add the new members to its --etcd-servers and restart it",
                lost.ip, lost.to_boot
            ),
        ));
    }
    if nobody_counts && let Some(why) = on_boot_alone(o, remotes) {
        return Some(Plan::hold(
            HoldReason::ApiServerOnBootMember,
            format!(
                "{why}: it would lose its etcd; add the new members to its --etcd-servers and restart it"
            ),
        ));
    }
    let like_boot = |r: &crate::RemoteClient| r.to_members.iter().all(|n| *n >= r.to_boot);
    if !backoff_over && !o.all_relayed && !remotes.iter().all(like_boot) {
        return Some(Plan::wait(WaitFor::ApiServersConnect));
    }
    None
}

/// What tells, where boot's clients cannot be counted, of an API server that lists boot alone: its command line, or that none uses a new member.
fn on_boot_alone(o: &Observed, remotes: &[crate::RemoteClient]) -> Option<String> {
    let Etcd::Known { members, .. } = &o.etcd else { return None };
    let boot = o.boot.listed(members)?.id;
    let lists_ours =
        |a: &crate::ApiServer| members.iter().any(|m| m.id != boot && a.lists.contains(&m.id));
    if let Some(server) = ways::direct(o).find(|a| a.lists.contains(&boot) && !lists_ours(a)) {
        return Some(format!(
            "the API server on {} lists boot etcd and none of the new members",
            server.node
        ));
    }
    let is_used = remotes.iter().any(|r| r.to_members.iter().any(|n| *n > FEW_CONNECTIONS))
        || o.api_servers.iter().any(|a| a.is_relayed && lists_ours(a));
    (!is_used).then(|| "no API server is connected to a new member".to_owned())
}

/// Gate, leader, removal. At size 1 the promotion stands in here, between the gate and the rest.
fn remove_boot(o: &Observed, members: &[EtcdMember], boot: &EtcdMember) -> Plan {
    // With two voters nothing is waited for that the gate has seen already: none of them may fail.
    let two_voters = one_for_one(o) && !ours(o, members).is_empty();
    if !(two_voters && gate_was_passed(o))
        && let Some(plan) = gate(o)
    {
        return plan;
    }
    if let Some((seat, learner)) = learner_of_ours(o, members) {
        // Nothing comes to rest at two voters for want of a way to stop boot.
        return match removal(o, boot) {
            hold @ Plan::Hold { .. } => hold,
            Plan::Do(_) | Plan::Wait { .. } | Plan::Done => {
                grow::promote(o, members, seat, learner)
            }
        };
    }
    let ours = ours(o, members);
    if ours.len() < o.spec.size as usize || !ours.iter().all(|m| is_healthy(m)) {
        return Plan::wait(WaitFor::VotersHealthy);
    }
    if !may_remove(members, boot.id) {
        return Plan::hold(
            HoldReason::ToleranceTooLow,
            "removing boot etcd would leave too few healthy voters; bring the unhealthy members back first",
        );
    }
    if let EtcdHealth::Healthy { is_leader: true, .. } = boot.health {
        return match successor(&ours) {
            Some(to) => Plan::Do(Step::MoveLeader { from: boot.id, to }),
            None => Plan::wait(WaitFor::LearnerCatchesUp),
        };
    }
    // A boot that did not answer may still lead: only a leader among ours proves that its removal ends no leadership.
    if !ours.iter().any(|m| grow::leads(m)) {
        return Plan::wait(WaitFor::VotersHealthy);
    }
    removal(o, boot)
}

/// One member of ours takes over from boot, by 1→2→1.
fn one_for_one(o: &Observed) -> bool {
    o.spec.size == 1 && o.seats.len() <= 1
}

/// Boot came back each time: at size 1 our voter goes again, so that nothing rests at two voters; then a human has to look.
fn tried_too_often(o: &Observed, members: &[EtcdMember]) -> Option<Plan> {
    let Boot::Member { drain, host, .. } = &o.boot else { return None };
    let limit = if one_for_one(o) { DRAIN_ATTEMPTS_AT_SIZE_1 } else { DRAIN_ATTEMPTS };
    let give_up = match drain {
        BootDrain::StartedAgain { attempt } | BootDrain::Failed { attempt } => *attempt >= limit,
        // Once is enough: who begins to run the command says so.
        BootDrain::Unanswered => true,
        BootDrain::None
        | BootDrain::Ordered { .. }
        | BootDrain::Signalled { .. }
        | BootDrain::Gone => return None,
    };
    // Not at two voters: counting anew would keep them there for ever.
    let two_voters = one_for_one(o) && !ours(o, members).is_empty();
    if o.spec.hold_boot_removal && !two_voters {
        return Some(Plan::Do(Step::WithdrawBootDrain));
    }
    if !give_up {
        return None;
    }
    if two_voters {
        return Some(crate::shrink::back_to_boot(o, members));
    }
    if *drain == BootDrain::Unanswered {
        return Some(Plan::hold(
            HoldReason::BootCommandMissing,
            "boot etcd must be stopped by a command (selfHosted.stopBoot), but the command has not been run; run `etcd-operator \
             pivot --boot-command <program>` on a machine that can run that program, and the pivot continues",
        ));
    }
    let look = match host {
        BootHost::Command => "check the output of the boot command (on the pivot command's stderr)",
        BootHost::StaticPod | BootHost::NotFound | BootHost::Elsewhere => {
            "check the agent's log on its node"
        }
    };
    Some(Plan::hold(
        HoldReason::BootCameBack,
        format!(
            "boot etcd had to be restarted after each attempt to stop it; {look}, then set selfHosted.holdBootRemoval to true \
             and back to false"
        ),
    ))
}

/// Whether the gate was passed with the members that are listed now, at whatever time.
fn gate_was_passed(o: &Observed) -> bool {
    match o.gate {
        Gate::Passed { .. } => true,
        Gate::NotChecked | Gate::NotYet { .. } | Gate::HashMismatch { .. } => false,
    }
}

fn gate(o: &Observed) -> Option<Plan> {
    match &o.gate {
        Gate::Passed { at_ms } if o.now_ms.saturating_sub(*at_ms) <= GATE_FRESH_MS => None,
        Gate::NotYet { at_ms, .. } if o.now_ms.saturating_sub(*at_ms) < GATE_RETRY_MS => {
            Some(Plan::Wait { what: WaitFor::BootRemovalGate, look_again_ms: FAST_LOOK_MS })
        }
        Gate::HashMismatch { what } => Some(Plan::hold(
            HoldReason::HashMismatch,
            format!(
                "the members' hashes differ: {what}; do not continue: compare them with `etcdctl endpoint hashkv`, and if in \
                 doubt restore from the snapshot of boot etcd"
            ),
        )),
        Gate::NotChecked | Gate::Passed { .. } | Gate::NotYet { .. } => {
            Some(Plan::Do(Step::CheckGate))
        }
    }
}

fn ours<'a>(o: &Observed, members: &'a [EtcdMember]) -> Vec<&'a EtcdMember> {
    o.seats.iter().filter_map(|s| grow::listed(s, members)).filter(|m| !m.is_learner).collect()
}

fn learner_of_ours<'a>(o: &'a Observed, members: &[EtcdMember]) -> Option<(&'a Seat, MemberId)> {
    o.seats
        .iter()
        .find_map(|s| grow::listed(s, members).filter(|m| m.is_learner).map(|m| (s, m.id)))
}

/// Who is to lead: the voter with the least lag, on two samples.
pub(crate) fn successor(ours: &[&EtcdMember]) -> Option<MemberId> {
    ours.iter()
        .filter_map(|m| match m.health {
            EtcdHealth::Healthy { lag: (now, Some(before)), .. }
                if now <= grow::CAUGHT_UP_ENTRIES && before <= grow::CAUGHT_UP_ENTRIES =>
            {
                Some((now.max(before), m.id))
            }
            EtcdHealth::Healthy { .. } | EtcdHealth::Unhealthy | EtcdHealth::Unknown => None,
        })
        .min()
        .map(|(_, id)| id)
}

fn removal(o: &Observed, boot: &EtcdMember) -> Plan {
    let Boot::Member { host, drain, .. } = &o.boot else { return Plan::Done };
    let dead = boot.health == EtcdHealth::Unknown;
    let how = match host {
        BootHost::StaticPod | BootHost::Command => Removal::Drain { attempt: attempts(*drain) + 1 },
        BootHost::Elsewhere => Removal::Alive,
        // It doesn't answer and its node has no such process: there is nothing to drain.
        BootHost::NotFound if dead => Removal::Alive,
        BootHost::NotFound => {
            return Plan::hold(
                HoldReason::BootProcessNotFound,
                "boot etcd responds, but the agent on its node finds no etcd process or no static pod manifest for it; see the \
                 status of the EtcdMember <cluster>--boot, or run the pivot command with --boot-command if boot etcd is not a \
                 static pod",
            );
        }
    };
    Plan::Do(Step::RemoveBoot { boot: boot.id, how })
}

fn attempts(drain: BootDrain) -> u32 {
    match drain {
        BootDrain::None | BootDrain::Unanswered | BootDrain::Gone => 0,
        BootDrain::Ordered { attempt }
        | BootDrain::Signalled { attempt }
        | BootDrain::StartedAgain { attempt }
        | BootDrain::Failed { attempt } => attempt,
    }
}

/// Boot is no longer listed: its process goes, and something is left that keeps it from coming back.
fn after_removal(o: &Observed, members: &[EtcdMember]) -> Plan {
    let Boot::Member { id, tombstone, .. } = &o.boot else { return Plan::Done };
    if id.is_none() {
        // The endpoint answers for a cluster in which no member has its URL: nothing is known about boot, so nothing is done.
        return Plan::hold(
            HoldReason::BootUnreachable,
            "no member advertises selfHosted.bootMemberClientEndpoint as its client URL; correct the field, or boot etcd's \
             --advertise-client-urls",
        );
    }
    match tombstone {
        Tombstone::None => Plan::Do(Step::TombstoneBoot),
        // Its node may have died right after boot, and the members need somebody all the same.
        Tombstone::Pending => match crate::steady(o, members) {
            Plan::Done => {
                Plan::Wait { what: WaitFor::BootTombstone, look_again_ms: SLOW_LOOK_MS / 10 }
            }
            plan => plan,
        },
        Tombstone::Set | Tombstone::Impossible => crate::steady(o, members),
    }
}
