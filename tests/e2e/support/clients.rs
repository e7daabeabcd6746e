//! Clients of the API and of etcd within the test's process. They serve what scenarios poll for,
//! because starting kubectl or etcdctl each time takes CPU from the bed. No connection outlives a
//! call, so faults leave nothing to repair.

use etcd_operator_etcd::client::{EtcdClient, Tls};
use serde_json::Value;
use tokio::runtime::Builder;

use super::Fixture;
use super::objects::NAMESPACE;

impl Fixture {
    /// An object in the datastore's namespace, or `Null` if there is none.
    pub(crate) fn read(&self, kind: &str, name: &str) -> etcd_operator_bed::Result<Value> {
        let kubeconfig = self.bed.layout.kubeconfig();
        let get = |path: String| block_on(etcd_operator_witness::get(&kubeconfig, &path)).ok();
        // Everything else is left to kubectl, which knows all kinds and retries a broken request.
        if let Some(object) = path_of(kind, name).and_then(get) {
            return Ok(object);
        }
        let get = ["get", kind, name, "-n", NAMESPACE, "-o", "json", "--ignore-not-found"];
        Ok(serde_json::from_str(&self.bed.kubectl(&get)?).unwrap_or_default())
    }

    /// Calls the member at this endpoint with the bed's client certificate.
    pub(crate) fn call_etcd<T>(
        &self,
        endpoint: &str,
        call: impl AsyncFnOnce(EtcdClient) -> T,
    ) -> T {
        let read = |name: &str| std::fs::read(self.bed.layout.path("pki").join(name)).unwrap();
        let [ca, cert, key] = ["etcd-ca.crt", "etcd-client.crt", "etcd-client.key"].map(read);
        let tls = Tls { ca, cert, key };
        block_on(async { call(EtcdClient::new(endpoint, &tls).await.unwrap()).await })
    }
}

/// The API path of one of the operator's objects, by the kind that kubectl takes.
fn path_of(kind: &str, name: &str) -> Option<String> {
    let resource = match kind {
        "etcd" => "etcdclusters",
        "etcdmember" => "etcdmembers",
        "etcdbackup" => "etcdbackups",
        "etcdrestore" => "etcdrestores",
        _ => return None,
    };
    Some(format!("/apis/etcd.database.coreos.com/v1beta2/namespaces/{NAMESPACE}/{resource}/{name}"))
}

pub(super) fn block_on<T>(future: impl Future<Output = T>) -> T {
    Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}
