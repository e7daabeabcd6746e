//! The commands behind a load balancer that closes connections, as it does when `/readyz` of an API
//! server fails for a moment.

use std::io;
use std::net::{TcpListener, TcpStream};
use std::thread;

use serde_json::{Value, json};

use super::harness::{AGENT, Cluster, IMAGE};
use super::lossy_proxy::{Loss, run_with_losses};

/// No controller runs, so this times out.
const PIVOT: &str = "pivot --timeout=1 --boot-endpoint https://192.0.2.1:12379";

fn pivot_request(cluster: &Cluster) -> Value {
    cluster.get("kube-system", "etcd/kube-etcd")["spec"]["selfHosted"].take()
}

#[test]
#[ignore = "needs etcd and Kubernetes; long"]
fn a_pivot_that_was_requested_is_followed_to_its_timeout() {
    let cluster = Cluster::up();
    cluster.first_install("").ok();

    // The first run creates the EtcdCluster, and the second resumes its pivot.
    for method in ["POST", "PATCH"] {
        let loss = Loss { method, resource: "etcdclusters", meanwhile: None };
        run_with_losses(&cluster, PIVOT, &loss).fails(4, &[]);
        assert_eq!(pivot_request(&cluster)["holdBootRemoval"], true, "{method}");
    }
}

#[test]
#[ignore = "needs etcd and Kubernetes; long"]
fn a_repeated_request_does_not_resume_a_pivot_that_was_just_stopped() {
    let cluster = Cluster::up();
    cluster.first_install("").ok();

    for (method, field) in [("POST", "abort"), ("PATCH", "abort"), ("PATCH", "holdBootRemoval")] {
        let patch = json!({"spec": {"selfHosted": {field: true}}});
        let stop = format!("kubectl patch -n kube-system etcd kube-etcd --type=merge -p '{patch}'");
        let loss = Loss { method, resource: "etcdclusters", meanwhile: Some(&stop) };
        run_with_losses(&cluster, PIVOT, &loss).fails(6, &["someone else changed kube-etcd"]);
        assert_eq!(pivot_request(&cluster)[field], true, "{method} {field}");
    }
}

#[test]
#[ignore = "needs etcd and Kubernetes; long"]
fn ctrl_c_ends_the_repeated_cleanup_of_a_check() {
    let cluster = Cluster::up();
    cluster.first_install("").ok();
    let ctrl_c = "kill -INT $(cat command.pid)";
    let loss = Loss { method: "DELETE", resource: "etcdclusters", meanwhile: Some(ctrl_c) };

    let check = run_with_losses(&cluster, &format!("{PIVOT} --check"), &loss);

    check.fails(130, &["run the command again to delete the objects of the check"]);
}

#[test]
#[ignore = "needs etcd and Kubernetes; long"]
fn an_installation_and_its_removal_are_completed_and_a_newer_object_stays() {
    let cluster = Cluster::up();

    let install = format!("install --no-wait --image {IMAGE} --ca-cert ca.crt --ca-key ca.key");
    let loss = Loss { method: "PATCH", resource: "daemonsets", meanwhile: None };
    run_with_losses(&cluster, &install, &loss).ok();
    let pod = &cluster.get("kube-system", AGENT)["spec"]["template"]["spec"];
    assert_eq!(pod["containers"][0]["image"], IMAGE);

    let account = "-n kube-system serviceaccount etcd-operator-agent";
    let create_again = format!("kubectl create {account}");
    let resource = "serviceaccounts/etcd-operator-agent";
    let loss = Loss { method: "DELETE", resource, meanwhile: Some(&create_again) };
    run_with_losses(&cluster, "uninstall", &loss).ok();
    cluster.run(&format!("kubectl get -n kube-system {AGENT}")).fails(1, &["NotFound"]);
    cluster.run(&format!("kubectl get {account}")).ok();
}

/// A load balancer without a healthy backend closes connections during the TLS handshake.
fn write_kubeconfig_of_balancer_that_closes_two_connections(cluster: &Cluster) {
    let url = cluster.run("kubectl config view -o jsonpath='{.clusters[0].cluster.server}'").ok();
    let api_address = url.trim_start_matches("https://").to_owned();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    cluster
        .run(&format!("sed 's/{api_address}/{address}/' $KUBECONFIG > api/balanced.kubeconfig"))
        .ok();
    thread::spawn(move || {
        // A skipped connection is closed.
        for client in listener.incoming().flatten().skip(2) {
            let server = TcpStream::connect(&api_address).unwrap();
            for (from, to) in [(&client, &server), (&server, &client)] {
                let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                thread::spawn(move || io::copy(&mut from, &mut to));
            }
        }
    });
}

#[test]
#[ignore = "needs etcd and Kubernetes; long"]
fn a_load_balancer_that_has_no_backend_at_first_is_waited_for() {
    let cluster = Cluster::up();
    write_kubeconfig_of_balancer_that_closes_two_connections(&cluster);

    cluster.first_install("--kubeconfig api/balanced.kubeconfig").ok();

    assert_eq!(cluster.get("kube-system", AGENT)["kind"], "DaemonSet");
}

#[test]
#[ignore = "needs etcd and Kubernetes; long"]
fn the_plugin_reconnects_to_a_load_balancer_that_has_no_backend_at_first() {
    let cluster = Cluster::up();
    cluster.first_install("").ok();
    write_kubeconfig_of_balancer_that_closes_two_connections(&cluster);

    let members = cluster.run("etcd-operator ctl members --kubeconfig api/balanced.kubeconfig");

    // Only the API server can have said that.
    members.fails(1, &["there is no EtcdCluster in namespace kube-system"]);
}
