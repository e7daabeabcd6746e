//! Whole screens, as a reader sees them.

use serde_json::{Value, json};

use super::super::led::Led;
use super::super::overview::Read;
use super::*;

/// 2026-01-01.
const NOW: u64 = 1_767_225_600_000;
const YEAR_MS: u64 = 365 * 24 * 3_600_000;

fn cluster(status: Value) -> Value {
    json!({"apiVersion": "etcd.database.coreos.com/v1beta2", "kind": "EtcdCluster",
           "metadata": {"name": "kube-etcd", "namespace": "kube-system", "generation": 2},
           "spec": {"size": 3, "version": "3.6.16", "selfHosted": {"bootMemberClientEndpoint": "https://10.0.0.9:12379"}},
           "status": status})
}

fn condition(kind: &str, status: &str, reason: &str, message: &str) -> Value {
    json!({"type": kind, "status": status, "reason": reason, "message": message, "lastTransitionTime": "2025-12-31T23:00:00Z"})
}

/// All is as wanted.
fn healthy() -> Value {
    let member = |n: u32| {
        json!({"id": format!("000000000000000{n}"), "name": format!("cp{n}-1"), "node": format!("cp{n}"), "role": "Voter", "healthy": true,
               "leader": n == 2, "version": "3.6.16", "dbSizeMiB": 120, "lastTransitionTime": "2025-12-29T00:00:00Z"})
    };
    json!({"phase": "Running", "reason": "", "message": "", "size": 3, "currentVersion": "3.6.16", "observedGeneration": 2,
    "memberStates": [member(1), member(2), member(3)],
    "endpoints": ["https://10.0.0.1:2379", "https://10.0.0.2:2379", "https://10.0.0.3:2379"],
    "pivot": {"phase": "Complete", "since": "2025-12-29T00:00:00Z", "bootRemoved": "2025-12-29T00:00:00Z"},
    "conditions": [
        condition("Available", "True", "QuorumHealthy", ""),
        condition("Degraded", "False", "AsExpected", ""),
        condition("PivotComplete", "True", "BootRemoved", ""),
        condition("Ready", "True", "AsWanted", ""),
        condition("KeepersCurrent", "True", "AsExpected", ""),
    ]})
}

/// With a certificate of a year from then on.
fn member(n: u32, signed_ms: u64, status: Value) -> Value {
    let (cert, _) = etcd_operator_pki::Ca::generate("etcd", signed_ms).unwrap();
    let (ca, key) = etcd_operator_pki::Ca::generate("etcd", signed_ms).unwrap();
    let leaf = etcd_operator_pki::Ca::from_pem("etcd-ca", &ca, &key)
        .unwrap()
        .client("etcd", signed_ms)
        .unwrap()
        .0;
    json!({"apiVersion": "etcd.database.coreos.com/v1beta2", "kind": "EtcdMember", "metadata": {"name": format!("kube-etcd-cp{n}")},
           "spec": {"clusterName": "kube-etcd", "nodeName": format!("cp{n}"), "role": "Member", "certificates": {"ca": cert, "client": leaf}},
           "status": status})
}

fn backup(name: &str, status: Value) -> Value {
    json!({"apiVersion": "etcd.database.coreos.com/v1beta2", "kind": "EtcdBackup", "metadata": {"name": name}, "spec": {"clusterName": "kube-etcd"},
           "status": status})
}

fn verified() -> Value {
    let copy = |node: &str| {
        json!({"node": node, "path": "/x", "time": "2025-12-31T19:00:00Z", "etcdVersion": "3.6.16", "clusterID": "1", "revision": 4711,
               "bytes": 1, "dbBytes": 1, "sha256": "0"})
    };
    json!({"succeeded": true, "reason": "Verified", "message": "x", "lastSuccessDate": "2025-12-31T19:00:00Z", "newest": [copy("cp1"), copy("cp3")]})
}

fn overview(status: Value, members: Vec<Value>, backups: Vec<Value>, led: Led) -> Overview {
    Read {
        cluster: serde_json::from_value(cluster(status)).unwrap(),
        members: members
            .into_iter()
            .map(|member| serde_json::from_value(member).unwrap())
            .collect(),
        backups: backups
            .into_iter()
            .map(|backup| serde_json::from_value(backup).unwrap())
            .collect(),
        led,
        lags: BTreeMap::new(),
        now_ms: NOW,
    }
    .overview()
}

fn changed(mut status: Value, changes: Value) -> Value {
    for (field, value) in changes.as_object().unwrap() {
        status[field] = value.clone();
    }
    status
}

#[track_caller]
fn assert_screen(seen: &Overview, verdict: Verdict, wanted: &str) {
    let text = screen(seen, NOW);
    assert!(text == wanted, "wanted:\n{wanted}\nis:\n{text}");
    assert_eq!(seen.verdict, verdict);
}

#[test]
fn a_healthy_cluster_fits_on_one_small_screen() {
    let seen = overview(
        healthy(),
        vec![member(1, NOW, json!(null))],
        vec![backup("nightly", verified())],
        Led::Yes,
    );
    let wanted = "\
kube-system/kube-etcd: Healthy

3 of 3 members ready, etcd 3.6.16; tolerates 1 more failure

NODE  MEMBER  ROLE           VERSION  SIZE     SINCE  HEALTH
cp1   cp1-1   voter          3.6.16   120 MiB  3d     healthy
cp2   cp2-1   voter, leader  3.6.16   120 MiB  3d     healthy
cp3   cp3-1   voter          3.6.16   120 MiB  3d     healthy

Latest backup: 5h ago, by nightly, revision 4711, on cp1 and cp3
Next certificate expiry: 365d (client certificate of cp1)
";
    assert_screen(&seen, Verdict::Well, wanted);
    // Where the controller could be asked.
    let lags = BTreeMap::from([("cp1".to_owned(), 0), ("cp3".to_owned(), 4_711)]);
    let table = members(&seen.members, &lags, NOW);
    let behind: Vec<&str> =
        table.lines().filter_map(|line| line.get(47..53)).map(str::trim).collect();
    assert_eq!(behind, ["BEHIND", "0", "-", "4711"], "{table}");
}

#[test]
fn a_held_cluster_says_why_and_what_to_do_first() {
    let message = "restarting a member would leave no quorum: scale to 3, or annotate it";
    let held = json!({"reason": "ToleranceTooLow", "message": message, "conditions": [
        condition("Available", "True", "QuorumHealthy", ""),
        condition("Degraded", "True", "ToleranceTooLow", message),
        condition("Ready", "False", "ToleranceTooLow", message),
        condition("KeepersCurrent", "False", "KeepersOutdated", "cp1: waits for its turn"),
    ]});
    let problem = json!({"problem": "NodeFiles", "problemMessage": "/etc/kubernetes/manifests: read-only file system",
        "apiServers": [{"etcdServers": ["https://10.0.0.1:2379", "https://10.0.0.2:2379"]}]});
    let failed = json!({"succeeded": false, "reason": "NoRoom", "message": "cp1: NoRoom: 2 GiB are missing"});
    let members = vec![member(1, NOW - YEAR_MS + 20 * 24 * 3_600_000, problem)];
    let seen =
        overview(changed(healthy(), held), members, vec![backup("nightly", failed)], Led::Yes);
    let wanted = "\
kube-system/kube-etcd: UNHEALTHY
  ToleranceTooLow: restarting a member would leave no quorum: scale to 3, or annotate it
  See ToleranceTooLow in docs/runbooks/reasons.md

3 of 3 members ready, etcd 3.6.16; tolerates 1 more failure

NODE  MEMBER  ROLE           VERSION  SIZE     SINCE  HEALTH
cp1   cp1-1   voter          3.6.16   120 MiB  3d     healthy
cp2   cp2-1   voter, leader  3.6.16   120 MiB  3d     healthy
cp3   cp3-1   voter          3.6.16   120 MiB  3d     healthy

Next certificate expiry: 20d (client certificate of cp1)

Warnings:
- condition KeepersCurrent is False: KeepersOutdated: cp1: waits for its turn
- agent on cp1: NodeFiles: /etc/kubernetes/manifests: read-only file system
- API server on cp1: does not list https://10.0.0.3:2379: set its --etcd-servers to the value in ConfigMap kube-etcd-endpoints, one API server at a time
- client certificate of cp1: EtcdCertificateExpires: expires at 2026-01-21T00:00:00.000Z and should have been renewed by now
- backup: none exists; take one with `kubectl etcd backup`, or see docs/backup.md for schedules
- EtcdBackup nightly: NoRoom: cp1: NoRoom: 2 GiB are missing
";
    assert_screen(&seen, Verdict::Unwell, wanted);
}

#[test]
fn a_lost_member_stands_in_the_table_with_what_its_keeper_says() {
    let mut status = healthy();
    let why = "does not answer; its keeper: DataLost: the data directory is empty, and this member has run here";
    let lost = json!({"healthy": false, "version": "", "dbSizeMiB": null, "message": why, "lastTransitionTime": "2025-12-31T23:59:00Z"});
    status["memberStates"][0] = changed(status["memberStates"][0].clone(), lost);
    let step = "removing the member on cp1: its data is gone";
    let degraded = json!({"size": 2, "message": step, "conditions": [
        condition("Available", "True", "QuorumHealthy", ""),
        condition("Degraded", "True", "MembersUnready", "cp1-1 does not answer"),
        condition("Progressing", "True", "StepUnderWay", step),
        condition("Ready", "False", "NotYet", step),
    ]});
    let seen = overview(
        changed(status, degraded),
        Vec::new(),
        vec![backup("nightly", verified())],
        Led::Yes,
    );
    let wanted = "\
kube-system/kube-etcd: UNHEALTHY
  MembersUnready: cp1-1 does not answer
  In progress: removing the member on cp1: its data is gone
  See MembersUnready in docs/runbooks/reasons.md

2 of 3 members ready, etcd 3.6.16; tolerates no further failure

NODE  MEMBER  ROLE           VERSION  SIZE     SINCE  HEALTH
cp1   cp1-1   voter          -        -        60s    UNHEALTHY: does not answer; its keeper: DataLost: the data directory is empty, and this member has run here
cp2   cp2-1   voter, leader  3.6.16   120 MiB  3d     healthy
cp3   cp3-1   voter          3.6.16   120 MiB  3d     healthy

Latest backup: 5h ago, by nightly, revision 4711, on cp1 and cp3
";
    assert_screen(&seen, Verdict::Unwell, wanted);
}

#[test]
fn a_pivot_under_way_shows_its_phase_and_is_no_fault() {
    let step = "a learner is receiving the data: cp1, about 400 entries behind";
    let mut status = healthy();
    status["memberStates"] = json!([
        {"id": "00000000000000b0", "name": "boot", "node": "cp1", "role": "Boot", "healthy": true, "leader": true, "version": "3.6.16",
         "dbSizeMiB": 3, "lastTransitionTime": "2025-12-31T23:50:00Z"},
        {"id": "0000000000000001", "name": "", "node": "cp1", "role": "Learner", "healthy": false, "message": "does not answer",
         "lastTransitionTime": "2025-12-31T23:59:59Z"},
    ]);
    let joining = json!({"size": 1, "reason": "LearnerCatchesUp", "message": step, "endpoints": ["https://10.0.0.9:12379"],
        "pivot": {"phase": "Joining", "since": "2025-12-31T23:56:00Z"}, "conditions": [
        condition("Available", "True", "QuorumHealthy", ""),
        condition("Degraded", "False", "AsExpected", ""),
        condition("Progressing", "True", "LearnerCatchesUp", step),
        condition("Ready", "False", "LearnerCatchesUp", step),
    ]});
    // The temporary API server lists boot alone.
    let of_boot = json!({"apiServers": [{"etcdServers": ["https://10.0.0.9:12379"]}]});
    let seen = overview(
        changed(status, joining),
        vec![member(1, NOW, of_boot)],
        vec![backup("nightly", verified())],
        Led::Yes,
    );
    let wanted = "\
kube-system/kube-etcd: Progressing
  LearnerCatchesUp: a learner is receiving the data: cp1, about 400 entries behind

1 of 3 members ready, etcd 3.6.16; tolerates no further failure
Pivot: Joining, for 4m

NODE  MEMBER            ROLE          VERSION  SIZE   SINCE  HEALTH
cp1   boot              boot, leader  3.6.16   3 MiB  10m    healthy
cp1   0000000000000001  learner       -        -      1s     UNHEALTHY: does not answer

Latest backup: 5h ago, by nightly, revision 4711, on cp1 and cp3
Next certificate expiry: 365d (client certificate of cp1)
";
    assert_screen(&seen, Verdict::UnderWay, wanted);
}

#[test]
fn what_nobody_keeps_true_any_more_is_not_well_whatever_it_says() {
    let seen =
        overview(healthy(), Vec::new(), Vec::new(), Led::No { since_ms: Some(NOW - 300_000) });
    let text = screen(&seen, NOW);
    assert_eq!((seen.verdict, seen.reason.as_str()), (Verdict::Unwell, "EtcdOperatorNotLed"));
    assert!(text.contains("no controller has renewed its Lease for 5m,"), "{text}");
    assert!(text.contains("See EtcdOperatorNotLed in docs/runbooks/alerts.md"), "{text}");
}

#[test]
fn a_cluster_that_no_controller_has_looked_at_claims_nothing_of_its_members() {
    let seen = overview(json!(null), Vec::new(), Vec::new(), Led::Yes);
    let wanted = "\
kube-system/kube-etcd: Progressing
  NotYet: the controller has not reconciled the latest change to the EtcdCluster yet

3 members desired; no status reported yet

Warnings:
- backup: none exists; take one with `kubectl etcd backup`, or see docs/backup.md for schedules
";
    assert_screen(&seen, Verdict::UnderWay, wanted);
}

#[test]
fn the_verdict_follows_the_worst_that_the_status_says() {
    let ready = |status: &str| condition("Ready", status, "x", "");
    for (what, changes, wanted) in [
        (
            "a spec that was changed and not looked at",
            json!({"observedGeneration": 1}),
            Verdict::UnderWay,
        ),
        (
            "a hold beats an older generation",
            json!({"observedGeneration": 1, "reason": "MemberDown"}),
            Verdict::Unwell,
        ),
        ("paused", json!({"reason": "Unpause", "conditions": [ready("False")]}), Verdict::UnderWay),
        ("another namespace", json!({"reason": "WrongNamespace"}), Verdict::Unwell),
        (
            "no quorum",
            json!({"conditions": [condition("Available", "False", "NoQuorum", ""), ready("False")]}),
            Verdict::Unwell,
        ),
        (
            "nobody could ask",
            json!({"conditions": [condition("Available", "Unknown", "x", ""), ready("False")]}),
            Verdict::Unwell,
        ),
        (
            "a cluster that begins",
            json!({"phase": "Creating", "conditions": [condition("Available", "Unknown", "x", ""), ready("False")]}),
            Verdict::UnderWay,
        ),
    ] {
        assert_eq!(
            overview(changed(healthy(), changes), Vec::new(), Vec::new(), Led::Yes).verdict,
            wanted,
            "{what}"
        );
    }
}

#[test]
fn programs_find_what_they_rely_on() {
    let seen = overview(
        healthy(),
        vec![member(1, NOW, json!(null))],
        vec![backup("nightly", verified())],
        Led::Yes,
    );
    let json = serde_json::to_value(&seen).unwrap();
    let fields: Vec<&str> = json.as_object().unwrap().keys().map(String::as_str).collect();
    let wanted = [
        "backup",
        "certificates",
        "cluster",
        "conditions",
        "lags",
        "members",
        "message",
        "namespace",
        "notices",
        "pivot",
        "ready",
        "reason",
        "size",
        "step",
        "targetVersion",
        "tolerance",
        "verdict",
        "version",
    ];
    assert_eq!(fields, wanted);
    assert_eq!((&json["verdict"], &json["members"][1]["leader"]), (&json!("Well"), &json!(true)));
    assert_eq!(
        (&json["backup"]["copies"][0]["node"], &json["certificates"][0]["usage"]),
        (&json!("cp1"), &json!("client"))
    );
}
