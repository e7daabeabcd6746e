//! `recover` without a subcommand: how it finds the cluster, asks, and continues after an
//! interruption. The scenarios on the test bed cover the restart of a real API server.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::Child;

use rustix::process::Signal;
use serde_json::json;

use super::harness::{
    answer, assert_refused, best, count_keys, damage, database, outcome, recover, spawn,
    static_pods, three_members, write_keys,
};
use crate::keeper::common::{Bed, Node, port};
use crate::wait::until;

/// Reads the command's output up to a line with this text.
fn until_printed(command: &mut Child, text: &str) {
    let mut lines = BufReader::new(command.stdout.as_mut().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains(text)), "it has ended without {text:?}");
}

fn interrupt(mut command: Child) {
    command.kill().unwrap();
    command.wait().unwrap();
}

/// Starts the command, and waits until it has made every check before its question.
fn at_the_question(node: &Node) -> Child {
    let mut command = spawn(node, &[]);
    until_printed(&mut command, "<- best");
    command
}

#[test]
#[ignore = "needs etcd; long"]
fn the_last_member_is_rebuilt_only_after_a_yes() {
    let bed = Bed::new();
    let mut nodes = three_members(&bed);
    assert_eq!(outcome(&nodes[0], &["--yes"])["result"], "NothingToRecover");
    nodes[1..].iter_mut().for_each(Node::power_off);

    let etcd = nodes[0].etcd_pid();
    let planned = outcome(&nodes[0], &["--dry-run"]);
    assert_eq!(planned["result"], "DryRun");
    crate::golden::facts::assert_output_compatible("recover", &planned);
    assert_eq!(planned["mayLose"], json!(["OtherMembers"]));
    assert_eq!(best(&planned)["kind"], "Member");
    assert!(!nodes[0].paths.recovery().exists());
    assert_refused(&nodes[0], &[], "and keep the other members off? [y/N]");
    assert_eq!(nodes[0].etcd_pid(), etcd);

    // While the question is open, a member returns for one write.
    let outdated = at_the_question(&nodes[0]);
    nodes[1].start_keeper();
    write_keys(&bed, &nodes[0], 20..21);
    nodes[1].power_off();
    assert!(answer(outdated, "y\n").unwrap_err().contains("log has grown"));

    let of_other_etcd = json!({"spec": {"containers": [{"command": [
        "kube-apiserver",
        format!("--etcd-servers=https://127.0.0.1:{}", port()),
        format!("--secure-port={}", port()),
    ]}]}});
    let pods = static_pods(&nodes[0]);
    fs::create_dir(&pods).unwrap();
    fs::write(pods.join("kube-apiserver.yaml"), of_other_etcd.to_string()).unwrap();
    let output = answer(spawn(&nodes[0], &[]), "y\n").unwrap();
    assert!(output.contains("Found no API server of this cluster"), "{output}");
    assert!(output.contains("Before you start the other nodes"), "{output}");
    assert_eq!(count_keys(&bed, &nodes[0]), 21);
}

#[test]
#[ignore = "needs etcd"]
fn an_interrupted_command_goes_on_and_never_rebuilds_twice() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("cp1");
    write_keys(&bed, &node, 0..20);
    node.power_off();
    damage(&database(&node));
    node.start_keeper();

    let asking = at_the_question(&node);
    assert!(recover(&node, &["--yes"]).unwrap_err().contains("another `recover` command"));
    interrupt(asking);
    let foreign = node.paths.recovery().join("mine.part");
    fs::write(&foreign, "the administrator's").unwrap();

    // The keeper has not seen the request when the next commands are interrupted.
    node.signal_keeper(Signal::STOP);
    for text in ["requested as", "Continuing the recovery"] {
        let mut command = spawn(&node, &["--yes"]);
        until_printed(&mut command, text);
        interrupt(command);
    }
    assert!(recover(&node, &["from-salvage"]).unwrap_err().contains("already in progress"));
    node.signal_keeper(Signal::CONT);
    until("etcd serves", || node.state().started_lineage.is_some_and(|new| new.is_recorded));
    write_keys(&bed, &node, 20..21);

    // After a power cut there is no quorum, and still nothing to rebuild.
    node.power_off();
    let mut command = spawn(&node, &["--yes"]);
    until_printed(&mut command, "Continuing the recovery");
    interrupt(command);
    node.start_keeper();

    let finished = outcome(&node, &["--yes"]);
    assert_eq!(finished["result"], "Recovered");
    assert_eq!(finished["lineage"], 2);
    assert_eq!(finished["apiServer"], "NotRestarted");
    assert_eq!(outcome(&node, &["--yes"])["result"], "NothingToRecover");
    assert_eq!(count_keys(&bed, &node), 21);
    assert_eq!(node.archived().len(), 1);
    let left = fs::read_dir(node.paths.recovery()).unwrap().map(|entry| entry.unwrap().path());
    assert_eq!(Vec::from_iter(left), [foreign]);
}

#[test]
#[ignore = "needs etcd"]
fn the_nodes_only_cluster_is_found_under_any_name() {
    let bed = Bed::new();
    let node = bed.node("cp1");
    assert_refused(&node, &[], "run `etcd-operator doctor`");

    let serving = bed.bootstrapped("cp2");
    let add_cluster = |name: &str| {
        std::os::unix::fs::symlink(&serving.paths.dir, node.paths.dir.with_file_name(name))
            .unwrap();
    };
    add_cluster("shop");
    assert!(recover(&node, &[]).unwrap().contains("kube-system/shop: the cluster has quorum"));
    assert_refused(&node, &["--cluster=shoq"], "-n kube-system --cluster shop");
    add_cluster("bank");
    assert_refused(&node, &[], "--cluster bank, or -n kube-system --cluster shop");
    assert!(recover(&node, &["--cluster=bank"]).unwrap().contains("kube-system/bank"));
}
