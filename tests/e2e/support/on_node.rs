//! What is done and seen on a node where there is no API.

use std::time::Duration;

use etcd_operator_bed::layout::Node;
use etcd_operator_bed::node;
use serde_json::Value;

use super::{Stage, text_of};

/// Where the operator's files of the datastore lie on a node's disk.
pub const OPERATOR: &str = "var/lib/etcd-operator/kube-system/kube-etcd";
const LIMIT: Duration = Duration::from_secs(300);

/// `recover` on a node that runs; what it printed if it succeeded, else what it complained of.
#[allow(clippy::missing_errors_doc, reason = "it says so")]
pub fn recover(node: &Node, args: &[&str]) -> Result<String, String> {
    let mut command = node::inside(node).unwrap();
    let out = command
        .arg(format!("/{OPERATOR}/bin/keeper"))
        .arg("recover")
        .args(args)
        .args(["--node", &node.name])
        .output()
        .unwrap();
    println!("--- {}: recover {}\n{}", node.name, args.join(" "), text_of(&out));
    if out.status.success() { Ok(text_of(&out)) } else { Err(text_of(&out)) }
}

/// `recover` that is killed as soon as it has ordered what it is to do.
pub fn interrupted(node: &Node, verb: &str) {
    let script = format!(
        "cd /run && /{OPERATOR}/bin/keeper recover {verb} --node {} >told 2>&1 & until grep -q '^requested as' /run/told; do kill -0 $! && sleep 0.1 || break; done; kill -9 $!; cat /run/told",
        node.name
    );
    let out = node::inside(node).unwrap().args(["bash", "-c", &script]).output().unwrap();
    println!("--- {}: recover {verb}, killed\n{}", node.name, text_of(&out));
    assert!(text_of(&out).contains("requested as"));
}

/// What the keeper has written down; `Null` if nothing.
#[must_use]
pub fn keeper_state(node: &Node, stage: &Stage) -> Value {
    let state = stage.bed.layout.disk(node, &format!("{OPERATOR}/state.json"));
    std::fs::read(state)
        .ok()
        .and_then(|text| serde_json::from_slice(&text).ok())
        .unwrap_or_default()
}

/// Waits until the keeper of a node that was just switched on has looked around.
pub fn until_keeper_says(node: &Node, stage: &Stage, word: &str) {
    // The file may still say the same from before the power cut. containerd creates its socket at each boot.
    let socket = "/run/containerd/containerd.sock";
    let is_fresh = || {
        node::exec(
            node,
            &["test", "-e", socket, "-a", &format!("/{OPERATOR}/state.json"), "-nt", socket],
        )
        .is_ok()
    };
    stage.until(&format!("the keeper of {} says {word}", node.name), LIMIT, || {
        is_fresh() && keeper_state(node, stage)["reason"] == word
    });
}
