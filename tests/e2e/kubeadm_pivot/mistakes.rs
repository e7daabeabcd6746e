//! What people do besides following the page, and how each case is named and cured.

use etcd_operator_bed::layout::Node;
use etcd_operator_bed::node;

use super::page::{Admin, LIMIT, line_with};
use crate::support::KillOnDrop;
use crate::support::backups::create_marker;
use crate::support::objects::{NAMESPACE, kubectl, wait_ready};
use crate::support::on_node::{OPERATOR, doctor, recover};

#[test]
#[ignore = "needs a test bed; soak"]
fn a_retry_a_join_without_a_relay_and_a_reset_of_one_of_two_members_are_cured() {
    let admin = Admin::with_blank_nodes("", 2);
    let [first, second] = &admin.fixture.bed.options().all()[..] else { panic!() };
    init_without_the_written_file(&admin, first);
    start_afresh(&admin, first);
    let [prepare, join] = admin.create_first_node(first);
    let [boot, ..] = admin.first_commands();
    assert!(admin.run(first, &boot).contains("nothing was changed"));
    let (code, refusal) = admin.attempt(second, &boot);
    assert!(code == 6 && refusal.contains("a cluster already responds"));

    renew_by_hand(&admin, first);
    name_local_etcd(&admin);
    join_without_relay(&admin, second, &prepare, &join);
    wait_ready(&admin.fixture, "kube-etcd", 2, LIMIT);
    reset_one_of_two_members(&admin, second, first);
    let (code, refusal) = admin.attempt(second, &boot);
    assert!(code == 6 && refusal.contains("boot --join"));
}

/// The client writes until the reset, and each acknowledged write must be there after the recovery.
fn reset_one_of_two_members(admin: &Admin, victim: &Node, survivor: &Node) {
    let server = admin.api_server(survivor);
    let create = |name: &String| {
        let args = ["create", "configmap", name, "--request-timeout=10s", "--server", &server];
        admin.fixture.bed.kubectl(&args).is_ok()
    };
    create_marker(&admin.fixture, "with-two-members");
    let mut acknowledged = Vec::new();
    std::thread::scope(|scope| {
        let reset = scope.spawn(|| admin.run(victim, "kubeadm reset --force"));
        let names = (0..).map(|number| format!("during-the-reset-{number}"));
        acknowledged.extend(names.take_while(|_| !reset.is_finished()).filter(create));
    });

    let command = format!("/{OPERATOR}/bin/keeper recover");
    admin.fixture.until("doctor names the command", LIMIT, || {
        let (code, findings) = doctor(survivor, &admin.fixture, &[]);
        code == 3 && findings.contains(&format!("`{command}`"))
    });
    let recovered = admin.run(survivor, &format!("echo y | {command}"));
    assert!(recovered.contains("has every acknowledged write"));
    admin.fixture.bed.wait_api().unwrap();
    admin.fixture.assert_has_marker("with-two-members");
    let listed = kubectl(&admin.fixture, &["get", "configmaps", "--output=name"]);
    for name in acknowledged {
        assert!(listed.contains(&format!("/{name}\n")), "{name} is lost");
    }
}

/// kubeadm then runs its own etcd, so the data of boot etcd is not the cluster's.
fn init_without_the_written_file(admin: &Admin, first: &Node) {
    let [boot, init, pivot] = admin.first_commands();
    admin.run(first, &format!("{boot}\n{}", init.replace("kubeadm-boot.yaml", "kubeadm.yaml")));
    let (code, refusal) = admin.attempt(first, &pivot);
    assert!(code == 6 && refusal.contains("kubeadm runs its own etcd"));
    assert!(!admin.run_with_kubectl(first, "kubectl get crds").contains("etcdclusters"));
    reset_as_boot_advises(admin, first);
}

fn start_afresh(admin: &Admin, first: &Node) {
    let [boot, init, _] = admin.first_commands();
    admin.run(first, &format!("{boot}\n{init}\n{boot}"));
    reset_as_boot_advises(admin, first);
}

/// Follows what `boot` prints after `kubeadm reset`.
fn reset_as_boot_advises(admin: &Admin, first: &Node) {
    let [boot, ..] = admin.first_commands();
    admin.run(first, "kubeadm reset --force");
    let (code, refusal) = admin.attempt(first, &boot);
    assert_eq!(code, 6);
    admin.run(first, &line_with(&refusal, "kubeadm reset --force"));
    admin.run(first, &line_with(&refusal, "rm -rf"));
}

fn join_without_relay(admin: &Admin, second: &Node, prepare: &str, join: &str) {
    let mut command = node::inside(second).unwrap();
    let mut join = KillOnDrop(command.args(["sh", "-c", &admin.join_line(join)]).spawn().unwrap());
    let api_server =
        admin.fixture.bed.layout.disk(second, "etc/kubernetes/manifests/kube-apiserver.yaml");
    admin.fixture.until("the join has written the API server", LIMIT, || api_server.exists());
    let (code, findings) = doctor(second, &admin.fixture, &[]);
    assert!(code != 0 && findings.contains("etcd-operator boot --join"));
    admin.run(second, prepare);
    assert!(join.0.wait().unwrap().success());
    admin.until_api_server_is_ready(second);
}

/// The API server must accept the renewed file, also after a restart.
fn renew_by_hand(admin: &Admin, first: &Node) {
    let renewed = recover(first, &["renew-certs", "--force"]).unwrap();
    assert!(renewed.contains("api-server/client.crt is still valid: renewed for 127.0.0.1"));
    admin.run(first, &format!("rm /{OPERATOR}/api-server/client.crt"));
    let file = admin.fixture.bed.layout.disk(first, OPERATOR).join("api-server/client.crt");
    admin.fixture.until("the agent has installed the certificate again", LIMIT, || file.exists());
    wait_ready(&admin.fixture, "kube-etcd", 1, LIMIT);
}

fn name_local_etcd(admin: &Admin) {
    let entry = "--output=jsonpath={.data.ClusterConfiguration}";
    let external =
        kubectl(&admin.fixture, &["get", "configmap", "kubeadm-config", "-n", NAMESPACE, entry]);
    let store = |config: &str| {
        let patch = serde_json::json!({"data": {"ClusterConfiguration": config}}).to_string();
        kubectl(
            &admin.fixture,
            &["patch", "configmap", "kubeadm-config", "-n", NAMESPACE, "-p", &patch],
        );
    };
    store(&external.replace("external:", "local:"));
    admin.fixture.plugin(&["status"], 0, &["still has etcd.local"]);
    store(&external);
}
