//! What `pivot` shows for sequences of EtcdCluster and EtcdMember objects.

use clap::{Args as _, Command, FromArgMatches as _};
use etcd_operator_api::relay::RelayStatus;
use etcd_operator_command::output::Theme;
use etcd_operator_command::progress::checklist::Frame;
use serde_json::{Value, json};

use super::log::Log;
use super::stage::Goal;
use super::view::View;
use super::*;

/// From this second on, the status has this phase, this reason and these members.
///
/// A member is `NAME=STATE`. etcd lists those in state `leader`, `voter`, `learner` or `down`;
/// those in state `pod` (its keeper has not reported) or `ready` have only an EtcdMember.
type Step = (u64, &'static str, &'static str, &'static str);

const ALL_JOINED: &str = "boot=leader cp1=voter cp2=voter cp3=voter";

const NORMAL: &[Step] = &[
    (1, "Preparing", "Agents", "boot=leader"),
    (2, "Preflight", "", "boot=leader"),
    (3, "Preflight", "PreflightChecks", "boot=leader"),
    (4, "Snapshot", "BootSnapshot", "boot=leader"),
    (5, "Preparing", "", "boot=leader"),
    (6, "Preparing", "MembersPrepared", "boot=leader cp1=pod cp2=pod cp3=pod"),
    (12, "Preparing", "MembersPrepared", "boot=leader cp1=ready cp2=pod cp3=ready"),
    (25, "Joining", "", "boot=leader cp1=ready cp2=ready cp3=ready"),
    (26, "Joining", "LearnerStarts", "boot=leader cp1=learner cp2=ready cp3=ready"),
    (28, "Joining", "LearnerCatchesUp", "boot=leader cp1=learner cp2=ready cp3=ready"),
    (30, "Preparing", "Agents", "boot=leader cp1=voter cp2=ready cp3=ready"),
    (32, "Joining", "LearnerStarts", "boot=leader cp1=voter cp2=learner cp3=ready"),
    (36, "Joining", "LearnerStarts", "boot=leader cp1=voter cp2=voter cp3=learner"),
    (41, "WaitingForClients", "", ALL_JOINED),
    (42, "WaitingForClients", "ApiServersConnect", ALL_JOINED),
    (186, "Gate", "", ALL_JOINED),
    (187, "WaitingForClients", "", ALL_JOINED),
    (188, "MovingLeader", "", ALL_JOINED),
    (189, "RemovingBoot", "BootDrain", "boot=down cp1=voter cp2=leader cp3=voter"),
    (191, "Tombstone", "BootTombstone", "cp1=voter cp2=leader cp3=voter"),
    (193, "Complete", "", "cp1=voter cp2=leader cp3=voter"),
];

fn objects(&(_, phase, reason, members): &Step) -> (EtcdCluster, Vec<EtcdMember>) {
    let members: Vec<(&str, &str)> =
        members.split_whitespace().map(|member| member.split_once('=').unwrap()).collect();
    let listed = members.iter().filter(|(_, state)| !["pod", "ready"].contains(state)).map(
        |&(name, state)| {
            let (node, role) = match (name, state) {
                ("boot", _) => ("cp1", "Boot"),
                (_, "learner") => (name, "Learner"),
                _ => (name, "Voter"),
            };
            json!({
                "id": name,
                "node": node,
                "role": role,
                "healthy": state != "down",
                "leader": state == "leader",
                "lastTransitionTime": "",
            })
        },
    );
    let is_checked = phase != "Preflight" && (members.len() > 1 || reason != "Agents");
    let pivot = json!({
        "phase": phase,
        "preflightID": is_checked.then_some("p"),
        "snapshot": is_checked.then_some("cp1:/s"),
    });
    let status = json!({
        "observedGeneration": 1,
        "reason": reason,
        "message": "the message",
        "pivot": pivot,
        "memberStates": listed.collect::<Vec<_>>(),
        "endpoints": ["https://10.0.0.1:2379", "https://10.0.0.2:2379"],
    });
    let hosted = json!({
        "bootMemberClientEndpoint": "https://10.0.0.1:12379",
        "skipBootMemberRemoval": phase == "BootKept",
    });
    let etcd_members = members.iter().filter(|(name, _)| *name != "boot").map(|&(node, state)| {
        let keeper = (state != "pod").then(|| json!({"etcdVersion": "3.6.16"}));
        object(
            "EtcdMember",
            json!({"clusterName": "e", "nodeName": node, "role": "Member"}),
            json!({"keeper": keeper}),
        )
    });
    (object("EtcdCluster", json!({"selfHosted": hosted}), status), etcd_members.collect())
}

fn object<K: serde::de::DeserializeOwned>(kind: &str, spec: Value, status: Value) -> K {
    let api_version = "etcd.database.coreos.com/v1beta2";
    serde_json::from_value(json!({
        "apiVersion": api_version,
        "kind": kind,
        "metadata": {},
        "spec": spec,
        "status": status,
    }))
    .unwrap()
}

/// Observes the steps once a second, up to and including `until`. The phase `Error` is a failed
/// read.
fn run(goal: Goal, steps: &[Step], until: u64) -> (View, String) {
    let mut view = View::new(goal, "ns", 1);
    let mut log = Log::default();
    let mut lines = Vec::new();
    for second in 0..=until {
        let now = Duration::from_secs(second);
        match steps.iter().rfind(|step| step.0 <= second) {
            Some((_, "Error", ..)) => view.observe_error(now, "connection refused".into()),
            Some(step) => {
                let (cluster, members) = objects(step);
                view.observe(now, &cluster, &members);
            }
            None => {}
        }
        lines.extend(log.changes(&view, now));
    }
    (view, lines.iter().flat_map(|line| [line, "\n"]).collect())
}

fn frame(steps: &[Step], at: u64) -> Frame {
    run(Goal::Pivot, steps, at).0.frame(Duration::from_secs(at))
}

fn args(flags: &[&str]) -> PivotArgs {
    let matches = PivotArgs::augment_args(Command::new("pivot"))
        .get_matches_from([&["pivot"], flags].concat());
    PivotArgs::from_arg_matches(&matches).unwrap()
}

#[track_caller]
fn assert_text(what: &str, actual: &str, expected: &str) {
    let expected = expected.strip_prefix('\n').unwrap_or(expected);
    assert!(actual == expected, "{what}: expected:\n{expected}\nactual:\n{actual}");
}

#[test]
fn a_normal_pivot_logs_each_change_once_and_hints_at_no_fault() {
    let expected = "
    1s  Running preflight checks
    4s  Saving a snapshot of boot etcd
    5s  Starting the member pods
   25s  Adding the members
   26s    cp1: learner, catching up
   30s    cp1: voter
   32s    cp2: learner, catching up
   36s    cp2: voter
   36s    cp3: learner, catching up
   41s    cp3: voter
   41s  Waiting for API servers to connect (can take up to 145s without relays)
 3m06s  Verifying the members' data
 3m08s  Transferring leadership
 3m09s  Removing boot etcd
 3m11s    boot etcd: removed
";
    assert_text("log", &run(Goal::Pivot, NORMAL, 194).1, expected);
}

#[test]
fn a_block_is_logged_at_once_and_a_wait_only_when_it_is_longer_than_normal() {
    let cases: &[(&str, &[Step], u64, &str)] = &[
        (
            "no controller",
            &[],
            100,
            "
   30s  The controller has not reconciled the EtcdCluster yet.
   30s    Check that it is running: kubectl -n ns get pods -l app.kubernetes.io/component=controller
",
        ),
        (
            "a block that clears",
            &[
                (0, "Preflight", "PreflightFailed", "boot=leader"),
                (3, "Preflight", "PreflightChecks", "boot=leader"),
            ],
            9,
            "
    0s  Running preflight checks
    0s  Blocked (PreflightFailed): the message
    0s    See PreflightFailed in docs/runbooks/reasons.md
    3s  No longer blocked (PreflightFailed)
",
        ),
        (
            "a pod that never starts, counted from the last one that did",
            &[
                (0, "Preparing", "MembersPrepared", "boot=leader cp1=pod cp2=pod"),
                (20, "Preparing", "MembersPrepared", "boot=leader cp1=ready cp2=pod"),
            ],
            300,
            "
    0s  Starting the member pods
 1m51s  Slower than usual (MembersPrepared): the message
 1m51s    For the state of the pods: kubectl -n ns get pods
",
        ),
        (
            "API servers that never connect",
            &[(0, "WaitingForClients", "ApiServersConnect", "boot=leader")],
            200,
            "
    0s  Waiting for API servers to connect (can take up to 145s without relays)
 2m41s  Slower than usual (ApiServersConnect): the message
 2m41s    Check that --etcd-servers of every API server lists the new members.
",
        ),
        (
            "a voter that fails late",
            &[
                (0, "Gate", "", "boot=leader cp1=voter"),
                (2, "Joining", "VotersHealthy", "boot=leader cp1=down"),
            ],
            20,
            "
    0s  Verifying the members' data
    0s    cp1: voter
    2s    cp1: voter, unhealthy
    7s  Adding the members
",
        ),
        (
            "a failed request does not repeat a hint",
            &[
                (0, "WaitingForClients", "ApiServersConnect", "boot=leader"),
                (170, "Error", "", ""),
                (171, "WaitingForClients", "ApiServersConnect", "boot=leader"),
            ],
            175,
            "
    0s  Waiting for API servers to connect (can take up to 145s without relays)
 2m41s  Slower than usual (ApiServersConnect): the message
 2m41s    Check that --etcd-servers of every API server lists the new members.
",
        ),
        (
            "a short and a long API outage",
            &[
                (0, "Gate", "", ""),
                (1, "Error", "", ""),
                (5, "Gate", "", ""),
                (6, "Error", "", ""),
                (20, "Gate", "", ""),
            ],
            21,
            "
    0s  Verifying the members' data
   11s  No status from the Kubernetes API: connection refused
   11s    Retrying until --timeout expires.
   20s  The Kubernetes API is reachable again
",
        ),
    ];
    for (what, steps, until, expected) in cases {
        assert_text(what, &run(Goal::Pivot, steps, *until).1, expected);
    }
}

#[test]
fn an_abort_logs_the_removals_and_may_wait_for_the_api_servers() {
    let steps = [
        (0, "Gate", "ApiServersReconnect", "boot=leader cp1=voter"),
        (145, "Aborting", "", "boot=leader cp1=ready"),
        (146, "Aborted", "", "boot=leader"),
    ];
    let (mut view, log) = run(Goal::Abort, &steps, 146);
    assert_text(
        "log",
        &log,
        "    0s  Removing the new members\n    0s    cp1: voter\n 2m25s    cp1: removed\n",
    );
    view.checklist.complete(Duration::from_secs(146));
    assert_eq!(view.advice("kube-etcd", false), None);
}

#[test]
fn the_status_of_an_earlier_run_is_not_shown() {
    let mut view = View::new(Goal::Pivot, "ns", 2);
    let (cluster, members) = objects(&(0, "Gate", "HoldBootRemoval", ALL_JOINED));
    view.observe(Duration::ZERO, &cluster, &members);
    assert_eq!(Log::default().changes(&view, Duration::ZERO), [""; 0]);
}

#[test]
fn the_screen_has_a_line_per_stage_and_per_member() {
    let expected = "
[x] Running preflight checks              3s
[x] Saving a snapshot of boot etcd        1s
[x] Starting the member pods             20s
[>] Adding the members                    8s
[ ] Waiting for API servers to connect
[ ] Verifying the members' data
[ ] Transferring leadership
[ ] Removing boot etcd

  boot etcd  voter, leader
  cp1        voter
  cp2        learner, catching up
  cp3        ready to join";
    assert_text("screen", &frame(NORMAL, 33).render(Theme::default()), expected);
    let fancy = frame(NORMAL, 33).render(Theme { color: true, unicode: true });
    assert!(fancy.starts_with("[\x1b[32m✓\x1b[0m] Running"), "{fancy}");
    let blocked = frame(&[(0, "Gate", "HashMismatch", ALL_JOINED)], 0).render(Theme::default());
    assert!(blocked.contains("[!] Verifying"), "{blocked}");
    assert!(
        blocked.ends_with(
            "Blocked (HashMismatch): the message\nSee HashMismatch in docs/runbooks/reasons.md"
        ),
        "{blocked}"
    );
}

#[test]
fn steps_that_were_not_taken_are_not_ticked() {
    let (mut cluster, members) = objects(&(0, "BootKept", "", "boot=leader cp1=voter"));
    cluster.status.as_mut().unwrap().pivot.as_mut().unwrap().snapshot = None;
    let mut view = View::new(Goal::Pivot, "ns", 1);
    view.observe(Duration::ZERO, &cluster, &members);
    view.checklist.complete(Duration::ZERO);
    let expected = "
[x] Running preflight checks
[-] Saving a snapshot of boot etcd (skipped)
[x] Starting the member pods
[x] Adding the members                    0s

  boot etcd  voter, leader
  cp1        voter";
    assert_text("screen", &view.frame(Duration::ZERO).render(Theme::default()), expected);
}

#[test]
fn only_a_complete_pivot_ends_with_the_etcd_servers() {
    let (mut view, _) = run(Goal::Pivot, NORMAL, 194);
    assert_eq!(view.advice("kube-etcd", false), None);
    view.checklist.complete(Duration::from_secs(194));
    let text = summary::text(
        &args(&[]),
        &Outcome::Done { what: "what" },
        Duration::from_secs(194),
        view.advice("kube-etcd", false),
    );
    let expected = "
Pivot complete in 3m14s: what.
Configure the API servers with:
  --etcd-servers=https://10.0.0.1:2379,https://10.0.0.2:2379";
    assert_text("summary", &text, expected);
}

#[test]
fn a_pivot_of_kubeadm_to_one_member_ends_with_the_join_and_the_scaling_of_a_chosen_size() {
    let advice_for = |size: i32, grows_from: Option<&str>| {
        let status = json!({"observedGeneration": 1, "endpoints": ["https://10.0.0.1:2379"]});
        let mut cluster: EtcdCluster = object("EtcdCluster", json!({"size": size}), status);
        let annotations =
            grows_from.map(|size| json!({etcd_operator_api::growth::GROWS_FROM: size}));
        let metadata = json!({"name": "e", "namespace": "ns", "annotations": annotations});
        cluster.metadata = serde_json::from_value(metadata).unwrap();
        let order = json!({
            "sequence": 1,
            "run": "Run",
            "memberName": "cp1-1",
            "peerURL": "https://10.0.0.1:2380",
            "clientURL": "https://10.0.0.1:2379",
            "metricsPort": 2381,
            "clientHttpPort": 2382,
            "maxLearners": 1,
        });
        let seat = json!({"image": "mirror.test/etcd:v3.5.33", "probePort": 2383, "order": order});
        let spec = json!({"clusterName": "e", "nodeName": "cp1", "role": "Member", "seat": seat});
        let mut member: EtcdMember = object("EtcdMember", spec, json!({}));
        let relay =
            RelayStatus { endpoint: "https://127.0.0.1:2384".into(), ..RelayStatus::default() };
        member.status.as_mut().unwrap().relay = Some(relay);
        let mut view = View::new(Goal::Pivot, "ns", 1);
        view.observe(Duration::ZERO, &cluster, &[member]);
        view.checklist.complete(Duration::ZERO);
        view.advice("e", true).unwrap()
    };
    let join = "etcd-operator boot --join 10.0.0.1 --etcd-repository mirror.test/etcd \
                --etcd-version 3.5.33 --namespace ns --cluster e";
    let of_one = advice_for(1, None);
    assert!(of_one.contains(&format!("\n  {join}\n")), "{of_one}");
    assert!(of_one.ends_with("\n  kubectl -n ns scale etcd/e --replicas=3"), "{of_one}");
    assert!(advice_for(3, None).ends_with(join));
    let growing = advice_for(1, Some("1"));
    assert!(growing.ends_with(&format!("{join}\nEach join adds a member of etcd, up to 3.")));
}

#[test]
fn a_blocked_pivot_prints_the_reason_and_the_next_step() {
    let outcome = Outcome::Blocked { reason: "BootTooOld".into(), next_step: "upgrade it".into() };
    let text = summary::text(&args(&[]), &outcome, Duration::from_secs(5), None);
    assert!(
        text.starts_with("Pivot blocked after 5s: BootTooOld: upgrade it.\n")
            && text.contains("holdBootRemoval"),
        "{text}"
    );
    let json = summary::json(&args(&["--check"]), &outcome);
    assert_eq!(
        json,
        json!({"outcome": "held", "message": "BootTooOld: upgrade it", "exitCode": 3})
    );
}
