//! `spec.etcd` is changed on running members, under load.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::support::{Fixture, assert_clean};
use etcd_operator_bed::faults::{self, Process};

const LIMIT: Duration = Duration::from_secs(400);
const NEW_SETTINGS: &str = concat!(
    r#"{"etcd":{"heartbeatInterval":200,"electionTimeout":2000,"#,
    r#""extraArgs":{"metrics":"extensive"}}}"#,
);

/// PID of each node's etcd, and whether it has the new settings.
fn etcds(fixture: &Fixture) -> BTreeMap<String, (i32, bool)> {
    let of = |node: &etcd_operator_bed::layout::Node| {
        let pid = *faults::find(node, Process::Etcd).unwrap().first()?;
        let flags = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
        let has =
            flags.contains("--heartbeat-interval=200") && flags.contains("--metrics=extensive");
        Some((node.name.clone(), (pid, has)))
    };
    fixture.bed.options().all().iter().filter_map(of).collect()
}

fn patch(fixture: &Fixture, spec: &str) {
    let patch = format!(r#"{{"spec":{spec}}}"#);
    fixture
        .bed
        .kubectl(&["patch", "etcd", "kube-etcd", "-n", "kube-system", "--type=merge", "-p", &patch])
        .unwrap();
}

#[test]
#[ignore = "needs a test bed; core soak"]
fn other_settings_roll_out_one_member_at_a_time() {
    let fixture = Fixture::pivoted(3);
    let (before, leader) = (etcds(&fixture), fixture.leader());
    assert_eq!(before.len(), 3);
    let mut order = Vec::new();
    let verdict = fixture.under_witness(
        Some(3),
        |_| {},
        || {
            let started = Instant::now();
            patch(&fixture, NEW_SETTINGS);
            fixture.until("all members run with the new settings", LIMIT, || {
                let now = etcds(&fixture);
                assert!(now.len() >= 2, "more than one is down: {now:?}");
                for (node, (_, has)) in now {
                    if has && !order.contains(&node) {
                        order.push(node);
                    }
                }
                order.len() == 3
            });
            fixture.wait_for("Ready", LIMIT);
            println!(
                "== three members with other settings after {:.1} s",
                started.elapsed().as_secs_f32()
            );
        },
    );
    assert_clean(&verdict);
    assert_eq!(order.last(), Some(&leader), "the leader is the last: {order:?}");
    let after = etcds(&fixture);
    assert!(
        after.iter().all(|(node, (pid, has))| *has && before[node].0 != *pid),
        "{before:?} {after:?}"
    );

    // Timings that old and new members could not use together are rejected, and nothing else is
    // affected.
    patch(&fixture, r#"{"etcd":{"heartbeatInterval":5000,"electionTimeout":50000}}"#);
    fixture.until("the rollout is blocked", LIMIT, || {
        fixture.cluster()["status"]["reason"] == "InvalidSpec"
    });
    let message = fixture.cluster()["status"]["message"].as_str().unwrap().to_owned();
    assert!(message.contains("5000 ms") && message.contains("in steps"), "{message}");
    patch(&fixture, r#"{"etcd":{"heartbeatInterval":200,"electionTimeout":2000}}"#);
    fixture.wait_for("Ready", LIMIT);
    assert_eq!(etcds(&fixture), after, "nothing was restarted");
    let took = fixture.power_cut_and_back();
    println!("/readyz {:.1} s after the power was back", took.as_secs_f32());
}
