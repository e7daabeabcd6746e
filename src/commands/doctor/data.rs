//! Reads what is needed to compare the members' data, one member at a time.
//!
//! Writes go on meanwhile, so all members are read at the lowest of their revisions. Each counts its
//! keys there, and hashes either all of them or only that revision's changes. The planner compares.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use etcd_operator_client::clock;
use etcd_operator_etcd::client::{EtcdClient, MemberStatus};
use etcd_operator_etcd::error::{ErrorKind, EtcdError};
use etcd_operator_plan::diagnosis::{DataHash, Facts, Member, Sampled};

use crate::cluster::{Cluster, brief};

/// The largest database that is hashed whole. A member accepts no writes while it hashes, which
/// takes about 60 ms for this size. In a larger database, only one revision's changes are compared.
const LARGEST_HASHED: i64 = 64 << 20;
/// How long to wait for the events of a revision. A compacted revision may have none.
const EVENT_TIMEOUT: Duration = Duration::from_secs(1);

/// What is hashed on every member.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HashScope {
    AllKeys,
    OneRevision,
}

/// A voter that has just reported its status.
struct Voter<'a> {
    member: &'a mut Member,
    client: EtcdClient,
    status: MemberStatus,
}

/// Completes `data` of each voter that responds.
pub(crate) async fn compare(cluster: &Cluster, facts: &mut Facts) {
    let timeout = cluster.access.timeout;
    let mut voters = Vec::new();
    for member in facts.members.iter_mut().filter(|member| member.data.is_some()) {
        let Some(client) = cluster.client_of(member.listed.id) else { continue };
        match client.status(timeout).await {
            Ok(status) => voters.push(Voter { member, client, status }),
            Err(error) => member.data = Some(Err(brief(&error))),
        }
    }
    let revision = voters.iter().map(|voter| voter.status.revision).min().unwrap_or(0);
    let is_alone = voters.len() == 1;
    let are_small = voters.iter().all(|voter| voter.status.db_size <= LARGEST_HASHED);
    let scope = if are_small { HashScope::AllKeys } else { HashScope::OneRevision };
    for Voter { member, client, status } in voters {
        let Some(Ok(sampled)) = &mut member.data else { continue };
        sampled.later.revision = status.revision;
        if !is_alone {
            match count_and_hash(&client, &status, revision, scope, timeout, sampled).await {
                // This member has compacted the common revision, so another member is far behind.
                // That is no error: the comparison of the revisions shows it.
                Err(error) if error.kind() == ErrorKind::Compacted => {}
                Err(error) => member.data = Some(Err(brief(&error))),
                Ok(()) => {}
            }
        }
    }
}

async fn count_and_hash(
    client: &EtcdClient,
    status: &MemberStatus,
    revision: i64,
    scope: HashScope,
    timeout: Duration,
    sampled: &mut Sampled,
) -> Result<(), EtcdError> {
    sampled.keys = Some(client.count(revision, timeout).await?);
    if scope == HashScope::AllKeys
        && let Ok(hash) = client.hash_kv(revision).await
    {
        // Only hashes of the same compaction and the same version are comparable.
        let scope = format!("etcd {} since {}", status.version, hash.compact_revision);
        sampled.hash = Some(DataHash { scope, value: hash.hash.into() });
    } else if let Some(Ok(first)) =
        clock::within(EVENT_TIMEOUT, async { client.changes(revision).await?.next().await }).await
    {
        let mut hasher = DefaultHasher::new();
        // Hash only the puts. A compaction at that revision may have removed its deletions.
        for put in first.events.iter().filter(|event| !event.is_deletion) {
            put.record.hash(&mut hasher);
        }
        let scope = format!("revision {}", first.number);
        sampled.hash = Some(DataHash { scope, value: hasher.finish() });
    }
    Ok(())
}

/// Whether etcd keeps more old revisions than it has keys, so that a compaction would help. This
/// estimate is used when the database file cannot be read from here.
pub(crate) async fn has_history(cluster: &Cluster, facts: &Facts) -> Option<bool> {
    let mut voters = facts.members.iter().filter(|member| !member.listed.is_learner);
    let client = voters.find_map(|voter| cluster.client_of(voter.listed.id))?;
    let timeout = cluster.access.timeout;
    let revision = client.status(timeout).await.ok()?.revision;
    // A read at this revision fails if a compaction has removed it.
    let old = revision - 2 * client.count(revision, timeout).await.ok()?;
    Some(old > 1 && client.count(old, timeout).await.is_ok())
}
