//! `doctor` on a cluster without the operator, and what the operator does about a slow disk, a full
//! database and a renewed CA.

use std::time::Duration;

use etcd_operator_bed::faults::{self, Process};
use etcd_operator_bed::layout::Node;
use etcd_operator_bed::node;
use serde_json::{Value, json};

use crate::support::kubeadm::LIMIT;
use crate::support::on_node::doctor;
use crate::support::workload::{RATE, assert_unnoticed};
use crate::support::{Fixture, space, text_of};

const BALLAST: &str = "configmaps in namespace default";

fn assert_says((code, text): (i32, String), expected: i32, phrases: &[&str]) {
    assert!(code == expected && phrases.iter().all(|it| text.contains(it)), "{phrases:?}: {text}");
}

/// Runs `kubectl etcd`, and returns its exit code and its output.
fn plugin(fixture: &Fixture, args: &[&str]) -> (i32, String) {
    let path =
        format!("{}:{}", fixture.bed.layout.bin("").display(), std::env::var("PATH").unwrap());
    let out = fixture.operator_command(&["ctl"]).args(args).env("PATH", path).output().unwrap();
    println!("--- kubectl etcd {}\n{}", args.join(" "), text_of(&out));
    (out.status.code().unwrap(), text_of(&out))
}

fn etcds(fixture: &Fixture) -> Vec<Vec<i32>> {
    fixture.bed.options().all().iter().map(|it| faults::find(it, Process::Etcd).unwrap()).collect()
}

#[test]
#[ignore = "needs a test bed; soak"]
fn doctor_needs_no_flag_on_stock_kubeadm_and_repairs_a_full_database_and_a_dead_machine() {
    let fixture = Fixture::kubeadm_customized(3);
    let nodes = fixture.bed.options().all();
    let on = |node: &Node, args: &[&str]| doctor(node, &fixture, args);
    assert_says(on(&nodes[0], &[]), 0, &["cp2", "cp3", "NoBackup"]);

    // A controller that updates the same objects in a loop.
    let report = |n: usize| {
        let metadata = json!({"name": format!("report-{}", n % 20), "namespace": "default"});
        let data = json!({"text": format!("{n}{}", "x".repeat(900_000))});
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data})
    };
    let file = fixture.bed.layout.shared().join("reports.json");
    let mut next = 0;
    fixture.until("the API refuses a write", LIMIT, || {
        let items = Vec::from_iter((next..next + 100).map(report));
        next += 100;
        std::fs::write(
            &file,
            json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string(),
        )
        .unwrap();
        let applied =
            fixture.bed.kubectl(&["apply", "--server-side", "-f", file.to_str().unwrap()]);
        applied.is_err_and(|error| error.to_string().contains("database space exceeded"))
    });
    assert_says(on(&nodes[0], &[]), 3, &["NoSpace", BALLAST]);
    assert_says(on(&nodes[0], &["--fix", "--yes"]), 0, &["etcd accepts writes"]);
    space::create(&fixture, 0).unwrap();
    let objects = fixture.bed.kubectl(&["get", "configmaps", "-o", "name"]).unwrap();
    assert_eq!(objects.matches("report-").count(), 20);

    let edit = "s|- etcd$|- etcd\\n    - --removed-long-ago|";
    node::exec(&nodes[2], &["sed", "-i", edit, "/etc/kubernetes/manifests/etcd.yaml"]).unwrap();
    fixture.until("doctor names the flag", LIMIT, || {
        on(&nodes[2], &[]).1.contains("-removed-long-ago")
    });
    fixture.bed.power_cut(&nodes[2..]).unwrap();
    assert_says(on(&nodes[0], &[]), 3, &["MemberDown", "--fix --dead cp3"]);
    assert_says(on(&nodes[0], &["--fix", "--yes", "--dead", "cp3"]), 0, &["Removing cp3"]);
}

#[test]
#[ignore = "needs a test bed and strace; soak"]
fn a_slow_disk_loses_the_leadership_and_a_renewed_ca_is_rolled_out() {
    let fixture = Fixture::adopted(3);
    let nodes = fixture.bed.options().all();
    let (slow, before) = (&nodes[1], etcds(&fixture));
    fixture.make_leader(&slow.url(2379));
    let home = |node: &Node| {
        let status =
            node::exec(node, &["curl", "-s", "--noproxy", "*", "http://127.0.0.1:2385/status"]);
        serde_json::from_str::<Value>(&status.unwrap()).unwrap()["home"].clone()
    };
    let own = home(slow);
    let report = fixture.under_workload(None, RATE, || {
        let _disk = faults::slow_disk(slow, Process::Etcd, Duration::from_millis(200)).unwrap();
        fixture.until("the leadership and the relay leave", LIMIT, || {
            fixture.leader() != slow.name && home(slow) != own
        });
        fixture.until("the status settles", LIMIT, || plugin(&fixture, &["status"]).0 == 0);
        assert_says(plugin(&fixture, &["status"]), 0, &["SlowDisk", "the disk of cp2"]);
    });
    assert_unnoticed("a slow disk", &report);
    fixture.wait_for("DisksFast", LIMIT);
    fixture.until("the relay returns", LIMIT, || home(slow) == own);
    assert_eq!(etcds(&fixture), before);

    let expiries = |usage: &str| {
        let status = fixture.operator_command(&["ctl", "status", "-o", "json"]).output().unwrap();
        let status: Value = serde_json::from_slice(&status.stdout).unwrap_or_default();
        let all = status["certificates"].as_array().into_iter().flatten();
        Vec::from_iter(all.filter(|it| it["usage"] == usage).map(|it| it["ends"].to_string()))
    };
    for usage in ["ca", "apiserver", "apiserver-etcd-client"] {
        assert_eq!(expiries(usage).len(), 3, "{usage}");
    }
    let old = expiries("ca");
    let renew = "cd /etc/kubernetes/pki/etcd; openssl x509 -in ca.crt -signkey ca.key -days 5000 -out new; mv new ca.crt";
    let paused = |is_paused: bool| fixture.patch_spec(&json!({"paused": is_paused}));
    paused(true);
    nodes.iter().for_each(|node| drop(node::exec(node, &["sh", "-ec", renew]).unwrap()));
    fixture.until("the agents see the renewal", LIMIT, || {
        let members = fixture.bed.kubectl(&["get", "etcdmembers", "-A", "-o", "json"]).unwrap();
        members.matches("\"caRenewed\": true").count() == 3
    });
    assert_eq!(expiries("ca"), old, "etcd has not loaded it");
    let report = fixture.under_workload(None, RATE, || {
        paused(false);
        fixture.until("each member has loaded it", LIMIT, || {
            std::thread::sleep(Duration::from_secs(2));
            expiries("ca").iter().filter(|expiry| !old.contains(expiry)).count() == 3
        });
        fixture.wait_for("Ready", LIMIT);
    });
    assert_unnoticed("a renewed CA", &report);
    assert!(etcds(&fixture).iter().zip(before).all(|(now, before)| *now != before));
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn what_fills_an_adopted_database_is_named_while_nothing_can_be_written() {
    let fixture = Fixture::kubeadm_customized(1);
    let node = &fixture.bed.options().all()[0];
    fixture.adopt(&["--allow-pause"]);
    let prefix = "/registry/example.com/reports/shop/";
    let fill = |numbers: std::ops::Range<usize>| {
        fixture.call_etcd(&fixture.endpoints()[0], async |etcd| {
            for number in numbers {
                let key = format!("{prefix}{number}");
                if etcd.put(&key, vec![b'x'; 1_000_000], Duration::from_secs(30)).await.is_err() {
                    return true;
                }
            }
            false
        })
    };
    assert!(!fill(0..300));
    fixture.until("the agent names the top consumer", LIMIT, || {
        fixture.read("etcdmember", "kube-etcd-cp1").unwrap()["status"]["topConsumer"]["namespace"]
            == "shop"
    });
    let top = "reports.example.com in namespace shop";
    // The operator frees the unused pages at the first alarm, so the database is filled again.
    fixture.until("DatabaseFull names it", LIMIT, || {
        let list = ["get", prefix, "--prefix", "--keys-only"];
        let keys = fixture.bed.etcdctl(&fixture.endpoints()[0], &list);
        let Ok(first) = keys.map(|keys| keys.matches(prefix).count()) else { return false };
        fill(first..1000);
        let controllers = "--selector=app.kubernetes.io/component=controller";
        let log = fixture.bed.kubectl(&["logs", "-n", "kube-system", "--tail=20", controllers]);
        log.unwrap_or_default().lines().any(|it| it.contains("DatabaseFull") && it.contains(top))
    });
    assert!(space::create(&fixture, 0).is_err());
    assert_says(plugin(&fixture, &["usage"]), 0, &["reports.example.com", "shop", "LARGEST"]);
    assert_says(
        doctor(node, &fixture, &["--fix", "--yes"]),
        3,
        &[top, "the operator runs this cluster"],
    );
}
