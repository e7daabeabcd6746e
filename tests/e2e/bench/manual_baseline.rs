//! What the operator does after the pivot, beside the same by hand in the same run: scaling under 1,000 writes/s, and disks of 1 GB that are wiped.

use std::path::PathBuf;
use std::time::{Duration, Instant, UNIX_EPOCH};

use crate::support::Stage;
use crate::support::ballast::{self, Load};
use etcd_operator_bed::faults::{self, Process, Signal};
use etcd_operator_witness::{Invariant, Verdict};

const LIMIT: Duration = Duration::from_secs(300);
/// Writes per second through the API. With 50 of the 1,000, two cores do not keep up with five members even while nothing changes.
const API_RATE: u32 = 10;
/// Writes per second to etcd itself.
const RATE: u32 = 1_000 - API_RATE;
/// `by-hand.sh` as a careful human would run it.
const CAREFUL: [(&str, &str); 2] = [("CAREFUL", "1"), ("WAIT_CLIENTS", "1")];

/// Who does it.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Who {
    Human,
    Operator,
}

impl Who {
    /// The relay comes with the operator, unless make has `BED_RELAY=off`.
    fn stage(self, nodes: u8) -> Stage {
        match self {
            Who::Operator if std::env::var("API_SERVER_ETCD").as_deref() != Ok("all") => {
                Stage::relayed(nodes)
            }
            Who::Human | Who::Operator => Stage::on(nodes),
        }
    }

    fn pivot(self, stage: &Stage, size: u32) {
        match self {
            Who::Human => stage.by_hand(size, &CAREFUL),
            Who::Operator => stage.pivot(size),
        }
    }

    fn scale(self, stage: &Stage, size: usize) {
        match self {
            Who::Human => stage.run_by_hand(&["scale", &size.to_string()], &CAREFUL),
            Who::Operator => stage.scale(size, LIMIT),
        }
    }

    /// The folder of a member's data on a node's disk.
    fn data(self, stage: &Stage, node: &str) -> PathBuf {
        let folder = match self {
            Who::Human => "by-hand",
            Who::Operator => "kube-system/kube-etcd",
        };
        let member = stage.members().into_iter().find(|m| m.starts_with(node)).expect("its member");
        stage.bed.layout.disk(
            &stage.bed.options().node(node).unwrap(),
            &format!("var/lib/etcd/{folder}/{member}"),
        )
    }
}

/// Under so many writes per second through the API. Failed writes are compared, not judged.
fn measured(stage: &Stage, rate: u32, act: impl FnOnce()) -> Verdict {
    let verdict = stage.under_witness(
        None,
        |options| {
            options.rate = rate;
            options.allow.push(Invariant::FailedWrite);
        },
        act,
    );
    let log = |node| {
        ["etcd-by-hand", "etcd-kube-etcd"].map(|pod| stage.pod_log(&node, pod, UNIX_EPOCH)).concat()
    };
    let logs = || stage.bed.options().all().into_iter().map(log).collect::<String>();
    assert!(verdict.violations.is_empty(), "{:#?}\n{}", verdict.violations, logs());
    verdict
}

fn say(who: Who, what: &str, took: Duration, verdict: &Verdict) {
    let writes = &verdict.writes;
    println!(
        "== {who:?}, {what}: {:.1} s; {} of {} writes failed, within {:.1} s; longest gap {:.0} ms, p99 {:.0} ms",
        took.as_secs_f32(),
        writes.failed,
        writes.due,
        writes.failing_ms / 1e3,
        writes.longest_gap_ms,
        writes.p99_ms
    );
}

#[test]
fn a_thousand_writes_a_second_while_it_scales_lose_no_more_than_by_hand() {
    let [by_hand, operator] = [Who::Human, Who::Operator].map(|who| {
        let stage = who.stage(5);
        who.pivot(&stage, 1);
        let mut took = Duration::ZERO;
        // The first member stays.
        let load = Load::start(&stage, &format!("https://{}:2379", stage.bed.options().all()[0].ip()), RATE);
        let verdict = measured(&stage, API_RATE, || {
            for size in [3, 5, 3, 1] {
                let started = Instant::now();
                who.scale(&stage, size);
                println!("== {who:?}: {size} members after {:.1} s", started.elapsed().as_secs_f32());
                took += started.elapsed();
            }
        });
        assert_eq!(stage.members(), ["cp1-1"]);
        let (written, failed) = load.stop();
        say(who, "1, 3, 5, 3, 1 members", took, &verdict);
        let rate = (written as f64 / verdict.writing_seconds).round();
        println!(
            "== {who:?}: {failed} of {} writes to etcd itself failed; {rate} per second, and {RATE} were wanted",
            written + failed
        );
        verdict.writes.failed as u64 + failed
    });
    assert!(operator <= by_hand, "{operator} writes failed, and {by_hand} by hand");
}

#[test]
fn wiped_disks_of_a_gigabyte_are_filled_again_like_by_hand() {
    let [by_hand, operator] = [Who::Human, Who::Operator].map(|who| {
        let stage = who.stage(3);
        who.pivot(&stage, 3);
        let first = format!("https://{}:2379", stage.bed.options().all()[0].ip());
        ballast::fill(&stage, &first, 1_000);
        // As the API server does within ten minutes: it is to be data, and not history that a survivor reads for a watch (docs/design/etcd-behaviour.md).
        let revision = stage.endpoint_status(&first)["header"]["revision"].to_string();
        stage
            .bed
            .etcdctl(&first, &["compaction", "--physical", "--command-timeout=5m", &revision])
            .unwrap();
        let leader = stage.leader();
        let follower =
            ["cp1", "cp2", "cp3"].into_iter().find(|n| *n != leader).expect("a follower");
        let figures =
            [(follower.to_owned(), "follower"), (leader, "leader")].map(|(node, role)| {
                let before = stage.members();
                let mut took = Duration::ZERO;
                let replace = || {
                    // Gone for etcd. To free a gigabyte would hold up the others, whose disk it is as well.
                    let hurt = stage.bed.options().node(&node).unwrap();
                    std::fs::rename(who.data(&stage, &node), stage.bed.layout.disk(&hurt, "lost"))
                        .unwrap();
                    faults::signal(&hurt, Process::Etcd, Signal::Kill).unwrap();
                    let wiped = Instant::now();
                    match who {
                        // At once: no human is there as early.
                        Who::Human => stage.run_by_hand(&["replace", &node], &CAREFUL),
                        Who::Operator => {
                            stage.until("three are ready", LIMIT, || {
                                stage.members() != before && stage.cluster()["status"]["size"] == 3
                            });
                            stage.wait_for("Ready", LIMIT);
                        }
                    }
                    took = wiped.elapsed();
                };
                let verdict = measured(&stage, 50, || ballast::flushed(&stage, replace));
                assert_eq!(stage.members().len(), 3);
                say(who, &format!("the {role}'s disk with 1 GB wiped"), took, &verdict);
                (role, took.as_secs_f64(), verdict.writes.failing_ms)
            });
        if who == Who::Operator {
            power_cut(&stage);
        }
        figures
    });
    for ((role, human_took, human_ms), (_, took, ms)) in by_hand.into_iter().zip(operator) {
        let failing = if human_ms > 0.0 {
            format!("{:.2}", ms / human_ms)
        } else {
            format!("{ms:.0} ms to none")
        };
        println!(
            "== the {role}, operator to by hand: {:.2} until three are ready, {failing} of failing writes",
            took / human_took
        );
    }
}

/// A node that goes without a word takes the requests with it that were under way, and those that are sent to it until its clients notice.
fn power_cut(stage: &Stage) {
    let leader = stage.leader();
    // The API server runs on the first.
    let node = stage.bed.options().node(if leader == "cp2" { "cp2" } else { "cp3" }).unwrap();
    let verdict = measured(stage, 50, || {
        stage.bed.power_cut(std::slice::from_ref(&node)).unwrap();
        std::thread::sleep(Duration::from_secs(30));
    });
    let role = if node.name == leader { "leader" } else { "follower" };
    say(
        Who::Operator,
        &format!("the node of a {role} without power"),
        Duration::from_secs(30),
        &verdict,
    );
}
