//! Runs `recover` on a test's node, and prepares the disasters that it is for.

use std::fs;
use std::io::Write as _;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use etcd_operator_etcd::db::Db;
use serde_json::Value;

use crate::keeper::common::{Bed, Node, etcd_bin};
use crate::wait::until;

/// All nodes of a test share one address, so any two others stand for the members that are gone.
pub const GONE: &str = "--gone=10.0.0.2,10.0.0.3";
const PAGE_BYTES: usize = 4096;

/// A process that is killed when this is dropped.
pub struct Background(pub Child);

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The node's static pod directory. No test uses that of the machine.
pub fn static_pods(node: &Node) -> PathBuf {
    node.paths.dir.ancestors().nth(3).unwrap().join("manifests")
}

/// `recover` with the directories of a node.
pub fn command(node: &Node, args: &[&str]) -> Command {
    let root = |path: &Path| path.ancestors().nth(2).unwrap().to_owned();
    let mut command = Command::new(crate::operator_path());
    command.arg("recover").args(args).args(["--node", &node.name]);
    command.arg("--operator-root").arg(root(&node.paths.dir));
    command.arg("--data-root").arg(root(&node.paths.data));
    if args.first().is_none_or(|first| first.starts_with('-')) {
        command.arg("--static-pod-path").arg(static_pods(node));
    }
    println!("--- {}: recover {}", node.name, args.join(" "));
    command
}

/// Starts `recover` with pipes for all three streams.
pub fn spawn(node: &Node, args: &[&str]) -> Child {
    let mut command = command(node, args);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// A command's stdout and stderr, as an error if it failed.
pub fn text_of(output: &Output) -> Result<String, String> {
    let text = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
    println!("{text}");
    match output.status.code() {
        Some(0) => Ok(text),
        Some(1) => Err(text),
        _ => panic!("{}: {text}", output.status),
    }
}

/// Types an answer, and returns the command's output, as an error if it failed.
pub fn answer(mut command: Child, text: &str) -> Result<String, String> {
    command.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
    text_of(&command.wait_with_output().unwrap())
}

/// Runs `recover` without an answer.
pub fn recover(node: &Node, args: &[&str]) -> Result<String, String> {
    answer(spawn(node, args), "")
}

/// Runs `recover -o json`, whose stdout must be only JSON that agrees with the exit code.
pub fn outcome(node: &Node, args: &[&str]) -> Value {
    let output = spawn(node, &[args, &["-o", "json"]].concat()).wait_with_output().unwrap();
    let has_failed = text_of(&output).is_err();
    let outcome: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(outcome["result"] == "Failed", has_failed);
    outcome
}

/// The best source of an [`outcome`].
pub fn best(outcome: &Value) -> &Value {
    outcome["sources"].as_array().unwrap().iter().find(|source| source["best"] == true).unwrap()
}

/// Asserts that the command refuses with this message, has asked the keeper for nothing, and leaves
/// no file behind.
#[track_caller]
pub fn assert_refused(node: &Node, args: &[&str], message: &str) {
    let before = node.state().recovery;
    let error = recover(node, args).unwrap_err();
    assert!(error.contains(message), "{message:?} is not in: {error}");
    assert_eq!(node.state().recovery, before);
    assert!(!node.paths.recovery_request().exists() && !node.paths.recovery().exists());
}

/// Inspects a node, and returns the path of its report.
pub fn report(bed: &Bed, node: &Node) -> String {
    let file = bed.tmp.path().join(format!("{}.json", node.name));
    fs::write(&file, recover(node, &["inspect", "-o", "json"]).unwrap()).unwrap();
    file.display().to_string()
}

/// Three voters that know each other, and have the keys 0 to 19.
pub fn three_members(bed: &Bed) -> Vec<Node> {
    let nodes = bed.three_voters(&etcd_bin("etcd"));
    write_keys(bed, &nodes[0], 0..20);
    for node in &nodes {
        node.wait_state("the others' endpoints", |state| state.known_endpoints.len() == 3);
        until_stored(bed, node);
    }
    nodes
}

/// Writes keys of which a few fill a page, and waits until they are in the node's database.
pub fn write_keys(bed: &Bed, node: &Node, numbers: Range<u32>) {
    let keys = numbers.map(|number| format!("key-{number:03}"));
    bed.put_all(&node.client(), keys, &"v".repeat(700));
    until_stored(bed, node);
}

/// Waits until the node's database has every acknowledged write.
pub fn until_stored(bed: &Bed, node: &Node) {
    let revision = bed.etcdctl(&node.client(), &["get", "none"])["header"]["revision"].as_i64();
    until("the database has every write", || {
        Db::open(&database(node)).and_then(|mut db| db.revision()).ok() >= revision
    });
}

/// The number of keys from [`write_keys`] that the node serves.
pub fn count_keys(bed: &Bed, node: &Node) -> u64 {
    let found = bed.etcdctl(&node.client(), &["get", "key-", "--prefix", "--keys-only"]);
    found["count"].as_u64().unwrap_or(0)
}

pub fn database(node: &Node) -> PathBuf {
    node.paths.database(&node.order.member_name)
}

/// Zeroes every page of a database that has the key 5.
pub fn damage(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    for page in bytes.chunks_mut(PAGE_BYTES) {
        if page.windows(7).any(|window| window == b"key-005") {
            page.fill(0);
        }
    }
    fs::write(file, bytes).unwrap();
    Db::open(file).unwrap().verify().unwrap_err();
}

/// `snapshot save` of a member, still without a destination.
pub fn save_command(node: &Node) -> Command {
    let mut command = Command::new(crate::operator_path());
    command.args(["snapshot", "save", "--endpoint", &node.client()]);
    for (flag, file) in [("--cacert", "ca.crt"), ("--cert", "client.crt"), ("--key", "client.key")]
    {
        command.arg(flag).arg(node.paths.pki().join(file));
    }
    command
}

/// Takes a backup of a member into a directory, and returns that.
pub fn back_up(node: &Node, dir: &Path, flags: &[&str]) -> String {
    fs::create_dir_all(dir).unwrap();
    text_of(&save_command(node).arg(dir).args(flags).output().unwrap()).unwrap();
    dir.display().to_string()
}
