//! Faults of a running member: it is killed, wiped or frozen, or loses its disk or its order.

use std::fs;
use std::process::Command;
use std::time::Duration;

use etcd_operator_node::contract::{Restart, Run, State, Unless};
use etcd_operator_node::files;
use etcd_operator_node::peers::{ExpectedCluster, member_list};
use etcd_operator_test_etcd::{Member, ports};
use etcd_operator_types::KeeperPhase;
use rustix::process::Signal;

use super::common::{self, Bed, Node, is_etcd, kill, wait_for};
use crate::wait::PATIENCE;

#[test]
#[ignore = "needs etcd"]
fn a_killed_etcd_is_restarted() {
    let bed = Bed::with_boot();
    let node = bed.joined("cp1");
    let etcd = node.etcd_pid();
    kill(etcd, Signal::KILL);
    node.wait_state("another etcd", |s| {
        s.phase == KeeperPhase::Running && s.etcd_pid.is_some_and(|pid| pid != etcd)
    });
    node.wait_ready();
    assert_eq!(bed.members(&node.client()).len(), 2);
    assert!(node.log().contains("signal 9"));
}

#[test]
#[ignore = "needs etcd"]
fn data_wiped_under_a_running_etcd_never_joins_again() {
    let bed = Bed::with_boot();
    let node = bed.learner("cp1");
    let etcd = node.etcd_pid();
    fs::remove_dir_all(node.data_dir()).unwrap();
    kill(etcd, Signal::KILL);
    node.wait_phase(KeeperPhase::Refused, "DataLost");
    node.assert_stays_down(KeeperPhase::Refused, "DataLost");
    assert_eq!((node.probe("/livez"), node.probe("/readyz")), (Some(200), Some(503)));
}

#[test]
#[ignore = "needs etcd"]
fn a_missing_disk_is_waited_for_and_then_the_container_exits() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("cp1");
    node.power_off();
    node.set_env("KEEPER_DISK_WAIT_MS", "1500");
    // The disk is not mounted: the directory exists, without the marker and without data.
    let mounted = node.paths.data.clone();
    let aside = mounted.with_extension("aside");
    fs::rename(&mounted, &aside).unwrap();
    fs::create_dir(&mounted).unwrap();
    node.start_keeper();
    node.wait_phase(KeeperPhase::Waiting, "DiskMissing");
    assert_eq!(node.wait_keeper().code(), Some(1));
    // The disk is mounted while the keeper waits.
    node.set_env("KEEPER_DISK_WAIT_MS", "60000");
    node.start_keeper();
    node.wait_phase(KeeperPhase::Waiting, "DiskMissing");
    fs::remove_dir(&mounted).unwrap();
    fs::rename(&aside, &mounted).unwrap();
    node.wait_ready();
    node.power_off();
    // Another disk is mounted. It has a marker, but neither that nor its ID is the recorded one.
    let mut state: State = node.state();
    assert!(state.file_system.as_ref().unwrap().ends_with(" cp1"));
    state.file_system = Some("0000000000000bad other".into());
    files::write(&node.paths.state(), &state).unwrap();
    node.start_keeper();
    node.wait_phase(KeeperPhase::Waiting, "DiskMissing");
    assert!(node.stop_keeper().success());
}

#[test]
#[ignore = "needs etcd; long"]
fn a_reinstalled_boot_etcd_does_not_make_a_member_count_as_removed() {
    let mut bed = Bed::new().and_boot();
    let mut node = bed.joined("cp1");
    let peer = bed.boot().peer.clone();
    let old = bed.boot().url.clone();
    let before = bed.cluster_id();
    let boot = bed.members(&old).into_iter().find(|id| *id != node.member_id()).unwrap();
    bed.remove(&node.client(), &boot);
    node.wait_state("the current members", |state| state.known_endpoints == [node.client()]);
    // Boot etcd was the leader. Until there is a new one, only it may know that its removal is
    // committed.
    wait_for(
        "a leader",
        || node.log(),
        || bed.try_etcdctl(&node.client(), &["put", "key", "x"]).ok(),
    );
    bed.boot.as_mut().unwrap().stop();
    // Its machine was reinstalled, and bootstraps it again with the same cluster ID.
    bed.boot = Some(bed.start_plain(Member::at("boot", &ports::url("https"), &peer)));
    let new_boot = bed.boot().url.clone();
    assert_eq!(bed.cluster_id(), before);
    node.change_order(|order| order.peers = vec![new_boot]);
    for _ in 0..2 {
        node.power_off();
        node.start_keeper();
        node.wait_phase(KeeperPhase::Running, "ColdStart");
        node.wait_ready();
        // The keeper queries the member list every half second.
        let etcd = node.etcd_pid();
        std::thread::sleep(Duration::from_secs(4));
        assert_eq!(
            (node.state().phase, node.etcd_pid()),
            (KeeperPhase::Running, etcd),
            "{}",
            node.log()
        );
    }
    assert_own_listing_wins(&bed, &node, &before);
}

fn assert_own_listing_wins(bed: &Bed, node: &Node, cluster: &str) {
    // The other cluster grows, so its list is no longer suspect. But this node's own etcd still
    // lists the member.
    bed.etcdctl(
        &bed.boot().url,
        &["member", "add", "other", "--learner", "--peer-urls=https://127.0.0.1:1"],
    );
    let state = node.state();
    let own = node.member_id().parse().unwrap();
    let expected = ExpectedCluster::new(cluster.parse().unwrap(), Some(own), &state);
    let all = [bed.boot().url.clone(), node.client()];
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for _ in 0..30 {
        let answer = runtime.block_on(member_list(&node.paths.pki(), &all, &expected, PATIENCE));
        assert!(
            matches!(&answer, Ok(list) if list.members.iter().any(|m| m.id == own)),
            "{answer:?}"
        );
    }
    assert!(state.removed.is_empty(), "{:?}", state.removed);
}

#[test]
#[ignore = "needs etcd; long"]
fn a_frozen_keeper_does_not_touch_etcd() {
    let bed = Bed::new();
    let node = bed.bootstrapped("cp1");
    let etcd = node.etcd_pid();
    node.signal_keeper(Signal::STOP);
    // The duration makes no difference, because a frozen keeper does not run.
    let seconds =
        std::env::var("KEEPER_FREEZE_SECONDS").ok().and_then(|s| s.parse().ok()).unwrap_or(3);
    std::thread::sleep(Duration::from_secs(seconds));
    node.signal_keeper(Signal::CONT);
    node.wait_ready();
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!((node.etcd_pid(), node.state().etcd_starts), (etcd, 1));
    assert!(is_etcd(etcd, &node.paths.data));
}

#[test]
#[ignore = "needs etcd"]
fn there_is_never_a_second_etcd_on_the_data() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("cp1");
    let etcd = node.etcd_pid();
    // In a pod etcd dies with PID 1, but here it outlives the keeper.
    let mut keeper = node.keeper.take().unwrap();
    keeper.kill().unwrap();
    keeper.wait().unwrap();
    node.start_keeper();
    node.wait_phase(KeeperPhase::Waiting, "DataInUse");
    kill(etcd, Signal::KILL);
    let state = node.wait_phase(KeeperPhase::Running, "ColdStart");
    assert_eq!(state.etcd_starts, 1);
    node.wait_ready();
}

#[test]
#[ignore = "needs etcd"]
fn a_truncated_missing_or_older_order_leaves_etcd_alone_and_is_reported() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("cp1");
    let etcd = node.etcd_pid();
    fs::write(node.paths.order(), &fs::read(node.paths.order()).unwrap()[..50]).unwrap();
    node.wait_state("the truncated order", |s| {
        s.order_refused.as_ref().is_some_and(|why| why.contains("truncated"))
    });
    fs::remove_file(node.paths.order()).unwrap();
    node.wait_state("the missing order", |s| {
        s.order_refused.as_ref().is_some_and(|why| why.contains("missing"))
    });
    let mut older = node.order.clone();
    (older.sequence, older.run) = (0, Run::Stop);
    files::write(&node.paths.order(), &older).unwrap();
    node.wait_state("the older order", |s| {
        s.order_refused.as_ref().is_some_and(|why| why.contains("sequence 0"))
    });
    assert_eq!(node.etcd_pid(), etcd);
    // A cold start with a truncated order uses the copy in the state.
    fs::write(node.paths.order(), b"{").unwrap();
    node.power_off();
    node.start_keeper();
    node.wait_phase(KeeperPhase::Running, "ColdStart");
    node.change_order(|o| o.run = Run::Stop);
    let state = node.wait_phase(KeeperPhase::Stopped, "OrderedToStop");
    assert_eq!((state.order_refused, state.etcd_pid), (None, None));
    node.change_order(|o| o.run = Run::Run);
    node.wait_ready();
}

#[test]
#[ignore = "needs etcd; long"]
fn new_settings_restart_etcd_only_on_request() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("cp1");
    let etcd = node.etcd_pid();
    node.change_order(|o| o.peers = vec!["https://127.0.0.1:9".into()]);
    let sequence = node.order.sequence;
    node.wait_state("the order", |s| s.order_sequence == sequence);
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(node.etcd_pid(), etcd);
    // New settings only apply from the next start.
    node.change_order(|o| o.etcd.quota_backend_bytes = 4 << 30);
    let sequence = node.order.sequence;
    node.wait_state("the order", |s| s.order_sequence == sequence);
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(node.etcd_pid(), etcd);
    // A cluster of one member only restarts if an administrator forces it.
    node.change_order(|o| {
        o.restart = Some(Restart { id: "r0".into(), unless: Unless::QuorumLost })
    });
    common::wait_for(
        "the refusal",
        || node.log(),
        || node.log().contains("postponing the restart of etcd").then_some(()),
    );
    assert_eq!(node.etcd_pid(), etcd);
    node.change_order(|o| o.restart = forced_restart("r1"));
    let state = node.wait_state("another etcd", |s| {
        s.phase == KeeperPhase::Running && s.etcd_pid.is_some_and(|pid| pid != etcd)
    });
    let flags = fs::read_to_string(format!("/proc/{}/cmdline", state.etcd_pid.unwrap())).unwrap();
    assert!(flags.contains("--quota-backend-bytes=4294967296"), "{flags}");
    let consumed = |id: &str| {
        node.wait_state("the consumed restart request", |s| {
            s.consumed.contains(&format!("restart-{id}"))
        })
    };
    assert_eq!(consumed("r1").runs_with.unwrap().quota_backend_bytes, 4 << 30);
    node.wait_ready();
    assert_no_needless_restart(&mut node);
}

fn forced_restart(id: &str) -> Option<Restart> {
    Some(Restart { id: format!("restart-{id}"), unless: Unless::Never })
}

/// Expects that etcd runs with the order's settings, which have a quota of 4 GiB.
fn assert_no_needless_restart(node: &mut Node) {
    // A restart request without new settings is consumed without a restart.
    let etcd = node.etcd_pid();
    node.change_order(|o| o.restart = forced_restart("r2"));
    node.wait_state("the consumed restart request", |s| {
        s.consumed.contains(&"restart-r2".to_owned())
    });
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(node.etcd_pid(), etcd);
    // Without a restart request the settings wait for the next start.
    node.change_order(|o| (o.restart, o.etcd.quota_backend_bytes) = (None, 5 << 30));
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(
        (node.etcd_pid(), node.state().runs_with.unwrap().quota_backend_bytes),
        (etcd, 4 << 30)
    );
    kill(etcd, Signal::KILL);
    node.wait_state("its next start", |s| {
        s.runs_with.as_ref().is_some_and(|with| with.quota_backend_bytes == 5 << 30)
    });
    node.wait_ready();
}

#[test]
#[ignore = "needs etcd; long"]
fn a_restart_waits_until_the_others_are_a_quorum_without_it() {
    let mut bed = Bed::with_boot();
    let mut node = bed.joined("cp1");
    let mut other = bed.joined("cp2");
    let etcd = node.etcd_pid();
    other.power_off();
    // This simulates a late request: boot etcd alone is not a quorum of three.
    node.change_order(|o| {
        o.etcd.heartbeat_ms = 200;
        (o.etcd.max_request_bytes, o.etcd.max_txn_ops, o.etcd.snapshot_count) =
            (2 << 20, 256, 5_000);
        o.restart = Some(Restart { id: "r1".into(), unless: Unless::QuorumLost });
    });
    common::wait_for(
        "the refusal",
        || node.log(),
        || node.log().contains("postponing the restart of etcd").then_some(()),
    );
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(node.etcd_pid(), etcd);
    other.start_keeper();
    node.wait_state("its restart", |s| {
        s.runs_with.as_ref().is_some_and(|with| with.heartbeat_ms == 200)
    });
    assert_ne!(node.etcd_pid(), etcd);
    node.wait_ready();
    bed.boot.as_mut().unwrap().stop();
}

#[test]
#[ignore = "needs etcd"]
fn missing_certificates_are_named_and_waited_for() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("cp1");
    node.power_off();
    let key = node.paths.pki().join("server.key");
    fs::rename(&key, node.paths.pki().join("aside")).unwrap();
    node.start_keeper();
    let state = node.wait_phase(KeeperPhase::Waiting, "CertificatesMissing");
    assert!(state.message.contains("server.key"), "{}", state.message);
    fs::rename(node.paths.pki().join("aside"), &key).unwrap();
    node.wait_ready();
}

#[test]
#[ignore = "needs etcd"]
fn an_image_without_a_working_etcd_is_reported() {
    let bed = Bed::new();
    let mut node = bed.node("cp1");
    node.write_order();
    let given = node.command();
    let arguments: Vec<_> = given.get_args().map(std::ffi::OsStr::to_owned).collect();
    let mut command = Command::new(given.get_program());
    command
        .arg(&arguments[0])
        .arg(&arguments[1])
        .arg("/bin/false")
        .arg(&arguments[3])
        .stderr(std::process::Stdio::null());
    node.keeper = Some(command.spawn().unwrap());
    node.wait_phase(KeeperPhase::Waiting, "EtcdNotRunnable");
}

#[test]
#[ignore = "needs etcd"]
fn self_check_reports_what_it_would_decide_and_changes_nothing() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("cp1");
    node.power_off();
    let before = fs::read(node.paths.state()).unwrap();
    let output = node.command().arg("--self-check").output().unwrap();
    assert!(output.status.success());
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["decision"], "Start(ColdStart)", "{report}");
    assert_eq!(fs::read(node.paths.state()).unwrap(), before);
    fs::write(node.paths.order(), b"{").unwrap();
    assert_eq!(node.command().arg("--self-check").output().unwrap().status.code(), Some(1));
}

#[test]
#[ignore = "needs etcd"]
fn sigterm_stops_etcd_before_the_keeper_exits() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("cp1");
    let etcd = node.etcd_pid();
    assert!(node.stop_keeper().success());
    assert!(!is_etcd(etcd, &node.paths.data));
    let state = node.state();
    assert_eq!(
        (state.phase, state.reason.as_str(), state.etcd_pid),
        (KeeperPhase::Stopped, "Terminated", None)
    );
    // The next start succeeds.
    node.start_keeper();
    node.wait_ready();
}

#[test]
#[ignore = "needs etcd"]
fn a_first_start_waits_until_it_can_be_recorded() {
    let bed = Bed::with_boot();
    let boot = bed.boot().url.clone();
    let mut node = bed.node("cp1");
    node.write_order();
    node.start_keeper();
    node.wait_phase(KeeperPhase::Waiting, "NotAddedYet");
    // The state can be read but not written.
    let obstacle = node.paths.dir.join(".state.json.tmp");
    fs::create_dir(&obstacle).unwrap();
    let (id, cluster) = (bed.add_learner(&boot, &node.order.etcd.peer_url), bed.cluster_id());
    node.change_order(|o| (o.member_id, o.cluster_id) = (Some(id.clone()), Some(cluster)));
    common::wait_for(
        "the refusal",
        || node.log(),
        || node.log().contains("StateUnwritable").then_some(()),
    );
    assert!(!node.data_dir().exists());
    fs::remove_dir(&obstacle).unwrap();
    let state = node.wait_phase(KeeperPhase::Running, "Joining");
    assert_eq!(state.started_members, [id]);
}
