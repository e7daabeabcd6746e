//! The choice of the *home*: the one member that gets all of a relay's requests.
//!
//! A member is *fit* once it answers a probe, a linearizable read, with a revision that is not behind. It becomes unfit on an
//! error, or when it is silent while another member keeps answering. Slowness alone is no reason: moving voids the writes in
//! flight, which would only add to an overload. Times are measured from any fixed moment.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

/// A member that leaves a probe unanswered for less is never suspected.
const SILENCE: Duration = Duration::from_millis(300);
/// How long the node's own member must have been fit before the relay returns to it.
const RETURN_AFTER: Duration = Duration::from_secs(10);

/// The ID of an etcd member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u64);

/// A probe that was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Probe {
    member: MemberId,
    sent: Duration,
    /// The highest revision that any member had reported by then.
    floor: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Voter {
    fit_since: Option<Duration>,
    /// Since when it has owed an answer without giving any.
    silent_since: Option<Duration>,
    last_sent: Duration,
    /// When the two newest probes that it answered were sent, the older one first.
    answered: [Option<Duration>; 2],
    /// An answer to a probe from before this time does not make it fit again.
    failed: Option<Duration>,
}

/// What one relay knows about the voters.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Router {
    node: String,
    own: Option<MemberId>,
    voters: BTreeMap<MemberId, Voter>,
    home: Option<MemberId>,
    revision: i64,
}

impl Router {
    /// For the relay on this node. A restored cluster needs a new router, because its revisions start elsewhere.
    #[must_use]
    pub fn new(node: &str) -> Self {
        Self { node: node.to_owned(), own: None, voters: BTreeMap::new(), home: None, revision: 0 }
    }

    /// The voters in the newest linearizable member list, and the one on this node.
    pub fn set_voters(&mut self, voters: &[MemberId], own: Option<MemberId>) {
        self.voters = voters.iter().map(|id| (*id, self.voters.remove(id).unwrap_or_default())).collect();
        self.own = own;
    }

    /// A probe is being sent.
    pub fn probe(&mut self, member: MemberId, now: Duration) -> Probe {
        if let Some(voter) = self.voters.get_mut(&member) {
            voter.silent_since.get_or_insert(now);
            voter.last_sent = now;
        }
        Probe { member, sent: now, floor: self.revision }
    }

    /// It was answered with this revision.
    pub fn answered(&mut self, probe: Probe, revision: i64, now: Duration) {
        if revision < probe.floor {
            return self.failed(probe.member, now);
        }
        let Some(voter) = self.voters.get_mut(&probe.member).filter(|voter| voter.failed < Some(probe.sent)) else { return };
        self.revision = self.revision.max(revision);
        voter.fit_since.get_or_insert(now);
        voter.silent_since = (voter.last_sent > probe.sent).then_some(now);
        let [older, newer] = voter.answered;
        voter.answered = [older.max(newer.min(Some(probe.sent))), newer.max(Some(probe.sent))];
    }

    /// Its connection failed, it sent GOAWAY, or it refused a call as a learner does.
    pub fn failed(&mut self, member: MemberId, now: Duration) {
        if let Some(voter) = self.voters.get_mut(&member) {
            *voter = Voter { failed: Some(now), ..Voter::default() };
        }
    }

    /// The home at this moment. Without one, requests are held.
    pub fn home(&mut self, now: Duration) -> Option<MemberId> {
        let overtaken = self.voters.values().filter_map(|voter| voter.answered[0]).max();
        for voter in self.voters.values_mut() {
            if voter.silent_since.is_some_and(|since| now.saturating_sub(since) >= SILENCE && overtaken > Some(since)) {
                voter.fit_since = None;
            }
        }
        let fit_for = |id: &MemberId| Some(now.saturating_sub(self.voters.get(id)?.fit_since?));
        let is_fit = |id: &MemberId| fit_for(id).is_some();
        let own = self.own.filter(is_fit);
        let returning = own.filter(|own| fit_for(own) >= Some(RETURN_AFTER));
        let any = || self.voters.keys().copied().filter(is_fit).max_by_key(|id| self.rank(*id));
        self.home = returning.or(self.home.filter(is_fit)).or(own).or_else(any);
        self.home
    }

    /// Rendezvous hashing spreads the relays of nodes without a member over the voters.
    fn rank(&self, member: MemberId) -> u64 {
        let mut hasher = DefaultHasher::new();
        (&self.node, member).hash(&mut hasher);
        hasher.finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const VOTERS: [MemberId; 3] = [MemberId(1), MemberId(2), MemberId(3)];
    const OWN: MemberId = MemberId(1);

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Probes all voters at this time; those named answer at once.
    fn round(router: &mut Router, at: u64, answering: &[MemberId]) -> Option<MemberId> {
        for probe in VOTERS.map(|member| router.probe(member, ms(at))).into_iter().filter(|p| answering.contains(&p.member)) {
            router.answered(probe, 10, ms(at));
        }
        router.home(ms(at))
    }

    fn settled(node: &str, own: Option<MemberId>) -> Router {
        let mut router = Router::new(node);
        router.set_voters(&VOTERS, own);
        assert_eq!(router.home(ms(0)), None, "no member is trusted before it has answered");
        round(&mut router, 0, &VOTERS);
        router
    }

    #[test]
    fn a_silent_home_is_left_after_300_ms_and_returned_to_after_10_s() {
        let mut router = settled("cp1", Some(OWN));
        let homes = [100, 200, 300, 400].map(|at| round(&mut router, at, &VOTERS[1..]) == Some(OWN));
        assert_eq!(homes, [true, true, true, false]);
        let homes = [500, 10_400, 10_500].map(|at| round(&mut router, at, &VOTERS) == Some(OWN));
        assert_eq!(homes, [false, false, true]);
    }

    #[test]
    fn nothing_moves_during_an_election_in_which_no_member_answers() {
        let mut router = settled("cp1", Some(OWN));
        assert!((1..100).all(|round_number| round(&mut router, round_number * 100, &[]) == Some(OWN)));
    }

    #[test]
    fn a_member_that_failed_is_behind_or_was_removed_is_left_at_once() {
        let faults: [fn(&mut Router); 3] = [
            |router| {
                let earlier = router.probe(OWN, ms(1));
                router.failed(OWN, ms(2));
                router.answered(earlier, 10, ms(3));
            },
            |router| {
                let probe = router.probe(OWN, ms(1));
                router.answered(probe, 9, ms(2));
            },
            |router| router.set_voters(&VOTERS[1..], Some(OWN)),
        ];
        for fault in faults {
            let mut router = settled("cp1", Some(OWN));
            fault(&mut router);
            assert!(router.home(ms(3)).is_some_and(|home| home != OWN));
        }
    }

    #[test]
    fn nodes_without_a_member_spread_over_the_voters() {
        let homes: BTreeSet<_> = (0..30).map(|node| settled(&format!("cp{node}"), None).home(ms(0))).collect();
        assert_eq!(homes, VOTERS.map(Some).into());
    }
}
