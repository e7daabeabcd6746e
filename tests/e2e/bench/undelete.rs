//! The time and the memory of `history` and `undelete` on a large database, beside the first step
//! of a user without them. `GB=2` sets the database's size, and with it the number of deleted objects.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::json;

use crate::history::accidents::{object, plugin, run};
use crate::history::until_recorded;
use crate::support::{Fixture, seed_data, space};

/// The anonymous memory of the temporary pod's processes, in MiB.
fn memory() -> u64 {
    let of = |dir: std::path::PathBuf| {
        let words = std::fs::read_to_string(dir.join("cmdline")).ok()?;
        ["--prepare-past=", "=/past/"].iter().find(|it| words.contains(*it))?;
        let status = std::fs::read_to_string(dir.join("status")).ok()?;
        status.split_once("RssAnon:")?.1.split_whitespace().next()?.parse::<u64>().ok()
    };
    std::fs::read_dir("/proc").unwrap().filter_map(|it| of(it.ok()?.path())).sum::<u64>() >> 10
}

fn measure(fixture: &Fixture, line: &str, phrase: &str) {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let peak = scope.spawn(|| {
            let samples = std::iter::repeat_with(memory);
            let samples = samples.inspect(|_| std::thread::sleep(Duration::from_millis(200)));
            samples.take_while(|_| !is_done.load(Ordering::Relaxed)).max().unwrap_or(0)
        });
        let result = scope.spawn(|| plugin(fixture, line, 0, &[phrase])).join();
        is_done.store(true, Ordering::Relaxed);
        println!("== {line}: at most {} MiB", peak.join().unwrap());
        result.unwrap();
    });
}

/// Without `undelete`, a user restores a snapshot, starts an etcd on it, and reads the objects
/// there. Only the restore is timed, so this is a lower bound.
fn restore_snapshot_by_hand(fixture: &Fixture) {
    let dir = tempfile::tempdir_in(&fixture.bed.layout.dir).unwrap();
    let snapshot = dir.path().join("snapshot.db");
    let save = ["snapshot", "save", snapshot.to_str().unwrap()];
    fixture.bed.etcdctl(&fixture.endpoints()[0], &save).unwrap();
    let mut etcdutl = Command::new(fixture.bed.layout.bin("etcdutl"));
    etcdutl.args(["snapshot", "restore"]).arg(&snapshot);
    etcdutl.arg("--data-dir").arg(dir.path().join("data"));
    let started = Instant::now();
    fixture.succeed(&mut etcdutl);
    println!("== etcdutl snapshot restore: {:.1?}", started.elapsed());
}

#[test]
#[ignore = "needs a test bed; on request"]
fn undelete_on_a_large_database() {
    let fixture = Fixture::pivoted(1);
    until_recorded(&fixture, "default", 1);

    let megabytes = seed_data::megabytes_from_environment();
    seed_data::fill_with_objects(&fixture, &fixture.endpoints()[0], megabytes);
    let written = space::revision(&fixture);
    space::compact(&fixture, written);
    until_recorded(&fixture, "default", 1);
    println!("== {:?} at revision {written}", space::sizes(&fixture));

    restore_snapshot_by_hand(&fixture);

    // The fill outruns the recorder, and a span that reaches into that gap would be in doubt.
    let since = space::revision(&fixture);
    run(&fixture, "create configmap one");
    run(&fixture, "delete configmap one");
    measure(&fixture, &format!("history -A --since {since}"), "configmaps/one in default deleted");
    measure(&fixture, "undelete configmap/one --yes", "back 1 object");

    run(&fixture, "create namespace many");
    let one =
        |it| object("v1", "ConfigMap", "many", &format!("c{it}"), json!({"data": {"a": "b"}}));
    let objects = megabytes;
    let items = Vec::from_iter((0..objects).map(one));
    let file = fixture.bed.layout.shared().join("many.json");
    std::fs::write(&file, json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string())
        .unwrap();
    let started = Instant::now();
    run(&fixture, &format!("create -f {}", file.display()));
    println!("== kubectl create of {objects} objects: {:.1?}", started.elapsed());
    run(&fixture, "delete namespace many");
    measure(&fixture, "undelete namespace/many --yes", "Brought back");
}
