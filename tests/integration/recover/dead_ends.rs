//! When the member's data fails or is gone, `recover` still leads to what the node has.

use std::fs;
use std::process::Command;

use etcd_operator_node::contract::State;
use etcd_operator_node::files;

use super::harness::{
    assert_refused, best, count_keys, database, outcome, recover, text_of, write_keys,
};
use crate::keeper::common::{Bed, etcd_bin};

#[test]
#[ignore = "needs etcd; long"]
fn a_stale_database_is_salvaged_and_the_archive_is_named_when_that_result_is_lost() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("cp1");
    write_keys(&bed, &node, 0..3);
    node.stop_keeper();
    let stale = fs::read(database(&node)).unwrap();
    node.change_order(|order| order.etcd.snapshot_count = 5);
    node.start_keeper();
    write_keys(&bed, &node, 3..15);
    node.power_off();

    let state = node.state();
    let refused = State { reason: "DataCorrupt".into(), ..state.clone() };
    files::write(&node.paths.state(), &refused).unwrap();
    assert_refused(&node, &["from-survivor"], "its keeper reports");
    let removed = State { removed: vec![node.member_id()], ..state.clone() };
    files::write(&node.paths.state(), &removed).unwrap();
    assert_refused(&node, &["--yes"], &format!("snapshot salvage {} ", node.data_dir().display()));
    files::write(&node.paths.state(), &state).unwrap();

    fs::write(database(&node), stale).unwrap();
    assert_refused(&node, &["from-survivor"], "its database is stale");
    node.start_keeper();
    assert_eq!(best(&outcome(&node, &["--yes"]))["kind"], "Salvage");
    assert_eq!(count_keys(&bed, &node), 15);

    node.power_off();
    fs::remove_dir_all(node.data_dir()).unwrap();
    node.start_keeper();
    let refusal = recover(&node, &["--yes"]).unwrap_err();
    assert!(!refusal.contains("without a subcommand"));
    let printed = |prefix: &str| {
        shlex::split(refusal.lines().find_map(|line| line.strip_prefix(prefix)).unwrap()).unwrap()
    };
    let salvage = Command::new(crate::operator_path()).args(printed("  etcd-operator ")).output();
    text_of(&salvage.unwrap()).unwrap();
    assert_refused(&node, &["--backup", node.paths.dir.to_str().unwrap()], "name the file");
    let from_snapshot = printed("  etcd-operator recover ");
    recover(&node, &Vec::from_iter(from_snapshot.iter().map(String::as_str))).unwrap();
    assert_eq!(count_keys(&bed, &node), 15);
}

#[test]
#[ignore = "needs etcd; long"]
fn data_on_which_a_rebuild_has_failed_is_salvaged_the_next_time() {
    let bed = Bed::new();
    let mut nodes = bed.voters(2, &etcd_bin("etcd"));
    write_keys(&bed, &nodes[0], 0..3);
    nodes[1].power_off();
    // The keeper cannot create the log of the etcd that replays the member's.
    fs::create_dir_all(nodes[0].paths.recovery().join("etcd.log")).unwrap();
    assert!(recover(&nodes[0], &["--yes"]).unwrap_err().contains("which now salvages it"));
    assert_eq!(best(&outcome(&nodes[0], &["--yes"]))["kind"], "Salvage");
    assert_eq!(count_keys(&bed, &nodes[0]), 3);
}
