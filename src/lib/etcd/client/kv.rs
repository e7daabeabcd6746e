//! The calls that read, write and watch keys.

use std::time::Duration;

use etcd_client::{GetOptions, GetResponse, WatchOptions};
use etcd_operator_types::ClusterId;

use super::{CALL_TIMEOUT, EtcdClient};
use crate::db::Keys;
use crate::error::{ErrorKind, EtcdError};

/// The bounds of a page's key count in [`EtcdClient::keys`], which aims for [`PAGE_BYTES`]. Pages
/// must not be too small, because etcd counts all remaining keys for each one.
const PAGE_KEYS: std::ops::RangeInclusive<i64> = 100..=2000;
const PAGE_BYTES: i64 = 32 << 20;
/// The prefix of the keys with which the operator probes a member. They are deleted immediately.
const PROBE_KEY_PREFIX: &str = "etcd-operator/probe/";

impl EtcdClient {
    /// Checks that writes and linearizable reads work through this member, by writing, reading and
    /// deleting a probe key.
    ///
    /// # Errors
    /// When one of the three calls fails, or the value read differs from the value written.
    pub async fn write_and_read(&self, token: &str) -> Result<(), EtcdError> {
        let key = format!("{PROBE_KEY_PREFIX}{token}");
        self.put(&key, token.into(), CALL_TIMEOUT).await?;
        let (_, value) = self.get(&key, CALL_TIMEOUT).await?;
        let delete = || async { self.client.kv_client().delete(key.as_str(), None).await };
        self.write("DeleteRange", CALL_TIMEOUT, delete).await?;
        if value.as_deref() == Some(token.as_bytes()) {
            return Ok(());
        }
        Err(EtcdError::Call {
            endpoint: self.endpoint.clone(),
            call: "Range",
            kind: ErrorKind::Other,
            message: "a key just written through this member could not be read back".into(),
        })
    }

    /// Reads a key linearizably. Returns the ID of the cluster that responded, and the value if the
    /// key exists.
    ///
    /// # Errors
    /// When there is no quorum, no connection, or no response within `timeout`. `Denied` if etcd's
    /// own authentication is enabled.
    pub async fn get(
        &self,
        key: &str,
        timeout: Duration,
    ) -> Result<(ClusterId, Option<Vec<u8>>), EtcdError> {
        let read = self.range(key.as_bytes(), GetOptions::new(), timeout).await?;
        let cluster = ClusterId(read.header().map_or(0, etcd_client::ResponseHeader::cluster_id));
        Ok((cluster, read.kvs().first().map(|kv| kv.value().to_vec())))
    }

    /// Counts and hashes all keys at a revision. `timeout` applies to each page.
    ///
    /// # Errors
    /// As for [`Self::get`], and when the revision is compacted or in the future.
    pub async fn keys(&self, revision: i64, timeout: Duration) -> Result<Keys, EtcdError> {
        let mut all = Keys { revision, ..Keys::default() };
        let mut from = vec![0];
        let mut page = *PAGE_KEYS.start();
        loop {
            let options =
                GetOptions::new().with_from_key().with_revision(revision).with_limit(page);
            let read = self.range(&from, options, timeout).await?;
            let mut bytes = 1;
            for kv in read.kvs() {
                all.add(kv.key(), kv.mod_revision(), kv.value());
                bytes += i64::try_from(kv.value().len()).unwrap_or(PAGE_BYTES);
            }
            page = (page * PAGE_BYTES / bytes).clamp(*PAGE_KEYS.start(), *PAGE_KEYS.end());
            let Some(last) = read.kvs().last().filter(|_| read.more()) else { return Ok(all) };
            // This is the smallest key after the last one.
            from = [last.key(), &[0]].concat();
        }
    }

    /// The keys with a prefix and their values, at a revision. All of them come in one response.
    ///
    /// # Errors
    /// As for [`Self::keys`].
    pub async fn entries(
        &self,
        prefix: &str,
        revision: i64,
        timeout: Duration,
    ) -> Result<Vec<(Vec<u8>, Vec<u8>)>, EtcdError> {
        let options = GetOptions::new().with_prefix().with_revision(revision);
        let read = self.range(prefix.as_bytes(), options, timeout).await?;
        Ok(read.kvs().iter().map(|kv| (kv.key().to_vec(), kv.value().to_vec())).collect())
    }

    /// The values of the first keys with a prefix, as this member has them. That needs no quorum.
    ///
    /// # Errors
    /// As for [`Self::get`].
    pub async fn values(&self, prefix: &str, timeout: Duration) -> Result<Vec<Vec<u8>>, EtcdError> {
        let options = GetOptions::new().with_prefix().with_serializable().with_limit(100);
        let read = self.range(prefix.as_bytes(), options, timeout).await?;
        Ok(read.kvs().iter().map(|kv| kv.value().to_vec()).collect())
    }

    /// The number of keys that this member has at a revision. etcd counts them in its memory.
    ///
    /// # Errors
    /// As for [`Self::keys`].
    pub async fn count(&self, revision: i64, timeout: Duration) -> Result<i64, EtcdError> {
        let options = GetOptions::new().with_all_keys().with_count_only().with_serializable();
        Ok(self.range(&[], options.with_revision(revision), timeout).await?.count())
    }

    pub(super) async fn range(
        &self,
        key: &[u8],
        options: GetOptions,
        timeout: Duration,
    ) -> Result<GetResponse, EtcdError> {
        let range = || async {
            let mut client = self.client.kv_client().max_decoding_message_size(usize::MAX);
            client.get(key, Some(options.clone())).await
        };
        self.read("Range", timeout, range).await
    }

    /// Checks that etcd accepts writes without touching a key: it grants a lease, which expires.
    ///
    /// # Errors
    /// When there is no quorum, or an alarm is raised.
    pub async fn accepts_writes(&self) -> Result<(), EtcdError> {
        let grant = || async { self.client.lease_client().grant(1, None).await };
        self.idempotent_write("LeaseGrant", CALL_TIMEOUT, grant).await.map(drop)
    }

    /// Writes a key.
    ///
    /// # Errors
    /// As for [`Self::get`]. After `Timeout` the key may have been written.
    pub async fn put(&self, key: &str, value: Vec<u8>, timeout: Duration) -> Result<(), EtcdError> {
        let put = || async { self.client.kv_client().put(key, value.clone(), None).await };
        self.write("Put", timeout, put).await.map(drop)
    }

    /// Opens a watch that lasts until the handle is dropped. An open stream prolongs the member's
    /// drain after SIGTERM; without one, the member stops voting immediately.
    ///
    /// # Errors
    /// When the member does not confirm the watch in time.
    pub async fn hold_watch(&self) -> Result<HeldWatch, EtcdError> {
        let mut client = self.client.clone();
        let key = format!("{PROBE_KEY_PREFIX}drain");
        let stream =
            self.once("Watch", CALL_TIMEOUT, client.watch(key, Some(WatchOptions::new()))).await?;
        Ok(HeldWatch::new(stream))
    }
}

/// Keeps a watch open until it is dropped.
pub struct HeldWatch {
    _stream: Box<dyn Send>,
}

impl HeldWatch {
    /// Wraps a stream that closes when it is dropped.
    #[must_use]
    pub fn new(stream: impl Send + 'static) -> Self {
        Self { _stream: Box::new(stream) }
    }
}
