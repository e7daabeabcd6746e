//! Turns a round of calls into the facts about the members.
//!
//! A member that does not respond to this command may still serve its peers. So each listed member is
//! described from three sides: its client URLs, its peer URL, and the other members' metrics.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use etcd_operator_client::clock;
use etcd_operator_etcd::client;
use etcd_operator_etcd::error::{ErrorKind, EtcdError};
use etcd_operator_plan::EtcdHealth;
use etcd_operator_plan::diagnosis::{Answer, Contact, Etcd, Facts, Listing, Member, Role};
use etcd_operator_types::{MemberId, quorum_of};
use futures::future::join_all;

use super::connections::{Cluster, LocalMember, brief, cause};
use super::watch::Failure;
use crate::access::is_rejection;
use crate::local::{Local, Machine};
use crate::peers::{self, Peer, Target};
use crate::sample::{self, Watched};

/// How many more of the command's timeouts a majority gets to elect a leader. The default of 2 s
/// is too short for that: etcd takes up to 2 s to notice that its leader is dead.
const TIMEOUTS_FOR_ELECTION: u32 = 2;

/// The client URLs that were tried, and their results.
struct Attempts<'a> {
    urls: &'a [String],
    watched: &'a [Watched],
    failures: &'a [Failure],
}

impl Cluster {
    /// Samples the members until they have synced often enough to judge their disks, within `window`.
    pub(crate) async fn observe(
        &mut self,
        window: RangeInclusive<Duration>,
        machine: &Machine,
    ) -> Facts {
        let known = self.discover(machine).await;
        let local = machine.etcd.as_ref().filter(|_| self.has_local);
        self.local_member = local.and_then(|local| {
            Some(LocalMember {
                id: local.owner?.member,
                metrics_urls: local.program.metrics_urls(),
            })
        });
        let urls = self.urls_to_try(&known, machine);
        let size = known.members.len();
        let (mut list, (mut watched, mut failures), peers) = tokio::join!(
            self.list(&urls, size, self.access.timeout),
            self.watch(&urls, window.clone()),
            self.ask_peers(local, &known.members)
        );
        if list.as_ref().is_err_and(|error| self.may_be_electing(error, &watched, &known.members)) {
            let timeout = self.access.timeout.saturating_mul(TIMEOUTS_FOR_ELECTION);
            // The first samples may still name the dead leader.
            (list, (watched, failures)) =
                tokio::join!(self.list(&urls, size, timeout), self.watch(&urls, window));
        }
        if list.is_ok() {
            join_all(watched.iter_mut().map(|member| self.wait_for_leader(member))).await;
        }

        let mut facts = Facts { now: clock::now(), cluster: self.id, ..Facts::default() };
        facts.contacts = self.contacts(&watched, &failures, machine).await;
        let responding = self.one_per_member(&watched);
        self.urls = responding.iter().map(|member| (member.id(), member.url.clone())).collect();

        // A denied sample counts even if the listing worked: with its own authentication enabled,
        // etcd may still list its members without a login.
        let denial = failures.iter().position(|failure| failure.error.kind() == ErrorKind::Denied);
        if let Some(index) = denial {
            list = Err(failures.remove(index).error);
        }
        facts.listing = match &list {
            Ok(_) => Listing::Linearizable,
            Err(error) => self.failure(error, &responding),
        };

        let attempts = Attempts { urls: &urls, watched: &watched, failures: &failures };
        for entry in list.map_or(known.members, |list| list.members) {
            let mut member = sample::member(entry.clone(), &responding, facts.now);
            if member.listed.health == EtcdHealth::Unknown {
                self.explain_silence(&mut member, &entry, &attempts);
            }
            self.add_peer_answer(&mut member, &peers, &responding);
            facts.members.push(member);
        }
        facts.contacts.extend(peers.into_iter().chain(known.unlisted).map(|peer| peer.contact));
        self.add_round_trips(&mut facts.members).await;
        sample::add_databases(&mut facts, &responding, local);
        let lookup = self.add_operator(&mut facts, &responding).await;
        self.unknown_owner = lookup.err().map(|error| brief(&error));
        facts
    }

    /// Whether an election may outlast the read: enough members for a quorum have responded.
    fn may_be_electing(
        &self,
        error: &EtcdError,
        watched: &[Watched],
        known: &[client::Member],
    ) -> bool {
        let voters = known.iter().filter(|member| !member.is_learner).count();
        error.kind() != ErrorKind::Denied && self.one_per_member(watched).len() >= quorum_of(voters)
    }

    /// Calls each member's first peer URL. Only a member's machine has the certificate for that.
    async fn ask_peers(&self, local: Option<&Local>, members: &[client::Member]) -> Vec<Peer> {
        let Some(local) = local else { return Vec::new() };
        let targets = members.iter().filter_map(|member| {
            Some(Target { url: member.peer_urls.first()?.clone(), role: Role::Peer(member.id) })
        });
        peers::ask(local, targets.collect(), self.access.timeout).await
    }

    /// This cluster's members. The first URL of each wins, so that a named endpoint is the one used.
    fn one_per_member<'a>(&self, watched: &'a [Watched]) -> Vec<&'a Watched> {
        let mut seen = BTreeSet::new();
        watched
            .iter()
            .filter(|etcd| Some(etcd.last.status.cluster_id) == self.id)
            .filter(|member| seen.insert(member.id()))
            .collect()
    }

    /// Records why a member has not responded, and whether the cause may be on this command's side.
    fn explain_silence(
        &self,
        member: &mut Member,
        entry: &client::Member,
        attempts: &Attempts<'_>,
    ) {
        let is_members_url =
            |url: &String| entry.client_urls.contains(url) || self.is_own_url(url, entry.id);
        let failure = attempts.failures.iter().find(|failure| is_members_url(&failure.url));
        let other_etcd = attempts.watched.iter().find(|etcd| is_members_url(&etcd.url));
        let is_untried = !entry.client_urls.is_empty() && !attempts.urls.iter().any(is_members_url);
        member.cannot_be_asked =
            is_untried || failure.is_some_and(|failure| is_rejection(&failure.error));
        member.error = match (failure, other_etcd) {
            (Some(failure), _) => brief(&failure.error),
            (None, Some(other)) => format!(
                "{} is member {} of cluster {}",
                other.url,
                other.id(),
                other.last.status.cluster_id
            ),
            (None, None) => "it has no client URL that leads to it from here".into(),
        };
    }

    /// Records whether the member's peer URL shows that it is alive, which rules out its removal.
    fn add_peer_answer(&self, member: &mut Member, peers: &[Peer], responding: &[&Watched]) {
        let role = Role::Peer(member.listed.id);
        let Some(peer) = peers.iter().find(|peer| peer.contact.role == role) else {
            member.is_connection_unknown =
                responding.iter().all(|other| other.last.metrics.is_none());
            return;
        };
        member.is_connected |= match &peer.contact.answer {
            Answer::Etcd(etcd) => Some(etcd.cluster) == self.id,
            // A failed handshake still shows that a process is there.
            Answer::Untrusted(_) | Answer::Rejects(_) => true,
            Answer::Refused(_) | Answer::Silent(_) | Answer::NoEtcdReply(_) => false,
        };
        member.clock_offset_ms = member.clock_offset_ms.or(peer.clock_offset_ms);
    }

    async fn add_round_trips(&self, members: &mut [Member]) {
        let times = join_all(members.iter().map(|member| self.round_trip(member.listed.id))).await;
        for (member, time) in members.iter_mut().zip(times) {
            member.round_trip = time;
        }
    }

    /// Whether a URL is that of this machine's member, which may not be one that it advertises.
    fn is_own_url(&self, url: &String, member: MemberId) -> bool {
        let is_own = self.local_member.as_ref().is_some_and(|local| local.id == member);
        is_own && self.access.is_local && self.access.endpoints.contains(url)
    }

    /// What has responded at each client URL, for the check that all belong to one cluster.
    async fn contacts(
        &self,
        watched: &[Watched],
        failures: &[Failure],
        machine: &Machine,
    ) -> Vec<Contact> {
        let is_named = !self.access.is_local || machine.etcd.is_none();
        let role = |url: &String| {
            if is_named && self.access.endpoints.contains(url) { Role::Named } else { Role::Found }
        };
        let describe = async |member: &Watched| {
            let list = async {
                self.client(&member.url).await?.stale_member_list(self.access.timeout).await
            };
            let members = list.await.ok().map(|list| list.members.len());
            let etcd = Etcd {
                cluster: member.last.status.cluster_id,
                members,
                process: Some(member.process()),
            };
            Contact { url: member.url.clone(), role: role(&member.url), answer: Answer::Etcd(etcd) }
        };
        let failed = failures.iter().map(|Failure { url, error }| Contact {
            url: url.clone(),
            role: role(url),
            answer: Answer::Silent(cause(error)),
        });
        join_all(watched.iter().map(describe)).await.into_iter().chain(failed).collect()
    }
}
