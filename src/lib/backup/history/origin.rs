//! Collects from etcd and from the store what `placement` needs to place a new snapshot.

use etcd_operator_etcd::client::{CALL_TIMEOUT, HashKv, MemberStatus};
use etcd_operator_etcd::dial::Endpoint;
use etcd_operator_etcd::error::ErrorKind;
use etcd_operator_etcd::lineage::{self, Record};
use etcd_operator_types::Timestamp;

use super::catalog::Catalog;
use super::latest::History;
use super::newest::{NewestHistory, Wanted};
use super::placement::{Number, Writer};
use super::tag::SeriesId;
use crate::descent::{DataHash, Descent, KUBE_SYSTEM, uid_of};
use crate::error::Error;
use crate::request::Request;
use crate::store::Store;

/// A member that may be backed up, and the place of its snapshot among the store's histories.
pub(crate) struct Origin {
    pub(crate) status: MemberStatus,
    pub(crate) history: u32,
    pub(crate) descent: Descent,
    /// If the snapshot is the first of its history, the series that the store had before.
    earlier_series: Option<Vec<SeriesId>>,
}

impl Origin {
    /// Checks the member, and places its snapshot.
    pub(crate) async fn find(
        etcd: &dyn Endpoint,
        store: &Store,
        request: &Request,
        now: Timestamp,
    ) -> Result<Self, Error> {
        // The index is read before the snapshot's revision, so each later revision has a later index.
        let MemberStatus { cluster_id, applied_index, .. } = check_source(etcd, request).await?.0;
        let mut wanted = request.history.map_or(Wanted::NewestFrom(0), Wanted::Only);
        loop {
            let mut stored = NewestHistory::find(store, request, cluster_id, wanted).await?;
            stored.add_ends(store).await?;
            // This is read after the listing, so etcd can be behind the store only if it has gone back.
            let (status, member) = check_source(etcd, request).await?;
            let mut writer = Writer::of(etcd, &status, request).await?;
            let histories = stored.catalog.histories();
            writer.compare_data(etcd, &status, &histories).await;
            let own = histories.iter().find(|history| history.has(&stored.id));
            let has_left = writer.revision < stored.revision
                || writer.contradicted.contains(&stored.id.long_name())
                || own.is_some_and(|history| !writer.can_continue(history));
            let is_begun = own.is_none() && stored.revision > 0;
            let fixed = Number::Fixed { number: stored.id.number, after: stored.began_after() };
            let number = match wanted {
                Wanted::Only(recorded) if has_left => {
                    wanted = Wanted::NewestFrom(recorded);
                    continue;
                }
                Wanted::Only(_) => fixed,
                // A recorder has begun this series, and has not stored its snapshot yet.
                Wanted::NewestFrom(_) if is_begun && !has_left => fixed,
                Wanted::NewestFrom(_) if is_begun => {
                    Number::Fixed { number: stored.unused_number(), after: None }
                }
                Wanted::NewestFrom(_) => Number::Free { unused: stored.unused_number() },
            };
            let (history, descent) = writer.place(&histories, number, now);
            let data_hash = writer.hash(etcd, status.revision).await;
            let id = SeriesId { cluster: writer.cluster, number: history };
            let is_first =
                descent.continues.is_empty() && !histories.iter().any(|other| other.has(&id));
            let all = histories.iter().flat_map(|other| &other.series);
            let earlier_series = is_first.then(|| all.map(|series| series.id.clone()).collect());
            let recorded = matches!(wanted, Wanted::Only(_));
            let descent =
                Descent { member, recorded, raft_index: Some(applied_index), data_hash, ..descent };
            return Ok(Self { status, history, descent, earlier_series });
        }
    }

    /// Links the first snapshot of a history with those that other writers have stored while it was
    /// being taken. They have begun the same history, and so have chosen the same number.
    pub(crate) async fn link_simultaneous(&mut self, store: &Store) -> Result<(), Error> {
        let Some(earlier) = &self.earlier_series else { return Ok(()) };
        for series in Catalog::of_snapshots(store).await?.series() {
            let has_same_kubernetes =
                series.descents().all(|other| other.kubernetes_uid == self.descent.kubernetes_uid);
            if !earlier.contains(&series.id)
                && series.id.cluster.cluster_id == self.status.cluster_id.to_string()
                && series.id.number == self.history
                && has_same_kubernetes
            {
                self.descent.continues.push(series.long_name);
            }
        }
        Ok(())
    }
}

/// Checks that the member has the cluster's data: a linearizable read shows that it is part of a
/// quorum, and there is no CORRUPT alarm. Returns the member's status and its name.
async fn check_source(
    etcd: &dyn Endpoint,
    request: &Request,
) -> Result<(MemberStatus, String), Error> {
    let members = etcd.member_list(CALL_TIMEOUT).await?;
    let status = etcd.status(CALL_TIMEOUT).await?;
    if let Some(wanted) = request.cluster_id.filter(|id| *id != members.cluster_id) {
        let why = format!(
            "{} belongs to cluster {}, but a backup of {} was requested",
            etcd.url(),
            members.cluster_id,
            wanted
        );
        return Err(Error::Source(why));
    }
    if status.is_learner {
        return Err(Error::Source(format!(
            "{} is a learner and may not have all the data yet",
            etcd.url()
        )));
    }
    if !status.corrupt_members().is_empty() {
        let why = format!(
            "etcd has raised the alarm CORRUPT, so it is unknown which member's data is correct \
             ({})",
            status.errors.join("; ")
        );
        return Err(Error::Corrupt(why));
    }
    let own = members.members.into_iter().find(|member| member.id == status.member_id);
    Ok((status, own.map(|member| member.name).unwrap_or_default()))
}

impl<'a> Writer<'a> {
    pub(super) async fn of(
        etcd: &dyn Endpoint,
        status: &MemberStatus,
        request: &'a Request,
    ) -> Result<Self, Error> {
        let read = async |key| match etcd.get(key, CALL_TIMEOUT).await {
            Ok((_, stored)) => Ok(stored),
            Err(error) if error.kind() == ErrorKind::Denied => Ok(None),
            Err(error) => Err(error),
        };
        let namespace = read(KUBE_SYSTEM).await?;
        let record = read(lineage::KEY).await?;
        let record = record.and_then(|stored| Record::of(status.cluster_id, &stored));
        Ok(Self {
            cluster: request.cluster_lineage(status.cluster_id),
            is_managed: !request.cluster.is_empty(),
            kubernetes: namespace.and_then(|stored| uid_of(&stored)),
            revision: status.revision,
            raft_index: status.raft_index,
            raft_term: status.raft_term,
            replaced_cluster_ids: record.map(|record| record.supersedes).unwrap_or_default(),
            supersedes: &request.supersedes,
            contradicted: request.other_recordings.clone(),
        })
    }

    /// Notes the histories whose newest snapshot has other data than etcd had at the same revision.
    async fn compare_data(
        &mut self,
        etcd: &dyn Endpoint,
        status: &MemberStatus,
        all: &[History<'_>],
    ) {
        for history in all {
            let snapshot = history.newest;
            let stored = snapshot.descent.as_ref().and_then(|descent| descent.data_hash);
            // Another version of etcd may hash the same data differently.
            if let Some(stored) = stored.filter(|_| snapshot.etcd_version == status.version)
                && self.has_id_of(history)
                && self.can_continue(history)
                && let Some(own) = self.hash(etcd, snapshot.revision).await
                && own.compact_revision == stored.compact_revision
                && own.hash != stored.hash
            {
                self.contradicted.push(history.id.long_name());
            }
        }
    }

    /// A hash makes etcd read its whole database, so Kubernetes' etcd is spared that: it has its UID.
    /// A failure only leaves a sign out, and must not stop a backup.
    async fn hash(&self, etcd: &dyn Endpoint, revision: i64) -> Option<DataHash> {
        if self.kubernetes.is_some() {
            return None;
        }
        let HashKv { hash, compact_revision, .. } = etcd.hash_kv(revision).await.ok()?;
        Some(DataHash { hash, compact_revision })
    }
}
