//! Why there is no quorum, from what this machine finds at each peer URL.
//!
//! The way in which a call fails names the remedy: a refused connection means a stopped etcd, silence a
//! firewall or a dead machine, and a failed handshake a wrong certificate. Those remedies come before a
//! recovery in the advice, because they lose no data.

use etcd_operator_types::quorum_of;

use super::Severity::Critical;
use super::{
    Answer, Facts, Fault, Finding, Listing, MANUAL, Member, Problem, QUORUM_LOST, Starter, identity,
};
use crate::{EtcdHealth, ListedMember, Tolerance};

/// What keeps one voter out of the quorum.
pub(super) struct Trouble {
    pub(super) symptom: String,
    remedy: String,
}

/// The finding for failed reads, unless a fault of the only voter or a split already explains them.
pub(super) fn finding(facts: &Facts, listed: &[ListedMember]) -> Option<Finding> {
    let Listing::Failed(why) = &facts.listing else { return None };
    let voters = Vec::from_iter(facts.voters());
    let faults = facts.node.as_ref().map_or(&[][..], |node| &node.faults);
    if voters.is_empty() || voters.len() == 1 && !faults.is_empty() {
        return None;
    }
    if identity::is_majority_elsewhere(facts) {
        return None;
    }
    if Tolerance::of(listed) >= Tolerance(0) {
        let evidence = format!("a quorum has a leader, but reads fail: {why}");
        let next = "look for an overloaded or stalled leader in its log, and run this again";
        return Some(Finding::new(Problem::Unreachable, Critical, evidence, next));
    }
    let count = voters.len();
    let needed = quorum_of(voters.len());
    let responding =
        voters.iter().filter(|voter| voter.listed.health != EtcdHealth::Unknown).count();
    // Claim no lost quorum if a majority only fails TLS, or has no URL that leads to it from here.
    // Those members may be serving.
    if responding == 0 && voters.iter().filter(|voter| voter.cannot_be_asked).count() >= needed {
        return None;
    }
    let mut evidence = format!("{responding} of {count} voters respond, and a quorum is {needed}");
    for trouble in troubles(facts) {
        evidence += &format!("; {}", trouble.symptom);
    }
    evidence.extend(quote_last_warning(facts));
    let has_lost_data = |fault: &Fault| {
        matches!(fault, Fault::Damaged(_)) || facts.is_managed && *fault == Fault::DataGone
    };
    let advice = advice_on_unstarted_voter(facts, &voters);
    let next = match advice.or_else(|| advice_to_survivor_of_two(facts, &voters)) {
        Some(advice) => advice,
        None if faults.iter().any(has_lost_data) => {
            "run this command on the other machines too, and see the finding above".into()
        }
        None => format!(
            "{}. Remove no member and no data. If machines are gone for good, {}",
            advice_on_peers(facts),
            last_resort(facts)
        ),
    };
    Some(Finding::new(Problem::QuorumLost, Critical, evidence, next))
}

/// What to do if no quorum can come back.
fn last_resort(facts: &Facts) -> String {
    match facts.node.as_ref().map(|node| &node.starter) {
        Some(Starter::Keeper { recover, .. }) => {
            format!("run `{recover}`; see {QUORUM_LOST}")
        }
        _ if facts.is_managed => {
            format!("run `etcd-operator recover` on a node that is left; see {QUORUM_LOST}")
        }
        _ => format!("see {MANUAL}#a-lost-quorum"),
    }
}

/// A sentence with the last warning in etcd's log, if the calls to the peers show no cause.
pub(super) fn quote_last_warning(facts: &Facts) -> Option<String> {
    let warning = facts.node.as_ref()?.warning.as_ref().filter(|_| troubles(facts).is_empty())?;
    Some(format!(". etcd's last warning here is: {warning}"))
}

/// Advice for a cluster of two voters of which one was added and has never started. That voter has
/// cost the quorum but has no data, so dropping it loses nothing.
fn advice_on_unstarted_voter(facts: &Facts, voters: &[&Member]) -> Option<String> {
    let (first, new) = match voters {
        [new, first] if new.listed.name.is_empty() => (first, new),
        [first, new] => (first, new),
        _ => return None,
    };
    let is_unused = new.listed.name.is_empty() && !new.is_silent_but_may_run() && !facts.is_managed;
    is_unused.then(|| {
        format!(
            "start the new member so that it listens at {}. Or, if that is wrong and nothing runs \
             there: copy the data directory of {name}, restart its etcd once with \
             --force-new-cluster, and then remove that flag. {name} keeps its data, and is the only \
             member again",
            new.listed.peer_urls.join(","),
            name = first.listed.name
        )
    })
}

/// Advice on the sound one of the operator's two voters, if the other does not run or is out of reach.
/// The recovery comes first here: a write needs both voters, so it loses none, and the other voter
/// cannot form a second cluster alone.
fn advice_to_survivor_of_two(facts: &Facts, voters: &[&Member]) -> Option<String> {
    let node = facts.node.as_ref().filter(|node| node.faults.is_empty())?;
    let Starter::Keeper { recover, .. } = &node.starter else { return None };
    let other = match voters {
        [own, other] | [other, own] if Some(own.listed.id) == node.member => other.listed.id,
        _ => return None,
    };
    let is_absent = matches!(facts.peer(other)?.answer, Answer::Refused(_) | Answer::Silent(_));
    let name = facts.name(other);
    (is_absent && changed_address(facts).is_none()).then(|| {
        format!(
            "if {name} was reset or is gone for good, run `{recover}` on this machine. With two \
             members, each has every acknowledged write. If {name} still has its data, bring it back \
             instead: {}. See {QUORUM_LOST}#one-of-two-members-is-lost",
            advice_on_peers(facts)
        )
    })
}

/// What is wrong with each voter as this machine sees it, and its remedy.
pub(super) fn troubles(facts: &Facts) -> Vec<Trouble> {
    // Changed addresses look like wrong certificates or a firewall, whose remedies do not help.
    if let Some(trouble) = changed_address(facts) {
        return vec![trouble];
    }
    facts.voters().filter_map(|member| trouble(facts, member)).collect()
}

fn changed_address(facts: &Facts) -> Option<Trouble> {
    let node = facts.node.as_ref()?;
    // With a quorum, the finding WrongPeerUrl corrects the list instead.
    if facts.listing == Listing::Linearizable && node.actual_peer_url.is_some() {
        return None;
    }
    let new = node.moved_to.as_ref()?;
    let own = &facts.own()?.listed;
    let old = own.peer_urls.join(",");
    let symptom =
        format!("etcd lists {} at {old}, and its configuration says {new}", facts.name(own.id));
    let remedy = format!(
        "give this machine its old address back, with etcd's configuration and certificates for \
         {old}, and run this command on the other machines too; see \
         docs/runbooks/addresses-changed.md#several-members"
    );
    Some(Trouble { symptom, remedy })
}

fn trouble(facts: &Facts, member: &Member) -> Option<Trouble> {
    let id = member.listed.id;
    let is_silent = member.listed.health == EtcdHealth::Unknown;
    let name = match member.listed.name.as_str() {
        "" => format!("member {id}, which was added and has never started,"),
        name => name.to_owned(),
    };
    let Some(contact) = facts.peer(id) else {
        let symptom = format!(
            "{name} ({}) does not respond: {}",
            member.listed.peer_urls.join(","),
            member.error
        );
        return is_silent.then(|| Trouble {
            symptom,
            remedy: format!("run this command on the machine of {name}"),
        });
    };
    let url = &contact.url;
    let is_own = facts.own().is_some_and(|own| own.listed.id == id);
    let is_stopped = is_own && facts.node.as_ref().is_some_and(|node| node.process.is_none());
    let (what, remedy) = match &contact.answer {
        _ if is_stopped => return None,
        Answer::Etcd(_) => (
            identity::sign_of_split(facts, contact)?,
            format!("see the finding Split about {name}"),
        ),
        Answer::Refused(why) if is_own || !is_silent => (
            format!("refuses connections ({why})"),
            format!("make {name} listen there with --listen-peer-urls, and check its firewall"),
        ),
        Answer::Refused(why) => (
            format!("refuses connections ({why})"),
            format!("start etcd on {name}; this command says there why it does not run"),
        ),
        Answer::Silent(why) => (
            format!("is not reachable ({why})"),
            format!(
                "open that port in the firewalls between here and {name}, or start its machine"
            ),
        ),
        Answer::Untrusted(why) => (
            format!("has a peer certificate that is not valid for it ({why})"),
            format!("give {name} a peer certificate for its own address, from the cluster's CA"),
        ),
        Answer::Rejects(why) => (
            format!("rejects this machine's peer certificate ({why})"),
            "give this machine a peer certificate for its own address, from the cluster's CA, and \
             for clients as well as servers"
                .into(),
        ),
        Answer::NoEtcdReply(why) => (
            format!("accepts connections, but gives no reply of etcd ({why})"),
            format!(
                "check whether etcd on {name} is paused or waits for its disk, or whether \
                 another program has that port"
            ),
        ),
    };
    Some(Trouble { symptom: format!("{name} at {url} {what}"), remedy })
}

/// What to do about a member of this machine that has no leader.
pub(super) fn advice_on_peers(facts: &Facts) -> String {
    let mut remedies = Vec::from_iter(troubles(facts).into_iter().map(|trouble| trouble.remedy));
    remedies.dedup();
    if !remedies.is_empty() {
        return remedies.join("; ");
    }
    let is_running = facts.node.as_ref().is_some_and(|node| node.process.is_some());
    match facts.own() {
        Some(own) if is_running => format!(
            "this machine reaches its peers, so run this command on theirs: a firewall may keep \
             them from {}",
            own.listed.peer_urls.join(",")
        ),
        Some(_) | None => format!("run this command on the machine of each member; see {MANUAL}"),
    }
}
