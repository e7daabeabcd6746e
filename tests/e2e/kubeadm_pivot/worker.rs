//! Two control-plane nodes and a worker hold three members.

use std::time::Duration;

use etcd_operator_bed::Options;
use etcd_operator_bed::layout::Node;

use super::page::{Admin, LIMIT};
use crate::support::objects::{NAMESPACE, kubectl, wait_ready};
use crate::support::on_node::OPERATOR;

#[test]
#[ignore = "needs a test bed; core soak"]
fn two_control_plane_nodes_and_a_worker_tolerate_the_loss_of_each_machine() {
    let machines = Options { nodes: 2, has_worker: true, ..Options::default() };
    let admin = Admin::on_blank(machines);
    let (fixture, options) = (&admin.fixture, admin.fixture.bed.options());
    let (control_plane, worker) = (options.all(), options.worker().unwrap());
    let join_commands = admin.create_first_node(&control_plane[0]);
    admin.join_others(&join_commands);
    let (join_as_worker, _) = join_commands[1].split_once(" --control-plane").unwrap();
    admin.run(&worker, &admin.join_line(join_as_worker));

    // Without the load balancer, the worker's agent has to find the second API server by itself.
    fixture.set("ETCD_OPERATOR_API_SERVERS", &admin.api_server(&control_plane[0]));
    let [label] = admin.commands("Two control-plane nodes and a worker").try_into().unwrap();
    admin.unnoticed("scaling", &control_plane, || {
        admin.run_with_kubectl(&control_plane[0], &label.replace("w1", &worker.name));
        wait_ready(fixture, "kube-etcd", 3, LIMIT);
    });
    admin.until_controllers_are_spread();
    admin.status_without_warning(&control_plane[0]);

    leads_only_on_request(&admin, &control_plane[0], &worker);

    for machine in options.machines() {
        admin.lose(&machine);
        if machine == control_plane[0] {
            agent_starts_without_kube_proxy(&admin, &worker);
        }
        admin.bring_back(&machine);
    }
    assert_eq!(fixture.members(), ["cp1-1", "cp2-1", "worker-1"]);
    admin.status_without_warning(&control_plane[0]);

    // The page says what the worker holds.
    let on_worker = |path: &str| fixture.bed.layout.disk(&worker, path);
    assert!(on_worker("var/lib/etcd/kube-system/kube-etcd/worker-1").is_dir());
    assert!(on_worker(OPERATOR).join("pki/client.key").is_file());
    assert!(!on_worker(OPERATOR).join("backups/default").exists());
    assert!(!on_worker(OPERATOR).join("api-server").exists());
    assert!(!on_worker("etc/kubernetes/pki/ca.key").exists());
    assert!(!on_worker("etc/kubernetes/pki/etcd/ca.key").exists());
    assert!(!on_worker("etc/kubernetes/pki/etcd-operator/ca").exists());
    super::ca_key::until_nodes_have_key(&admin, &control_plane);
}

/// The request comes first, because after a transfer of its own the operator waits in any case.
fn leads_only_on_request(admin: &Admin, control_plane: &Node, worker: &Node) {
    let fixture = &admin.fixture;
    let leads = |node: &Node| {
        let status = fixture.endpoint_status(&node.url(2379));
        status["leader"].is_u64() && status["leader"] == status["header"]["member_id"]
    };
    admin.run_with_kubectl(control_plane, &format!("kubectl etcd move-leader {}", worker.name));
    // That is longer than the operator waits for a successor, and covers several reconciles.
    std::thread::sleep(Duration::from_secs(45));
    assert!(leads(worker), "{}", fixture.explain());

    // To the operator, a transfer by etcdctl looks like an election.
    fixture.make_leader(&control_plane.url(2379));
    fixture.until("the status has the new leader", LIMIT, || {
        let cluster = fixture.cluster();
        let mut members = cluster["status"]["memberStates"].as_array().into_iter().flatten();
        members.any(|member| member["leader"] == true && member["node"] != worker.name)
    });
    fixture.make_leader(&worker.url(2379));
    let nodes = fixture.bed.options().all();
    admin.unnoticed("the return of the leadership", &nodes, || {
        fixture.until("a control-plane node leads", LIMIT, || nodes.iter().any(leads));
    });
}

fn agent_starts_without_kube_proxy(admin: &Admin, worker: &Node) {
    let fixture = &admin.fixture;
    let agents = "--selector=app.kubernetes.io/component=agent";
    let on_worker = format!("--field-selector=spec.nodeName={}", worker.name);
    kubectl(fixture, &["delete", "pods", "-n", NAMESPACE, agents, &on_worker]);
    let mut log = String::new();
    fixture.until("the worker's new agent has its EtcdMember", LIMIT, || {
        let get = ["get", "pods", "-n", NAMESPACE, agents, &on_worker, "--output=name"];
        let pod = fixture.bed.kubectl(&get).unwrap_or_default();
        log = fixture.bed.kubectl(&["logs", "-n", NAMESPACE, pod.trim()]).unwrap_or_default();
        log.contains("managing an EtcdMember of this node")
    });
    assert!(!log.contains("using the Service kubernetes"), "{log}");
}
