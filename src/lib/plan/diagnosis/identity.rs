//! Whether the configured, the listed and the named members are one cluster.
//!
//! etcd derives its IDs from the first peer URLs, so members that were started alone with the
//! defaults all have the same IDs. A different cluster ID is therefore only one sign of a split. The
//! others are an etcd that lists itself alone, and two processes that have one member ID.

use etcd_operator_types::{ClusterId, quorum_of};

use super::Severity::Critical;
use super::evidence::{Evidence, Missing};
use super::{
    Answer, Contact, Etcd, Facts, Finding, Listing, MANUAL, Member, Problem, Process, Role,
};

pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    let describe =
        |contact: &Contact| Some(format!("{} {}", contact.url, sign_of_split(facts, contact)?));
    let all = Vec::from_iter(facts.contacts.iter().filter_map(describe));
    let evidence =
        format!("these are separate clusters, each with its own data: {}", all.join("; "));
    if all.is_empty() {
        return Vec::new();
    }
    let next = rejoin_this_member(facts).or_else(|| rejoin_other_members(facts));
    // Advice to rejoin by hand is not given for members that the operator starts.
    let next = next.filter(|_| !facts.is_managed).unwrap_or_else(|| {
        format!(
            "if they are meant to be one, stop the clients, and save a snapshot of each. Then keep \
             one, and let the others join it as new members: see {MANUAL}#a-split-cluster"
        )
    });
    vec![Finding::new(Problem::Split, Critical, evidence, next)]
}

/// Whether one other cluster responds for a majority of the listed voters. The list is then that of
/// a member which has started as a new cluster, and says nothing about the others' quorum.
pub(super) fn is_majority_elsewhere(facts: &Facts) -> bool {
    let majority = quorum_of(facts.voters().count());
    let clusters = facts.voters().filter_map(|voter| cluster_at(facts.peer(voter.listed.id)?));
    let others = Vec::from_iter(clusters.filter(|cluster| Some(*cluster) != facts.cluster));
    others.iter().any(|cluster| others.iter().filter(|other| *other == cluster).count() >= majority)
}

/// Whether an etcd of another cluster has this member's peer URL.
pub(super) fn is_split_off(facts: &Facts, member: &Member) -> bool {
    facts.peer(member.listed.id).is_some_and(|contact| sign_of_split(facts, contact).is_some())
}

fn cluster_at(contact: &Contact) -> Option<ClusterId> {
    if let Answer::Etcd(etcd) = &contact.answer { Some(etcd.cluster) } else { None }
}

/// The remedy on the machine of a member that has started as a new cluster.
fn rejoin_this_member(facts: &Facts) -> Option<String> {
    let node = facts.node.as_ref().filter(|_| is_majority_elsewhere(facts))?;
    let name = &node.member_name;
    let peer_urls = &node.configured_peer_urls;
    let data_dir = &node.data_dir;
    Some(format!(
        "this member has not joined the others' cluster. If that cluster has your data: stop etcd \
         here, and move {data_dir} aside. Unless the others list it as unstarted, run `etcdctl member \
         add {name} --peer-urls={}` on one of their machines. Then start it with \
         --initial-cluster-state=existing. See {MANUAL}#a-split-cluster",
        peer_urls.join(",")
    ))
}

/// The remedy as seen from a cluster that serves, and that still lists the members which have split off.
fn rejoin_other_members(facts: &Facts) -> Option<String> {
    let remedy = |member: &Member| {
        let rejoin = match member.listed.name.as_str() {
            "" => "start it with --initial-cluster-state=existing, and with all members in \
                   --initial-cluster"
                .to_owned(),
            name => format!("add `--fix --dead {name}` to this command, and add the member again"),
        };
        format!(
            "on the machine of {}, save a snapshot if clients have written there, stop etcd, and \
             move its data directory aside. Then {rejoin}",
            member.listed.peer_urls.join(",")
        )
    };
    let split_off = facts.members.iter().filter(|member| is_split_off(facts, member));
    let remedies = Vec::from_iter(split_off.map(remedy));
    (facts.listing == Listing::Linearizable && !remedies.is_empty())
        .then(|| format!("{}. See {MANUAL}#a-split-cluster", remedies.join("; ")))
}

/// How the etcd at a URL is known not to be of this cluster.
pub(super) fn sign_of_split(facts: &Facts, contact: &Contact) -> Option<String> {
    let Answer::Etcd(Etcd { cluster, members, process }) = &contact.answer else { return None };
    let own = facts.cluster?;
    let count = facts.members.len();
    if *cluster != own {
        return Some(format!("belongs to cluster {cluster}, and not to {own}"));
    }
    let member_id = match contact.role {
        Role::Peer(id) => Some(id),
        Role::Named | Role::Found => process.as_ref().map(|process| process.member),
        Role::ConfiguredPeer | Role::PossiblePeer => None,
    };
    let listed = facts.members.iter().find(|member| Some(member.listed.id) == member_id);
    // A new member lists the first one alone until it has caught up.
    let is_joining =
        listed.is_some_and(|member| member.listed.is_learner || member.listed.name.is_empty());
    if *members == Some(1) && count > 1 && !is_joining {
        return Some("has the same cluster ID, but lists no other member".into());
    }
    if count == 1 && listed.is_none() {
        return Some("has the same cluster ID, but is not this cluster's only member".into());
    }
    let duplicate = earlier_duplicate(facts, contact, process.as_ref()?)?;
    Some(format!("has the same IDs as {}, but is another process", duplicate.url))
}

/// Another process with the same member ID. Only earlier contacts count, so a pair is reported once.
fn earlier_duplicate<'a>(
    facts: &'a Facts,
    contact: &Contact,
    process: &Process,
) -> Option<&'a Contact> {
    let mut earlier = facts.contacts.iter().take_while(|other| other.url != contact.url);
    earlier.find(|other| match &other.answer {
        Answer::Etcd(Etcd { process: Some(other), .. }) => are_duplicates(process, other),
        _ => false,
    })
}

/// Whether two URLs lead to different processes with the same member ID. One process behind both
/// would show one start time, and overlapping ranges of Raft indexes.
fn are_duplicates(own: &Process, other: &Process) -> bool {
    let indexes_are_apart =
        own.last_index < other.first_index || other.last_index < own.first_index;
    let starts_differ = own.started.zip(other.started).is_some_and(|(own, other)| own != other);
    own.member == other.member && (indexes_are_apart || starts_differ)
}

/// The cluster that each responding etcd belongs to.
pub(super) fn evidence(facts: &Facts) -> Result<Evidence, Missing> {
    if let Some(why) = unanswered(facts) {
        return Err(why);
    }
    let answers = facts.contacts.iter().filter_map(|contact| Some((contact, cluster_at(contact)?)));
    Evidence::of_each(answers, "no member has named its cluster", |(contact, cluster)| {
        Ok(format!("{} belongs to cluster {cluster}", contact.url))
    })
}

/// A URL that is meant to be of this cluster, and of which nothing is known.
fn unanswered(facts: &Facts) -> Option<String> {
    facts.contacts.iter().find_map(|Contact { url, role, answer }| {
        let why = answer.error()?;
        match role {
            Role::Named => {
                Some(format!("{url} does not respond ({why}); correct it, or leave it out"))
            }
            Role::ConfiguredPeer if !facts.is_managed => Some(format!(
                "--initial-cluster names {url}, which is no member and does not respond ({why}); \
                 if it is gone, remove it there, and otherwise see {MANUAL}#a-split-cluster"
            )),
            Role::Found | Role::Peer(_) | Role::ConfiguredPeer | Role::PossiblePeer => None,
        }
    })
}
