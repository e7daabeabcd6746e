//! The whole screen in typical states of a cluster, and the fields of its JSON.

use super::*;

#[track_caller]
fn assert_screen(shown: &Overview, verdict: Verdict, expected: &str) {
    let text = screen(shown, NOW);
    assert!(text == expected, "expected:\n{expected}\nactual:\n{text}");
    assert_eq!(shown.verdict, verdict);
}

#[test]
fn a_healthy_cluster_fits_on_one_small_screen() {
    let shown = overview(
        healthy(),
        vec![member(1, NOW, json!(null))],
        vec![backup("nightly", verified())],
        Leadership::Held,
    );
    let expected = "\
kube-system/kube-etcd: Healthy

3 of 3 members ready, etcd 3.6.16; tolerates 1 more failure

NODE  MEMBER  ROLE           VERSION  SIZE     HEALTH
cp1   cp1-1   voter          3.6.16   120 MiB  healthy
cp2   cp2-1   voter, leader  3.6.16   120 MiB  healthy
cp3   cp3-1   voter          3.6.16   120 MiB  healthy

Restorable up to: 5h ago (revision 4711), from nightly on cp1 and cp3
Survives the loss of all machines: no; no backup goes to a bucket (`kubectl etcd offsite \
s3://BUCKET/PREFIX --key-file FILE`)
Next certificate expiry: 365d (client certificate of cp1)
";
    assert_screen(&shown, Verdict::Healthy, expected);
    // The lags are shown if the controller could be queried.
    let lags = BTreeMap::from([("cp1".to_owned(), 0), ("cp3".to_owned(), 4_711)]);
    let table = member_table(&shown.members, &lags, NOW);
    let behind: Vec<&str> =
        table.lines().filter_map(|line| line.get(47..53)).map(str::trim).collect();
    assert_eq!(behind, ["BEHIND", "0", "-", "4711"], "{table}");
}

#[test]
fn a_blocked_cluster_shows_the_reason_and_the_next_step_first() {
    let message = "restarting a member would leave no quorum: scale to 3, or annotate it";
    let blocked = json!({"reason": "ToleranceTooLow", "message": message, "conditions": [
        condition("Available", "True", "QuorumHealthy", ""),
        condition("Degraded", "True", "ToleranceTooLow", message),
        condition("Ready", "False", "ToleranceTooLow", message),
        condition("KeepersCurrent", "False", "KeepersOutdated", "cp1: waits for its turn"),
    ]});
    let problem = json!({
        "problem": "NodeFiles",
        "problemMessage": "/etc/kubernetes/manifests: read-only file system",
        "apiServers": [{"etcdServers": ["https://10.0.0.1:2379", "https://10.0.0.2:2379"]}],
    });
    let failed = json!({
        "succeeded": false,
        "reason": "NoRoom",
        "message": "cp1: NoRoom: 2 GiB are missing",
    });
    let members = vec![member(1, NOW - 365 * DAY + 20 * DAY, problem)];
    let shown = overview(
        changed(healthy(), blocked),
        members,
        vec![backup("nightly", failed)],
        Leadership::Held,
    );
    let expected = "\
kube-system/kube-etcd: UNHEALTHY
  ToleranceTooLow: restarting a member would leave no quorum: scale to 3, or annotate it
  See ToleranceTooLow in docs/runbooks/reasons.md

3 of 3 members ready, etcd 3.6.16; tolerates 1 more failure

NODE  MEMBER  ROLE           VERSION  SIZE     HEALTH
cp1   cp1-1   voter          3.6.16   120 MiB  healthy
cp2   cp2-1   voter, leader  3.6.16   120 MiB  healthy
cp3   cp3-1   voter          3.6.16   120 MiB  healthy

Survives the loss of all machines: no; no backup goes to a bucket (`kubectl etcd offsite \
s3://BUCKET/PREFIX --key-file FILE`)
Next certificate expiry: 20d (client certificate of cp1)

Warnings:
- condition KeepersCurrent is False: KeepersOutdated: cp1: waits for its turn
- agent on cp1: NodeFiles: /etc/kubernetes/manifests: read-only file system
- API server on cp1: does not list https://10.0.0.3:2379: set its --etcd-servers to the value in \
ConfigMap kube-etcd-endpoints, one API server at a time
- client certificate of cp1: EtcdCertificateExpires: expires at 2026-01-21T00:00:00.000Z; see \
docs/runbooks/certificates-expired.md
- backup: none exists; take one with `kubectl etcd backup`, or see docs/backup.md for schedules
- EtcdBackup nightly: NoRoom: cp1: NoRoom: 2 GiB are missing
";
    assert_screen(&shown, Verdict::Unhealthy, expected);
}

#[test]
fn a_lost_member_is_listed_with_its_keepers_message() {
    let mut status = healthy();
    let why = "does not answer; its keeper: DataLost: the data directory is empty, and this member \
        has run here";
    let lost = json!({
        "healthy": false,
        "version": "",
        "dbSizeMiB": null,
        "message": why,
        "lastTransitionTime": "2025-12-31T23:59:00Z",
    });
    status["memberStates"][0] = changed(status["memberStates"][0].clone(), lost);
    let step = "removing the member on cp1: its data is gone";
    let degraded = json!({"size": 2, "message": step, "conditions": [
        condition("Available", "True", "QuorumHealthy", ""),
        condition("Degraded", "True", "MembersUnready", "cp1-1 does not answer"),
        condition("Progressing", "True", "StepUnderWay", step),
        condition("Ready", "False", "NotYet", step),
    ]});
    let shown = overview(
        changed(status, degraded),
        Vec::new(),
        vec![backup("nightly", verified())],
        Leadership::Held,
    );
    let expected = "\
kube-system/kube-etcd: UNHEALTHY
  MembersUnready: cp1-1 does not answer
  In progress: removing the member on cp1: its data is gone
  See MembersUnready in docs/runbooks/reasons.md

2 of 3 members ready, etcd 3.6.16; tolerates no further failure

NODE  MEMBER  ROLE           VERSION  SIZE     HEALTH
cp1   cp1-1   voter          -        -        UNHEALTHY for 60s: does not answer; its keeper: \
DataLost: the data directory is empty, and this member has run here
cp2   cp2-1   voter, leader  3.6.16   120 MiB  healthy
cp3   cp3-1   voter          3.6.16   120 MiB  healthy

Restorable up to: 5h ago (revision 4711), from nightly on cp1 and cp3
Survives the loss of all machines: no; no backup goes to a bucket (`kubectl etcd offsite \
s3://BUCKET/PREFIX --key-file FILE`)
";
    assert_screen(&shown, Verdict::Unhealthy, expected);
}

#[test]
fn a_pivot_in_progress_shows_its_phase_and_is_not_a_fault() {
    let step = "a learner is receiving the data: cp1, about 400 entries behind";
    let mut status = healthy();
    status["memberStates"] = json!([
        {
            "id": "00000000000000b0",
            "name": "boot",
            "node": "cp1",
            "role": "Boot",
            "healthy": true,
            "leader": true,
            "version": "3.6.16",
            "dbSizeMiB": 3,
            "lastTransitionTime": "2025-12-31T23:50:00Z",
        },
        {
            "id": "0000000000000001",
            "name": "",
            "node": "cp1",
            "role": "Learner",
            "healthy": false,
            "message": "does not answer",
            "lastTransitionTime": "2025-12-31T23:59:59Z",
        },
    ]);
    let joining = json!({
        "size": 1,
        "reason": "LearnerCatchesUp",
        "message": step,
        "endpoints": ["https://10.0.0.9:12379"],
        "pivot": {"phase": "Joining", "since": "2025-12-31T23:56:00Z"},
        "conditions": [
            condition("Available", "True", "QuorumHealthy", ""),
            condition("Degraded", "False", "AsExpected", ""),
            condition("Progressing", "True", "LearnerCatchesUp", step),
            condition("Ready", "False", "LearnerCatchesUp", step),
        ],
    });
    // The temporary API server lists only boot etcd.
    let of_boot = json!({"apiServers": [{"etcdServers": ["https://10.0.0.9:12379"]}]});
    let shown = overview(
        changed(status, joining),
        vec![member(1, NOW, of_boot)],
        vec![backup("nightly", verified())],
        Leadership::Held,
    );
    let expected = "\
kube-system/kube-etcd: Progressing
  LearnerCatchesUp: a learner is receiving the data: cp1, about 400 entries behind

1 of 3 members ready, etcd 3.6.16; tolerates no further failure
Pivot: Joining, for 4m

NODE  MEMBER            ROLE          VERSION  SIZE   HEALTH
cp1   boot              boot, leader  3.6.16   3 MiB  healthy
cp1   0000000000000001  learner       -        -      joining for 1s: does not answer

Restorable up to: 5h ago (revision 4711), from nightly on cp1 and cp3
Survives the loss of all machines: no; no backup goes to a bucket (`kubectl etcd offsite \
s3://BUCKET/PREFIX --key-file FILE`)
Next certificate expiry: 365d (client certificate of cp1)
";
    assert_screen(&shown, Verdict::Progressing, expected);
}

#[test]
fn an_adopted_cluster_desires_no_other_version_than_kubeadms() {
    let status = changed(healthy(), json!({"currentVersion": "3.6.5"}));
    let mut observed = observed(status, Vec::new(), Vec::new(), Leadership::Held);
    assert!(screen(&observed.overview(), NOW).contains("etcd 3.6.5 (desired: "));
    observed.cluster.spec.kubeadm = Some(Default::default());
    assert!(screen(&observed.overview(), NOW).contains("etcd 3.6.5; "));
}

#[test]
fn an_unreconciled_cluster_shows_no_members() {
    let shown = overview(json!(null), Vec::new(), Vec::new(), Leadership::Held);
    let expected = "\
kube-system/kube-etcd: Progressing
  NotYet: the controller has not reconciled the latest change to the EtcdCluster yet

3 members desired; no status reported yet

Survives the loss of all machines: no; no backup goes to a bucket (`kubectl etcd offsite \
s3://BUCKET/PREFIX --key-file FILE`)

Warnings:
- backup: none exists; take one with `kubectl etcd backup`, or see docs/backup.md for schedules
";
    assert_screen(&shown, Verdict::Progressing, expected);
}

#[test]
fn the_json_fields_are_stable() {
    let shown = overview(
        healthy(),
        vec![member(1, NOW, json!(null))],
        vec![backup("nightly", verified())],
        Leadership::Held,
    );
    let json = serde_json::to_value(&shown).unwrap();
    let fields: Vec<&str> = json.as_object().unwrap().keys().map(String::as_str).collect();
    let expected = [
        "backup",
        "certificates",
        "cluster",
        "conditions",
        "deadline",
        "hints",
        "isStale",
        "lags",
        "members",
        "message",
        "namespace",
        "notices",
        "pivot",
        "ready",
        "reason",
        "reported",
        "restorable",
        "size",
        "step",
        "survival",
        "targetVersion",
        "tolerance",
        "verdict",
        "version",
    ];
    assert_eq!(fields, expected);
    assert_eq!((&json["verdict"], &json["members"][1]["leader"]), (&json!("Well"), &json!(true)));
    assert_eq!(
        (&json["backup"]["copies"][0]["node"], &json["certificates"][0]["usage"]),
        (&json!("cp1"), &json!("client"))
    );
}
