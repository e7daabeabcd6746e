//! Replaces the CA with the command of `docs/runbooks/key-leaked.md`.

use std::fs::{self, File};

use etcd_operator_bed::faults::{self, Process};
use etcd_operator_bed::layout::Node;
use etcd_operator_bed::node;

use super::credentials::Credentials;
use super::page::{Admin, LIMIT};
use crate::support::KillOnDrop;
use crate::support::objects::NAMESPACE;
use crate::support::runbook::Runbook;

/// The command's exit code after a signal.
const UNFINISHED: i32 = 4;

/// Runs the command on the first of `nodes` under the exactly-once client, interrupts it, and runs it
/// again. `nodes` are all control-plane nodes, at least three, and each has a member.
pub fn rotate_ca(admin: &Admin, nodes: &[Node]) {
    let page = Runbook::page(&admin.fixture, "key-leaked.md").section("2. Replace the CA");
    let command = format!("{} <<< y", page.filled(&["kubectl etcd rotate-ca"], &[]));
    let ready = "kubectl -n kube-system wait etcd/kube-etcd --timeout=10m --for=condition=Ready";
    admin.run_with_kubectl(&nodes[0], ready);
    let old = Credentials::copy(admin, "before-rotate-ca", nodes);
    old.assert_accepted(nodes);
    let restarts_before = Vec::from_iter(nodes.iter().map(|node| restarts(admin, node)));

    // Requests to an API server fail while it restarts. The operator goes by the nodes' names, so the
    // client uses the last until the first is back.
    let mut by_name = nodes.to_vec();
    by_name.sort_by(|one, other| one.name.cmp(&other.name));
    let (first, last) = (&by_name[..1], &by_name[by_name.len() - 1..]);
    let first_process = faults::find(&first[0], Process::KubeApiserver).unwrap();
    let log = admin.fixture.bed.layout.shared().join("rotate-ca.log");
    let mut second_run = None;
    admin.unnoticed("the new CA, up to the first API server's restart", last, || {
        run_and_interrupt(admin, &nodes[0], &command);
        second_run = Some(start(&nodes[0], &command, File::create(&log).unwrap()));
        admin.fixture.until("the first API server has started again", LIMIT, || {
            let running = faults::find(&first[0], Process::KubeApiserver).unwrap();
            running.iter().any(|process| !first_process.contains(process))
        });
        admin.until_api_server_is_ready(&first[0]);
    });
    let mut second_run = second_run.unwrap();
    admin.unnoticed("the rest of the CA's replacement", first, || {
        let exit = second_run.0.wait().unwrap();
        let said = fs::read_to_string(&log).unwrap();
        println!("{said}");
        assert!(exit.success(), "{exit}: {}", admin.fixture.explain());
        // The command promises that nothing is left to do.
        old.assert_refused(nodes);
        assert_continued_and_proved(&said, nodes);
    });

    // The bed's own client of etcd needs a certificate of the new CA, like any other.
    admin.fixture.bed.take_credentials_of_boot(&nodes[0]).unwrap();
    let new = Credentials::copy(admin, "after-rotate-ca", nodes);
    new.assert_no_key_is_shared_with(&old, nodes);
    new.assert_accepted(nodes);
    for (node, before) in nodes.iter().zip(restarts_before) {
        admin
            .fixture
            .until("the kubelet reports the restart", LIMIT, || restarts(admin, node) > before);
        assert_eq!(restarts(admin, node), before + 1, "the API server on {}", node.name);
    }
    let get = |what: &str| {
        admin.run_with_kubectl(&nodes[0], &format!("kubectl -n {NAMESPACE} get {what}"))
    };
    assert_eq!(get("secret etcd-ca -o jsonpath='{.data.tls\\.key}'").trim(), "");
    assert_eq!(get("secret kubeadm-certs --ignore-not-found -o name").trim(), "");
}

/// Ends the command while the members load the new CA.
fn run_and_interrupt(admin: &Admin, on: &Node, command: &str) {
    let script = format!(
        r#"export KUBECONFIG=/etc/kubernetes/admin.conf
{command} &
command=$!
kubectl -n kube-system wait etcd/kube-etcd --timeout=5m \
  --for=jsonpath='{{.status.conditions[?(@.type=="CaCurrent")].reason}}'=CaNotLoaded || true
kill -TERM $command
wait $command"#
    );
    let (code, said) = admin.attempt(on, &script);
    let was_loading = said.contains("condition met");
    assert!(code == UNFINISHED && was_loading, "{said}: {}", admin.fixture.explain());
}

fn start(on: &Node, command: &str, log: File) -> KillOnDrop {
    let mut bash = node::shell(on).unwrap();
    let (program, input) = command.split_once(" <<<").unwrap();
    let kubeconfig = "export KUBECONFIG=/etc/kubernetes/admin.conf";
    bash.args(["-c", &format!("{kubeconfig}\nexec {program} --timeout 20m <<<{input}")]);
    KillOnDrop(bash.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap())
}

fn assert_continued_and_proved(said: &str, nodes: &[Node]) {
    assert!(said.contains("is not finished.") && said.contains("Continue?"), "{said}");
    for node in nodes {
        let rows = said.lines().filter(|line| line.starts_with(&format!("{} ", node.name)));
        let rows = Vec::from_iter(rows.filter(|row| row.contains(" refused ")));
        for port in ["client port", "peer port", "HTTP port", "relay"] {
            assert!(rows.iter().any(|row| row.contains(port)), "{} {port}: {said}", node.name);
        }
    }
}

fn restarts(admin: &Admin, node: &Node) -> u32 {
    let pod = format!("kube-apiserver-{}", node.name);
    let count = "--output=jsonpath={.status.containerStatuses[0].restartCount}";
    let get = ["get", "pod", &pod, "-n", "kube-system", count, "--server", &admin.api_server(node)];
    admin.fixture.bed.kubectl(&get).unwrap().trim().parse().unwrap()
}
