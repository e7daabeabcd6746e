//! Abort, hold and skip at each phase of a pivot. At its end, the kubelet restarts a boot etcd that
//! was signalled but not removed, and a tombstoned one never serves again.

use std::time::{Duration, SystemTime};

use crate::support::{Fixture, assert_clean, light_load};
use etcd_operator_bed::faults::{self, Process};
use etcd_operator_crash_plan::When;

const LIMIT: Duration = Duration::from_secs(300);

fn patch(fixture: &Fixture, self_hosted: &str) {
    let patch = format!(r#"{{"spec":{{"selfHosted":{self_hosted}}}}}"#);
    fixture
        .bed
        .kubectl(&["patch", "etcd", "kube-etcd", "-n", "kube-system", "--type=merge", "-p", &patch])
        .unwrap();
}

fn phase(fixture: &Fixture) -> String {
    fixture.cluster()["status"]["pivot"]["phase"].as_str().unwrap_or_default().to_owned()
}

#[test]
#[ignore = "needs a test bed; soak; light load"]
fn a_pivot_is_aborted_at_each_phase_then_held_and_completed() {
    let fixture = Fixture::with_crashing_operator();
    let verdict = fixture.under_witness(Some(3), light_load, || {
        let points = [
            (When::After, "POST etcdmembers"),
            (When::After, "MemberAdd"),
            (When::After, "MemberPromote"),
            (When::Before, "WriteAndRead"),
            (When::After, "MoveLeader"),
        ];
        for (round, (when, call)) in points.into_iter().enumerate() {
            let number = fixture.hold_next(when, call);
            if round == 0 {
                fixture.bed.apply(&fixture.etcd_cluster(3)).unwrap();
            } else {
                patch(&fixture, r#"{"abort":false}"#);
            }
            fixture.until_held(number, &format!("aborted {when:?} {call}"));
            patch(&fixture, r#"{"abort":true}"#);
            fixture.faults().release(number).unwrap();
            fixture.until("the pivot is aborted", LIMIT, || {
                phase(&fixture) == "Aborted" && fixture.members() == ["boot"]
            });
        }

        // The pivot is held at the gate, then boot etcd is kept, and finally it is removed.
        let number = fixture.hold_next(When::Before, "WriteAndRead");
        patch(&fixture, r#"{"abort":false}"#);
        fixture.until_held(number, "held before the gate");
        patch(&fixture, r#"{"holdBootRemoval":true}"#);
        fixture.faults().release(number).unwrap();
        let is_held = || fixture.cluster()["status"]["reason"] == "HoldBootRemoval";
        fixture.until("the pivot is held", LIMIT, is_held);
        std::thread::sleep(Duration::from_secs(10));
        assert!(is_held() && fixture.members().contains(&"boot".to_owned()));
        patch(&fixture, r#"{"holdBootRemoval":false,"skipBootMemberRemoval":true}"#);
        fixture.until("boot is kept", LIMIT, || phase(&fixture) == "BootKept");
        std::thread::sleep(Duration::from_secs(10));
        assert!(fixture.members().contains(&"boot".to_owned()));
        remove_boot_at_the_second_attempt(&fixture);
    });
    assert_clean(&verdict);
    assert_eq!(fixture.members().len(), 3);
    assert_tombstoned_boot_does_not_serve(&fixture);
}

fn boot_serves(fixture: &Fixture) -> bool {
    let get = ["get", "no-such-key", "--command-timeout=1s"];
    fixture.bed.etcdctl(&fixture.boot_endpoint(), &get).is_ok()
}

fn remove_boot_at_the_second_attempt(fixture: &Fixture) {
    let node = fixture.bed.options().boot().unwrap();
    let boot = || faults::find(&node, Process::BootEtcd).unwrap().first().copied();
    let first = boot().expect("boot runs");

    // The controller pauses after boot etcd was signalled, so only the kubelet can bring it back.
    let number = fixture.hold_next(When::Before, "MemberRemove");
    patch(fixture, r#"{"skipBootMemberRemoval":false}"#);
    fixture.until_held(number, "boot is signalled, not removed");
    fixture.until("the kubelet has restarted boot etcd", LIMIT, || {
        boot().is_some_and(|pid| pid != first) && boot_serves(fixture)
    });
    assert!(fixture.faults().holds(number), "the controller is still paused");
    fixture.faults().release(number).unwrap();
    fixture.wait_for("PivotComplete", LIMIT);
}

fn assert_tombstoned_boot_does_not_serve(fixture: &Fixture) {
    let (node, members) = (fixture.bed.options().boot().unwrap(), fixture.members());
    // An administrator restores boot etcd's manifest.
    let manifests = fixture.bed.layout.disk(&node, "etc/kubernetes/manifests");
    let archive = fixture
        .bed
        .layout
        .disk(&node, "var/lib/etcd-operator/kube-system/kube-etcd/boot/manifest-archive");
    let archived = std::fs::read_dir(&archive)
        .unwrap()
        .next()
        .expect("boot's manifest is archived")
        .unwrap()
        .path();
    // Earlier logs are ignored, because the kubelet deletes them with the pod at an unknown time.
    let put_back = SystemTime::now();
    let log = || fixture.pod_log(&node, "boot-etcd", put_back);
    let refusal = "removed-by-etcd-operator";
    std::fs::copy(&archived, manifests.join("boot-etcd.yaml")).unwrap();
    fixture.until("boot etcd has tried to start", LIMIT, || log().contains("data-dir"));
    for _ in 0..40 {
        assert!(!boot_serves(fixture), "a tombstoned boot etcd serves");
        std::thread::sleep(Duration::from_millis(250));
    }
    let kept = fixture.bed.layout.disk(&node, "var/lib/etcd-boot");
    let names: Vec<String> = std::fs::read_dir(kept)
        .unwrap()
        .map(|e| e.unwrap().file_name().to_string_lossy().into_owned())
        .collect();
    assert!(names.iter().any(|n| n.ends_with(refusal)), "{names:?}");
    println!("boot etcd's last log line: {}", log().lines().last().unwrap_or_default());
    assert_eq!(fixture.members(), members);
    std::fs::remove_file(manifests.join("boot-etcd.yaml")).unwrap();
}
