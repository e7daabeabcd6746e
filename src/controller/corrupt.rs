//! The members' stores, beside each other: what the planner decides by where they differ (`plan/corrupt.rs`). What it then asks for is done in `alarm.rs`.

use std::collections::BTreeMap;

use etcd_operator_etcd::client::{HashKv, Member, MemberStatus};
use etcd_operator_plan::{self as plan, Stores};
use etcd_operator_types::MemberId;

use super::etcd::{self, Reading};
use super::memory::Memory;
use super::observe::View;
use super::{ControllerError, alarm, members};
use crate::clock;

/// How long a comparison of the stores counts, ms. While the alarm is raised nobody writes who could be held up, and a member that comes back may end it.
const COMPARED_MS: u64 = 30_000;
/// The same while writes pass, ms: each costs every member 0.9 s per GB, in which it takes none. One that came to nothing may have met a compaction.
const EQUAL_MS: u64 = 300_000;
const UNCLEAR_MS: u64 = 120_000;
const DIFFERENT_MS: u64 = 1_200_000;
/// How long a removal explains an alarm that names nobody, ms.
const EXPLAINS_MS: u64 = 300_000;
/// From which size on a database is read before its hash is asked for, bytes: from a disk that takes a second and a half.
pub(crate) const LARGE: i64 = 100 << 20;
/// How long it is then taken to be in its machine's memory, ms.
const READ_MS: u64 = 1_800_000;
/// A comparison of the stores.
pub(crate) struct Compared {
    at_ms: u64,
    /// Of these members.
    ids: Vec<u64>,
    /// Whether etcd's alarm was raised.
    is_alarmed: bool,
    stores: Stores,
}

fn is_alarmed(reading: &Reading) -> bool {
    !alarm::accused(reading).is_empty()
}

/// What comparing the stores has shown, as long as it counts.
pub(crate) fn stores(view: &View, memory: &Memory) -> Stores {
    let Ok(reading) = &view.etcd else { return Stores::NotCompared };
    let is_alarmed = is_alarmed(reading);
    let lasts = |stores: &Stores| match stores {
        _ if is_alarmed => COMPARED_MS,
        Stores::Compared { other, .. } if other.is_empty() => EQUAL_MS,
        Stores::Compared { .. } => DIFFERENT_MS,
        Stores::Unclear { .. } | Stores::NotCompared => UNCLEAR_MS,
    };
    let is_of_now = |one: &&Compared| {
        let is_fresh = view.now_ms.saturating_sub(one.at_ms) < lasts(&one.stores);
        one.ids == reading.ids() && one.is_alarmed == is_alarmed && is_fresh
    };
    memory.stores.as_ref().filter(is_of_now).map_or(Stores::NotCompared, |one| one.stores.clone())
}

/// Compares the stores of all members that answer, at one revision, one after the other.
pub(crate) async fn compare(view: &View, memory: &mut Memory) -> Result<(), ControllerError> {
    let reading = view.etcd.as_ref().map_err(|why| ControllerError::Object(why.clone()))?.clone();
    let is_alarmed = is_alarmed(&reading);
    let read = if is_alarmed { Ok(None) } else { read_next(memory, &reading, LARGE).await? };
    let hashes = match read {
        Ok(Some(_)) => return Ok(()),
        Ok(None) => hashes(memory, &reading, |m| !m.is_learner).await?,
        Err(why) => Err(why),
    };
    let stores = match hashes {
        Err(why) => Stores::Unclear { why },
        Ok((revision, mut hashes)) => {
            for (learner, _) in reading.members.iter().filter(|(m, s)| m.is_learner && s.is_some())
            {
                // It may not have got so far.
                hashes.extend(
                    hash(memory, &reading, learner, revision)
                        .await?
                        .ok()
                        .map(|hash| (learner.id, hash)),
                );
            }
            match beside_each_other(&hashes, down(memory, &reading).await) {
                // What one has beyond the revision that all have nobody has compared; and no write comes that would explain it.
                Stores::Compared { same, .. }
                    if is_alarmed && !have_one_revision(&reading, &same) =>
                {
                    Stores::Unclear {
                        why: "members with equal hashes are at different revisions".into(),
                    }
                }
                stores => stores,
            }
        }
    };
    tracing::warn!(?stores, "compared the members' hashes");
    memory.stores =
        Some(Compared { at_ms: clock::now_ms(), ids: reading.ids(), is_alarmed, stores });
    Ok(())
}

fn have_one_revision(reading: &Reading, among: &[plan::MemberId]) -> bool {
    let answering =
        reading.members.iter().filter_map(|(_, s)| s.as_ref()).filter(|s| !s.is_learner);
    let mut revisions =
        answering.filter(|s| among.contains(&plan::MemberId(s.member_id.0))).map(|s| s.revision);
    let first = revisions.next();
    revisions.all(|revision| Some(revision) == first)
}

/// Members that serve nobody: they do not answer, and nobody listens at their address, or they have none yet. Once this replica has removed who was
/// wrong, the others need not show that they are not.
async fn down(memory: &Memory, reading: &Reading) -> Vec<plan::MemberId> {
    let mut down = Vec::new();
    for (member, _) in reading.members.iter().filter(|(_, s)| s.is_none()) {
        let addresses: Vec<_> =
            member.client_urls.iter().map(|u| members::address(u).parse()).collect();
        let mut is_closed = true;
        for address in addresses {
            is_closed &= match address {
                Ok(address) => memory.dial.is_closed(address).await,
                Err(_) => false,
            };
        }
        let is_explained =
            memory.removed_ms.is_some_and(|at| clock::now_ms().saturating_sub(at) < EXPLAINS_MS);
        if is_closed || is_explained {
            down.push(plan::MemberId(member.id.0));
        }
    }
    down
}

fn beside_each_other(hashes: &[(MemberId, HashKv)], down: Vec<plan::MemberId>) -> Stores {
    let mut groups: BTreeMap<(u32, i64), Vec<plan::MemberId>> = BTreeMap::new();
    for (id, hash) in hashes {
        groups.entry((hash.hash, hash.compact_revision)).or_default().push(plan::MemberId(id.0));
    }
    let most = groups.iter().max_by_key(|(_, ids)| ids.len()).map(|(key, _)| *key);
    let Some((key, same)) = most.and_then(|key| Some((key, groups.remove(&key)?))) else {
        return Stores::Unclear { why: "no member responds".into() };
    };
    // Hashes of stores that are compacted differently say nothing about each other.
    if groups.keys().any(|(_, compacted)| *compacted != key.1) {
        return Stores::Unclear { why: "the members were compacted at different revisions".into() };
    }
    Stores::Compared { same, other: groups.into_values().flatten().collect(), down }
}

/// Has one member read its database, if it is larger than that and was not read of late, and says which: to be called until there is none. While etcd makes a
/// hash it takes no write: for 0.2 s per GB from memory, and for 14 s from a disk. A snapshot reads the same and holds up nobody. (Measured with 3.6.16.)
pub(crate) async fn read_next(
    memory: &mut Memory,
    reading: &Reading,
    larger: i64,
) -> Result<Result<Option<MemberId>, String>, ControllerError> {
    let now_ms = clock::now_ms();
    let was_read = |id: MemberId| {
        memory.read_ms.get(&id.0).is_some_and(|at| now_ms.saturating_sub(*at) < READ_MS)
    };
    // A learner has just received it, and gives it to nobody.
    let is_due = |(m, s): &&(Member, Option<MemberStatus>)| {
        !m.is_learner && s.as_ref().is_some_and(|s| s.db_size > larger) && !was_read(m.id)
    };
    let next =
        reading.members.iter().find(is_due).and_then(|(m, _)| Some((m.id, m.client_urls.first()?)));
    let Some((id, url)) = next else { return Ok(Ok(None)) };
    let client = etcd::client(memory, url).await?;
    if let Err(error) = client.snapshot(&mut tokio::io::sink()).await {
        return Ok(Err(format!(
            "{id} failed to read its database ahead of hashing, without which hashing would block its writes: {error}"
        )));
    }
    memory.read_ms.insert(id.0, clock::now_ms());
    Ok(Ok(Some(id)))
}

/// The hashes of members' stores, of those that answer, at the newest revision that all of them have, one after the other.
pub(crate) async fn hashes(
    memory: &mut Memory,
    reading: &Reading,
    among: impl Fn(&Member) -> bool,
) -> Result<Result<(i64, Vec<(MemberId, HashKv)>), String>, ControllerError> {
    let answering = || {
        reading
            .members
            .iter()
            .filter_map(|(m, s)| s.as_ref().map(|s| (m, s)))
            .filter(|(m, _)| among(m))
    };
    let Some(revision) = answering().map(|(_, s)| s.revision).min() else {
        return Ok(Err("no member responds".into()));
    };
    let mut hashes = Vec::new();
    for (member, _) in answering() {
        match hash(memory, reading, member, revision).await? {
            Ok(hash) => hashes.push((member.id, hash)),
            Err(why) => return Ok(Err(why)),
        }
    }
    Ok(Ok((revision, hashes)))
}

async fn hash(
    memory: &mut Memory,
    reading: &Reading,
    member: &Member,
    revision: i64,
) -> Result<Result<HashKv, String>, ControllerError> {
    let id = member.id;
    let hash = match (
        member.is_learner,
        member.client_urls.first(),
        member.peer_urls.first(),
        memory.ca.as_ref(),
    ) {
        (false, Some(url), ..) => etcd::client(memory, url).await?.hash_kv(revision).await,
        // A learner tells clients no hash; its peers it does.
        (true, _, Some(url), Some((_, _, tls))) => {
            memory.dial.peer_hash(url, tls, reading.cluster_id, revision).await
        }
        _ => return Ok(Err(format!("{id} has no address"))),
    };
    Ok(match hash {
        // Before 3.6 it does not say.
        Ok(hash) if hash.revision != 0 && hash.revision != revision => {
            Err(format!("{id} reported its hash at revision {}, not {revision}", hash.revision))
        }
        Ok(hash) => Ok(hash),
        Err(error) => Err(format!("no hash from {id}: {error}")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(id: u64, hash: u32, compact_revision: i64) -> (MemberId, HashKv) {
        (MemberId(id), HashKv { hash, revision: 9, compact_revision })
    }

    #[test]
    fn the_most_with_equal_stores_stand_against_the_others() {
        let ids = |of: &[u64]| of.iter().copied().map(plan::MemberId).collect::<Vec<_>>();
        let stores = beside_each_other(&[hash(1, 7, 5), hash(2, 8, 5), hash(3, 7, 5)], ids(&[4]));
        assert_eq!(
            stores,
            Stores::Compared { same: ids(&[1, 3]), other: ids(&[2]), down: ids(&[4]) }
        );
        let compacting =
            beside_each_other(&[hash(1, 7, 5), hash(2, 8, 6), hash(3, 7, 5)], Vec::new());
        assert!(matches!(compacting, Stores::Unclear { .. }), "{compacting:?}");
        assert!(matches!(beside_each_other(&[], Vec::new()), Stores::Unclear { .. }));
    }
}
