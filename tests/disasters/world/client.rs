//! A blocking client of one etcd, which repeats a request while there is no leader.

use std::cell::RefCell;
use std::path::Path;
use std::time::Duration;

use etcd_client::{Error, GetOptions, KeyValue};
use tokio::runtime::Runtime;

use crate::poll::wait_for;
use crate::truth::{Keyspace, Record};

/// A request that etcd has dropped is repeated after this time.
const ATTEMPT: Duration = Duration::from_secs(20);

pub struct Client {
    etcd: etcd_client::Client,
    runtime: Runtime,
}

impl Client {
    pub fn new(url: &str, pki: &Path) -> Self {
        let options = crate::pki::client_options(pki).with_timeout(ATTEMPT);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let etcd = runtime.block_on(etcd_client::Client::connect([url], Some(options))).unwrap();
        Self { etcd, runtime }
    }

    #[track_caller]
    pub fn call<T>(&self, request: impl AsyncFn(etcd_client::Client) -> Result<T, Error>) -> T {
        let last_error = RefCell::new(String::new());
        let attempt = || {
            let response = self.runtime.block_on(request(self.etcd.clone()));
            response.map_err(|error| last_error.replace(error.to_string())).ok()
        };
        wait_for("a response of etcd", || last_error.take(), attempt)
    }

    /// A linearizable read, so the member has applied every acknowledged write afterwards.
    pub fn header(&self) -> etcd_client::ResponseHeader {
        self.call(async |mut etcd| etcd.get("none", None).await).take_header().unwrap()
    }

    /// Returns `None` if the revision is compacted.
    pub fn keyspace_at(&self, revision: i64) -> Option<Keyspace> {
        let response = self.call(async |mut etcd| {
            let options = GetOptions::new().with_all_keys().with_revision(revision);
            tolerate("compacted", etcd.get("", Some(options.with_serializable())).await)
        })?;
        let keys = response.kvs().iter().map(|found| (found.key().to_vec(), record(found)));
        Some(Keyspace { revision, keys: keys.collect() })
    }

    pub fn keyspace(&self) -> Keyspace {
        self.keyspace_at(self.header().revision()).unwrap()
    }

    pub fn snapshot(&self) -> Vec<u8> {
        self.call(async |mut etcd| {
            let mut stream = etcd.snapshot().await?;
            let mut bytes = Vec::new();
            while let Some(chunk) = stream.message().await? {
                bytes.extend(chunk.blob());
            }
            Ok(bytes)
        })
    }
}

/// Turns an error with this phrase into `None`, so that the request is not repeated.
pub fn tolerate<T, E: ToString>(phrase: &str, response: Result<T, E>) -> Result<Option<T>, E> {
    match response {
        Err(error) if error.to_string().contains(phrase) => Ok(None),
        response => response.map(Some),
    }
}

fn record(found: &KeyValue) -> Record {
    Record {
        value: found.value().to_vec(),
        created: found.create_revision(),
        modified: found.mod_revision(),
        version: found.version(),
        lease: found.lease(),
    }
}
