//! The maintenance calls: alarms, compaction, defragmentation, downgrades, hashes and snapshots.

use std::time::Duration;

use etcd_client::{AlarmAction, AlarmOptions, AlarmType, CompactionOptions, DowngradeOptions};
use etcd_operator_types::MemberId;
use tokio::io::AsyncWriteExt as _;

use super::{CALL_TIMEOUT, EtcdClient};
use crate::error::{ErrorKind, EtcdError};
use crate::snapshot::{Out, TrailingDigest};

/// The longest pause between two chunks of a snapshot.
const SNAPSHOT_CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

/// A hash of the keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// The hash.
    pub hash: u32,
    /// The revision that was hashed.
    pub revision: i64,
    /// The compact revision. Hashes are comparable only if this is equal too.
    pub compact_revision: i64,
}

/// A snapshot whose digest has been verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The size in bytes, including the 32-byte digest.
    pub bytes: u64,
    /// The SHA-256 of the database, in hex.
    pub sha256: String,
}

impl EtcdClient {
    /// Disarms a member's CORRUPT alarm. It is not an error if the alarm is not raised.
    ///
    /// # Errors
    /// When there is no quorum, no connection or no response.
    pub async fn disarm_corrupt(&self, member: MemberId) -> Result<(), EtcdError> {
        // A second request could clear an alarm that etcd has raised since the first.
        self.write("Alarm", CALL_TIMEOUT, || self.disarm(AlarmType::Corrupt, member)).await
    }

    /// Disarms a member's NOSPACE alarm. It is not an error if the alarm is not raised. If the
    /// database is still at its quota, the next write raises the alarm again.
    ///
    /// # Errors
    /// When there is no quorum, no connection or no response.
    pub async fn disarm_no_space(&self, member: MemberId) -> Result<(), EtcdError> {
        let disarm = || self.disarm(AlarmType::Nospace, member);
        self.idempotent_write("Alarm", CALL_TIMEOUT, disarm).await
    }

    /// An alarm is identified by its type and its member. etcd silently ignores a request with the
    /// wrong member.
    async fn disarm(&self, alarm: AlarmType, member: MemberId) -> Result<(), etcd_client::Error> {
        let mut client = self.client.clone();
        let mut options = AlarmOptions::new();
        options.with_member(member.0);
        client.alarm(AlarmAction::Deactivate, alarm, Some(options)).await.map(drop)
    }

    /// Compacts the history before `revision`, and waits until this member has finished. That also
    /// holds if another client or an earlier attempt has already compacted that far, because a
    /// member runs its compactions one after another.
    ///
    /// # Errors
    /// When there is no quorum, or no response within `timeout`. The compaction may continue.
    pub async fn compact(&self, revision: i64, timeout: Duration) -> Result<(), EtcdError> {
        let compact = || async {
            let options = CompactionOptions::new().with_physical();
            self.client.kv_client().compact(revision, Some(options)).await
        };
        match self.idempotent_write("Compact", timeout, compact).await.map(drop) {
            Err(error) if error.kind() == ErrorKind::Compacted => Ok(()),
            other => other,
        }
    }

    /// Returns the unused pages of this member's database to the file system. The member serves no
    /// requests meanwhile, for about a second per 100 MB. The new file needs free disk space next
    /// to the old one.
    ///
    /// # Errors
    /// When the disk is full, or when `timeout` expires, in which case the defragmentation
    /// continues.
    pub async fn defragment(&self, timeout: Duration) -> Result<(), EtcdError> {
        let mut client = self.client.clone();
        self.once("Defragment", timeout, client.defragment()).await.map(drop)
    }

    /// Enables a downgrade to the previous minor version. Each member then converts its data for
    /// that version ([`MemberStatus::storage_version`]). etcd finishes the downgrade once all
    /// members run that version.
    ///
    /// # Errors
    /// `Other` if `version` is not the previous minor version, or a downgrade is already enabled.
    pub async fn enable_downgrade(&self, version: &str) -> Result<(), EtcdError> {
        self.downgrade(DowngradeOptions::Enable(version.to_owned())).await
    }

    /// Cancels a downgrade. The cluster's version rises again once all members run the higher
    /// version.
    ///
    /// # Errors
    /// `Other` if no downgrade is enabled.
    pub async fn cancel_downgrade(&self) -> Result<(), EtcdError> {
        self.downgrade(DowngradeOptions::Cancel).await
    }

    async fn downgrade(&self, options: DowngradeOptions) -> Result<(), EtcdError> {
        let mut client = self.client.maintenance_client();
        self.once("Downgrade", CALL_TIMEOUT, client.downgrade(options)).await.map(drop)
    }

    /// Hashes the keyspace at a revision that this member has applied. Its writes stall for about
    /// 0.9 s per GB.
    ///
    /// # Errors
    /// When the member does not respond within a minute.
    pub async fn hash_kv(&self, revision: i64) -> Result<HashKv, EtcdError> {
        let mut client = self.client.clone();
        let response =
            self.once("HashKV", Duration::from_secs(60), client.hash_kv(revision)).await?;
        Ok(HashKv {
            hash: response.hash(),
            revision: response.hash_revision(),
            compact_revision: response.compact_version(),
        })
    }

    /// Streams a snapshot to `out` and verifies the SHA-256 that etcd appends. The caller must make
    /// the data durable.
    ///
    /// # Errors
    /// When the stream breaks or stalls, a write fails, or the digest differs. The written data
    /// must then be discarded.
    pub async fn snapshot(&self, out: &mut Out<'_>) -> Result<Snapshot, EtcdError> {
        let mut client = self.client.clone();
        let mut stream = self.once("Snapshot", CALL_TIMEOUT, client.snapshot()).await?;
        let failed = |why: String| EtcdError::Snapshot { endpoint: self.endpoint.clone(), why };
        let mut digest = TrailingDigest::new();
        loop {
            let next = self.once("Snapshot", SNAPSHOT_CHUNK_TIMEOUT, stream.message()).await?;
            let Some(chunk) = next else { break };
            digest.update(chunk.blob());
            out.write_all(chunk.blob())
                .await
                .map_err(|error| failed(format!("cannot write: {error}")))?;
        }
        let (bytes, sha256) = digest.finish().map_err(|error| failed(error.to_string()))?;
        out.flush().await.map_err(|error| failed(format!("cannot write: {error}")))?;
        Ok(Snapshot { bytes, sha256 })
    }
}
