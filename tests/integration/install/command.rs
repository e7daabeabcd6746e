//! A first installation: the checks, the dry run, the CA's Secret and the wait.

use serde_json::json;

use super::harness::{AGENT, CONTROLLER, Cluster, IMAGE, pair};

#[test]
#[ignore = "needs etcd and Kubernetes"]
fn a_failed_check_or_a_dry_run_changes_nothing() {
    let cluster = Cluster::empty();
    cluster.install("").fails(2, &["--image is required"]);
    cluster
        .install(&format!("--image {IMAGE}"))
        .fails(3, &["kubectl label node", "Secret kube-system/etcd-ca does not exist"]);
    cluster.add_node("cp1", Some("192.0.2.1"));
    cluster.add_node("cp2", None);
    cluster.first_install("").fails(3, &["no InternalIP on control-plane node cp2"]);
    cluster
        .run(
            "kubectl delete node cp2; kubectl create ns strict; kubectl label ns strict \
             pod-security.kubernetes.io/enforce=baseline",
        )
        .ok();
    cluster.first_install("-n strict").fails(3, &["Pod Security level baseline"]);
    cluster.first_install("--boot-data /var/lib/etcd/").fails(2, &["--boot-data and --data-root"]);
    cluster.first_install("--data-root data").fails(2, &["absolute path"]);

    // This user may apply everything but the very last object.
    let user = "
        kubectl create clusterrole read --verb=get,list --resource='*.*'
        kubectl create clusterrole write --verb='*' \
            --resource=crd,sa,secrets,cm,deploy,roles,rolebindings,clusterroles,\
            clusterrolebindings,validatingadmissionpolicies,validatingadmissionpolicybindings
        kubectl create clusterrolebinding read --clusterrole=read --user=limited
        kubectl create clusterrolebinding write --clusterrole=write --user=limited
        sed 's/user: {client/user: {as: limited, client/' \
            api/admin.kubeconfig > api/limited.kubeconfig
        until kubectl auth can-i create secrets --as limited; do sleep 0.1; done";
    cluster.run(user).ok();
    let refusal = ["DaemonSet kube-system/etcd-operator-agent would be rejected", "cluster-admin"];
    cluster.first_install("--kubeconfig api/limited.kubeconfig").fails(3, &refusal);

    let flags = "-n etcd-system --set ETCD_OPERATOR_METRICS_ADDRESS=off --set \
        ETCD_OPERATOR_REPLACE_AFTER=600";
    cluster.first_install(&format!("{flags} --dry-run -o yaml > all.yaml")).ok();
    assert_eq!(cluster.versions().keys().collect::<Vec<_>>(), [] as [&str; 0]);

    // kubectl reads the output as exactly what the command would have applied.
    cluster.run("kubectl apply --server-side -f all.yaml").ok();
    assert_eq!(cluster.settings("etcd-system")["ETCD_OPERATOR_METRICS_ADDRESS"], "off");
    assert!(cluster.first_install(flags).ok().contains("no changes"));
}

#[test]
#[ignore = "needs etcd, Kubernetes and openssl; soak"]
fn an_existing_ca_is_kept_or_renewed_but_never_replaced() {
    let cluster = Cluster::up();
    let stored = || pair(&cluster.get("kube-system", "secret/etcd-ca"));
    let read = |name: &str| std::fs::read_to_string(cluster.shell.path(name)).unwrap();
    let by_hand = r"
        openssl ec -in ca.key -out sec1.key
        sed 's/$/\r/' ca.crt > crlf.crt
        kubectl -n kube-system create secret generic etcd-ca \
            --from-file=tls.crt=crlf.crt --from-file=tls.key=sec1.key";
    cluster.run(by_hand).ok();
    cluster.install(&format!("--image {IMAGE}")).ok();
    let (cert, key) = stored();
    assert_eq!((&cert, &key), (&read("crlf.crt"), &read("sec1.key")));
    etcd_operator_pki::Ca::from_pem("the Secret", &cert, &key).map(drop).unwrap();

    let before = cluster.versions();
    cluster.shell.make_ca("other");
    cluster
        .install("--ca-cert other.crt --ca-key other.key --image other:v2")
        .fails(3, &["holds a different CA"]);
    cluster.run("openssl req -x509 -key ca.key -days 90 -subj /CN=renamed -out renamed.crt").ok();
    cluster.install("--ca-cert renamed.crt --ca-key ca.key").fails(3, &["holds a different CA"]);
    assert_eq!(cluster.versions(), before);

    cluster.run("openssl x509 -in ca.crt -signkey ca.key -days 3650 -out renewed.crt").ok();
    cluster.install("--ca-cert renewed.crt --ca-key ca.key").ok();
    assert_eq!(stored().0, read("renewed.crt"));
    cluster.first_install("").ok();
    assert_eq!(stored().0, read("renewed.crt"), "the old files must not undo the renewal");
}

#[test]
#[ignore = "needs etcd, Kubernetes and openssl"]
fn a_secret_without_a_key_is_renewed_and_never_gets_the_key() {
    let cluster = Cluster::up();
    let stored = || pair(&cluster.get("kube-system", "secret/etcd-ca"));
    let read = |name: &str| std::fs::read_to_string(cluster.shell.path(name)).unwrap();
    let create = "kubectl -n kube-system create secret generic etcd-ca --type=kubernetes.io/tls \
        --from-file=tls.crt=ca.crt --from-literal=tls.key=";
    cluster.run(create).ok();
    cluster.install(&format!("--image {IMAGE}")).ok();
    cluster.first_install("").ok();
    assert_eq!(stored(), (read("ca.crt"), String::new()));

    cluster.shell.make_ca("other");
    cluster.install("--ca-cert other.crt --ca-key other.key").fails(3, &["holds a different CA"]);
    cluster.run("openssl x509 -in ca.crt -signkey ca.key -days 3650 -out renewed.crt").ok();
    cluster.install("--ca-cert renewed.crt --ca-key ca.key").ok();
    assert_eq!(stored(), (read("renewed.crt"), String::new()));
}

#[test]
#[ignore = "needs etcd and Kubernetes; soak"]
fn waiting_reports_why_the_operator_is_not_running() {
    let cluster = Cluster::up();
    let wait = || cluster.run("etcd-operator install --timeout 0");
    let status = |object: &str, status| cluster.set_status("kube-system", object, &status);
    cluster.first_install("").ok();
    let servers = "https://192.0.2.1:16443,https://192.0.2.1:6443,https://192.0.2.2:6443,\
        https://192.0.2.2:16443";
    assert_eq!(cluster.settings("kube-system")["ETCD_OPERATOR_API_SERVERS"], servers);
    wait().fails(4, &["kube-controller-manager has not processed"]);

    // From here on the test stands in for the controller manager and the kubelets.
    pretend_failing_pods(&cluster);
    wait().fails(
        4,
        &[
            "pod controller on cp1: ImagePullBackOff: no such image",
            "exited with code 2: bad flag",
            "1 of 2 agents",
        ],
    );

    for pod in ["pod/controller", "pod/agent"] {
        let ready = json!({"type": "Ready", "status": "True"});
        status(pod, json!({"conditions": [ready], "containerStatuses": null}));
    }
    status(
        CONTROLLER,
        json!({"replicas": 2, "updatedReplicas": 2, "readyReplicas": 2, "availableReplicas": 2}),
    );
    status("node/cp2", json!({"conditions": [{"type": "Ready", "status": "Unknown"}]}));
    cluster.create(&json!({
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {"name": "etcd-operator", "namespace": "kube-system"},
        "spec": {"holderIdentity": "an-earlier-pod"},
    }));
    wait().fails(4, &["no controller holds Lease etcd-operator"]);

    let patch = r#"{"spec": {"holderIdentity": "controller"}}"#;
    cluster.run(&format!("kubectl -n kube-system patch lease etcd-operator -p '{patch}'")).ok();
    let output = wait().ok();
    assert!(
        output.contains("The operator is running: 1 controller, 1 agent (unreachable: cp2)"),
        "{output}"
    );
}

#[test]
#[ignore = "needs etcd and Kubernetes; long"]
fn a_pod_that_cannot_be_scheduled_is_reported_at_once() {
    let cluster = Cluster::up();
    cluster.first_install("").ok();
    let mut pod = cluster.get("kube-system", CONTROLLER)["spec"]["template"].take();
    (pod["apiVersion"], pod["kind"]) = (json!("v1"), json!("Pod"));
    (pod["metadata"]["name"], pod["metadata"]["namespace"]) = (json!("c"), json!("kube-system"));
    cluster.create(&pod);
    // The test stands in for the scheduler and the controller manager.
    let why = "0/2 nodes are available: 2 Insufficient cpu.";
    let condition = json!({"type": "PodScheduled", "status": "False", "message": why});
    cluster.set_status("kube-system", "pod/c", &json!({"conditions": [condition]}));
    cluster.set_status("kube-system", AGENT, &json!({"observedGeneration": 1}));

    let expected = format!("pod c cannot be scheduled: {why}");
    // This line comes from the first poll, and not from the timeout.
    let progress = format!("Still waiting: {expected}");
    cluster.run("etcd-operator install --timeout 0").fails(4, &[&progress, "matches no node"]);
    let no_cluster = "there is no EtcdCluster";
    cluster.run("etcd-operator ctl status").fails(1, &[no_cluster, &expected]);
    for command in ["pivot --boot-endpoint https://192.0.2.1:12379 --timeout 10", "ctl status"] {
        let run = cluster.run(&format!("etcd-operator {command}"));
        assert!(format!("{run:?}").contains(&expected), "{run:?}");
    }
}

#[test]
#[ignore = "needs etcd and Kubernetes; long"]
fn a_pod_that_the_api_refuses_is_reported_at_once() {
    let cluster = Cluster::up();
    cluster.first_install("").ok();
    // The test stands in for the controller manager.
    let message = "Error creating: pods \"x-7fk2p\" is forbidden: exceeded quota: none";
    let failure = json!({"type": "ReplicaFailure", "status": "True", "message": message});
    cluster.set_status("kube-system", CONTROLLER, &json!({"conditions": [failure]}));
    let agents = |scheduled: u8| {
        let status = json!({
            "observedGeneration": 1,
            "desiredNumberScheduled": 2,
            "currentNumberScheduled": scheduled,
        });
        cluster.set_status("kube-system", AGENT, &status);
    };
    agents(1);
    let uid = cluster.get("kube-system", AGENT)["metadata"]["uid"].take();
    cluster.create(&json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"name": "refused", "namespace": "kube-system"},
        "involvedObject": {"kind": "DaemonSet", "namespace": "kube-system", "uid": uid},
        "type": "Warning",
        "reason": "FailedCreate",
        "message": message,
    }));

    let [controller, agent] =
        ["Deployment etcd-operator-controller", "DaemonSet etcd-operator-agent"]
            .map(|workload| format!("{workload} cannot create a pod: exceeded quota: none"));
    let install = || cluster.run("etcd-operator install --timeout 0");
    install().fails(4, &[&format!("Still waiting: {agent}"), &controller]);
    cluster.run("etcd-operator ctl status").fails(1, &[&agent, &controller]);
    agents(2);
    let run = install();
    assert!(!run.stderr.contains(&agent), "the Event is out of date: {run:?}");
}

fn pretend_failing_pods(cluster: &Cluster) {
    let status = |object: &str, status| cluster.set_status("kube-system", object, &status);
    // The agent's node does not exist, so the API server has no kubelet to ask for its log.
    for (component, node) in [("controller", "cp1"), ("agent", "absent")] {
        cluster.create(&json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {
                "name": component,
                "namespace": "kube-system",
                "labels": {
                    "app.kubernetes.io/name": "etcd-operator",
                    "app.kubernetes.io/component": component,
                },
            },
            "spec": {
                "nodeName": node,
                "serviceAccountName": "etcd-operator-agent",
                "containers": [{"name": "c", "image": IMAGE}],
            },
        }));
    }
    let container = |state| {
        json!({
            "containerStatuses": [{
                "name": "c",
                "image": IMAGE,
                "imageID": "",
                "ready": false,
                "restartCount": 0,
                "state": state,
            }],
        })
    };
    status(
        "pod/controller",
        container(json!({"waiting": {"reason": "ImagePullBackOff", "message": "no such image"}})),
    );
    status("pod/agent", container(json!({"terminated": {"exitCode": 2, "message": "bad flag"}})));
    status(CONTROLLER, json!({"observedGeneration": 1}));
    status(
        AGENT,
        json!({
            "observedGeneration": 1,
            "desiredNumberScheduled": 2,
            "updatedNumberScheduled": 1,
            "numberAvailable": 1,
        }),
    );
}
