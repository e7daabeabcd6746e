//! Writes through outages of any length, and tells which acknowledged writes are gone.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hyper::Method;
use serde_json::{Value, json};

use crate::http::{Api, Pool};
use crate::kubeconfig::Access;
use crate::{WitnessError, clock};

/// Nothing in a cluster acts on PodTemplates.
const COLLECTION: &str = "/api/v1/namespaces/default/podtemplates";
const INTERVAL: Duration = Duration::from_millis(100);
const DEADLINE: Duration = Duration::from_secs(5);

/// The objects whose creation was acknowledged.
pub struct Ledger {
    api: Arc<Api>,
    /// Their revisions, by name.
    created: Mutex<BTreeMap<String, u64>>,
}

/// A comparison of the [`Ledger`] with the API.
#[derive(Debug)]
pub struct Audit {
    /// The API's revision.
    pub revision: u64,
    /// The number of acknowledged writes.
    pub acknowledged: usize,
    /// The revisions of those that the API does not have.
    pub missing: Vec<u64>,
}

impl Ledger {
    /// An empty ledger for the kubeconfig's server.
    ///
    /// # Errors
    /// If the kubeconfig is unusable.
    pub fn new(kubeconfig: &Path) -> Result<Self, WitnessError> {
        let access = Access::read(kubeconfig)?;
        let api = Api::new(&access)
            .map_err(|reason| WitnessError::Setup { server: access.server.clone(), reason })?;
        Ok(Self { api: Arc::new(api), created: Mutex::default() })
    }

    /// Creates objects until it is dropped.
    pub async fn write(self: Arc<Self>) {
        let object = json!({
            "metadata": {"generateName": "ledger-"},
            "template": {"spec": {"containers": [{"name": "none", "image": "none"}]}},
        });
        loop {
            // The connection to a machine that has lost its power is never closed.
            let pool = Pool::new(Arc::clone(&self.api), 1);
            while let Some(created) = call(&pool, Method::POST, Some(&object)).await {
                self.created().extend(name(&created).zip(revision(&created)));
                clock::sleep(INTERVAL).await;
            }
            clock::sleep(INTERVAL).await;
        }
    }

    /// Lists the objects. Returns `None` if the API does not answer.
    pub async fn audit(&self) -> Option<Audit> {
        let mut created = self.created().clone();
        let acknowledged = created.len();
        let list = call(&Pool::new(Arc::clone(&self.api), 1), Method::GET, None).await?;
        let listed: BTreeSet<_> = list.get("items")?.as_array()?.iter().filter_map(name).collect();
        created.retain(|name, _| !listed.contains(name));
        let missing = created.into_values().collect();
        Some(Audit { revision: revision(&list)?, acknowledged, missing })
    }

    fn created(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.created.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn call(pool: &Pool, method: Method, body: Option<&Value>) -> Option<Value> {
    let body = body.map(|body| ("application/json", body.to_string().into_bytes()));
    serde_json::from_slice(&pool.call_within(DEADLINE, method, COLLECTION, body).await.ok()?).ok()
}

fn name(object: &Value) -> Option<String> {
    Some(object.pointer("/metadata/name")?.as_str()?.to_owned())
}

fn revision(object: &Value) -> Option<u64> {
    object.pointer("/metadata/resourceVersion")?.as_str()?.parse().ok()
}
