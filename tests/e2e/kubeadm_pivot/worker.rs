//! Two control-plane nodes and a worker hold three members.

use etcd_operator_bed::Options;

use super::page::{Admin, DEFAULT_ETCD, LIMIT};
use crate::support::objects::wait_ready;
use crate::support::on_node::OPERATOR;

#[test]
#[ignore = "needs a test bed; core soak"]
fn two_control_plane_nodes_and_a_worker_tolerate_the_loss_of_each_machine() {
    let machines = Options { nodes: 2, has_worker: true, ..Options::default() };
    let admin = Admin::on_blank(machines, DEFAULT_ETCD);
    let (fixture, options) = (&admin.fixture, admin.fixture.bed.options());
    let (control_plane, worker) = (options.all(), options.worker().unwrap());
    let join_commands = admin.create_first_node(&control_plane[0]);
    admin.join_others(&join_commands);
    let (join_as_worker, _) = join_commands[1].split_once(" --control-plane").unwrap();
    admin.run(&worker, &admin.join_line(join_as_worker));

    let script = admin.commands("Two control-plane nodes and a worker").join("\n");
    admin.unnoticed("scaling", &control_plane, || {
        admin.run_with_kubectl(&control_plane[0], &script.replace("w1", &worker.name));
        wait_ready(fixture, "kube-etcd", 3, LIMIT);
    });
    admin.until_controllers_are_spread();
    admin.status_without_warning(&control_plane[0]);

    for machine in options.machines() {
        admin.lose(&machine);
        admin.bring_back(&machine);
    }
    assert_eq!(fixture.members(), ["cp1-1", "cp2-1", "worker-1"]);
    admin.status_without_warning(&control_plane[0]);

    // The page says what the worker holds.
    let on_worker = |path: &str| fixture.bed.layout.disk(&worker, path);
    assert!(on_worker("var/lib/etcd/kube-system/kube-etcd/worker-1").is_dir());
    assert!(on_worker(OPERATOR).join("pki/client.key").is_file());
    assert!(!on_worker(OPERATOR).join("backups/default").exists());
    assert!(!on_worker("etc/kubernetes/pki/ca.key").exists());
}
