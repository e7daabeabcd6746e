//! What the keeper stores in etcd itself, so that it survives the loss of a node's disk.

pub mod lineage;
pub mod watermark;

use std::path::Path;

use etcd_operator_etcd::client::EtcdClient;
use etcd_operator_etcd::error::EtcdError;
use etcd_operator_node::peers::client_tls;

async fn connect(pki: &Path, endpoint: &str) -> Result<EtcdClient, EtcdError> {
    let tls = client_tls(pki).map_err(|error| unusable(endpoint, error))?;
    EtcdClient::new(endpoint, &tls).await
}

/// The error for an endpoint that cannot be used although no call to it has failed.
fn unusable(endpoint: &str, why: impl ToString) -> EtcdError {
    EtcdError::Config { endpoint: endpoint.to_owned(), why: why.to_string() }
}
