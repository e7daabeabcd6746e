//! What other people's nodes and tools put in the way. Each advice is followed literally.

use etcd_operator_bed::faults::{self, Process};
use etcd_operator_bed::layout::{Node, OPERATOR_IMAGE};
use etcd_operator_bed::node;
use serde_json::{Value, json};

use crate::history::accidents::{plugin, run};
use crate::history::until_recorded;
use crate::support::backups::create_marker;
use crate::support::kubeadm::LIMIT;
use crate::support::{Fixture, space, text_of};

const AGENT: &str = "-n kube-system daemonset/etcd-operator-agent";
/// The pods that kubespray's timer removes. The expression is not anchored, so it matches every pod
/// with `etcd` in its name.
const RESTARTED_BY_KUBESPRAY: &str = "kube-(scheduler|controller-manager|apiserver)|etcd";

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn a_missing_image_and_a_denied_signal_are_found_before_etcd_is_touched() {
    let fixture = Fixture::kubeadm(1);
    let node = &fixture.bed.options().all()[0];
    let etcd = faults::find(node, Process::Etcd).unwrap();
    a_missing_image_ends_the_check(&fixture, node);
    a_denied_signal_is_a_finding(&fixture, node);
    assert_eq!(faults::find(node, Process::Etcd).unwrap(), etcd);
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn one_node_outlives_kubesprays_renewal_and_the_loss_of_all_cluster_role_bindings() {
    let fixture = Fixture::adopted(1);
    let node = &fixture.bed.options().all()[0];
    certificates_are_renewed_as_by_kubespray(&fixture, node);
    undelete_names_the_bindings_that_it_needs(&fixture, node);
}

fn shell(node: &Node, script: &str) -> String {
    node::exec(node, &["bash", "-ec", script]).unwrap()
}

fn a_missing_image_ends_the_check(fixture: &Fixture, node: &Node) {
    let image = "localhost/etcd-operator:forgotten";
    let mut check =
        fixture.operator_command(&["adopt", "--check", "--timeout=400", "--image", image]);
    let output = check.output().unwrap();
    let text = text_of(&output);
    println!("{text}");
    assert_eq!(output.status.code(), Some(4));
    assert!(!text.contains("after 400 s"), "the command has waited for its timeout");

    let load = text.split('`').find(|part| part.starts_with("ctr ")).unwrap();
    let archive = load.split(' ').find(|word| word.ends_with(".oci.tar")).unwrap();
    let images = "ctr -n k8s.io images";
    shell(node, &format!("{images} tag {OPERATOR_IMAGE} {image}"));
    shell(node, &format!("{images} export /var/lib/{archive} {image}; {images} remove {image}"));
    shell(node, &format!("cd /var/lib; {load}"));
    assert!(shell(node, &format!("{images} list name=={image}")).contains("pinned=pinned"));
    fixture.succeed(&mut check);
}

/// The bed has no AppArmor. This seccomp profile has its effect: only signal 0 is allowed.
fn a_denied_signal_is_a_finding(fixture: &Fixture, node: &Node) {
    let profile = json!({
        "defaultAction": "SCMP_ACT_ALLOW",
        "syscalls": [{
            "names": ["kill", "pidfd_send_signal"],
            "action": "SCMP_ACT_ERRNO",
            "args": [{"index": 1, "op": "SCMP_CMP_NE", "value": 0}],
        }],
    });
    let profiles = fixture.bed.layout.disk(node, "var/lib/kubelet/seccomp");
    std::fs::create_dir_all(&profiles).unwrap();
    std::fs::write(profiles.join("no-signals.json"), profile.to_string()).unwrap();
    confine_agent(fixture, &json!({"type": "Localhost", "localhostProfile": "no-signals.json"}));

    // `adopt` would put the default profile back, so the spec asks for another check.
    fixture.patch_spec(&json!({"kubeadm": {"attempt": 9}}));
    let has_passed = |cluster: &Value| {
        cluster["status"]["observedGeneration"] == cluster["metadata"]["generation"]
            && cluster["status"]["kubeadm"]["phase"] == "Checked"
    };
    fixture.until("the check has a result", LIMIT, || {
        let cluster = fixture.cluster();
        has_passed(&cluster) || cluster["status"]["reason"] == "AdoptionRefused"
    });
    plugin(fixture, "status", 3, &["may not signal kubeadm's etcd", "Unconfined"]);

    confine_agent(fixture, &json!({"type": "RuntimeDefault"}));
    fixture.until("the check passes", LIMIT, || has_passed(&fixture.cluster()));
}

fn confine_agent(fixture: &Fixture, profile: &Value) {
    let path = "/spec/template/spec/containers/0/securityContext/seccompProfile";
    let patch = json!([{"op": "replace", "path": path, "value": profile}]);
    run(fixture, &format!("patch {AGENT} --type=json -p {patch}"));
    run(fixture, &format!("rollout status {AGENT} --timeout=300s"));
}

/// Unlike a power cut, this kills the pods and leaves `/run` and the kubelet as they were.
fn certificates_are_renewed_as_by_kubespray(fixture: &Fixture, node: &Node) {
    create_marker(fixture, "before-renewal");
    let members = fixture.untouched().members;
    let pids = || -> Vec<i32> {
        let all = [Process::Keeper, Process::Relay, Process::Agent, Process::Controller];
        all.into_iter().flat_map(|process| faults::find(node, process).unwrap()).collect()
    };
    let pids_before = pids();

    fixture.run_kubeadm(node, &["certs", "renew", "all"]);
    // The sandboxes die too, so the kubelet creates each pod anew.
    let kill_pods = format!(
        r#"pods='labels."io.kubernetes.pod.name"~="{RESTARTED_BY_KUBESPRAY}"'
        for container in $(ctr -n k8s.io containers list --quiet "$pods"); do
            ctr -n k8s.io tasks kill --signal SIGKILL $container &
        done
        wait"#
    );
    shell(node, &kill_pods);
    fixture
        .until("the pods are gone", LIMIT, || pids().iter().all(|pid| !pids_before.contains(pid)));

    fixture.until_api_servers_are_ready();
    fixture.assert_has_marker("before-renewal");
    // A backup needs a controller and an agent that reach etcd, and no old status can pass for it.
    plugin(fixture, "backup", 0, &["Verified"]);
    fixture.until("the status has no warning", LIMIT, || {
        let status = fixture.operator_command(&["ctl", "status"]).output().unwrap();
        text_of(&status).contains(": Healthy\n")
    });
    assert!(fixture.has_stand_in(node) && fixture.is_held(node));
    assert_eq!(fixture.untouched().members, members);
}

fn undelete_names_the_bindings_that_it_needs(fixture: &Fixture, node: &Node) {
    until_recorded(fixture, "default", 1);
    let bindings = run(fixture, "get clusterrolebindings -o name");
    let undelete = format!("undelete --since {} -A --yes", space::revision(fixture) + 1);
    let super_admin = fixture.bed.layout.disk(node, "etc/kubernetes/super-admin.conf");
    let super_admin = super_admin.to_str().unwrap();
    let as_super_admin = format!("--kubeconfig={super_admin}");
    // The load balancer's anonymous health check needs this one binding.
    let all_others = "--field-selector=metadata.name!=system:public-info-viewer";
    run(fixture, &format!("{as_super_admin} delete clusterrolebindings {all_others}"));
    let follow = |advice: &str| {
        let command = advice.lines().find_map(|line| line.strip_prefix("  kubectl ")).unwrap();
        let command = command.replace("/etc/kubernetes/super-admin.conf", super_admin);
        run(fixture, &format!("{as_super_admin} {command}"));
    };

    // Both refusals come first, because kubeadm's binding may also cover the API server.
    let to_admin = plugin(fixture, &undelete, 1, &["admin.conf has its permissions"]);
    let with_all_rights = format!("{undelete} {as_super_admin}");
    follow(&plugin(fixture, &with_all_rights, 1, &["The kubelet refuses the API server"]));
    fixture.until("the kubelet lets the API server in", LIMIT, || {
        fixture.bed.kubectl(&[&as_super_admin, "logs", "-n", "kube-system", "etcd-cp1"]).is_ok()
    });
    follow(&to_admin);

    plugin(fixture, &undelete, 0, &["Brought back"]);
    run(fixture, "delete clusterrolebinding apiserver-kubelet-client");
    assert_eq!(run(fixture, "get clusterrolebindings -o name"), bindings);
}
