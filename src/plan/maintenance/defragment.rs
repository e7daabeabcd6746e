//! The size of the members' databases. etcd keeps the pages that it no longer needs: a database becomes smaller only by defragmentation, during which its
//! member answers nobody, about a second per 100 MB. So that comes last of all concerns, while all is well, one member at a time ([`defragment`]).
//!
//! At its quota etcd raises the alarm NOSPACE and refuses every write that may add something, those of the Kubernetes API and of the operator among them
//! ([`make_room`]). As where stores differ (`corrupt.rs`) nothing can be announced then, and what is done must be right whoever does it, and how
//! often: old revisions are compacted, the members defragmented, and the alarm taken back once each database has room. Nothing that is current is deleted.

use crate::quorum::{is_healthy, may_be_down, voluntary};
use crate::{
    EtcdMember, HoldReason, MemberId, Observed, Plan, SLOW_LOOK_MS, Step, WaitFor, grow, pivot,
    ways,
};

/// From so many hundredths of unused pages on a database is defragmented (OpenShift's `maxFragmentedPercentage`).
const UNUSED_PERCENT: u64 = 45;
/// And from so many bytes of them on (the same as OpenShift's `minDefragBytes`, which is of the whole database).
const UNUSED_BYTES: u64 = 100 << 20;
/// With more than so much in use it takes over 5 s, and requests that API servers send to the member fail: only a database that nears its quota is worth that.
const LONG_BYTES: u64 = 500 << 20;
/// How long a member is left alone after that, ms, whatever came of it: one that does not become smaller costs its clients four pauses a day.
const AGAIN_MS: u64 = 6 * 3_600_000;
/// The same while etcd refuses writes, ms: one whose disk has no room for the new file must not answer nobody all the time.
const FULL_AGAIN_MS: u64 = 60_000;
/// How long an alarm that was raised again though all databases have room is left to a human, ms: there is something that this does not see.
const IN_VAIN_MS: u64 = 600_000;
/// How many hundredths of its quota a database may have when the alarm is taken back; above them etcd's own alert calls it full (`etcdDatabaseQuotaLowSpace`).
const FULL_PERCENT: u64 = 95;
/// The longest that a defragmentation may take, ms: 16 GiB, the highest quota, at 30 MB/s. Who has been silent for longer is not at it.
const LONGEST_MS: u64 = 600_000;

/// Whether members are defragmented while all is well (`spec.etcd.defragment`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Defragment {
    /// Where the others are a quorum meanwhile, and no API server loses its only way to etcd.
    #[default]
    Auto,
    /// Also where the API stands still for it.
    Always,
    /// Not at all.
    Never,
}

/// A member's database, as it says itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Database {
    /// Whose.
    pub member: MemberId,
    /// Its size on disk, bytes.
    pub size: u64,
    /// The part of that which is in use, bytes.
    pub in_use: u64,
    /// The size at which etcd takes no more writes, bytes.
    pub quota: u64,
}

impl Database {
    /// Whether the quota leaves room above so many bytes.
    fn fits(&self, bytes: u64) -> bool {
        bytes.saturating_mul(100) <= self.quota.saturating_mul(FULL_PERCENT)
    }

    /// Whether it is worth that API servers do without the member for so long.
    fn is_worth_it(&self) -> bool {
        self.in_use <= LONG_BYTES || self.size > self.quota / 2
    }

    fn is_fragmented(&self) -> bool {
        let unused = self.size.saturating_sub(self.in_use);
        unused >= UNUSED_BYTES
            && unused.saturating_mul(100) >= self.size.saturating_mul(UNUSED_PERCENT)
    }
}

/// What is known of the databases.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Space {
    /// What the spec wants.
    pub defragment: Defragment,
    /// Since when a human wants each member to have been defragmented, ms.
    pub asked_ms: Option<u64>,
    /// Somebody reads a member's snapshot: etcd would wait for that, and answer nobody meanwhile.
    pub is_read: bool,
    /// Of the members that answer.
    pub databases: Vec<Database>,
    /// Who was defragmented, or is just being, and since when, ms.
    pub defragmented: Vec<(MemberId, u64)>,
    /// Whom etcd's alarms NOSPACE name.
    pub full: Vec<MemberId>,
    /// Whose alarm this observer has taken back, and when last, ms.
    pub disarmed: Vec<(MemberId, u64)>,
    /// Whether the old revisions are gone from all members that answer, as far as this observer has seen to it.
    pub is_compacted: bool,
}

impl Space {
    fn of(&self, member: MemberId) -> Option<&Database> {
        self.databases.iter().find(|db| db.member == member)
    }

    /// Whether a silent member may be so as its database is being defragmented.
    #[must_use]
    pub fn may_be_defragmenting(&self, member: MemberId, now_ms: u64) -> bool {
        self.is_left_alone(member, now_ms, LONGEST_MS)
    }

    /// Whether a human has asked for it, and it was not done since. What was asked for by a clock that is ahead is not done again and again meanwhile.
    fn is_asked_for(&self, member: MemberId, now_ms: u64) -> bool {
        let asked = self.asked_ms.filter(|asked| *asked <= now_ms);
        asked.is_some_and(|asked| last(&self.defragmented, member).is_none_or(|done| done < asked))
    }

    fn is_left_alone(&self, member: MemberId, now_ms: u64, for_ms: u64) -> bool {
        last(&self.defragmented, member).is_some_and(|at| now_ms.saturating_sub(at) < for_ms)
    }

    /// Whether an alarm was taken back just now and is raised again, with nothing done in between.
    fn is_in_vain(&self, member: MemberId, now_ms: u64) -> bool {
        let disarmed =
            last(&self.disarmed, member).filter(|at| now_ms.saturating_sub(*at) < IN_VAIN_MS);
        disarmed.is_some_and(|at| last(&self.defragmented, member).is_none_or(|done| done < at))
    }
}

fn last(times: &[(MemberId, u64)], member: MemberId) -> Option<u64> {
    times.iter().find(|(id, _)| *id == member).map(|(_, at)| *at)
}

/// The next defragmentation while nothing else is wrong, wanted or under way. Followers first; who leads hands over before, to one that is done.
pub(crate) fn defragment(o: &Observed, members: &[EtcdMember]) -> Option<Plan> {
    let seen = voluntary(o, members);
    // One that has just been defragmented has to apply what came meanwhile before the next one is.
    if o.space.is_read || !seen.iter().all(|m| !m.is_learner && grow::is_caught_up(m)) {
        return None;
    }
    let costs_nobody = |id: MemberId| {
        may_be_down(&seen, id)
            && api_servers_have_a_way(o, &seen, id)
            && !ways::are_lacking(o, &seen, id)
    };
    let is_due = |m: &&EtcdMember| {
        let is_fragmented = o.space.of(m.id).is_some_and(Database::is_fragmented);
        let is_due = is_fragmented && !o.space.is_left_alone(m.id, o.now_ms, AGAIN_MS);
        let is_asked_for = o.space.is_asked_for(m.id, o.now_ms);
        match o.space.defragment {
            Defragment::Auto => {
                // Relays leave a member that is busy with it, so it costs no request.
                let is_worth_it =
                    o.all_relayed || o.space.of(m.id).is_some_and(Database::is_worth_it);
                (is_due && is_worth_it || is_asked_for) && costs_nobody(m.id)
            }
            Defragment::Always => is_due || is_asked_for,
            Defragment::Never => is_asked_for && costs_nobody(m.id),
        }
    };
    next(members, members.iter().filter(is_due))
}

fn api_servers_have_a_way(o: &Observed, seen: &[EtcdMember], gone: MemberId) -> bool {
    let stays = ways::stays(seen, gone);
    o.api_servers.iter().filter(|a| a.lists.contains(&gone)).all(|a| a.lists.iter().any(&stays))
}

/// The leader last, and only once another one leads: while it is silent nobody's writes are carried out.
fn next<'a>(members: &[EtcdMember], due: impl Iterator<Item = &'a EtcdMember>) -> Option<Plan> {
    let member = due.min_by_key(|m| (grow::leads(m), m.id))?;
    let others: Vec<&EtcdMember> =
        members.iter().filter(|m| m.id != member.id && !m.is_learner && is_healthy(m)).collect();
    if !grow::leads(member) || others.is_empty() {
        return Some(Plan::Do(Step::Defragment { member: member.id }));
    }
    Some(match pivot::successor(&others) {
        Some(to) => Plan::Do(Step::MoveLeader { from: member.id, to }),
        None => Plan::wait(WaitFor::VotersHealthy),
    })
}

/// The next step while the alarm NOSPACE is raised.
pub(crate) fn make_room(o: &Observed, members: &[EtcdMember]) -> Option<Plan> {
    let space = &o.space;
    let accused = *space.full.first()?;
    // The alarm outlives its member.
    if let Some(gone) = space.full.iter().find(|id| !members.iter().any(|m| m.id == **id)) {
        return Some(Plan::Do(Step::DisarmNoSpace { member: *gone }));
    }
    if o.boot.listed(members).is_some() {
        return Some(full(
            "the operator does not repair this during a pivot; compact, defragment each member, and disarm the alarm",
        ));
    }
    // Whoever is silent may be at it, ordered by another controller. Nobody waits for ever: no write passes that would replace one that is dead.
    if members.iter().any(|m| !m.is_learner && !is_healthy(m) && !is_away(o, m)) {
        return Some(Plan::Wait { what: WaitFor::VotersHealthy, look_again_ms: SLOW_LOOK_MS / 5 });
    }
    if !space.is_compacted {
        return Some(Plan::Do(Step::Compact));
    }
    let answering =
        || members.iter().filter(|m| is_healthy(m)).filter_map(|m| Some((m, space.of(m.id)?)));
    // Its alarm would be raised again with the next write, whatever became of the others.
    if let Some((member, db)) = answering().find(|(_, db)| !db.fits(db.in_use)) {
        return Some(full(&format!(
            "{} of the {} MiB of {} are in use even after compaction; delete data that is not needed",
            db.in_use >> 20,
            db.quota >> 20,
            whose(o, member)
        )));
    }
    let is_large = |m: &&EtcdMember| space.of(m.id).is_some_and(|db| !db.fits(db.size));
    if let Some(learner) = members.iter().filter(|m| m.is_learner).find(is_large) {
        return Some(full(&format!(
            "etcd cannot defragment a learner, and {} is one; run etcdctl member remove {}, and the operator adds a new one",
            whose(o, learner),
            learner.id
        )));
    }
    let is_tried = |m: &&EtcdMember| space.is_left_alone(m.id, o.now_ms, FULL_AGAIN_MS);
    if let Some(member) = members.iter().filter(is_large).find(is_tried) {
        return Some(full(&format!(
            "{} was defragmented less than a minute ago, but is full again or did not shrink; the operator will retry; check \
             its etcd's log, that its disk has space for a second copy of the database, and which client writes so much",
            whose(o, member)
        )));
    }
    // Where a dead one leaves no quorum without it, reads wait for the few seconds, too.
    let large = members.iter().filter(|m| is_healthy(m)).filter(is_large);
    if let Some(plan) = next(members, large) {
        return Some(plan);
    }
    if space.is_in_vain(accused, o.now_ms) {
        return Some(full(&format!(
            "all databases appear to be below their quota, but member {accused} raised its alarm again less than 10 min after \
             it was disarmed; compare its quota (--quota-backend-bytes) with its size"
        )));
    }
    Some(Plan::Do(Step::DisarmNoSpace { member: accused }))
}

/// Whether a voter has been silent for longer than a defragmentation takes. Of one that has no seat nothing is waited for.
fn is_away(o: &Observed, member: &EtcdMember) -> bool {
    let seat = o.seats.iter().find(|s| member.peer_urls.contains(&s.peer_url));
    seat.is_none_or(|s| s.down_since_ms.is_some_and(|at| o.now_ms.saturating_sub(at) >= LONGEST_MS))
}

fn whose(o: &Observed, member: &EtcdMember) -> String {
    let seat = o.seats.iter().find(|s| member.peer_urls.contains(&s.peer_url));
    seat.map_or_else(|| format!("member {}", member.id), |s| format!("{} on {}", member.id, s.node))
}

fn full(why: &str) -> Plan {
    Plan::hold(
        HoldReason::DatabaseFull,
        format!(
            "a database has reached its quota, and etcd rejects all writes except deletes (alarm NOSPACE): {why} (see \
             DatabaseFull in docs/runbooks/reasons.md)"
        ),
    )
}
