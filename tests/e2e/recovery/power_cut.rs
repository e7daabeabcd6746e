//! All nodes lose their power at random moments of an EtcdRestore, and of a recovery without an API: the cluster ends with the data that it had or with that of the
//! backup, by itself, and never with neither. `TEST_SEED` chooses the moments.

use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::time::{Duration, Instant};

use crate::support::Stage;
use crate::support::on_node::{OPERATOR, keeper_state, until_keeper_says};
use crate::support::others::{NAMESPACE, get, kubectl, object, status};
use crate::support::runbook::Runbook;
use etcd_operator_bed::layout::Node;
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(600);
/// Moments of each.
const ROUNDS: u32 = 5;
/// The first ones of a restore lie in its beginning: the backup is proven, and the other members are about to go.
const EARLY: u32 = 2;
const BEGINNING: Duration = Duration::from_secs(60);
/// From the moment on in which one member is left, a small database is replaced, taken over and has other members in about so long; so is a recovery.
const REPLACEMENT: Duration = Duration::from_secs(40);
const RECOVERY: Duration = Duration::from_secs(16);

fn moment(what: &str, round: u32, within: Duration) -> Duration {
    let seed = std::env::var("TEST_SEED").unwrap_or_default();
    let mut hasher = DefaultHasher::new();
    (seed, what, round).hash(&mut hasher);
    let share = hasher.finish() % 1000;
    within * u32::try_from(share).unwrap() / 1000
}

fn apply(stage: &Stage, kind: &str, name: &str, spec: &Value) {
    let object = object(kind, name, spec);
    // An API server that has just come back may still look for its etcd.
    stage.until(&format!("{kind} {name} is taken"), LIMIT, || stage.bed.apply(&object).is_ok());
}

/// Takes a backup between two notes; where it lies.
fn back_up(stage: &Stage, round: u32) -> Value {
    let note = |when: &str| {
        kubectl(stage, &["create", "configmap", &format!("{when}-{round}"), "-n", NAMESPACE])
    };
    note("before");
    let name = format!("backup-{round}");
    apply(stage, "EtcdBackup", &name, &json!({"clusterName": "kube-etcd", "node": {"copies": 1}}));
    stage.until("a backup", LIMIT, || {
        get(stage, "etcdbackup", &name)["status"]["succeeded"] == true
    });
    note("after");
    get(stage, "etcdbackup", &name)["status"]["newest"][0].clone()
}

/// Three members that are well, and all of the backup or all of before; whether it is the backup, and so another etcd cluster than `before`.
fn ends_whole(stage: &Stage, round: u32, before: u64) -> bool {
    stage.until("three members that are well", LIMIT, || {
        let now = status(stage, "etcd", "kube-etcd");
        let conditions = now["conditions"].as_array().cloned().unwrap_or_default();
        let is_ready = conditions.iter().any(|c| c["type"] == "Ready" && c["status"] == "True");
        is_ready && now["size"] == 3 && now["restore"].is_null() && stage.members().len() == 3
    });
    let there = kubectl(stage, &["get", "configmaps", "-n", NAMESPACE, "-o", "name"]);
    assert!(there.contains(&format!("before-{round}\n")), "{there}");
    let is_restored = !there.contains(&format!("after-{round}\n"));
    assert_eq!(stage.agreed_cluster() != before, is_restored, "cluster {before:x} before");
    is_restored
}

#[test]
fn an_etcd_restore_outlives_the_power_of_all_nodes_at_any_moment() {
    let stage = Stage::pivoted(3);
    for round in 0..ROUNDS {
        back_up(&stage, round);
        let before = stage.agreed_cluster();
        let name = format!("restore-{round}");
        let spec = json!({"etcdCluster": {"name": "kube-etcd"}, "node": {"backupName": format!("backup-{round}")}});
        apply(&stage, "EtcdRestore", &name, &spec);
        if round >= EARLY {
            let members = || {
                status(&stage, "etcd", "kube-etcd")["memberStates"].as_array().map_or(0, Vec::len)
            };
            stage.until("one member is left", LIMIT, || members() == 1);
        }
        let after = moment("restore", round, if round < EARLY { BEGINNING } else { REPLACEMENT });
        std::thread::sleep(after);
        stage.power_cut_and_back();
        // It goes on by itself, or was over, or is given up.
        stage.until("the restore is over", LIMIT, || {
            let all = status(&stage, "etcd", "kube-etcd")["restored"]
                .as_array()
                .cloned()
                .unwrap_or_default();
            let is_restored = all.iter().any(|id| id.to_string().contains(&format!("{name}-")));
            is_restored || status(&stage, "etcdrestore", &name)["phase"] == "Failed"
        });
        let is_restored = ends_whole(&stage, round, before);
        println!(
            "== power cut {:.1} s after the {} of a restore: it ends with the data {}",
            after.as_secs_f32(),
            if round < EARLY { "beginning" } else { "last other member" },
            whose(is_restored)
        );
    }
}

fn whose(is_restored: bool) -> &'static str {
    if is_restored { "of the backup" } else { "of before" }
}

/// Whether the keeper has no recovery to go on with.
fn is_over(stage: &Stage, node: &Node) -> bool {
    let order = std::fs::read(stage.bed.layout.disk(node, &format!("{OPERATOR}/recover.json")))
        .unwrap_or_default();
    let ordered = serde_json::from_slice::<Value>(&order).unwrap_or_default()["id"].clone();
    let state = &keeper_state(node, stage)["recovery"];
    ordered.is_null()
        || (state["id"] == ordered && ["Done", "Failed"].iter().any(|step| state["step"] == *step))
}

#[test]
fn a_recovery_outlives_the_power_of_its_node_at_any_moment() {
    let stage = Stage::pivoted(3);
    let all = stage.bed.options().all();
    for round in 0..ROUNDS {
        let copy = back_up(&stage, round);
        let before = stage.agreed_cluster();
        let (first, others): (Vec<Node>, Vec<Node>) =
            all.iter().cloned().partition(|node| copy["node"] == node.name.as_str());
        let [first] = first.as_slice() else { panic!("{copy}") };
        stage.bed.power_cut(&all).unwrap();
        stage.bed.start(std::slice::from_ref(first)).unwrap();
        until_keeper_says(first, &stage, "ColdStart");
        let gone: Vec<String> = others.iter().map(|node| format!("--gone {}", node.ip())).collect();
        let after = moment("recovery", round, RECOVERY);
        let path = copy["path"].as_str().unwrap();
        let began = Instant::now();
        std::thread::scope(|scope| {
            let ordered = scope.spawn(|| {
                let fill = [("FILE", path), ("--gone ADDRESS …", &gone.join(" "))];
                Runbook::page(&stage, "quorum-lost.md").run(
                    first,
                    "$recover from-snapshot FILE --gone ADDRESS …",
                    &fill,
                )
            });
            std::thread::sleep(after);
            stage.bed.power_cut(std::slice::from_ref(first)).unwrap();
            println!(
                "== power cut {:.1} s after the command: {:?}",
                began.elapsed().as_secs_f32(),
                ordered.join().unwrap()
            );
        });
        // As the runbook has it: the others stay off until this one has ended.
        stage.bed.start(std::slice::from_ref(first)).unwrap();
        stage.until("what was begun is over", LIMIT, || is_over(&stage, first));
        stage.bed.start(&others).unwrap();
        stage.bed.wait_api().unwrap();
        let is_restored = ends_whole(&stage, round, before);
        println!(
            "== power cut after {:.1} s of a recovery: it ends with the data {}",
            after.as_secs_f32(),
            whose(is_restored)
        );
    }
}
