//! Plays the calls that Cluster API makes to the pods `etcd-<node>`. Cluster API itself does not
//! run.

use std::process::{Command, Stdio};

use etcd_operator_bed::layout::Node;

use crate::support::backups::create_marker;
use crate::support::kubeadm::LIMIT;
use crate::support::objects::{NAMESPACE, kubectl};
use crate::support::{Fixture, KillOnDrop};

const MACHINE: &str = "cluster.x-k8s.io/machine=machine";

fn direct(node: &Node) -> String {
    format!("https://{}:2379", node.ip())
}

/// The ID of the member that responds there.
fn id(fixture: &Fixture, endpoint: &str) -> String {
    format!("{:x}", fixture.endpoint_status(endpoint)["header"]["member_id"].as_u64().unwrap())
}

/// Forwards a local port to the loopback address of a node's etcd pod.
fn forward(fixture: &Fixture, node: &Node, port: u16) -> (KillOnDrop, String) {
    let mut command = Command::new(fixture.bed.layout.bin("kubectl"));
    command
        .env("KUBECONFIG", fixture.bed.layout.kubeconfig())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let (pod, ports) = (format!("etcd-{}", node.name), format!("{port}:2379"));
    let child = command.args(["port-forward", "-n", NAMESPACE, &pod, &ports]).spawn().unwrap();
    let (child, endpoint) = (KillOnDrop(child), format!("https://127.0.0.1:{port}"));
    fixture.until("the port is forwarded", LIMIT, || !fixture.endpoint_status(&endpoint).is_null());
    (child, endpoint)
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn each_pod_speaks_for_its_own_member_and_a_removed_member_stays_away() {
    let fixture = Fixture::adopted(3);
    let nodes = fixture.bed.options().all();
    kubectl(&fixture, &["annotate", "nodes", "--all", MACHINE]);
    let ready = ["--for=condition=Ready", "pods", "--selector=component=etcd", "--timeout=120s"];
    let pods = kubectl(&fixture, &[&["wait", "-n", NAMESPACE], &ready[..]].concat());
    assert_eq!(pods.lines().count(), 3, "{pods}");

    let id = |endpoint: &str| id(&fixture, endpoint);
    fixture.make_leader(&direct(&nodes[2]));
    let forwards: Vec<_> =
        nodes.iter().zip(23790..).map(|(node, port)| forward(&fixture, node, port)).collect();
    for (node, (_, endpoint)) in nodes.iter().zip(&forwards) {
        assert_eq!(id(endpoint), id(&direct(node)));
        assert_eq!(fixture.bed.etcdctl(endpoint, &["alarm", "list"]).unwrap().trim(), "");
    }

    // Before it deletes a Machine, Cluster API moves the leadership away and removes the member.
    let (first, last) = (&forwards[0].1, &forwards[2].1);
    let (successor, removed) = (id(first), id(last));
    fixture.bed.etcdctl(last, &["move-leader", &successor]).unwrap();
    assert_eq!(fixture.leader(), "cp1");
    fixture.until("the member is removed", LIMIT, || {
        fixture.bed.etcdctl(first, &["member", "remove", &removed]).is_ok()
    });
    fixture.until("the size follows", LIMIT, || fixture.cluster()["spec"]["size"] == 2);
    kubectl(&fixture, &["drain", "cp3", "--ignore-daemonsets", "--force", "--timeout=120s"]);
    kubectl(&fixture, &["drain", "cp2", "--ignore-daemonsets", "--force", "--timeout=120s"]);
    assert_eq!(fixture.members(), ["cp1", "cp2"]);
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn a_control_plane_of_one_rolls_to_another_machine() {
    let fixture = Fixture::kubeadm(2);
    let nodes = fixture.bed.options().all();
    let (old, new) = (&nodes[0], &nodes[1]);
    fixture.run_kubeadm(new, &["reset", "--force"]);
    kubectl(&fixture, &["delete", "node", &new.name]);
    kubectl(&fixture, &["annotate", "node", &old.name, MACHINE]);
    fixture.adopt(&[]);
    create_marker(&fixture, "before");

    // Cluster API waits for this, and kubeadm finds etcd by these pods.
    let ready = "--output=jsonpath={.items[*].spec.nodeName} {.items[*].status.phase}";
    let pods = ["get", "pods", "-n", NAMESPACE, "--selector=component=etcd", ready];
    fixture.until("only the stand-in is listed", LIMIT, || {
        let command = ["get", "pod", "etcd-cp1", "-n", NAMESPACE, "--output=yaml"];
        fixture.bed.kubectl(&command).is_ok_and(|pod| pod.contains("stand-in"))
            && kubectl(&fixture, &pods).trim() == "cp1 Running"
    });
    fixture.bed.kubeadm_join(new).unwrap();
    kubectl(&fixture, &["annotate", "node", &new.name, MACHINE]);
    fixture.until("the size follows", LIMIT, || fixture.cluster()["spec"]["size"] == 2);
    assert_eq!(fixture.members(), ["cp1", "cp2"]);

    let (_forward, endpoint) = forward(&fixture, old, 23790);
    kubectl(&fixture, &["drain", &old.name, "--ignore-daemonsets", "--force", "--timeout=120s"]);
    let removed = id(&fixture, &endpoint);
    fixture.bed.etcdctl(&endpoint, &["move-leader", &id(&fixture, &direct(new))]).unwrap();
    fixture.until("the member is removed", LIMIT, || {
        fixture.bed.etcdctl(&direct(new), &["member", "remove", &removed]).is_ok()
    });
    fixture.bed.power_cut(std::slice::from_ref(old)).unwrap();
    let delete = ["delete", "node", &old.name];
    fixture.until("the Node is deleted", LIMIT, || fixture.bed.kubectl(&delete).is_ok());

    fixture.until("the new member is adopted", LIMIT, || fixture.has_stand_in(new));
    fixture.until_adopted(1, LIMIT);
    fixture.assert_has_marker("before");
    assert_eq!(fixture.members(), ["cp2"]);
}
