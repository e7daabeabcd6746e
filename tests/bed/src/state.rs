//! A bed's saved state, the `bed.json` that other tools read, and its status.

use std::fs;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::config::{pretty, read_json};
use crate::error::{Error, Result};
use crate::layout::{
    BOOT_API_PORT, CLUSTER, Installer, Layout, NAMESPACE, Node, OPERATOR_IMAGE, Options, RUN, write,
};

/// Kept in `state.json` of the bed's folder.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct State {
    /// The options that the bed was created with.
    pub options: Options,
    /// Whether the permanent control plane has taken over.
    pub handed_over: bool,
}

impl State {
    /// Reads `state.json`.
    ///
    /// # Errors
    /// If there is no bed.
    pub fn load(layout: &Layout) -> Result<Self> {
        let path = layout.path("state.json");
        if !path.exists() {
            return Err(Error::State(format!(
                "there is no bed in {}: bed up",
                layout.dir.display()
            )));
        }
        read_json(&path)
    }

    /// Writes `state.json` and `bed.json`.
    pub fn save(&self, layout: &Layout) -> Result<()> {
        let text = serde_json::to_string_pretty(self)
            .map_err(|source| Error::Json { what: "state.json".into(), source })?;
        write(&layout.path("state.json"), text, 0o644)?;
        write(&layout.path("bed.json"), pretty(&self.bed_json(layout)?), 0o644)
    }

    /// URLs of the API servers that should run now.
    ///
    /// # Errors
    /// If the boot node is not a node.
    pub fn api_servers(&self) -> Result<Vec<String>> {
        if self.handed_over {
            let port = self.options.api_port();
            return Ok(self.options.all().iter().map(|node| node.url(port)).collect());
        }
        Ok(vec![self.options.boot()?.url(BOOT_API_PORT)])
    }

    fn bed_json(&self, layout: &Layout) -> Result<Value> {
        let boot = self.options.boot()?;
        // With kubeadm, the first member takes the place of boot etcd.
        let first_endpoint = match self.options.installer {
            Installer::Boot => crate::manifests::boot_client_url(&boot),
            Installer::Kubeadm => boot.url(2379),
        };
        let describe = |n: &Node| json!({ "name": n.name, "ip": n.ip(), "ips": n.ips() });
        let nodes: Vec<_> = self.options.all().iter().map(describe).collect();
        let pki = |name: &str| layout.path("pki").join(name);
        Ok(json!({
            "version": 1,
            "namespace": NAMESPACE,
            "cluster": CLUSTER,
            "nodes": nodes,
            "family": self.options.family,
            "etcdVersion": self.options.etcd_version(),
            "installer": self.options.installer,
            "operatorImage": OPERATOR_IMAGE,
            "boot": { "node": boot.name, "clientEndpoint": first_endpoint },
            "etcdClient": {
                "ca": pki("etcd-ca.crt"),
                "cert": pki("etcd-client.crt"),
                "key": pki("etcd-client.key"),
            },
            "api": { "loadBalancer": self.options.family.api_url(), "servers": self.api_servers()? },
            "kubeconfig": layout.kubeconfig(),
        }))
    }
}

/// What `bed status` shows.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// Whether `/readyz` says ok through the load balancer.
    pub api_ready: bool,
    /// The API servers that the load balancer uses (`cp1` …, `boot`).
    pub api_servers: Vec<String>,
    /// Whether the permanent control plane has taken over.
    pub handed_over: bool,
    /// The boot node.
    pub boot_node: String,
    /// Each node.
    pub nodes: Vec<NodeStatus>,
}

/// A node in [`Status`].
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeStatus {
    /// Its name.
    pub name: String,
    /// Its address.
    pub ip: String,
    /// Whether it is switched on.
    pub on: bool,
    /// The Ready condition; none if the API does not answer or does not know the node.
    pub ready: Option<bool>,
    /// Its active faults.
    pub faults: Vec<String>,
}

/// Whether a Node object is Ready.
#[must_use]
pub fn is_ready(node: &Value) -> bool {
    let conditions = node.pointer("/status/conditions").and_then(Value::as_array);
    conditions.is_some_and(|all| {
        all.iter().any(|c| {
            let text = |key: &str| c.get(key).and_then(Value::as_str).unwrap_or_default();
            text("type") == "Ready" && text("status") == "True"
        })
    })
}

/// Records the directory of the bed that is up on this machine.
pub fn claim(layout: &Layout) -> Result<()> {
    write(&Path::new(RUN).join("dir"), layout.dir.to_string_lossy().as_bytes(), 0o644)
}

/// The folder of the bed that is up on this machine.
#[must_use]
pub fn claimed() -> Option<PathBuf> {
    let text = fs::read_to_string(Path::new(RUN).join("dir")).ok()?;
    Some(PathBuf::from(text.trim()))
}

/// Marks the bed as complete, so that the next `up` does not treat it as leftovers of a crash.
pub fn set_complete() -> Result<()> {
    write(&Path::new(RUN).join("complete"), "", 0o644)
}

/// The directory of a complete bed whose load balancer is still running.
#[must_use]
pub fn complete() -> Option<PathBuf> {
    let whole = Path::new(RUN).join("complete").exists() && crate::lb::ready_servers().is_ok();
    claimed().filter(|_| whole)
}

/// The nodes that are switched on.
#[must_use]
pub fn switched_on(options: &Options) -> Vec<Node> {
    options.machines().into_iter().filter(|n| crate::node::init_pid(n).is_some()).collect()
}
