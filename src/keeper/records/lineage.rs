//! Which life of the cluster this is, kept in etcd itself: a recovery begins a new one, under another cluster ID. A member of the life before that comes up again
//! finds it here, where it asks for its own cluster, and does not start. Written by the keeper that was recovered; read also by the controller, which has a
//! status from before.
//!
//! It is no fence: who cannot reach the recovered node does not learn of it. Members that started because nobody answered go on asking those that they have not
//! heard, also as a quorum.

use std::path::Path;
use std::time::Duration;

use etcd_operator_etcd::client::{EtcdClient, MemberStatus, Tls};
use etcd_operator_etcd::error::EtcdError;
use etcd_operator_etcd::wal::Owner;
use etcd_operator_node::ask;
use etcd_operator_node::contract::Began;
use etcd_operator_node::lineage::{KEY, Record};
use etcd_operator_types::ClusterId;
use tokio::task::JoinSet;

use crate::clock::sleep;

/// From here on a database counts as full, in hundredths of its quota.
const NEARLY_FULL: i64 = 95;
/// bbolt keeps pages for reads that began before.
const COMMITS: usize = 4;
/// Some minutes with 8 GiB on a slow disk, in which etcd answers nobody.
const DEFRAGMENT: Duration = Duration::from_secs(1800);
/// After one that failed.
const AGAIN: Duration = Duration::from_secs(300);

/// Leaves the record in the recovered cluster.
///
/// # Errors
/// When the member does not answer, or is another.
pub(crate) async fn leave(
    pki: &Path,
    endpoint: &str,
    owner: Owner,
    began: &Began,
    supersedes: &[String],
    limit: Duration,
) -> Result<(), EtcdError> {
    let config = |why: String| EtcdError::Config { endpoint: endpoint.to_owned(), why };
    let tls = Tls::read(pki)
        .map_err(|error| config(format!("cannot read the client certificate: {error}")))?;
    let client = EtcdClient::new(endpoint, &tls).await?;
    let (cluster, before) = client.get(KEY, limit).await?;
    if cluster != owner.cluster {
        return Err(config(format!("belongs to cluster {cluster}")));
    }
    let before = before.and_then(|value| serde_json::from_slice::<Record>(&value).ok());
    let status = client.status(limit).await?;
    let revision = status.revision;
    // Alarms are part of the data. That the database is full etcd says again if it is true; and there is no other member any more that this one could differ from.
    disarm(&client, &status).await?;
    for accused in status.accused() {
        tracing::warn!(%accused, "the recovered data carries an old CORRUPT alarm; disarming it");
        client.disarm_corrupt(accused).await?;
    }
    let record = Record {
        lineage: began.lineage,
        ordered_ms: began.ordered_ms,
        cluster_id: cluster.to_string(),
        supersedes: supersedes.to_vec(),
        revision,
        restored: began.restored.clone(),
    }
    .after(before);
    let value = serde_json::to_vec(&record).map_err(|error| config(error.to_string()))?;
    // First of all: it keeps the members of before from serving.
    let written = client.put(KEY, value.clone(), limit).await;
    let is_full = !status.full().is_empty()
        || status.db_quota > 0 && status.db_size >= status.db_quota / 100 * NEARLY_FULL;
    if !is_full {
        return written;
    }
    match (make_room(&client, revision, limit).await, written) {
        (Ok(()), Err(_)) => client.put(KEY, value, limit).await,
        (Err(error), Err(refused)) => {
            tracing::error!(%error, "the database is full and defragmenting failed; see DatabaseFull in docs/runbooks/reasons.md");
            // Each try takes etcd away for a while.
            sleep(AGAIN).await;
            Err(refused)
        }
        (_, Ok(())) => Ok(()),
    }
}

/// The database is as large as in the life before, where it had reached its quota: with the next writes it would have again, and no controller could do anything
/// about it before it has written down whose life this is.
async fn make_room(client: &EtcdClient, revision: i64, limit: Duration) -> Result<(), EtcdError> {
    for _ in 0..COMMITS {
        // What was compacted before is so already; each try is a commit, and pages count as unused after some of them.
        let _ = client.compact(revision, DEFRAGMENT).await;
    }
    let status = client.status(limit).await?;
    if status.db_in_use / 9 < status.db_size / 10 {
        tracing::warn!(
            bytes = status.db_size,
            used = status.db_in_use,
            "the database is full; defragmenting it"
        );
        client.defragment(DEFRAGMENT).await?;
    }
    // A write was refused meanwhile.
    disarm(client, &client.status(limit).await?).await
}

async fn disarm(client: &EtcdClient, status: &MemberStatus) -> Result<(), EtcdError> {
    for member in status.full() {
        client.disarm_no_space(member).await?;
    }
    Ok(())
}

/// Whose word an endpoint gives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Life {
    /// It is of this cluster.
    This,
    /// It is of one that ends the life of this cluster.
    Next(Record),
}

/// The record of a cluster at one of these endpoints that ends the life of this one.
pub async fn that_ends(
    pki: &Path,
    endpoints: &[String],
    cluster: ClusterId,
    limit: Duration,
) -> Option<Record> {
    let tls = Tls::read(pki).ok()?;
    let first = ask::first(endpoints, |endpoint| {
        let tls = tls.clone();
        async move {
            match life(&endpoint, &tls, cluster, limit).await {
                Some(Life::Next(record)) => Ok(record),
                Some(Life::This) | None => Err(()),
            }
        }
    });
    first.await.ok()
}

/// What each of these endpoints says; those that say nothing are left out.
pub(crate) async fn lives(
    pki: &Path,
    endpoints: &[String],
    cluster: ClusterId,
    limit: Duration,
) -> Vec<(String, Life)> {
    let Ok(tls) = Tls::read(pki) else { return Vec::new() };
    let mut heard = Vec::new();
    let mut tasks: JoinSet<_> = endpoints
        .iter()
        .cloned()
        .map(|endpoint| {
            let tls = tls.clone();
            async move { life(&endpoint, &tls, cluster, limit).await.map(|life| (endpoint, life)) }
        })
        .collect();
    while let Some(answer) = tasks.join_next().await {
        heard.extend(answer.ok().flatten());
    }
    heard
}

/// Takes those of this cluster out of `unheard`. Returns the record of a life that had been ordered when this member was started, at `started_ms`. One that is later
/// by a clock which may be wrong yet is asked for again.
pub(crate) fn hear(
    unheard: &mut Vec<String>,
    heard: Vec<(String, Life)>,
    started_ms: u64,
) -> Option<Record> {
    for (endpoint, life) in heard {
        match life {
            Life::This => unheard.retain(|other| *other != endpoint),
            Life::Next(record) if record.is_before(started_ms) => return Some(record),
            Life::Next(record) => tracing::error!(
                endpoint,
                cluster = record.cluster_id,
                "the cluster was also recovered on another node while it was serving here, and continues here; stop the etcd on \
                 that node, whose writes are not in this cluster"
            ),
        }
    }
    None
}

async fn life(endpoint: &str, tls: &Tls, cluster: ClusterId, limit: Duration) -> Option<Life> {
    let client = EtcdClient::new(endpoint, tls).await.ok()?;
    let status = client.status(limit).await.ok()?;
    if status.cluster_id == cluster {
        return Some(Life::This);
    }
    // Without a leader a read would only take its time.
    status.leader?;
    let (of, value) = client.get(KEY, limit).await.ok()?;
    let record = value.and_then(|value| Record::of(of, &value))?;
    (of != cluster && record.ends(cluster)).then_some(Life::Next(record))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_recovered_while_this_served_ends_nothing() {
        let record = Record { lineage: 2, ordered_ms: 2_000, ..Record::default() };
        let said =
            || vec![("a".to_owned(), Life::This), ("b".to_owned(), Life::Next(record.clone()))];
        let mut unheard = ["a", "b", "c"].map(str::to_owned).to_vec();
        assert_eq!(hear(&mut unheard, said(), 1_000), None);
        assert_eq!(unheard, ["b", "c"], "the clock may be set right yet");
        assert_eq!(hear(&mut unheard, said(), 3_000), Some(record.clone()));
    }
}
