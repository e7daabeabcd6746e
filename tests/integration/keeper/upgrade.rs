//! In-place upgrades of the keeper while etcd keeps running, and their failures.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use etcd_operator_node::binary::sha256;
use etcd_operator_node::contract::{Run, State, UpgradeStep};
use etcd_operator_types::KeeperPhase;
use rustix::process::Signal;

use super::common::{Bed, Node, is_etcd, keeper_bin, kill, wait_for};
use crate::relay::harness::{Relay, api_server};

/// A new keeper's probation in these tests.
const PROBATION_MS: u64 = 4_000;

/// A node whose keeper runs from `bin/keeper`, as in a pod, and serves.
fn serving_node(bed: &Bed) -> Node {
    let mut node = bed.bootstrapped("cp1");
    assert!(node.stop_keeper().success());
    install(&mut node);
    node.start_keeper();
    node.wait_ready();
    node.wait_state("which binary runs", |s| s.keeper_binary.is_some());
    node
}

fn install(node: &mut Node) {
    fs::create_dir_all(node.paths.bin()).unwrap();
    copy_keeper(&node.paths.keeper(), "");
    node.program = node.paths.keeper();
    node.set_env("KEEPER_PROVE_MS", &PROBATION_MS.to_string());
}

/// Simulates another build by appending bytes, which an ELF file ignores.
///
/// A shell writes the copy. If this process had it open for writing while another thread forked,
/// the copy could not be executed.
fn copy_keeper(to: &Path, appended: &str) {
    let script = r#"cp "$1" "$2.tmp" && printf %s "$3" >> "$2.tmp" && mv "$2.tmp" "$2""#;
    let status = Command::new("sh")
        .args(["-c", script, "sh"])
        .arg(keeper_bin())
        .arg(to)
        .arg(appended)
        .status()
        .unwrap();
    assert!(status.success());
}

/// Stages another build as `bin/keeper.next`, and returns its hash.
fn stage(node: &Node, appended: &str) -> String {
    copy_keeper(&node.paths.keeper_next(), appended);
    sha256(&node.paths.keeper_next()).unwrap()
}

/// Stages a script as `bin/keeper.next`, and returns its hash.
fn stage_script(node: &Node, self_check: &str, run: &str) -> String {
    let path = node.paths.keeper_next();
    let temporary = path.with_extension("tmp");
    let text =
        format!("#!/bin/sh\ncase \"$*\" in\n*--self-check) {self_check};;\n*) {run};;\nesac\n");
    fs::write(&temporary, text).unwrap();
    fs::set_permissions(&temporary, fs::Permissions::from_mode(0o755)).unwrap();
    fs::rename(temporary, &path).unwrap();
    sha256(&path).unwrap()
}

fn request(node: &mut Node, binary: &str) {
    node.change_order(|o| o.keeper = Some(binary.to_owned()));
}

fn step(state: &State) -> Option<UpgradeStep> {
    state.upgrade.as_ref().map(|h| h.step)
}

fn message(state: &State) -> String {
    state.upgrade.as_ref().map(|h| h.message.clone()).unwrap_or_default()
}

fn wait_step(node: &Node, wanted: UpgradeStep) -> State {
    node.wait_state(&format!("{wanted:?}"), |s| step(s) == Some(wanted))
}

fn runs_from(node: &Node) -> String {
    fs::read_link(format!("/proc/{}/exe", node.keeper_pid())).unwrap().display().to_string()
}

/// Asserts that the upgrade has failed, has changed nothing, and is not retried.
fn assert_refused(node: &Node, etcd: u32, old: &str, why: &str) {
    let state = wait_step(node, UpgradeStep::Refused);
    assert!(message(&state).contains(why), "{}", message(&state));
    let checks = || node.log().matches("running the new keeper's self-check").count();
    let before = checks();
    std::thread::sleep(Duration::from_secs(1));
    let state = node.state();
    assert_eq!(checks(), before, "not tried again");
    assert_eq!(
        (state.phase, state.etcd_pid, step(&state)),
        (KeeperPhase::Running, Some(etcd), Some(UpgradeStep::Refused))
    );
    // The keeper hashes itself in the background, which takes seconds on a busy machine.
    node.wait_state("the old keeper", |s| s.keeper_binary.as_deref() == Some(old));
    assert_eq!(sha256(&node.paths.keeper()).unwrap(), old);
    assert!(is_etcd(etcd, &node.paths.data));
    node.wait_ready();
}

#[test]
#[ignore = "needs etcd"]
fn an_upgrade_keeps_etcd_running() {
    let bed = Bed::new();
    let mut node = serving_node(&bed);
    let (etcd, keeper) = (node.etcd_pid(), node.keeper_pid());
    let old = node.state().keeper_binary.unwrap();
    assert_eq!(old, sha256(&node.paths.keeper()).unwrap());
    let new = stage(&node, "another build");
    assert_ne!(old, new);
    request(&mut node, &new);
    let state = node.wait_state("the new keeper", |s| s.keeper_binary.as_ref() == Some(&new));
    assert_eq!(
        (state.phase, state.reason.as_str(), state.etcd_pid),
        (KeeperPhase::Running, "TakenOver", Some(etcd))
    );
    bed.etcdctl(&node.client(), &["put", "a", "b"]);

    let state = wait_step(&node, UpgradeStep::Done);
    assert_eq!(sha256(&node.paths.keeper()).unwrap(), new);
    assert_eq!(sha256(&node.paths.keeper_prev()).unwrap(), old);
    assert!(!node.paths.keeper_next().exists() && runs_from(&node).ends_with("/bin/keeper"));
    assert_eq!((node.keeper_pid(), state.etcd_pid, state.etcd_starts), (keeper, Some(etcd), 0));
    assert!(is_etcd(etcd, &node.paths.data));
    assert_eq!(node.probe("/livez"), Some(200));
    node.wait_ready();
    assert_eq!(bed.etcdctl(&node.client(), &["get", "a"])["count"], 1);

    // The new keeper supervises etcd: it restarts it, follows orders, and stops it before exiting.
    kill(etcd, Signal::KILL);
    let state = node.wait_state("another etcd", |s| {
        s.phase == KeeperPhase::Running && s.etcd_pid.is_some_and(|pid| pid != etcd)
    });
    assert_eq!(state.etcd_starts, 1);
    node.change_order(|o| o.run = Run::Stop);
    node.wait_phase(KeeperPhase::Stopped, "OrderedToStop");
    node.change_order(|o| o.run = Run::Run);
    node.wait_ready();
    assert!(node.stop_keeper().success());
    // A keeper that the kubelet has started can go back to the old binary, as in a downgrade.
    node.start_keeper();
    node.wait_ready();
    let etcd = node.etcd_pid();
    assert_eq!(step(&node.state()), Some(UpgradeStep::Done));
    assert_eq!(stage(&node, ""), old);
    request(&mut node, &old);
    let state = node.wait_state("the old keeper", |s| {
        s.keeper_binary.as_ref() == Some(&old) && step(s) == Some(UpgradeStep::Done)
    });
    assert_eq!((state.etcd_pid, sha256(&node.paths.keeper_prev()).unwrap()), (Some(etcd), new));
}

#[test]
#[ignore = "needs etcd; long"]
fn a_keeper_that_fails_its_self_check_is_refused_and_not_tried_again() {
    let bed = Bed::new();
    let mut node = serving_node(&bed);
    let (etcd, old) = (node.etcd_pid(), node.state().keeper_binary.unwrap());
    let bad = stage_script(&node, "echo no such luck >&2; exit 3", "exit 1");
    request(&mut node, &bad);
    assert_refused(&node, etcd, &old, "its self-check failed with exit code 3: no such luck");
    // An administrator withdraws the request and repeats it, because the node may have caused the
    // failure.
    let before = node.log().matches("running the new keeper's self-check").count();
    node.change_order(|o| o.keeper = None);
    node.wait_state("the failure to be cleared", |s| s.upgrade.is_none());
    request(&mut node, &bad);
    wait_for(
        "another try",
        || node.log(),
        || {
            (node.log().matches("running the new keeper's self-check").count() > before)
                .then_some(())
        },
    );
    assert_refused(&node, etcd, &old, "its self-check failed with exit code 3: no such luck");
    // A binary that does not report that it can inherit etcd is refused too.
    let cannot_adopt = stage_script(&node, "echo '{}'", "exit 1");
    request(&mut node, &cannot_adopt);
    node.wait_state("its refusal", |s| s.upgrade.as_ref().is_some_and(|h| h.to == cannot_adopt));
    assert_refused(&node, etcd, &old, "does not report that it can inherit");
    // A different binary is tried.
    let good = stage(&node, "good");
    request(&mut node, &good);
    assert_eq!(wait_step(&node, UpgradeStep::Done).etcd_pid, Some(etcd));
}

#[test]
#[ignore = "needs etcd; long"]
fn a_self_check_times_out_and_does_not_delay_a_restart_of_etcd() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("cp1");
    assert!(node.stop_keeper().success());
    install(&mut node);
    // If the restart waited for this self-check, the test would time out.
    node.set_env("KEEPER_SELF_CHECK_MS", "3600000");
    node.start_keeper();
    node.wait_ready();
    let (etcd, old) = (
        node.etcd_pid(),
        node.wait_state("its binary", |s| s.keeper_binary.is_some()).keeper_binary.unwrap(),
    );
    let slow = stage_script(&node, "exec sleep 3600", "exit 1");
    request(&mut node, &slow);
    wait_for(
        "the self-check",
        || node.log(),
        || node.log().contains("running the new keeper's self-check").then_some(()),
    );
    kill(etcd, Signal::KILL);
    node.wait_state("another etcd", |s| {
        s.phase == KeeperPhase::Running && s.etcd_pid.is_some_and(|pid| pid != etcd)
    });

    node.power_off();
    node.set_env("KEEPER_SELF_CHECK_MS", "4000");
    node.start_keeper();
    node.wait_ready();
    let etcd = node.etcd_pid();
    // A timeout does not count as a failure of the binary.
    wait_for(
        "the timeout",
        || node.log(),
        || node.log().contains("self-check timed out").then_some(()),
    );
    let state = node.state();
    assert_eq!(
        (state.etcd_pid, step(&state), state.keeper_binary.as_deref()),
        (Some(etcd), None, Some(old.as_str()))
    );
}

#[test]
#[ignore = "needs etcd"]
fn a_binary_that_is_not_the_requested_one_is_not_run() {
    let bed = Bed::new();
    let mut node = serving_node(&bed);
    let etcd = node.etcd_pid();
    let ran = node.paths.dir.join("ran");
    let run = format!("touch {}; echo '{{\"takesOver\":true}}'", ran.display());
    let foreign = stage_script(&node, &run, &run);
    request(&mut node, &"0123456789abcdef".repeat(4));
    wait_for(
        "a warning",
        || node.log(),
        || node.log().contains("is not the requested keeper").then_some(()),
    );
    std::thread::sleep(Duration::from_secs(1));
    assert!(!ran.exists());
    let state = node.state();
    assert_eq!((state.etcd_pid, step(&state)), (Some(etcd), None));
    assert_eq!(sha256(&node.paths.keeper_next()).unwrap(), foreign);
}

#[test]
#[ignore = "needs etcd"]
fn a_keeper_that_dies_as_soon_as_it_runs_is_not_tried_again() {
    let bed = Bed::new();
    let mut node = serving_node(&bed);
    let (etcd, old) = (node.etcd_pid(), node.state().keeper_binary.unwrap());
    let bad = stage_script(&node, "echo '{\"takesOver\":true}'", "exit 7");
    request(&mut node, &bad);
    assert_eq!(node.wait_keeper().code(), Some(7));
    // In a pod etcd dies with PID 1, and the kubelet restarts the container.
    kill(etcd, Signal::KILL);
    wait_for("etcd to exit", String::new, || (!is_etcd(etcd, &node.paths.data)).then_some(()));
    node.start_keeper();
    node.wait_phase(KeeperPhase::Running, "ColdStart");
    node.wait_ready();
    assert_refused(&node, node.etcd_pid(), &old, "it exited during its probation");
}

#[test]
#[ignore = "needs etcd"]
fn a_keeper_that_cannot_take_over_rolls_back_in_place() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("cp1");
    assert!(node.stop_keeper().success());
    install(&mut node);
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    node.set_env("KEEPER_NEXT_PROBE_PORT", &taken.local_addr().unwrap().port().to_string());
    node.start_keeper();
    node.wait_ready();
    let (etcd, keeper) = (node.etcd_pid(), node.keeper_pid());
    let old = node.wait_state("its binary", |s| s.keeper_binary.is_some()).keeper_binary.unwrap();
    let new = stage(&node, "another build");
    request(&mut node, &new);
    assert_refused(&node, etcd, &old, "it could not take over: it cannot listen for probes");
    assert_eq!((node.keeper_pid(), node.state().etcd_starts), (keeper, 0));
    assert!(runs_from(&node).ends_with("/bin/keeper"));
    assert!(node.log().contains("rolling back to bin/keeper"));
    // The old keeper has adopted etcd again.
    kill(etcd, Signal::KILL);
    node.wait_state("another etcd", |s| {
        s.phase == KeeperPhase::Running && s.etcd_pid.is_some_and(|pid| pid != etcd)
    });
    node.wait_ready();
}

#[test]
#[ignore = "needs etcd"]
fn a_power_loss_during_probation_starts_the_old_keeper() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("cp1");
    assert!(node.stop_keeper().success());
    install(&mut node);
    node.set_env("KEEPER_PROVE_MS", "60000");
    node.start_keeper();
    node.wait_ready();
    let old = node.wait_state("its binary", |s| s.keeper_binary.is_some()).keeper_binary.unwrap();
    let new = stage(&node, "another build");
    request(&mut node, &new);
    node.wait_state("the new keeper", |s| s.keeper_binary.as_ref() == Some(&new));
    // It is on probation, so a cold start would use the old binary.
    assert!(runs_from(&node).ends_with("/bin/keeper.next"));
    node.power_off();
    // After a reboot the interruption is not the new keeper's fault, even under the same kernel.
    assert_eq!(step(&node.state()), Some(UpgradeStep::Probation));
    let dir = node.paths.dir.to_str().unwrap().replace('/', "-");
    fs::remove_file(format!("/dev/shm/keeper-on-probation{dir}")).unwrap();
    assert_eq!(sha256(&node.paths.keeper()).unwrap(), old);
    node.start_keeper();
    node.wait_phase(KeeperPhase::Running, "ColdStart");
    node.wait_ready();
    let etcd = node.etcd_pid();
    // The upgrade is therefore repeated.
    node.wait_state("the new keeper", |s| s.keeper_binary.as_ref() == Some(&new));
    assert_eq!(node.etcd_pid(), etcd);
    // This time only the container dies.
    node.power_off();
    node.start_keeper();
    wait_step(&node, UpgradeStep::Refused);
    node.wait_ready();
    assert_refused(&node, node.etcd_pid(), &old, "it exited during its probation");
}

#[test]
#[ignore = "needs etcd; long"]
fn a_keeper_whose_inherited_etcd_is_not_ready_is_neither_installed_nor_blamed() {
    let bed = Bed::new();
    let mut node = serving_node(&bed);
    let etcd = node.etcd_pid();
    let new = stage(&node, "another build");
    kill(etcd, Signal::STOP);
    request(&mut node, &new);
    wait_step(&node, UpgradeStep::Probation);
    std::thread::sleep(Duration::from_millis(4 * PROBATION_MS));
    let meanwhile = step(&node.state());
    kill(etcd, Signal::CONT);
    assert_eq!(meanwhile, Some(UpgradeStep::Probation));
    assert_eq!(wait_step(&node, UpgradeStep::Done).etcd_pid, Some(etcd));
}

#[test]
#[ignore = "needs etcd; long"]
fn a_keeper_under_which_etcd_keeps_exiting_goes_back() {
    let bed = Bed::new();
    let mut node = serving_node(&bed);
    let new = stage(&node, "another build");
    request(&mut node, &new);
    wait_step(&node, UpgradeStep::Probation);
    let state = node.wait_state("its refusal", |state| {
        let is_refused = step(state) == Some(UpgradeStep::Refused);
        let etcd = state.etcd_pid.filter(|pid| !is_refused && is_etcd(*pid, &node.paths.data));
        if let Some(pid) = etcd {
            kill(pid, Signal::KILL);
        }
        is_refused
    });
    assert!(message(&state).contains("during its probation"), "{}", message(&state));
    node.wait_ready();
    assert!(runs_from(&node).ends_with("/bin/keeper"));

    node.power_off();
    node.start_keeper();
    node.wait_ready();
    assert_eq!(step(&node.state()), Some(UpgradeStep::Refused), "it stays so");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd; long"]
async fn a_keeper_is_installed_only_if_the_api_server_is_served_as_before() {
    let bed = Bed::new();
    let mut node = serving_node(&bed);
    let (etcd, old) = (node.etcd_pid(), node.state().keeper_binary.unwrap());
    let relay = Relay::started(&bed, "cp1-relay", &node.client());
    fs::copy(relay.paths.config(), node.paths.dir.join("relay.json")).unwrap();
    let served = api_server(&bed, &relay.url()).await;
    let bad = stage(&node, "bad");
    request(&mut node, &bad);
    wait_for("its first look", || node.log(), || node.log().contains("on probation").then_some(()));
    drop(served);
    assert_refused(&node, etcd, &old, "the node's API server was not served");

    let _served = api_server(&bed, &relay.url()).await;
    let good = stage(&node, "good");
    request(&mut node, &good);
    wait_step(&node, UpgradeStep::Done);
}

#[test]
#[ignore = "needs etcd; long"]
fn an_upgrade_is_repeated_after_sigterm_during_probation() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("cp1");
    assert!(node.stop_keeper().success());
    install(&mut node);
    node.set_env("KEEPER_PROVE_MS", "10000");
    node.start_keeper();
    node.wait_ready();
    let old = node.wait_state("its binary", |s| s.keeper_binary.is_some()).keeper_binary.unwrap();
    let new = stage(&node, "another build");
    request(&mut node, &new);
    node.wait_state("the new keeper", |s| s.keeper_binary.as_ref() == Some(&new));
    assert!(node.stop_keeper().success());
    assert_eq!((step(&node.state()), sha256(&node.paths.keeper()).unwrap()), (None, old));
    node.start_keeper();
    let state = wait_step(&node, UpgradeStep::Done);
    assert_eq!(
        (state.keeper_binary, sha256(&node.paths.keeper()).unwrap()),
        (Some(new.clone()), new)
    );
    node.wait_ready();
}

#[test]
#[ignore = "needs etcd; long"]
fn an_etcd_that_dies_during_the_upgrade_is_restarted() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("cp1");
    assert!(node.stop_keeper().success());
    install(&mut node);
    let script = node.paths.dir.join("first.sh");
    node.set_env("KEEPER_NEXT_FIRST", &script.display().to_string());
    node.start_keeper();
    node.wait_ready();
    let etcd = node.etcd_pid();
    fs::write(
        &script,
        format!("kill -9 {etcd}; while ! grep -q ') Z ' /proc/{etcd}/stat; do :; done"),
    )
    .unwrap();
    let new = stage(&node, "another build");
    request(&mut node, &new);
    let state = node.wait_state("another etcd", |s| {
        s.phase == KeeperPhase::Running && s.etcd_pid.is_some_and(|pid| pid != etcd)
    });
    assert_eq!((state.keeper_binary.as_ref(), state.etcd_starts), (Some(&new), 1));
    assert!(node.log().contains("signal 9"), "it was inherited, and reaped");
    node.wait_ready();
    wait_step(&node, UpgradeStep::Done);
}

#[test]
#[ignore = "needs etcd; long"]
fn a_waiting_keeper_is_upgraded_too() {
    let bed = Bed::new();
    let mut node = bed.node("cp1");
    install(&mut node);
    node.order.run = Run::Wait;
    node.write_order();
    node.start_keeper();
    node.wait_phase(KeeperPhase::Waiting, "OrderedToWait");
    let keeper = node.keeper_pid();
    let new = stage(&node, "another build");
    request(&mut node, &new);
    let state = wait_step(&node, UpgradeStep::Done);
    assert_eq!(
        (state.phase, state.keeper_binary.as_ref(), node.keeper_pid()),
        (KeeperPhase::Waiting, Some(&new), keeper)
    );
    assert_eq!(sha256(&node.paths.keeper()).unwrap(), new);
    assert!(node.stop_keeper().success());
}
