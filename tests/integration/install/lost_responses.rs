//! The commands behind a load balancer that closes connections, as it does when `/readyz` of an API
//! server fails for a moment.

use std::collections::HashSet;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;

use super::harness::{AGENT, Cluster, IMAGE};
use crate::api::harness::Running;

/// The first lines of the requests whose response was dropped.
type Lost = Arc<Mutex<HashSet<String>>>;

/// Starts `kubectl proxy`, which serves the API without TLS, and returns its address.
fn plain_api(cluster: &Cluster) -> (Running, String) {
    let kubectl = cluster.run("command -v kubectl").ok();
    let mut command = Command::new(kubectl.trim());
    command.args(["proxy", "--port=0", "--kubeconfig"]);
    command.arg(cluster.shell.path("api/admin.kubeconfig"));
    let mut proxy = Running(command.stdout(Stdio::piped()).spawn().unwrap());
    let mut greeting = String::new();
    BufReader::new(proxy.0.stdout.as_mut().unwrap()).read_line(&mut greeting).unwrap();
    (proxy, greeting.split_whitespace().last().unwrap().to_owned())
}

/// Starts a load balancer in front of `api`, and writes `lossy.kubeconfig` for it.
fn start_load_balancer(cluster: &Cluster, api: String) -> Lost {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    for step in [
        &format!("set-cluster lossy --server=http://{address}"),
        "set-credentials nobody --token=unused",
        "set-context lossy --cluster=lossy --user=nobody",
        "use-context lossy",
    ] {
        cluster.run(&format!("kubectl config --kubeconfig=lossy.kubeconfig {step}")).ok();
    }
    let lost = Lost::default();
    let shared = Arc::clone(&lost);
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let (api, lost) = (api.clone(), Arc::clone(&shared));
            thread::spawn(move || forward(&client, &api, &lost));
        }
    });
    lost
}

/// Passes one request on. The first with each method and URL is executed, but gets no response.
fn forward(mut client: &TcpStream, api: &str, lost: &Lost) -> io::Result<()> {
    let mut request = BufReader::new(client);
    let lines = request.by_ref().lines().map_while(Result::ok);
    let mut head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let Some(first_line) = head.first().cloned() else { return Ok(()) };
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    // The proxy adds its own credentials.
    head.retain(|line| !line.starts_with("authorization:"));

    let mut server = TcpStream::connect(api)?;
    write!(server, "{}\r\nconnection: close\r\n\r\n", head.join("\r\n"))?;
    io::copy(&mut request.take(length.unwrap_or(0)), &mut server)?;
    let mut response = Vec::new();
    server.read_to_end(&mut response)?;

    let is_first = lost.lock().unwrap().insert(first_line);
    if is_first { Ok(()) } else { client.write_all(&response) }
}

fn assert_lost(lost: &Lost, method: &str, resource: &str) {
    let lost = lost.lock().unwrap();
    let is_wanted = |line: &String| line.starts_with(method) && line.contains(resource);
    assert!(lost.iter().any(is_wanted), "no {method} of {resource} in {lost:#?}");
}

#[test]
#[ignore = "needs etcd and Kubernetes"]
fn a_pivot_that_was_requested_is_followed_to_its_timeout() {
    let cluster = Cluster::up();
    cluster.first_install("").ok();
    let (_proxy, api) = plain_api(&cluster);
    let lost = start_load_balancer(&cluster, api);

    // No controller runs, so the command times out, and must then keep boot etcd.
    let pivot = cluster.run(
        "etcd-operator pivot --kubeconfig lossy.kubeconfig --timeout=1 \
         --boot-endpoint https://192.0.2.1:12379",
    );

    pivot.fails(4, &[]);
    let spec = &cluster.get("kube-system", "etcd/kube-etcd")["spec"];
    assert_eq!(spec["selfHosted"]["holdBootRemoval"], true);
    assert_lost(&lost, "POST", "etcdclusters");
}

#[test]
#[ignore = "needs etcd and Kubernetes"]
fn an_installation_and_its_removal_are_completed() {
    let cluster = Cluster::up();
    let (_proxy, api) = plain_api(&cluster);
    let lost = start_load_balancer(&cluster, api);

    cluster.first_install("--kubeconfig lossy.kubeconfig").ok();
    let pod = &cluster.get("kube-system", AGENT)["spec"]["template"]["spec"];
    assert_eq!(pod["containers"][0]["image"], IMAGE);
    assert_lost(&lost, "PATCH", "daemonsets");

    cluster.run("etcd-operator uninstall --kubeconfig lossy.kubeconfig").ok();
    cluster.run(&format!("kubectl get -n kube-system {AGENT}")).fails(1, &["NotFound"]);
    assert_lost(&lost, "DELETE", "daemonsets");
}

/// A load balancer without a healthy backend closes connections during the TLS handshake.
#[test]
#[ignore = "needs etcd and Kubernetes"]
fn a_load_balancer_that_has_no_backend_at_first_is_waited_for() {
    let cluster = Cluster::up();
    let url = cluster.run("kubectl config view -o jsonpath='{.clusters[0].cluster.server}'").ok();
    let api = url.trim_start_matches("https://").to_owned();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    cluster.run(&format!("sed 's/{api}/{address}/' $KUBECONFIG > api/balanced.kubeconfig")).ok();
    thread::spawn(move || {
        // A skipped connection is closed.
        for client in listener.incoming().flatten().skip(2) {
            let server = TcpStream::connect(&api).unwrap();
            for (from, to) in [(&client, &server), (&server, &client)] {
                let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                thread::spawn(move || io::copy(&mut from, &mut to));
            }
        }
    });

    cluster.first_install("--kubeconfig api/balanced.kubeconfig").ok();

    assert_eq!(cluster.get("kube-system", AGENT)["kind"], "DaemonSet");
}
