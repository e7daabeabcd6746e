//! What `recover` does to the control plane. It runs in a PID namespace of its own, where it sees
//! only this test's stand-ins for the kubelet and the pods.

use std::fs;
use std::process::{Command, Output};

use etcd_operator_test_etcd::Member;
use serde_json::json;

use super::harness::{command, count_keys, damage, database, static_pods, text_of, write_keys};
use crate::keeper::common::{Bed, Node, port};

/// `start NAME FLAG` starts a process of that name, which reports a SIGTERM.
const START: &str = r#"start() {
    read -r < <(exec -a "$1" bash -c \
        'trap "echo ended $0 $1 >&2; exit" TERM; echo; sleep infinity & wait' "$1" "$2")
}"#;

/// Runs `recover` after a script that starts the node's processes.
fn recover_beside(processes: &str, node: &Node, args: &[&str]) -> Result<String, String> {
    text_of(&output_beside(processes, node, args))
}

fn output_beside(processes: &str, node: &Node, args: &[&str]) -> Output {
    let recover = command(node, args);
    let mut unshare = Command::new("unshare");
    unshare.args(["--map-root-user", "--pid", "--kill-child", "--mount-proc", "bash", "-c"]);
    unshare.arg(format!("{START}\n{processes}\n\"$0\" \"$@\""));
    unshare.arg(recover.get_program()).args(recover.get_args()).output().unwrap()
}

/// An etcd that answers `/readyz` over TLS, in the place of the restarted API server.
fn ready_server(secure_port: u16) -> Member {
    let mut etcd = Member::new("api", "http");
    etcd.set_flag("listen-client-urls", format!("https://127.0.0.1:{secure_port}"));
    etcd.set_flag("auto-tls", "true");
    etcd.start_alone();
    etcd
}

#[test]
#[ignore = "needs etcd and root; long"]
fn the_api_server_is_restarted_and_the_controller_manager_never_sees_a_partial_result() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("cp1");
    write_keys(&bed, &node, 0..20);
    node.power_off();
    damage(&database(&node));
    fs::remove_dir_all(node.data_dir().join("member/wal")).unwrap();
    node.start_keeper();

    let secure_port = port();
    let _ready = ready_server(secure_port);
    let own = format!("--secure-port={secure_port}");
    let words = json!(["kube-apiserver", format!("--etcd-servers={}", node.client()), own]);
    let pods = static_pods(&node);
    let controller_manager = pods.join("kube-controller-manager.yaml");
    fs::create_dir(&pods).unwrap();
    let manifest = json!({"spec": {"containers": [{"command": words}]}});
    fs::write(pods.join("kube-apiserver.yaml"), manifest.to_string()).unwrap();
    let words = ["kube-controller-manager", "--kubeconfig=own"];
    let manifest = json!({"spec": {"containers": [{"command": words}]}});
    fs::write(&controller_manager, manifest.to_string()).unwrap();
    let without_kubelet = format!(
        "start kube-apiserver {own}; start kube-apiserver --secure-port={}; \
         start kube-controller-manager --kubeconfig=own; \
         start kube-controller-manager --kubeconfig=other",
        port()
    );
    let all = format!("{without_kubelet}; start kubelet");
    let flags = ["--yes", "--accept-partial"];

    let refused = recover_beside(&without_kubelet, &node, &flags).unwrap_err();
    assert!(refused.contains("the kubelet is not running") && !refused.contains("ended kube"));
    assert_eq!(node.state().recovery, None);

    // A failure that changes no data puts the manifest back. The keeper expects a directory here.
    fs::create_dir_all(node.paths.recovery()).unwrap();
    fs::write(node.paths.recovery().join("data"), "").unwrap();
    let failed = recover_beside(&all, &node, &flags).unwrap_err();
    assert!(failed.contains("old data is still in place") && !failed.contains("ended kube-api"));
    assert!(controller_manager.exists());

    let recovered = recover_beside(&all, &node, &flags).unwrap();
    let ended = recovered.lines().filter_map(|line| line.trim_end().strip_prefix("ended "));
    assert_eq!(
        Vec::from_iter(ended),
        ["kube-controller-manager --kubeconfig=own", &format!("kube-apiserver {own}")]
    );
    assert!(recovered.contains("The API server on this node serves"));
    assert!(!controller_manager.exists());

    let again = recover_beside(&all, &node, &flags).unwrap();
    assert!(again.contains("nothing to recover") && !again.contains("ended kube"));
    let (_, start) = again.split_once("start it: ").unwrap();
    assert!(Command::new("sh").args(["-c", start]).status().unwrap().success());
    assert!(controller_manager.exists());
}

#[test]
#[ignore = "needs etcd and root"]
fn restart_ends_only_the_named_programs_of_this_nodes_static_pods() {
    let bed = Bed::new();
    let node = bed.bootstrapped("cp1");
    let own = format!("--secure-port={}", port());
    let pods = static_pods(&node);
    fs::create_dir(&pods).unwrap();
    for words in [
        vec!["kube-apiserver", "--etcd-servers=https://127.0.0.1:2379", &own],
        vec!["kube-scheduler", "--kubeconfig=own"],
    ] {
        let manifest = json!({"spec": {"containers": [{"command": words}]}});
        fs::write(pods.join(format!("{}.yaml", words[0])), manifest.to_string()).unwrap();
    }
    // An API server of a hosted control plane has a network of its own, and may have the same port.
    let hosted = format!("export -f start; unshare --net bash -c 'start kube-apiserver {own}'");
    // `bash keeper --dir DIR` has the arguments of a keeper.
    let keeper = r#"trap "echo ended keeper $2 >&2; exit" TERM; echo; sleep infinity & wait"#;
    fs::write(bed.tmp.path().join("keeper"), keeper).unwrap();
    let dir = node.paths.dir.display();
    let keepers = format!(
        "cd {}; read -r < <(bash keeper --dir {dir}); read -r < <(bash keeper --dir /other)",
        bed.tmp.path().display()
    );
    let without_kubelet = format!(
        "start kube-apiserver {own}; {hosted}; start kube-scheduler --kubeconfig=own; \
         start kube-scheduler --kubeconfig=other; start kube-controller-manager --kubeconfig=own"
    );
    let all = format!("{without_kubelet}; {keepers}; start kubelet");
    let restart = |processes: &str, programs: &[&str]| {
        let flags = ["restart", "--static-pod-path", pods.to_str().unwrap()];
        recover_beside(processes, &node, &[&flags[..], programs].concat())
    };

    let refused = restart(&without_kubelet, &["kube-scheduler"]).unwrap_err();
    assert!(refused.contains("the kubelet is not running") && !refused.contains("ended "));
    let refused = restart(&all, &["kube-controller-manager"]).unwrap_err();
    assert!(refused.contains("manager.yaml does not exist") && !refused.contains("ended "));

    let said = restart("start kubelet", &["etcd"]).unwrap();
    assert!(said.contains("none was stopped") && !said.contains("is stopped"), "{said}");

    let said = restart(&all, &["kube-apiserver", "kube-scheduler", "etcd"]).unwrap();
    let ended = said.lines().filter_map(|line| line.trim_end().strip_prefix("ended "));
    assert_eq!(
        Vec::from_iter(ended),
        [
            format!("kube-apiserver {own}").as_str(),
            "kube-scheduler --kubeconfig=own",
            &format!("keeper {dir}")
        ]
    );
}

#[test]
#[ignore = "needs etcd and root; long"]
fn an_api_server_that_keeps_its_old_cache_makes_the_exit_code_3() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("cp1");
    write_keys(&bed, &node, 0..20);
    node.power_off();
    damage(&database(&node));
    node.start_keeper();
    // It responds, and its process is out of the command's sight.
    let secure_port = port();
    let _stale = ready_server(secure_port);
    let servers = format!("--etcd-servers={}", node.client());
    let words = json!(["kube-apiserver", servers, format!("--secure-port={secure_port}")]);
    let manifest = json!({"spec": {"containers": [{"command": words}]}});
    fs::create_dir(static_pods(&node)).unwrap();
    fs::write(static_pods(&node).join("kube-apiserver.yaml"), manifest.to_string()).unwrap();

    let output = output_beside("start kubelet", &node, &["--yes"]);
    let said = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    assert!(said.contains("Not restarted") && said.contains("Restart "), "{said}");
    assert_eq!(count_keys(&bed, &node), 20);
}
