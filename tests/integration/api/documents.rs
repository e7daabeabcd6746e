//! The manifests in the documents are accepted by a real API server.

use etcd_operator_etcd::yaml;
use serde_json::Value;

use super::harness::{Api, ROOT};
use crate::docs::markdown::{self, Block};
use crate::wait::timeout_flag;

/// The Kubernetes objects in a YAML block. Other YAML, such as Helm values or a kustomization, has
/// no kind or no name.
fn objects(block: &Block) -> Vec<Value> {
    let values = yaml::decode_all(block.text.as_bytes());
    let values = values.unwrap_or_else(|error| panic!("{}: {error}", block.place)).into_iter();
    values.filter(|value| value["kind"].is_string() && value["metadata"].is_object()).collect()
}

#[test]
#[ignore = "needs etcd and Kubernetes"]
fn the_manifests_in_the_documents_pass_a_strict_dry_run() {
    let api = Api::up();
    api.ok(&["apply", "-k", &format!("{ROOT}/deploy")], None);
    api.ok(
        &["wait", "--for=condition=Established", &timeout_flag("timeout"), "crd", "--all"],
        None,
    );
    // A pod needs this account, and no controller manager runs that would create it.
    api.ok(&["create", "serviceaccount", "default", "-n", "kube-system"], None);
    let (mut checked, mut rejected) = (0, Vec::new());
    for block in markdown::blocks().iter().filter(|block| block.language == "yaml") {
        for object in objects(block) {
            checked += 1;
            let output = api.kubectl(
                &["apply", "--dry-run=server", "--validate=strict", "-f", "-"],
                Some(&object),
            );
            if !output.status.success() {
                rejected.push(format!(
                    "{}: {}",
                    block.place,
                    String::from_utf8_lossy(&output.stderr)
                ));
            }
        }
    }
    assert!(checked > 0, "found no manifests");
    assert!(rejected.is_empty(), "{}", rejected.join("\n"));
}
