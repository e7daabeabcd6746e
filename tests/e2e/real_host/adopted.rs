//! kubeadm's etcd is adopted, is killed for its memory, survives a reboot, and is released.

use super::host::{Host, KUBEADM_FLAGS, VERSION};

const READY: &str = "kubectl -n kube-system wait etcd/kube-etcd --for=condition=Ready --timeout=0";

#[test]
#[ignore = "needs a real host; soak; no lane"]
fn an_adopted_member_comes_back_after_a_kill_for_memory_and_after_a_reboot() {
    let mut host = Host::with_package();
    assert_eq!(host.run("stat --file-system --format %T /sys/fs/cgroup"), "cgroup2fs");
    host.run(&format!(
        "kubeadm init --kubernetes-version $(kubeadm version -o short) {KUBEADM_FLAGS}"
    ));
    host.write("before-adoption");
    let manifest = host.run("sha256sum /etc/kubernetes/manifests/etcd.yaml");

    host.run(&format!(
        "etcd-operator adopt --image localhost/etcd-operator:v{VERSION} --allow-pause"
    ));
    host.write("before-kill");
    kill_for_memory(&host);
    host.write("before-reboot");
    host.until(READY);
    host.assert_confined_without_denial();

    host.power_off();
    host.power_on(0);
    host.write("before-release");
    host.until("kubectl etcd status && etcd-operator doctor");
    host.undelete_from_backup("before-kill");
    host.assert_confined_without_denial();

    host.run("etcd-operator release --allow-pause");
    assert_eq!(host.run("sha256sum /etc/kubernetes/manifests/etcd.yaml"), manifest);
    host.run("kubectl get configmap before-{adoption,kill,reboot,release}");
    host.until("etcd-operator doctor");
    host.assert_no_denial();
}

/// With cgroup v2 the kernel kills all processes of the container, so the keeper dies with etcd.
fn kill_for_memory(host: &Host) {
    let etcd = host.run("pgrep -x etcd");
    let keeper = host.run(&format!("ps -o ppid= {etcd}"));
    host.run(&format!("echo 1M > /sys/fs/cgroup$(cut -d: -f3 /proc/{etcd}/cgroup)/memory.max"));
    for process in [&etcd, &keeper] {
        host.until(&format!("journalctl -k | grep 'out of memory: Killed process {process} '"));
    }
    host.until("pgrep -x etcd");
    host.until("grep -r 'container was killed once' /var/log/pods/kube-system_etcd-kube-etcd-*");
}
