//! The test bed's description, `bed.json`.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::error::{WitnessError, read};

/// The part of `bed.json` that the witness needs.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Bed {
    /// The nodes; etcd members listen on port 2379 of their address.
    pub nodes: Vec<BedNode>,
    /// Boot etcd.
    pub boot: BedBoot,
    /// Client certificate for etcd.
    pub etcd_client: BedEtcdClient,
    /// Kubeconfig of an admin.
    pub kubeconfig: Option<PathBuf>,
}

/// A node of the bed.
#[derive(Clone, Debug, Deserialize)]
pub struct BedNode {
    /// Its address.
    pub ip: IpAddr,
}

/// Boot etcd.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BedBoot {
    /// Its client URL.
    pub client_endpoint: String,
}

/// Files of a client certificate for etcd.
#[derive(Clone, Debug, Deserialize)]
pub struct BedEtcdClient {
    /// The CA.
    pub ca: PathBuf,
    /// The certificate.
    pub cert: PathBuf,
    /// Its key.
    pub key: PathBuf,
}

impl Bed {
    /// Reads `bed.json`. Paths in it are relative to its directory.
    pub fn read(path: &Path) -> Result<Self, WitnessError> {
        let mut bed: Bed =
            serde_json::from_slice(&read(path)?).map_err(|error| WitnessError::Content {
                path: path.into(),
                reason: format!("not a bed's description ({error}); it is written by `bed up`"),
            })?;
        let folder = path.parent().unwrap_or(Path::new("."));
        for file in [&mut bed.etcd_client.ca, &mut bed.etcd_client.cert, &mut bed.etcd_client.key]
            .into_iter()
            .chain(bed.kubeconfig.as_mut())
        {
            // Joining an absolute path yields that path.
            *file = folder.join(&*file);
        }
        Ok(bed)
    }

    /// The endpoints to poll: boot etcd and the member on each node. They use `http` only if boot
    /// etcd does.
    pub fn etcd_endpoints(&self) -> Vec<String> {
        let scheme =
            if self.boot.client_endpoint.starts_with("http://") { "http" } else { "https" };
        let mut endpoints = vec![self.boot.client_endpoint.trim_end_matches('/').to_string()];
        for node in &self.nodes {
            let url = format!("{scheme}://{}", SocketAddr::new(node.ip, 2379));
            if !endpoints.contains(&url) {
                endpoints.push(url);
            }
        }
        endpoints
    }
}
