//! From blank machines to three members, through an upgrade and the replacement of the first node.

use etcd_operator_bed::layout::Node;

use super::page::{Admin, LIMIT};
use crate::support::backups::create_marker;
use crate::support::objects::{get, wait_ready};
use crate::support::on_node::OPERATOR;

#[test]
#[ignore = "needs a test bed, etcd 3.5, Kubernetes 1.33 and Kubernetes 1.34; core soak"]
fn a_cluster_pivots_grows_is_upgraded_and_replaces_its_first_node() {
    let admin = Admin::with_blank_nodes("1.33", 3);
    let nodes = admin.fixture.bed.options().all();
    create_three_members(&admin, &nodes);
    create_marker(&admin.fixture, "before");
    upgrade(&admin, &nodes);
    replace_first_node(&admin, &nodes);
    admin.fixture.assert_has_marker("before");
}

#[test]
#[ignore = "needs a test bed, etcd 3.5 and Kubernetes 1.30; soak"]
fn the_oldest_kubeadm_gets_three_members_and_takes_them_back() {
    let admin = Admin::with_blank_nodes("1.30", 3);
    let nodes = admin.fixture.bed.options().all();
    create_three_members(&admin, &nodes);
    super::release::release(&admin, &nodes);
}

fn create_three_members(admin: &Admin, nodes: &[Node]) {
    let commands = admin.create_first_node(&nodes[0]);
    admin.join_others(&commands);
    assert_eq!(admin.fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);
    for node in nodes {
        let disk = |path: &str| admin.fixture.bed.layout.disk(node, path);
        assert!(
            disk("var/lib/etcd/kube-system/kube-etcd").join(format!("{}-1", node.name)).is_dir()
        );
        let member = get(&admin.fixture, "etcdmember", &format!("kube-etcd-{}", node.name));
        let installed = std::fs::read_to_string(disk(OPERATOR).join("api-server/client.crt"));
        assert_eq!(member["spec"]["certificates"]["apiServer"], installed.unwrap());
    }
    admin.fixture.until_status(0, &[]);
    let status = admin.fixture.plugin(&["status"], 0, &[]);
    assert!(!status.contains("etcd.local") && !status.contains("does not use its relay"));
}

/// kubeadm restarts the API server of the node that it upgrades, so the client uses the others.
fn upgrade(admin: &Admin, nodes: &[Node]) {
    let version = admin.fixture.bed.install_packages("1.34").unwrap();
    let [apply, follow, restart] = admin.commands("Upgrade").try_into().unwrap();
    for node in nodes {
        let upgrade = if *node == nodes[0] {
            apply.replace("VERSION", &version) + " --yes"
        } else {
            follow.clone()
        };
        let others = Vec::from_iter(nodes.iter().filter(|other| *other != node).cloned());
        admin.unnoticed(&format!("the upgrade of {}", node.name), &others, || {
            admin.run(node, &format!("{upgrade}\n{restart}"));
            admin.fixture.until("the kubelet has the new version", LIMIT, || {
                get(&admin.fixture, "node", &node.name)["status"]["nodeInfo"]["kubeletVersion"]
                    == version
            });
        });
        admin.fixture.until_api_servers_are_ready();
    }
    wait_ready(&admin.fixture, "kube-etcd", 3, LIMIT);
    assert_eq!(admin.fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);
}

/// The operator's list of API servers has only that node and the load balancer.
fn replace_first_node(admin: &Admin, nodes: &[Node]) {
    let (old, others) = nodes.split_first().unwrap();
    admin.unnoticed("the replacement", others, || {
        admin.run(old, "kubeadm reset --force");
        admin.run_with_kubectl(&others[0], &format!("kubectl delete node {}", old.name));
        admin.join(old, &admin.new_join_commands(&others[0]));
        admin.fixture.until("the member is replaced", LIMIT, || {
            let members = admin.fixture.members();
            members.len() == 3 && members[0] != "cp1-1"
        });
        wait_ready(&admin.fixture, "kube-etcd", 3, LIMIT);
    });
    admin.fixture.until_api_servers_are_ready();
}
