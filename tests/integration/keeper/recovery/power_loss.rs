//! A recovery resumes after a power loss at any point.

use std::fs;
use std::time::Duration;

use etcd_operator_etcd::wal;
use etcd_operator_node::contract::{Recovery, RecoveryState, RecoveryStep, Source, State};
use etcd_operator_node::files;
use etcd_operator_types::KeeperPhase;
use serde_json::json;

use super::{last_of_three, recovery, request, survivor, value, wait_step};
use crate::keeper::common::{Bed, copy_dir, etcd_bin};

#[test]
#[ignore = "needs etcd; soak; heavy"]
fn a_power_loss_at_any_moment_leaves_the_old_lineage_or_the_new() {
    let seed: u64 = std::env::var("TEST_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1);
    let cuts = if std::env::var("TEST_TIER").as_deref() == Ok("soak") { 12 } else { 3 };
    println!("seed {seed}, {cuts} cuts");
    let bed = Bed::new();
    let (mut node, _others) = last_of_three(&bed, &etcd_bin("etcd"));
    let from = survivor(&node);
    let aside = bed.tmp.path().join("aside");
    copy_dir(&node.data_dir(), &aside);
    let state = fs::read(node.paths.state()).unwrap();
    let mut random = seed;
    for cut in 0..cuts {
        let id = format!("cut-{cut}");
        request(&node, &recovery(&id, from.clone()));
        // The power fails several times, each within the duration of a whole recovery, which must
        // resume.
        for _ in 0..3 {
            node.start_keeper();
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            std::thread::sleep(Duration::from_millis((random >> 33) % 2_500));
            node.power_off();
            let owner = wal::classify(&node.data_dir()).unwrap();
            println!(
                "cut {cut}: {:?}, {owner:?}",
                node.state().recovery.map(|r| (r.step, r.message))
            );
        }
        node.start_keeper();
        wait_step(&node, &id, RecoveryStep::Done);
        node.wait_ready();
        assert_eq!(value(&node, "last").as_deref(), Some("acknowledged"));
        assert_eq!(node.archived().len(), 1, "{:?}", node.archived());
        node.power_off();
        // Reset the node for the next round.
        fs::remove_dir_all(node.data_dir()).unwrap();
        fs::remove_dir_all(node.paths.archive()).unwrap();
        copy_dir(&aside, &node.data_dir());
        fs::write(node.paths.state(), &state).unwrap();
    }
}

#[test]
#[ignore = "needs etcd; soak; heavy"]
fn a_power_loss_at_any_moment_of_a_restore_leaves_the_old_data_or_the_new() {
    let seed: u64 = std::env::var("TEST_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1);
    let cuts = if std::env::var("TEST_TIER").as_deref() == Ok("soak") { 10 } else { 3 };
    println!("seed {seed}, {cuts} cuts");
    let bed = Bed::new();
    let mut node = bed.bootstrapped("a");
    node.wait_ready();
    let mut random = seed;
    for cut in 0..cuts {
        let (id, lineage) = (format!("restore-{cut}"), cut + 2);
        bed.etcdctl(&node.client(), &["put", "key", &id]);
        fs::create_dir_all(node.paths.recovery()).unwrap();
        let snapshot = node.paths.snapshot_to_recover(&id);
        bed.etcdctl(&node.client(), &["snapshot", "save", snapshot.to_str().unwrap()]);
        bed.etcdctl(&node.client(), &["put", "key", "after it"]);
        request(
            &node,
            &Recovery { lineage, while_serving: true, ..recovery(&id, Source::Snapshot) },
        );
        random =
            random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        std::thread::sleep(Duration::from_millis((random >> 33) % 2_500));
        node.power_off();
        println!("cut {cut}: {:?}", node.state().recovery.map(|r| (r.id, r.step, r.message)));
        node.start_keeper();
        wait_step(&node, &id, RecoveryStep::Done);
        node.wait_ready();
        assert_eq!(value(&node, "key").as_deref(), Some(id.as_str()));
        assert_eq!(node.archived().len(), usize::try_from(cut).unwrap() + 1);
    }
}

#[test]
#[ignore = "needs etcd; soak; heavy"]
fn a_power_loss_during_the_switch_continues_with_the_new_data() {
    let bed = Bed::new();
    let (mut node, _others) = last_of_three(&bed, &etcd_bin("etcd"));
    let (before, from) = (fs::read(node.paths.state()).unwrap(), survivor(&node));
    // A recovery that a reboot interrupted before the switch is abandoned, because the others may
    // have served in the meantime.
    let old = wal::classify(&node.data_dir()).unwrap();
    let mut state: State = serde_json::from_slice(&before).unwrap();
    let building = json!({"id": "earlier", "lineage": 2, "step": "Building", "message": ""});
    state.recovery = Some(serde_json::from_value(building).unwrap());
    files::write(&node.paths.state(), &state).unwrap();
    request(&node, &Recovery { boot_id: "x".into(), ..recovery("earlier", from.clone()) });
    node.start_keeper();
    wait_step(&node, "earlier", RecoveryStep::Failed);
    node.power_off();
    assert_eq!(wal::classify(&node.data_dir()).unwrap(), old);
    request(&node, &recovery("switch", from));
    node.start_keeper();
    wait_step(&node, "switch", RecoveryStep::Done);
    node.wait_ready();
    node.power_off();
    // This is the state as it is saved before the first rename.
    let mut state: State = serde_json::from_slice(&before).unwrap();
    let done = node.state().recovery.unwrap();
    state.recovery = Some(RecoveryState { step: RecoveryStep::Switching, moved: true, ..done });
    for in_place in [true, false] {
        files::write(&node.paths.state(), &state).unwrap();
        if !in_place {
            fs::create_dir_all(node.paths.recovery()).unwrap();
            fs::rename(node.data_dir(), node.paths.recovery().join("data")).unwrap();
        }
        node.start_keeper();
        wait_step(&node, "switch", RecoveryStep::Done);
        node.wait_ready();
        assert_eq!(value(&node, "last").as_deref(), Some("acknowledged"), "in place: {in_place}");
        assert_eq!(node.archived().len(), 1);
        node.power_off();
    }
    // With neither the old nor the new data in place, nothing starts and nothing is lost.
    files::write(&node.paths.state(), &state).unwrap();
    let aside = bed.tmp.path().join("aside");
    fs::rename(node.data_dir(), &aside).unwrap();
    node.start_keeper();
    node.wait_phase(KeeperPhase::Waiting, "Recovering");
    node.assert_stays_down(KeeperPhase::Waiting, "Recovering");
    // The recovery continues once the data is back.
    fs::rename(&aside, node.data_dir()).unwrap();
    wait_step(&node, "switch", RecoveryStep::Done);
    node.wait_ready();
}
