//! The limits on open files that a container inherits from systemd.

use rustix::process::{Resource, getrlimit};
use serde_json::{Value, json};

use crate::cmd::run;
use crate::error::{Error, Result};
use crate::layout::{Layout, Node, write};

/// The runtime spec on a node from which containerd derives each container's.
pub(crate) const BASE_SPEC: &str = "etc/kubernetes/containerd-spec.json";
const SOFT: u64 = 1024;
const HARD: u64 = 524_288;

/// Writes the node's [`BASE_SPEC`]. Limits on containerd itself would not do: a containerd or runc
/// that was built with Go 1.19 raises the soft limit of its children.
pub(crate) fn write_base_spec(layout: &Layout, node: &Node) -> Result<()> {
    let mut spec: Value = serde_json::from_str(&run(&["ctr", "oci", "spec"])?)
        .map_err(|source| Error::Json { what: "ctr oci spec".into(), source })?;
    // Root in a container or a sandbox may not be allowed to raise it.
    let hard = getrlimit(Resource::Nofile).maximum.map_or(HARD, |own| own.min(HARD));
    if let Some(process) = spec.get_mut("process").and_then(Value::as_object_mut) {
        let limit = json!({ "type": "RLIMIT_NOFILE", "soft": SOFT.min(hard), "hard": hard });
        process.insert("rlimits".into(), json!([limit]));
        // A pod decides this for itself.
        process.remove("noNewPrivileges");
    }
    write(&layout.disk(node, BASE_SPEC), crate::config::pretty(&spec), 0o644)
}
