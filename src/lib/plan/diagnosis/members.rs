//! The findings about single members.
//!
//! Each rule is a function that returns at most one finding. Absence and lag are judged only while there
//! is a quorum, since all members look unhealthy without one. [`may_remove_dead`] guards `--fix --dead`.

use std::time::Duration;

use etcd_operator_types::{EtcdVersion, MemberId, Syncs};

use super::Severity::{Advice, Critical, Warning};
use super::{
    Answer, FIX, Facts, Finding, Listing, Member, Problem, Repair, Stalls, identity, quorum,
};
use crate::base::quorum::{is_healthy, leaves_a_quorum};
use crate::base::{leads, removal_command};
use crate::maintenance::leader::is_only_slow_voter;
use crate::{EtcdHealth, ListedMember, Tolerance};

/// Half of etcd's default heartbeat interval. A write needs a round trip to a quorum.
const SLOW_LINK: Duration = Duration::from_millis(50);
const FASTER_DISK: &str =
    "find what else uses that disk (`iostat -x 1`), or give etcd a faster one";
/// The number of elections in an hour that is reported. A rolling restart of five members causes
/// fewer.
const FREQUENT_ELECTIONS: u64 = 6;
/// The largest difference between two clocks that is not reported. etcd warns at one second, and
/// each of the two readings may be half a second off.
const CLOCK_SKEW_MS: i64 = 2000;
/// The first patch releases in which a watch that changes members cannot go backwards (etcd#20221),
/// and a defragmentation cannot corrupt a member that receives a snapshot (etcd#20271).
const FIXED_VERSIONS: [EtcdVersion; 2] = [EtcdVersion::new(3, 5, 23), EtcdVersion::new(3, 6, 5)];

pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    let listed = facts.listed();
    let mut all = Vec::from_iter(quorum::finding(facts, &listed));
    for member in &facts.members {
        if facts.listing == Listing::Linearizable {
            all.extend(absent(facts, member, &listed).or_else(|| lags(member)));
        }
        all.extend(peer_url(facts, member));
        all.extend(slow_disk(member, &listed).or_else(|| stalling_disk(member)));
        all.extend(slow_link(facts, member));
    }
    all.extend(client_url(facts));
    all.extend([elections(facts), clock_skew(facts), known_bug(facts)].into_iter().flatten());
    all
}

/// A member that takes no part in a cluster that has a quorum.
fn absent(facts: &Facts, member: &Member, all: &[ListedMember]) -> Option<Finding> {
    let listed = &member.listed;
    let error = &member.error;
    let id = listed.id;
    let name = facts.name(listed.id);
    if is_healthy(listed) || facts.corrupt.contains(&id) && listed.health != EtcdHealth::Unknown {
        return None;
    }
    if member.is_silent_but_may_run() {
        return None;
    }
    // The finding Split has the cause and the remedy.
    if identity::is_split_off(facts, member) && !facts.declared_dead.contains(&id) {
        return None;
    }
    let (problem, evidence) = match listed.health {
        _ if listed.name.is_empty() => (
            Problem::MemberNeverStarted,
            format!(
                "member {id} ({}) was added, but has never started",
                listed.peer_urls.join(",")
            ),
        ),
        EtcdHealth::Unknown => (Problem::MemberDown, format!("{name} does not respond: {error}")),
        EtcdHealth::Unhealthy | EtcdHealth::Healthy { .. } => {
            (Problem::MemberDown, format!("{name} reports: {error}"))
        }
    };
    let is_removable = may_remove_dead(member, all) && !facts.is_managed;
    let mut next = match facts.own().filter(|own| own.listed.id == id) {
        Some(_) if listed.health == EtcdHealth::Unknown => "see the finding above".to_owned(),
        Some(_) => quorum::advice_on_peers(facts),
        None => "run this command on its machine, to see why".to_owned(),
    };
    if is_removable {
        next += &format!(". If it is gone for good, add `--fix --dead {name}` to this command");
    }
    let is_quorum_at_risk = !listed.is_learner && Tolerance::of(all) <= Tolerance(0);
    let finding =
        Finding::new(problem, if is_quorum_at_risk { Critical } else { Warning }, evidence, next);
    let is_declared = is_removable && facts.declared_dead.contains(&id);
    Some(finding.with_repair(is_declared.then_some(Repair::Remove { member: id })))
}

/// Whether neither this command nor a peer reaches a member, and the others are a quorum.
pub(super) fn may_remove_dead(member: &Member, all: &[ListedMember]) -> bool {
    let is_down = member.listed.health == EtcdHealth::Unknown && !member.is_silent_but_may_run();
    is_down && !member.is_connection_unknown && leaves_a_quorum(all, member.listed.id)
}

/// The command that removes a member, if that is down and the others keep a quorum.
pub(crate) fn removal(member: &ListedMember, all: &[ListedMember]) -> Option<String> {
    removal_command(all, member.id).filter(|_| !is_healthy(member))
}

fn lags(member: &Member) -> Option<Finding> {
    let name = &member.listed.name;
    let entries = member.overdue_entries;
    (entries > 0).then(|| {
        let evidence =
            format!("{name} has not applied {entries} entries that were committed seconds ago");
        let next = "unless it has just started, check its disk, its CPU and its link to the leader";
        Finding::new(Problem::MemberLags, Warning, evidence, next)
    })
}

/// A member that listens at another peer URL than its listed one, or is not reachable at that one.
fn peer_url(facts: &Facts, member: &Member) -> Option<Finding> {
    let listed = &member.listed;
    let own = facts.node.as_ref().filter(|node| node.member == Some(listed.id));
    if let Some(url) = own.and_then(|node| node.actual_peer_url.as_ref()) {
        // A learner gets advice but no repair. Before etcd 3.5.31 and 3.6.12, `MemberUpdate` would
        // make it a voter.
        let repair = Repair::UpdatePeerUrl { member: listed.id, url: url.clone() };
        let finding = misaddressed(listed, url);
        return Some(if listed.is_learner {
            finding
        } else {
            Finding { next: FIX.into(), ..finding }.with_repair(Some(repair))
        });
    }
    let why = match &facts.peer(listed.id).filter(|_| is_healthy(listed))?.answer {
        Answer::Refused(why) | Answer::Silent(why) => why,
        Answer::Etcd(_) | Answer::Untrusted(_) | Answer::Rejects(_) | Answer::NoEtcdReply(_) => {
            return None;
        }
    };
    let urls = listed.peer_urls.join(",");
    let mut evidence =
        format!("{} responds to clients, but not at its peer URL {urls}: {why}", listed.name);
    let next = if let Some(ip) = own.and_then(|node| node.missing_address) {
        evidence += &format!(". It runs on this machine, which no longer has the address {ip}");
        "give the machine that address again, or follow docs/runbooks/addresses-changed.md. If a \
         router translates that address, check its rule instead"
    } else if own.is_some() {
        "compare that URL with etcd's --listen-peer-urls, and check this machine's firewall"
    } else {
        "run this command on its machine; if the URL is right, check the firewall"
    };
    Some(Finding::new(Problem::WrongPeerUrl, Warning, evidence, next))
}

fn client_url(facts: &Facts) -> Option<Finding> {
    let error = facts.node.as_ref()?.client_url_error.as_ref()?;
    let name = &facts.own()?.listed.name;
    let evidence = format!("{name} responds, but not at its advertised client URL {error}");
    let next = if facts.is_managed {
        super::AFTER_ADDRESS_CHANGE
    } else if error.contains("certificate") {
        "issue etcd's server and peer certificates for that address; for kubeadm, see step 1 of \
         docs/runbooks/addresses-changed.md#one-adopted-member"
    } else {
        "add that URL to --listen-client-urls, or correct --advertise-client-urls, and restart etcd"
    };
    Some(Finding::new(Problem::WrongClientUrl, Warning, evidence, next))
}

/// A member that is configured with `url`, and listed with another.
pub(crate) fn misaddressed(member: &ListedMember, url: &str) -> Finding {
    let ListedMember { name, id, .. } = member;
    let listed = member.peer_urls.join(",");
    let evidence = format!("etcd lists {name} at {listed}, and its configuration says {url}");
    let next = format!("run `etcdctl member update {id} --peer-urls={url}`");
    Finding::new(Problem::WrongPeerUrl, Warning, evidence, next)
}

fn slow_disk(member: &Member, all: &[ListedMember]) -> Option<Finding> {
    let listed = &member.listed;
    let syncs = member.syncs.filter(|_| member.listed.is_slow)?;
    let evidence = format!(
        "{}{} took {} ms on average for its last {} syncs, and more than {} ms for most; etcd \
         needs 10 ms",
        listed.name,
        if leads(listed) { ", the leader," } else { "" },
        syncs.mean().as_millis(),
        syncs.count,
        Syncs::SLOW.as_millis()
    );
    let should_move_leader = leads(listed) && is_only_slow_voter(listed, all);
    let next = if should_move_leader {
        format!("{FIX} to move the leadership; then {FASTER_DISK}")
    } else {
        FASTER_DISK.into()
    };
    Some(
        Finding::new(Problem::SlowDisk, Warning, evidence, next)
            .with_repair(should_move_leader.then_some(Repair::MoveLeader)),
    )
}

/// Reports a disk on which at least 1% of the syncs took over 500 ms. That is half of etcd's
/// default election timeout, so even a few are too many.
fn stalling_disk(member: &Member) -> Option<Finding> {
    let name = &member.listed.name;
    let Stalls { stalled, total } = member.stalls;
    (stalled > 0 && stalled.saturating_mul(100) >= total).then(|| {
        let evidence = format!(
            "{stalled} of the last {total} syncs of {name} took over 500 ms; etcd needs 10 ms"
        );
        Finding::new(Problem::SlowDisk, Warning, evidence, FASTER_DISK)
    })
}

/// Reports a member whose round trip is much longer than the nearest member's. Comparing the two
/// leaves out this machine's own distance from the cluster.
fn slow_link(facts: &Facts, member: &Member) -> Option<Finding> {
    let (shortest, nearest) = facts
        .members
        .iter()
        .filter_map(|other| Some((other.round_trip?, &other.listed.name)))
        .min()?;
    let own = member.round_trip.filter(|own| *own > shortest + SLOW_LINK)?;
    let evidence = format!(
        "a round trip to {} takes {} ms, and to {} {} ms",
        member.listed.name,
        own.as_millis(),
        nearest,
        shortest.as_millis()
    );
    let next = "check the network and that machine's load; for a long distance, raise \
                --heartbeat-interval and --election-timeout on all members";
    Some(Finding::new(Problem::SlowLink, Warning, evidence, next))
}

fn elections(facts: &Facts) -> Option<Finding> {
    let most = facts.members.iter().max_by_key(|member| member.elections_per_hour)?;
    (most.elections_per_hour >= FREQUENT_ELECTIONS).then(|| {
        let name = &most.listed.name;
        let count = most.elections_per_hour;
        let evidence = format!("{name} has seen the leader change {count} times in an hour");
        let next =
            "look for a slow disk, a member that is short of CPU or restarts, and packet loss";
        Finding::new(Problem::FrequentElections, Warning, evidence, next)
    })
}

fn clock_skew(facts: &Facts) -> Option<Finding> {
    let clocks = facts
        .members
        .iter()
        .filter_map(|member| Some((member.clock_offset_ms?, &member.listed.name)));
    let (early, behind) = clocks.clone().min()?;
    let (late, ahead) = clocks.max()?;
    (late - early > CLOCK_SKEW_MS).then(|| {
        let seconds = (late - early + 500) / 1000;
        let evidence = format!("the clock of {ahead} is {seconds} s ahead of that of {behind}");
        let next = "check the time service on both (`timedatectl`, `chronyc tracking`)";
        Finding::new(Problem::ClockSkew, Warning, evidence, next)
    })
}

/// The next release without a known bug that can corrupt a member, if this one has such a bug.
#[must_use]
pub fn fixed_in(version: &EtcdVersion) -> Option<EtcdVersion> {
    let next = FIXED_VERSIONS.into_iter().find(|fixed| fixed.minor() >= version.minor());
    next.filter(|fixed| version < fixed)
}

fn known_bug(facts: &Facts) -> Option<Finding> {
    let versions = facts.members.iter().filter_map(|member| member.version.as_ref());
    let (runs, fixed) = versions.filter_map(|runs| Some((runs, fixed_in(runs)?))).min()?;
    // etcd 3.5.0 to 3.5.2 may silently skip a write after a crash (etcd#13766).
    let loses_writes = (EtcdVersion::new(3, 5, 0)..EtcdVersion::new(3, 5, 3)).contains(runs);
    let (severity, what) = if loses_writes {
        (Warning, "can lose writes on a member that crashes")
    } else {
        (Advice, "has known bugs that can corrupt a member or a watch")
    };
    let next =
        format!("take a backup, and upgrade to {fixed} or later, one minor version at a time");
    Some(Finding::new(Problem::KnownBug, severity, format!("etcd {runs} {what}"), next))
}

/// Why a member that the administrator has declared dead is not removed.
pub(super) fn why_not_removable(facts: &Facts, id: MemberId) -> Option<String> {
    let member = facts.members.iter().find(|member| member.listed.id == id)?;
    let why = match member.listed.health {
        _ if facts.listing != Listing::Linearizable => "the cluster has no quorum",
        _ if may_remove_dead(member, &facts.listed()) => return None,
        EtcdHealth::Healthy { .. } | EtcdHealth::Unhealthy => "it responds",
        EtcdHealth::Unknown if member.is_connected => "its peers are connected to it",
        EtcdHealth::Unknown if member.cannot_be_asked => {
            "it may be running: TLS has failed at its client URL, or none could be tried from here"
        }
        EtcdHealth::Unknown if member.is_connection_unknown => {
            "its peers may be connected to it; run this command on the machine of one of them"
        }
        EtcdHealth::Unknown => "the members that respond would have no quorum without it",
    };
    Some(format!("{} is not removed, because {why}", facts.name(id)))
}
