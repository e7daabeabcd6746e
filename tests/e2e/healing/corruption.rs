//! Bits flip in a member's database. etcd notices at a compaction and then rejects every write,
//! including the API's and the operator's, or it notices at startup and exits. In both cases the
//! member is replaced automatically.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::support::Fixture;
use etcd_operator_bed::faults::{self, Process, Signal};
use etcd_operator_bed::layout::Node;
use serde_json::{Value, json};

/// etcd compares compaction hashes once a minute. Then a member is removed and another joins.
const LIMIT: Duration = Duration::from_secs(300);
const VALUE: &str = "whoever reads this reads what was written, and nothing else";
const OTHER: &str = "Whoever reads this reads what was written, and nothing else";

fn endpoint(node: &Node) -> String {
    format!("https://{}:2379", node.ip())
}

/// Overwrites each [`VALUE`] with [`OTHER`] and returns how many there were.
fn flip(db: &Path) -> usize {
    let read = std::fs::read(db).unwrap();
    let is_value = |(_, window): &(usize, &[u8])| *window == VALUE.as_bytes();
    let places: Vec<usize> =
        read.windows(VALUE.len()).enumerate().filter(is_value).map(|(at, _)| at).collect();
    let file = OpenOptions::new().write(true).open(db).unwrap();
    places.iter().for_each(|at| file.write_all_at(OTHER.as_bytes(), *at as u64).unwrap());
    places.len()
}

/// The hash of a member's keyspace at a revision.
fn hash(fixture: &Fixture, node: &Node, revision: i64) -> Value {
    let rev = format!("--rev={revision}");
    let text =
        fixture.bed.etcdctl(&endpoint(node), &["endpoint", "hashkv", &rev, "-w", "json"]).unwrap();
    serde_json::from_str::<Value>(&text).unwrap()[0]["HashKV"]["hash"].clone()
}

fn revision(fixture: &Fixture, node: &Node) -> i64 {
    let text = fixture.bed.etcdctl(&endpoint(node), &["get", "no-such-key", "-w", "json"]).unwrap();
    serde_json::from_str::<Value>(&text).unwrap()["header"]["revision"].as_i64().unwrap()
}

/// Flips bits in the database of `bad` until the change persists. Returns a revision at which it
/// differs from `good`.
fn corrupt(fixture: &Fixture, bad: &Node, member: &str, good: &Node) -> i64 {
    let db = fixture
        .bed
        .layout
        .disk(bad, &format!("var/lib/etcd/kube-system/kube-etcd/{member}/member/snap/db"));
    let (mut at, mut tries) = (0, 0);
    fixture.until("the bits stay flipped", LIMIT, || {
        let metadata = json!({
            "name": "flipped",
            "namespace": "default",
            "labels": {"try": tries.to_string()},
        });
        let object = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": metadata,
            "data": {"text": VALUE},
        });
        fixture.bed.apply(&object).unwrap();
        tries += 1;
        // etcd commits every 100 ms, and a page that it is about to rewrite has the old bits.
        std::thread::sleep(Duration::from_millis(500));
        let places = flip(&db);
        std::thread::sleep(Duration::from_millis(500));
        at = revision(fixture, good);
        places > 0 && hash(fixture, bad, at) != hash(fixture, good, at)
    });
    at
}

#[test]
#[ignore = "needs a test bed; core soak; one core"]
fn a_corrupt_member_is_replaced_after_a_compaction_or_a_restart() {
    let fixture = Fixture::pivoted(3);
    let nodes = fixture.bed.options().all();
    detected_by_a_compaction(&fixture, &nodes);
    detected_at_startup(&fixture, &nodes);
}

fn is_alarmed(fixture: &Fixture, node: &Node) -> bool {
    fixture
        .bed
        .etcdctl(&endpoint(node), &["alarm", "list"])
        .is_ok_and(|text| text.contains("CORRUPT"))
}

fn detected_by_a_compaction(fixture: &Fixture, nodes: &[Node]) {
    let (good, bad) = (&nodes[0], &nodes[2]);
    let at = corrupt(fixture, bad, "cp3-1", good);
    fixture.bed.etcdctl(&endpoint(good), &["compact", &at.to_string()]).unwrap();
    fixture.until("etcd's alarm", LIMIT, || is_alarmed(fixture, good));
    let since = Instant::now();
    fixture.until("the alarm is disarmed", LIMIT, || !is_alarmed(fixture, good));
    println!(
        "etcd rejected all writes for {} ms after the alarm was seen",
        since.elapsed().as_millis()
    );
    fixture.until("the member is replaced", LIMIT, || {
        fixture.members() == ["cp1-1", "cp2-1", "cp3-2"]
    });
    fixture.wait_for("Ready", LIMIT);
    let events = fixture
        .bed
        .kubectl(&["get", "events", "-n", "kube-system", "-o", "jsonpath={.items[*].reason}"])
        .unwrap();
    for reason in ["RemoveCorrupt", "DisarmCorrupt"] {
        assert!(events.contains(reason), "no Event {reason}: {events}");
    }
    fixture.bed.kubectl(&["create", "configmap", "written-afterwards"]).unwrap();
    until_hashes_match(fixture, nodes);
}

fn detected_at_startup(fixture: &Fixture, nodes: &[Node]) {
    let (good, bad) = (&nodes[0], &nodes[1]);
    corrupt(fixture, bad, "cp2-1", good);
    faults::signal(bad, Process::Etcd, Signal::Kill).unwrap();
    fixture.until("the member is replaced", LIMIT, || {
        fixture.members() == ["cp1-1", "cp2-2", "cp3-2"]
    });
    fixture.wait_for("Ready", LIMIT);
    assert!(!is_alarmed(fixture, good));
    until_hashes_match(fixture, nodes);
}

fn until_hashes_match(fixture: &Fixture, nodes: &[Node]) {
    fixture.until("all members have the same hash", LIMIT, || {
        let at = revision(fixture, &nodes[0]);
        let hashes: Vec<Value> = nodes.iter().map(|node| hash(fixture, node, at)).collect();
        hashes.iter().all(|one| *one == hashes[0])
    });
}
