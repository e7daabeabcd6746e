//! An adoption without the operator's commands, on the oldest version of Kubernetes.

use etcd_operator_bed::faults::{self, Process, Signal};
use etcd_operator_bed::layout::Node;
use serde_json::json;

use crate::support::kubeadm::LIMIT;
use crate::support::objects::{get, object, status};
use crate::support::on_node::{OPERATOR, keeper_state, occupy_port};
use crate::support::user::User;
use crate::support::{Fixture, text_of};

#[test]
#[ignore = "needs a test bed, etcd 3.5 and Kubernetes 1.30; soak"]
fn kubernetes_1_30_is_adopted_with_the_chart_although_the_agent_is_late() {
    let user = User::on(Fixture::kubeadm_of("1.30", 1));
    let (fixture, node) = (&user.fixture, &user.fixture.bed.options().all()[0]);
    user.run("helm -n kube-system install op ./*.tgz --wait --set kubeadm.enabled=true");
    let refused = user.attempt("etcd-operator adopt --image other.test/operator:1");
    assert!(text_of(&refused).contains("use its values") && refused.status.code() == Some(6));

    // A port that is in use keeps the check from passing.
    let listener = occupy_port(node, 2382);
    let pods = || fixture.files(node, "etc/kubernetes/manifests").len();
    assert_eq!(user.attempt("etcd-operator adopt --check").status.code(), Some(3));
    assert_eq!(pods(), 4, "the pods of the failed check are left");
    fixture.patch_spec(&json!({"kubeadm": {"release": false}}));
    fixture.until("the check has its pods", LIMIT, || pods() == 7);
    user.run("kubectl -n kube-system delete etcd kube-etcd");
    fixture.until("its files are gone", LIMIT, || {
        status(fixture, "etcdmember", "kube-etcd-cp1")["kubeadm"]["installed"] == false
    });
    assert_eq!(pods(), 4);
    drop(listener);

    fixture.bed.apply(&object("EtcdCluster", "kube-etcd", &json!({"kubeadm": {}}))).unwrap();
    miss_the_first_takeover(fixture, node);
    fixture.until_adopted(1, LIMIT);
    assert!(get(fixture, "etcdbackup", "default")["spec"]["continuous"].is_object());

    assert!(user.run("etcd-operator release").contains("helm uninstall op"));
    user.run("helm -n kube-system uninstall op");
    fixture.assert_left_to_kubeadm(node);
}

/// Pauses the agent for as long as the keeper waits for it, as a busy machine may.
fn miss_the_first_takeover(fixture: &Fixture, node: &Node) {
    let signal = |process, signal| faults::signal(node, process, signal).map(drop).unwrap();
    let etcd = faults::find(node, Process::Etcd).unwrap();
    fixture.until("the keeper is prepared", LIMIT, || {
        let state = keeper_state(node, fixture);
        state["reason"] == "StoodAside" && state["etcdVersion"].is_string()
    });
    signal(Process::Keeper, Signal::Pause);
    let order = fixture.bed.layout.disk(node, OPERATOR).join("order.json");
    fixture.until("the takeover is requested", LIMIT, || {
        std::fs::read_to_string(&order).unwrap().contains("adopt-")
    });
    signal(Process::Agent, Signal::Pause);
    signal(Process::Keeper, Signal::Resume);
    fixture.until("the keeper waits", LIMIT, || fixture.is_held(node));
    fixture.until("the keeper gives up", LIMIT, || !fixture.is_held(node));
    assert_eq!(faults::find(node, Process::Etcd).unwrap(), etcd);
    signal(Process::Agent, Signal::Resume);
}
