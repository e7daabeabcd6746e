//! `make demo-kind`, by a user who is not root and has neither Go nor kubectl nor jq.

use super::host::{Host, NODE_IMAGE};

const CLUSTER: &str = "etcd-operator-demo";

/// Lists what the user has in Docker and in `~/.kube`.
const BELONGINGS: &str = "docker ps --all --format '{{.Names}} {{.State}}'
    docker volume ls --quiet
    docker image ls --quiet
    find ~/.kube -printf '%p %T@\\n'";

fn demo() -> String {
    // Without root, this falls back to `make demo-kind`.
    format!("make demo NODE_IMAGE={NODE_IMAGE}")
}

/// A host whose user has a kubeconfig, and a container that kind takes for another cluster.
fn host_in_use() -> Host {
    let host = Host::start();
    host.run(&format!(
        "mkdir ~/.kube
        echo 'current-context: production' > ~/.kube/config
        docker create --name kind-control-plane --label io.x-k8s.kind.cluster=kind {NODE_IMAGE}"
    ));
    host
}

#[test]
#[ignore = "needs a test bed and kind; core soak"]
fn no_request_fails_in_the_pivot_the_scaling_or_the_loss_of_the_leader() {
    let host = host_in_use();
    assert_ne!(host.run("id -u"), "0");
    assert_eq!(host.attempt("command -v go kubectl jq").output, "");
    let belongings = host.run(BELONGINGS);

    let output = host.run_urgently(&demo());

    let reports = Vec::from_iter(output.lines().filter(|line| line.contains("requests failed")));
    assert_eq!(reports.len(), 4);
    assert!(reports.iter().all(|report| report.starts_with("0 of ")), "{reports:?}");
    assert_eq!(host.run(BELONGINGS), belongings);
}

#[test]
#[ignore = "needs a test bed and kind; soak"]
fn a_demo_that_cannot_finish_says_why_and_removes_only_its_own_cluster() {
    let host = host_in_use();
    let belongings = host.run(BELONGINGS);
    missing_prerequisites_are_named(&host);

    host.run(&interrupted(&demo()));
    assert_eq!(host.run(BELONGINGS), belongings, "after Ctrl-C");

    a_failure_keeps_the_logs(&host);
    assert_eq!(host.run(BELONGINGS), belongings, "after a failure");

    host.run(&interrupted(&format!("{} KEEP=1", demo())));
    assert_fails(&host, &demo(), &["exists already", "kind delete cluster"]);
    assert_eq!(host.run(&format!("kind get nodes --name {CLUSTER} | wc -l")), "3");
}

fn assert_fails(host: &Host, script: &str, messages: &[&str]) {
    let outcome = host.attempt(script);
    assert!(!outcome.has_succeeded, "succeeded: {script}");
    for message in messages {
        assert!(outcome.output.contains(message), "{script} does not say {message:?}");
    }
}

fn missing_prerequisites_are_named(host: &Host) {
    assert_fails(
        host,
        "mkdir ~/bare
        ln -s /usr/bin/{bash,dirname,make,mkdir,sed,uname} ~/bare/
        PATH=~/bare PREBUILT= make demo-kind",
        &["Docker is missing", "kind is missing", "Rust is missing", "C library is missing"],
    );
    let without_engine = "DOCKER_HOST=unix://$HOME/no-engine.sock make demo-kind";
    assert_fails(host, without_engine, &["Docker does not answer", "no-engine.sock"]);
    assert_fails(
        host,
        "echo 'echo kind v0.29.0 go1.24.2 linux/amd64' > ~/bare/kind
        chmod +x ~/bare/kind
        PATH=~/bare:$PATH make demo-kind",
        &["install kind 0.30 or later"],
    );
}

/// A script that presses Ctrl-C while Docker creates the nodes' containers.
fn interrupted(command: &str) -> String {
    format!(
        "rm -f target/demo-kind.log
        set -m
        {command} &
        set +m
        until grep -qs 'Preparing nodes' target/demo-kind.log; do kill -0 $!; sleep 0.1; done
        kill -INT -- -$!
        ! wait $!"
    )
}

/// The nodes of this image exit at once.
fn a_failure_keeps_the_logs(host: &Host) {
    host.run("docker commit --change 'ENTRYPOINT [\"false\"]' kind-control-plane kind.test/broken");
    let script = "make demo-kind NODE_IMAGE=kind.test/broken";
    assert_fails(host, script, &["failed to create cluster", "target/failed/demo-kind"]);
    host.run(&format!("test -s target/failed/demo-kind/{CLUSTER}-worker/inspect.json"));
    host.run("docker image rm kind.test/broken");
}
