//! `install` over an existing installation.

use serde_json::{Value, json};

use super::harness::{AGENT, CONTROLLER, Cluster, IMAGE, ROOT, pair};

fn granted_secrets(cluster: &Cluster, namespace: &str) -> Value {
    let role = cluster.get(namespace, "role/etcd-operator-controller");
    role["rules"]
        .as_array()
        .unwrap()
        .iter()
        .find(|rule| rule["resources"] == json!(["secrets"]))
        .unwrap()["resourceNames"]
        .clone()
}

#[test]
#[ignore = "needs etcd and Kubernetes; soak"]
fn a_reinstall_keeps_the_settings_that_its_flags_omit() {
    let cluster = Cluster::up();
    let ns = "etcd-system";
    let flags = "-n etcd-system --cluster main --ca-secret main-ca --backup-secret s3 \
        --standalone --api-server https://192.0.2.9:443 --etcd-repository registry.example/etcd \
        --set ETCD_OPERATOR_REPLACE_AFTER=600 --image-pull-secret pull --selinux-type spc_t \
        --static-pod-path /etc/pods --data-root /mnt/etcd/ --operator-root /mnt/operator \
        --boot-data /mnt/boot";
    let first = cluster.first_install(flags).ok();
    assert!(
        first.contains("pivot --namespace etcd-system --cluster main --ca-secret main-ca"),
        "{first}"
    );
    let (versions, settings) = (cluster.versions(), cluster.settings(ns));
    assert_eq!(settings["ETCD_OPERATOR_DATA_ROOT"], "/mnt/etcd");
    assert!(cluster.install("").ok().contains("no changes"));
    assert_eq!(cluster.versions(), versions);

    cluster.pretend_pivot(ns, "main", "main-ca");
    cluster.install("--image registry.example/etcd-operator:v2").ok();
    let changed: Vec<String> = cluster
        .versions()
        .into_iter()
        .filter(|(key, now)| versions[key] != *now)
        .map(|(key, _)| key)
        .collect();
    assert_eq!(changed, ["DaemonSet etcd-operator-agent", "Deployment etcd-operator-controller"]);
    assert_eq!(cluster.mounts(ns), ["/etc/pods", "/mnt/boot", "/mnt/etcd", "/mnt/operator"]);

    let versions = cluster.versions();
    cluster.create(&json!({
        "apiVersion": "etcd.database.coreos.com/v1beta2",
        "kind": "EtcdCluster",
        "metadata": {"name": "orders", "namespace": ns},
        "spec": {},
    }));
    for (flags, message) in [
        ("--data-root /var/lib/etcd", "pass --data-root /mnt/etcd"),
        ("--operator-root /srv", "pass --operator-root /mnt/operator"),
        ("--static-pod-path /srv", "pass --static-pod-path /etc/pods"),
        ("--cluster other", "cannot be renamed"),
        ("--ca-secret other --ca-cert ca.crt --ca-key ca.key", "uses the CA in Secret main-ca"),
        ("--standalone=false", "would orphan EtcdCluster orders"),
        (&format!("-n kube-system --image {IMAGE}"), "installed in namespace etcd-system"),
    ] {
        cluster.install(flags).fails(3, &[message]);
    }
    assert_eq!(cluster.versions(), versions);

    changed_settings_restart_both_workloads(&cluster, ns);
    the_settings_suffice_to_restore_the_agents_mounts(&cluster, ns);
}

#[test]
#[ignore = "needs etcd, Kubernetes and Git; soak"]
fn the_released_kustomization_is_upgraded_with_its_edits() {
    let cluster = Cluster::up();
    let ns = "kube-system";
    apply_edited_release(&cluster);
    cluster.pretend_pivot(ns, "kube-etcd", "etcd-ca");
    let (agent, secret) = (cluster.get(ns, AGENT), cluster.get(ns, "secret/etcd-ca"));

    cluster.install(&format!("--image {IMAGE}")).ok();
    let mut expected = agent["spec"]["template"]["spec"].clone();
    expected["containers"][0]["image"] = IMAGE.into();
    assert_eq!(cluster.get(ns, AGENT)["spec"]["template"]["spec"], expected);
    assert_eq!(cluster.get(ns, "secret/etcd-ca"), secret);
    assert_eq!(granted_secrets(&cluster, ns), json!(["etcd-ca", "etcd-backup", "s3"]));
    assert!(
        cluster.get(ns, "role/etcd-operator-controller")["rules"]
            .to_string()
            .contains("added.example")
    );
    let settings = json!({
        "ETCD_OPERATOR_API_SERVERS": "https://192.0.2.9:443",
        "ETCD_OPERATOR_ALLOWED_IMAGES": "registry.example/",
        "ETCD_OPERATOR_REPLACE_AFTER": "600",
        "ETCD_OPERATOR_DATA_ROOT": "/mnt/etcd",
        "ETCD_OPERATOR_ROOT": "/mnt/operator",
        "ETCD_OPERATOR_STATIC_POD_PATH": "/etc/kubernetes/manifests",
    });
    assert_eq!(cluster.settings(ns), settings);
    cluster
        .install("--static-pod-path /etc/kubernetes/manifests")
        .fails(3, &["pass --static-pod-path /etc/pods"]);
    cluster.install("--operator-root /srv").fails(3, &["in its args or env"]);

    // kubectl owns these fields too, so server-side apply alone would leave them.
    cluster.install("--boot-data /srv/boot --unset ETCD_OPERATOR_REPLACE_AFTER").ok();
    assert_eq!(
        cluster.mounts(ns),
        ["/etc/pods:/etc/kubernetes/manifests", "/mnt/etcd", "/mnt/operator", "/srv/boot"]
    );
    assert_eq!(cluster.settings(ns).get("ETCD_OPERATOR_REPLACE_AFTER"), None);
    assert!(cluster.install("").ok().contains("no changes"));
}

/// A backup stores the operator's objects, so a recovery can bring back those of the first release.
#[test]
#[ignore = "needs etcd, Kubernetes and Git; soak"]
fn a_skipped_release_is_refused_but_the_operator_of_an_old_backup_can_be_upgraded() {
    let cluster = Cluster::up();
    let ns = "kube-system";
    let first_release = format!(
        "git -C '{ROOT}' archive 90f1caf deploy crds | tar -x
        kubectl -n {ns} create secret tls etcd-ca --cert=ca.crt --key=ca.key
        kubectl apply -k deploy"
    );
    cluster.run(&first_release).ok();
    cluster.pretend_pivot(ns, "kube-etcd", "etcd-ca");
    let report_keeper = |version: &str| {
        cluster.set_status(ns, "etcdmember/member-cp1", &json!({"keeper": {"version": version}}));
    };
    let upgrade = format!("--image {IMAGE}");

    // A node whose keeper has survived the recovery needs no consent.
    report_keeper(env!("CARGO_PKG_VERSION"));
    cluster.install(&format!("{upgrade} --dry-run")).ok();

    report_keeper("0.1.0");
    let before = cluster.versions();
    let consent = "etcd.database.coreos.com/overrule=ReleaseSkipped";
    let refusal = ["on cp1 has release 0.1", "each release in turn, beginning with 0.2", consent];
    cluster.install(&upgrade).fails(3, &refusal);
    cluster.run(&format!("etcd-operator pivot {upgrade} --timeout 10")).fails(6, &refusal);
    assert_eq!(cluster.versions(), before);

    cluster.run(&format!("kubectl -n {ns} annotate etcd kube-etcd {consent}")).ok();
    cluster.install(&upgrade).ok();
    for workload in [CONTROLLER, AGENT] {
        let pod = &cluster.get(ns, workload)["spec"]["template"]["spec"];
        assert_eq!(pod["containers"][0]["image"], IMAGE);
    }
    let crd = cluster.get(ns, "crd/etcdmembers.etcd.database.coreos.com");
    let status = &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["status"];
    assert!(status["properties"]["relay"].is_object(), "the first release had no relays");
}

#[test]
#[ignore = "needs etcd and Kubernetes; soak"]
fn edits_that_would_be_misread_are_refused() {
    let cluster = Cluster::up();
    cluster.first_install("").ok();
    cluster
        .run(&format!(
            "kubectl -n kube-system set env {CONTROLLER} ETCD_OPERATOR_REPLACE_AFTER=900"
        ))
        .ok();
    cluster
        .install("--set ETCD_OPERATOR_REPLACE_AFTER=600")
        .fails(3, &["sets ETCD_OPERATOR_REPLACE_AFTER in its env"]);
    for (path, value, message) in [
        (
            "0/envFrom/0",
            json!({"configMapRef": {"name": "mine"}}),
            "envFrom is not just ConfigMap etcd-operator",
        ),
        ("0", json!({"name": "sidecar", "image": "sidecar"}), "another container in front"),
    ] {
        let patch = json!([{
            "op": "add",
            "path": format!("/spec/template/spec/containers/{path}"),
            "value": value,
        }]);
        cluster.run(&format!("kubectl -n kube-system patch {AGENT} --type=json -p '{patch}'")).ok();
        cluster.install("").fails(3, &[message]);
    }
}

#[test]
#[ignore = "needs etcd, Kubernetes and openssl; soak"]
fn renewing_the_ca_keeps_the_other_trusted_cas() {
    let cluster = Cluster::up();
    cluster.shell.make_ca("clients");
    cluster
        .run(
            "cat ca.crt clients.crt > bundle.crt; openssl x509 -in ca.crt -signkey ca.key -days \
             3650 -out renewed.crt",
        )
        .ok();
    cluster.install(&format!("--image {IMAGE} --ca-cert bundle.crt --ca-key ca.key")).ok();
    cluster.install("--ca-cert renewed.crt --ca-key ca.key").ok();
    let expected = cluster.run("cat renewed.crt clients.crt").ok();
    assert_eq!(pair(&cluster.get("kube-system", "secret/etcd-ca")).0, expected);
    assert!(cluster.install("--ca-cert bundle.crt --ca-key ca.key").ok().contains("no changes"));
}

#[test]
#[ignore = "needs etcd and Kubernetes; soak"]
fn the_data_directory_is_found_in_the_members_pods_when_all_else_is_deleted() {
    let cluster = Cluster::up();
    cluster.pretend_member_pod("/mnt/etcd");
    cluster.first_install("--data-root /var/lib/etcd").fails(3, &["pass --data-root /mnt/etcd"]);
    cluster.first_install("-n elsewhere").fails(3, &["in namespace kube-system"]);
    cluster.first_install("").ok();
    assert_eq!(cluster.settings("kube-system")["ETCD_OPERATOR_DATA_ROOT"], "/mnt/etcd");
    assert!(cluster.mounts("kube-system").contains(&"/mnt/etcd".to_owned()));
    cluster
        .run("etcd-operator uninstall")
        .fails(3, &["without an EtcdCluster (pod etcd-kube-etcd-cp1)"]);
}

fn changed_settings_restart_both_workloads(cluster: &Cluster, ns: &str) {
    let templates = || {
        [CONTROLLER, AGENT].map(|workload| cluster.get(ns, workload)["spec"]["template"].clone())
    };
    let before = templates();
    cluster.run("kubectl -n etcd-system delete etcd orders").ok();
    cluster
        .install(
            "--etcd-repository mirror.example/etcd --unset ETCD_OPERATOR_REPLACE_AFTER \
             --api-server auto --standalone=false",
        )
        .ok();
    assert!(before.iter().zip(templates()).all(|(before, after)| *before != after));
    let settings = cluster.settings(ns);
    assert_eq!(
        settings["ETCD_OPERATOR_ALLOWED_IMAGES"],
        "registry.example/etcd,mirror.example/etcd"
    );
    assert_eq!(settings.get("ETCD_OPERATOR_REPLACE_AFTER"), None);
    assert!(
        settings["ETCD_OPERATOR_API_SERVERS"].as_str().unwrap().contains("https://192.0.2.2:6443")
    );
    assert!(!cluster.versions().contains_key("Role etcd-operator-standalone"));
    assert_eq!(granted_secrets(cluster, ns), json!(["main-ca", "etcd-backup", "s3"]));
}

fn the_settings_suffice_to_restore_the_agents_mounts(cluster: &Cluster, ns: &str) {
    cluster.run(&format!("kubectl -n {ns} delete {AGENT}")).ok();
    cluster.install("").ok();
    assert_eq!(
        cluster.mounts(ns),
        ["/etc/pods", "/mnt/etcd", "/mnt/operator", "/var/lib/etcd-boot"]
    );
}

/// Applies the kustomization of the release, with edits that a user might have made.
fn apply_edited_release(cluster: &Cluster) {
    let released = format!(
        r#"git -C '{ROOT}' archive 37f8d87c deploy crds | tar -x
        sed -i -e 's|/var/lib/etcd$|/mnt/etcd|; s|/var/lib/etcd-boot|/mnt/boot|' \
            -e 's|/var/lib/etcd-operator|/mnt/operator|' \
            -e 's|args: .agent.|args: [agent, --operator-root, /mnt/operator]|' \
            -e 's| path: /etc/kubernetes/manifests| path: /etc/pods|' \
            -e 's|memory: 256Mi|memory: 1Gi|' deploy/agent.yaml
        sed -i 's|etcd-ca, etcd-backup|&, s3|' deploy/rbac-controller.yaml
        rule='{{apiGroups: [added.example], resources: [things], verbs: [get]}}'
        sed -i '/^kind: Role$/,/^rules:/s/^rules:/&\n  - '"$rule"/ deploy/rbac-controller.yaml
        kubectl -n kube-system create secret tls etcd-ca --cert=ca.crt --key=ca.key
        kubectl -n kube-system create configmap etcd-operator \
            --from-literal=ETCD_OPERATOR_DATA_ROOT=/mnt/etcd \
            --from-literal=ETCD_OPERATOR_API_SERVERS=https://192.0.2.9:443 \
            --from-literal=ETCD_OPERATOR_REPLACE_AFTER=600 \
            --from-literal=ETCD_OPERATOR_ALLOWED_IMAGES=registry.example/
        kubectl apply -k deploy"#
    );
    cluster.run(&released).ok();
}
