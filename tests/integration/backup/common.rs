//! A fake etcd member and other fixtures for the backup tests.

use std::sync::Mutex;
use std::time::Duration;

use etcd_operator_backup::{ClusterLineage, Listing, Name, Request, SpaceCheck, SpaceError};
use etcd_operator_etcd::client::{HashKv, HeldWatch, MemberStatus, Members, Snapshot};
use etcd_operator_etcd::dial::{Answer, Endpoint, Out};
use etcd_operator_etcd::error::EtcdError;
use etcd_operator_types::{ClusterId, MemberId, Sha256, Timestamp};
use tokio::io::AsyncWriteExt as _;

/// A disk without free space.
pub struct FullDisk;

impl SpaceCheck for FullDisk {
    fn check(&self, _: u64) -> Result<(), SpaceError> {
        Err(SpaceError::other("the disk is full"))
    }
}

/// A member that serves snapshots of `db`.
pub struct FakeEtcd {
    pub db: Vec<u8>,
    pub status: MemberStatus,
    /// The stream fails after this many bytes.
    pub fails_after: Option<usize>,
    /// The stream hangs after this many bytes.
    pub hangs_after: Option<usize>,
    pub snapshots_requested: Mutex<u32>,
}

impl FakeEtcd {
    pub fn new(bytes: usize) -> Self {
        // The data is only partly compressible.
        Self::with((0..bytes).map(|n| (n / 4096 * n % 251) as u8).collect())
    }

    fn with(db: Vec<u8>) -> Self {
        let bytes = db.len();
        let status = MemberStatus {
            cluster_id: ClusterId(0xc1),
            member_id: MemberId(0xa1),
            version: "3.6.16".into(),
            leader: Some(MemberId(0xa2)),
            raft_term: 2,
            raft_index: 100,
            applied_index: 100,
            revision: 77,
            db_size: bytes as i64,
            db_in_use: bytes as i64,
            db_quota: 0,
            is_learner: false,
            errors: Vec::new(),
            storage_version: "3.6.0".into(),
            downgrade: None,
        };
        Self {
            db,
            status,
            fails_after: None,
            hangs_after: None,
            snapshots_requested: Mutex::new(0),
        }
    }

    /// A member whose database is incompressible.
    pub fn random(bytes: usize) -> Self {
        Self::with(incompressible(bytes))
    }

    /// The number of snapshots that were requested.
    pub fn snapshots_requested(&self) -> u32 {
        *self.snapshots_requested.lock().unwrap()
    }

    fn unexpected_call<T>(&self) -> Answer<'_, T> {
        unreachable!("a backup changes nothing")
    }
}

impl Endpoint for FakeEtcd {
    fn url(&self) -> &str {
        "https://10.0.0.1:2379"
    }
    fn member_list(&self, _: Duration) -> Answer<'_, Members> {
        Box::pin(async { Ok(Members { cluster_id: self.status.cluster_id, members: Vec::new() }) })
    }
    fn status(&self, _: Duration) -> Answer<'_, MemberStatus> {
        Box::pin(async { Ok(self.status.clone()) })
    }
    fn get<'a>(&'a self, _: &'a str, _: Duration) -> Answer<'a, (ClusterId, Option<Vec<u8>>)> {
        Box::pin(async { Ok((self.status.cluster_id, None)) })
    }
    fn snapshot<'a>(&'a self, out: &'a mut Out<'a>) -> Answer<'a, Snapshot> {
        Box::pin(async move {
            *self.snapshots_requested.lock().unwrap() += 1;
            let failed = |why: String| EtcdError::Snapshot { endpoint: self.url().into(), why };
            let digest = Sha256::digest(&self.db);
            let all = [self.db.as_slice(), digest.as_slice()].concat();
            for chunk in
                all[..self.fails_after.or(self.hangs_after).unwrap_or(all.len())].chunks(32 << 10)
            {
                out.write_all(chunk).await.map_err(|error| failed(error.to_string()))?;
            }
            if self.hangs_after.is_some() {
                std::future::pending::<()>().await;
            }
            if self.fails_after.is_some() {
                return Err(failed("interrupted".into()));
            }
            let sha256 = etcd_operator_types::hex(&digest);
            Ok(Snapshot { bytes: all.len() as u64, sha256 })
        })
    }
    fn member_add_learner<'a>(&'a self, _: &'a str) -> Answer<'a, MemberId> {
        self.unexpected_call()
    }
    fn member_promote(&self, _: MemberId) -> Answer<'_, ()> {
        self.unexpected_call()
    }
    fn member_remove(&self, _: MemberId) -> Answer<'_, ()> {
        self.unexpected_call()
    }
    fn member_update<'a>(&'a self, _: MemberId, _: &'a str) -> Answer<'a, ()> {
        self.unexpected_call()
    }
    fn move_leader(&self, _: MemberId) -> Answer<'_, ()> {
        self.unexpected_call()
    }
    fn disarm_corrupt(&self, _: MemberId) -> Answer<'_, ()> {
        self.unexpected_call()
    }
    fn disarm_no_space(&self, _: MemberId) -> Answer<'_, ()> {
        self.unexpected_call()
    }
    fn compact(&self, _: i64, _: Duration) -> Answer<'_, ()> {
        self.unexpected_call()
    }
    fn defragment(&self, _: Duration) -> Answer<'_, ()> {
        self.unexpected_call()
    }
    fn enable_downgrade<'a>(&'a self, _: &'a str) -> Answer<'a, ()> {
        self.unexpected_call()
    }
    fn cancel_downgrade(&self) -> Answer<'_, ()> {
        self.unexpected_call()
    }
    fn hash_kv(&self, revision: i64) -> Answer<'_, HashKv> {
        Box::pin(async move { Ok(HashKv { hash: 0, revision, compact_revision: 0 }) })
    }
    fn write_and_read<'a>(&'a self, _: &'a str) -> Answer<'a, ()> {
        self.unexpected_call()
    }
    fn hold_watch(&self) -> Answer<'_, HeldWatch> {
        self.unexpected_call()
    }
}

/// The UID of the EtcdCluster.
const UID: &str = "58e1";

/// The lineage of the backups that [`request`] asks for.
pub fn own_lineage() -> ClusterLineage {
    ClusterLineage { cluster_uid: UID.into(), cluster_id: "00000000000000c1".into(), lineage: 1 }
}

pub fn request(id: &str) -> Request {
    Request {
        backup: "nightly".into(),
        id: id.into(),
        cluster: "kube-etcd".into(),
        cluster_uid: UID.into(),
        cluster_id: Some(ClusterId(0xc1)),
        lineage: 0,
        history: None,
        supersedes: Vec::new(),
        other_recordings: Vec::new(),
        timeout: Duration::from_secs(600),
        operator_version: "0.1.0".into(),
        recipients: Vec::new(),
    }
}

/// The time `second` seconds after a fixed start.
pub fn at(second: i64) -> Timestamp {
    Timestamp::from_millis(u64::try_from(1_764_273_180 + second).unwrap() * 1000)
}

/// The name of a backup that the run `id` started at [`at`]`(second)`.
pub fn backup_name(second: i64, id: &str) -> Name {
    Name { taken: at(second).to_jiff().unwrap(), id: id.into(), is_encrypted: false }
}

pub fn run_ids(listing: &Listing) -> Vec<&str> {
    listing.backups.iter().map(|backup| backup.name.id.as_str()).collect()
}

/// Pseudorandom bytes that are the same in every run.
pub fn incompressible(bytes: usize) -> Vec<u8> {
    let (mut data, mut state) = (Vec::with_capacity(bytes + 8), 1_u64);
    while data.len() < bytes {
        // This is xorshift64.
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        data.extend_from_slice(&state.to_le_bytes());
    }
    data.truncate(bytes);
    data
}
