//! All machines of the README's cluster are replaced in turn, by "Replace a node" in `scaling.md`.

use std::time::{Duration, Instant};

use etcd_operator_bed::layout::Node;

use super::page::{Admin, LIMIT};
use crate::support::backups::until_nodes_record_changes;
use crate::support::objects::{kubectl, wait_ready};
use crate::support::runbook::Runbook;
use crate::support::space;

#[test]
#[ignore = "needs a test bed; core soak"]
fn three_machines_are_replaced_unnoticed_and_an_earlier_deletion_is_undone() {
    let admin = Admin::with_blank_nodes("", 6);
    let (fixture, machines) = (&admin.fixture, admin.fixture.bed.options().all());
    let commands = admin.create_first_node(&machines[0]);
    admin.unnoticed("the joins", &machines[..1], || {
        machines[1..3].iter().for_each(|node| admin.join(node, &commands));
        wait_ready(fixture, "kube-etcd", 3, LIMIT);
    });
    delete_shop(&admin);

    for nodes in machines.windows(4) {
        replace(&admin, &nodes[0], &nodes[1..3], &nodes[3]);
    }

    assert_eq!(fixture.members(), ["cp4-1", "cp5-1", "cp6-1"]);
    assert_eq!(fixture.cluster()["spec"]["size"], 3);
    admin.run_with_kubectl(&machines[5], "kubectl etcd undelete namespace/shop --yes");
    let answer = ["get", "configmap", "precious", "-n", "shop", "-o=jsonpath={.data.answer}"];
    assert_eq!(kubectl(fixture, &answer), "42");
    admin.status_without_warning(&machines[5]);
}

/// After the compaction, only the backups on the first machines have the namespace.
fn delete_shop(admin: &Admin) {
    let fixture = &admin.fixture;
    kubectl(fixture, &["create", "namespace", "shop"]);
    kubectl(
        fixture,
        &["create", "configmap", "precious", "-n", "shop", "--from-literal=answer=42"],
    );
    kubectl(fixture, &["delete", "namespace", "shop"]);
    let deleted = space::revision(fixture);
    until_nodes_record_changes(fixture, 2);
    space::compact(fixture, deleted + 1);
}

pub fn replace(admin: &Admin, old: &Node, staying: &[Node], new: &Node) {
    let page = Runbook::of_manual(&admin.fixture, "scaling.md").section("Replace a node");
    let script = page.script().replace("cp1", &old.name);
    let [reset, delete, wait @ ..] =
        &Vec::from_iter(script.lines().filter(|line| !line.is_empty()))[..]
    else {
        panic!("{script}")
    };
    let workstation = &staying[0];
    admin.unnoticed(&format!("the replacement of {}", old.name), staying, || {
        admin.join(new, &admin.new_join_commands(workstation));
        admin.status_without_warning(workstation);
        assert!(!has_member(admin, new), "a fourth node gets no member");

        let without_spare = time_until_replaced(admin, old, new, || {
            admin.run(old, reset);
            admin.run_with_kubectl(workstation, delete);
            admin.fixture.bed.power_cut(std::slice::from_ref(old)).unwrap();
            let wait = format!("timeout {} bash -ec '{}'", LIMIT.as_secs(), wait.join("\n"));
            admin.run_with_kubectl(workstation, &wait);
            assert!(has_member(admin, new) && !has_member(admin, old), "the wait ended early");
        });
        println!("== {}: no spare member for {} s", old.name, without_spare.as_secs());
    });
}

fn has_member(admin: &Admin, node: &Node) -> bool {
    admin.fixture.members().contains(&format!("{}-1", node.name))
}

/// Runs `act`, and measures from the old member's last answer until the new member serves as a voter.
fn time_until_replaced(admin: &Admin, old: &Node, new: &Node, act: impl FnOnce()) -> Duration {
    let fixture = &admin.fixture;
    // A learner refuses this request.
    let serves = |node: &Node| {
        let read = ["get", "probe", "--dial-timeout=1s", "--command-timeout=2s"];
        fixture.bed.etcdctl(&node.url(2379), &read).is_ok()
    };
    std::thread::scope(|scope| {
        let measured = scope.spawn(|| {
            let mut last_answer = Instant::now();
            fixture.until("the new member votes", LIMIT, || {
                if serves(old) {
                    last_answer = Instant::now();
                    return false;
                }
                serves(new)
            });
            last_answer.elapsed()
        });
        act();
        measured.join().unwrap()
    })
}
