//! Commands and files on a node, for scenarios in which the API is down.

use std::time::Duration;

use etcd_operator_bed::layout::Node;
use etcd_operator_bed::node;
use serde_json::Value;

use super::{Fixture, KillOnDrop, text_of};

/// The operator's directory for the datastore on a node's disk.
pub const OPERATOR: &str = "var/lib/etcd-operator/kube-system/kube-etcd";
const LIMIT: Duration = Duration::from_secs(300);

/// Runs `recover` on a running node. Returns its output, as an error if it failed.
#[allow(clippy::missing_errors_doc, reason = "the summary says it")]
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

/// Runs `recover` and kills it as soon as it has written its request.
pub fn recover_interrupted(node: &Node, verb: &str) {
    let script = format!(
        "cd /run && /{OPERATOR}/bin/keeper recover {verb} --node {} >told 2>&1 & until grep -q \
         '^requested as' /run/told; do kill -0 $! && sleep 0.1 || break; done; kill -9 $!; cat \
         /run/told",
        node.name
    );
    let out = node::inside(node).unwrap().args(["bash", "-c", &script]).output().unwrap();
    println!("--- {}: recover {verb}, killed\n{}", node.name, text_of(&out));
    assert!(text_of(&out).contains("requested as"));
}

/// Listens on a loopback port of a running node, until the result is dropped.
#[must_use]
pub fn occupy_port(node: &Node, port: u16) -> KillOnDrop {
    let network = format!("--net=/proc/{}/ns/net", node::init_pid(node).unwrap());
    let listener = format!("TCP-LISTEN:{port},bind=127.0.0.1,reuseaddr,fork");
    let mut command = std::process::Command::new("nsenter");
    KillOnDrop(command.args([&network, "socat", &listener, "/dev/null"]).spawn().unwrap())
}

/// The keeper's `state.json`, or `Null` if there is none.
#[must_use]
pub fn keeper_state(node: &Node, fixture: &Fixture) -> Value {
    let state = fixture.bed.layout.disk(node, &format!("{OPERATOR}/state.json"));
    std::fs::read(state)
        .ok()
        .and_then(|text| serde_json::from_slice(&text).ok())
        .unwrap_or_default()
}

/// Waits until the keeper of a node that has just started reports this reason.
pub fn until_keeper_reports(node: &Node, fixture: &Fixture, reason: &str) {
    until_keeper_has_started(node, fixture);
    fixture.until(&format!("the keeper of {} reports {reason}", node.name), LIMIT, || {
        keeper_state(node, fixture)["reason"] == reason
    });
}

/// Waits until the keeper of a node that has just started has written its state.
pub fn until_keeper_has_started(node: &Node, fixture: &Fixture) {
    // The file may be from before the power cut. containerd creates its socket at
    // each boot.
    let socket = "/run/containerd/containerd.sock";
    let is_fresh = || {
        node::exec(
            node,
            &["test", "-e", socket, "-a", &format!("/{OPERATOR}/state.json"), "-nt", socket],
        )
        .is_ok()
    };
    fixture.until(&format!("the keeper of {} has started", node.name), LIMIT, is_fresh);
}

/// Runs `doctor` on a running node, as a binary that was just copied there. Returns its exit code and
/// its output.
#[must_use]
pub fn doctor(node: &Node, fixture: &Fixture, args: &[&str]) -> (i32, String) {
    let layout = &fixture.bed.layout;
    if !layout.shared().join("etcd-operator").exists() {
        std::fs::copy(layout.bin("etcd-operator"), layout.shared().join("etcd-operator")).unwrap();
    }
    let (mut command, started) = (node::inside(node).unwrap(), std::time::Instant::now());
    let out =
        command.args(["/run/bed/shared/etcd-operator", "doctor"]).args(args).output().unwrap();
    let seconds = started.elapsed().as_secs_f32();
    println!("--- {}: doctor {} ({seconds:.1} s)\n{}", node.name, args.join(" "), text_of(&out));
    (out.status.code().unwrap(), text_of(&out))
}
