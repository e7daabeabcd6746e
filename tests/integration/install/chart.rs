//! The Helm chart, which must install the same objects as the command and the kustomization.

use std::collections::BTreeMap;

use etcd_operator_etcd::yaml;
use serde_json::{Value, json};

use super::harness::{Cluster, IMAGE, ROOT, Run, Shell, objects};

const SERVER: &str = "https://192.0.2.1:6443";
const CONTROLLER_ONLY: &str =
    "--set 'controllerOnly.enabled=true,externalEtcd.endpoints={https://192.0.2.1:2379}'";

type Objects = BTreeMap<String, Value>;

fn command(shell: &Shell, flags: &str) -> Objects {
    let line = format!(
        "etcd-operator install --dry-run=client -o yaml --api-server {SERVER} --ca-cert ca.crt \
         --ca-key ca.key {flags}"
    );
    let mut objects = objects(&shell.run(&line).ok());
    // The chart and the kustomization leave the CA's Secret to the user.
    objects.retain(|_, object| object["kind"] != "Secret");
    objects
}

fn template(shell: &Shell, flags: &str) -> Run {
    shell.run(&format!(
        "helm template op '{ROOT}'/deploy/chart --set 'apiServers={{{SERVER}}}' {flags}"
    ))
}

/// The chart's objects, without the annotation that only Helm needs.
fn chart(shell: &Shell, flags: &str) -> Objects {
    let mut objects = objects(&template(shell, flags).ok());
    for object in objects.values_mut() {
        if object["metadata"].get("annotations")
            == Some(&json!({"helm.sh/resource-policy": "keep"}))
        {
            object["metadata"].as_object_mut().unwrap().remove("annotations");
        }
    }
    objects
}

/// kustomize does not know that admission policies are cluster-scoped. The API server drops the
/// namespace that it gives them.
fn kustomization(shell: &Shell, line: &str) -> Objects {
    let mut objects = objects(&shell.run(line).ok());
    for (_, policy) in
        objects.iter_mut().filter(|(key, _)| key.starts_with("ValidatingAdmissionPolicy"))
    {
        policy["metadata"].as_object_mut().unwrap().remove("namespace");
    }
    objects
}

/// A kustomization also leaves the settings to the user.
fn without_settings(mut objects: Objects) -> Objects {
    objects.retain(|_, object| object["kind"] != "ConfigMap");
    for metadata in
        objects.values_mut().filter_map(|object| object.pointer_mut("/spec/template/metadata"))
    {
        metadata.as_object_mut().unwrap().remove("annotations").unwrap();
    }
    objects
}

#[track_caller]
fn assert_same(left: &Objects, right: &Objects) {
    assert_eq!(left.keys().collect::<Vec<_>>(), right.keys().collect::<Vec<_>>());
    for (key, object) in left {
        assert_eq!(*object, right[key], "{key}");
    }
}

#[test]
#[ignore = "needs helm and kubectl"]
fn command_chart_and_kustomization_are_equal_with_the_defaults() {
    let shell = Shell::new();
    shell.make_ca("ca");
    let version = env!("CARGO_PKG_VERSION");
    let command = command(&shell, &format!("--image etcd-operator:v{version}"));
    assert_same(&command, &chart(&shell, "-n kube-system --set image.repository=etcd-operator"));
    assert_same(
        &without_settings(command),
        &kustomization(&shell, &format!("kubectl kustomize '{ROOT}'/deploy")),
    );
}

#[test]
#[ignore = "needs helm and kubectl"]
fn command_chart_and_kustomization_are_equal_with_changed_values() {
    let shell = Shell::new();
    shell.make_ca("ca");
    // The names contain each other's defaults, which a careless replacement would trip over.
    let flags = "-n etcd-system --cluster etcd-canary --ca-secret kube-etcd-ca --backup-secret s3 \
        --standalone --image-pull-secret pull --selinux-type spc_t --etcd-repository \
        registry.example/etcd --set ETCD_OPERATOR_ALLOWED_IMAGES=mirror.example/ --set \
        ETCD_OPERATOR_REPLACE_AFTER=1000000 --set ETCD_OPERATOR_METRICS_ADDRESS=off \
        --static-pod-path /etc/pods --data-root /mnt/etcd --operator-root /mnt/operator \
        --boot-data /mnt/boot";
    let mut command = command(&shell, &format!("--image {IMAGE} {flags}"));
    // Helm cannot own the namespace of its release.
    let namespace = command.remove("Namespace etcd-system").unwrap();
    assert_eq!(namespace["metadata"]["labels"]["etcd.database.coreos.com/protected"], "");

    let values = json!({
        "image": {"repository": "registry.example/etcd-operator", "tag": "v1"},
        "imagePullSecrets": [{"name": "pull"}],
        "clusterName": "etcd-canary",
        "ca": {"secretName": "kube-etcd-ca"},
        "backupSecrets": ["s3"],
        "standalone": true,
        "agent": {"seLinuxType": "spc_t"},
        "etcdRepository": "registry.example/etcd",
        "allowedImages": ["mirror.example/"],
        "settings": {
            "ETCD_OPERATOR_REPLACE_AFTER": 1_000_000,
            "ETCD_OPERATOR_METRICS_ADDRESS": "off",
        },
        "paths": {
            "staticPods": "/etc/pods",
            "dataRoot": "/mnt/etcd",
            "operatorRoot": "/mnt/operator",
            "bootData": "/mnt/boot",
        },
    });
    std::fs::write(shell.path("values.json"), values.to_string()).unwrap();
    assert_same(&command, &chart(&shell, "-n etcd-system -f values.json"));

    let edited = format!(
        r"mkdir deploy; cp '{ROOT}'/deploy/*.yaml deploy; cp -r '{ROOT}'/crds .; cd deploy
        sed -i -e 's/kube-system/etcd-system/; s/kube-etcd/etcd-canary/g' \
            -e 's/\betcd-ca\b/kube-etcd-ca/; s/etcd-backup]/etcd-backup, s3]/' *.yaml
        sed -i -e 's|/var/lib/etcd-|/mnt/|; s|/var/lib/etcd|/mnt/etcd|' \
            -e 's|/etc/kubernetes/manifests|/etc/pods|' agent.yaml
        sed -i 's/^\( *\)runAsUser: 0/&\n\1seLinuxOptions: {{type: spc_t}}/' agent.yaml
        sed -i 's/^\( *\)hostNetwork: true/&\n\1imagePullSecrets: [{{name: pull}}]/' \
            agent.yaml controller.yaml
        sed -i -e 's|  - agent.yaml|&\n  - standalone.yaml|' \
            -e 's|newTag: v.*|newTag: v1\n    newName: registry.example/etcd-operator|' \
            kustomization.yaml
        kubectl kustomize ."
    );
    assert_same(&without_settings(command), &kustomization(&shell, &edited));
}

#[test]
#[ignore = "needs helm"]
fn the_chart_refuses_bad_values_and_ships_the_monitoring_files() {
    let shell = Shell::new();
    template(&shell, "").fails(1, &["image.repository is required"]);
    for (flags, message) in [
        ("--set path.dataRoot=/mnt", "'path' not allowed"),
        ("--set paths.dataRoot=mnt", "dataRoot"),
        ("--set paths.bootData=/var/lib/etcd", "a directory of its own"),
        ("--set settings.ETCD_OPERATOR_REPLACE_AFTER=5", "ETCD_OPERATOR_REPLACE_AFTER"),
        ("--set etcdRepository=registry.example/etcd:v3", "etcdRepository"),
    ] {
        template(&shell, &format!("--set image.repository=operator {flags}")).fails(1, &[message]);
    }

    let all = "monitoring.podMonitor.enabled=true,monitoring.rules.enabled=true,\
        monitoring.dashboard.enabled=true";
    let objects = chart(
        &shell,
        &format!("--set image.repository=operator,agent.resources.limits.memory=1Gi,{all}"),
    );
    let file =
        |name: &str| std::fs::read_to_string(format!("{ROOT}/deploy/monitoring/{name}")).unwrap();
    assert_eq!(
        objects["PrometheusRule etcd-operator"]["spec"],
        yaml::decode(file("rules.yaml").as_bytes()).unwrap()
    );
    assert_eq!(
        objects["ConfigMap etcd-operator-dashboard"]["data"]["etcd-operator.json"],
        file("dashboard.json")
    );
    let selector = |key: &str| &objects[key]["spec"]["selector"];
    assert_eq!(
        selector("PodMonitor etcd-operator"),
        selector("Deployment etcd-operator-controller")
    );
    let agent = &objects["DaemonSet etcd-operator-agent"]["spec"]["template"]["spec"];
    let resources = &agent["containers"][0]["resources"];
    assert_eq!(
        *resources,
        json!({"limits": {"memory": "1Gi"}, "requests": {"cpu": "10m", "memory": "32Mi"}})
    );
}

#[test]
#[ignore = "needs helm"]
fn the_controller_alone_needs_endpoints_and_gets_only_the_alerts_of_backups() {
    let shell = Shell::new();
    let alone = "--set image.repository=operator,controllerOnly.enabled=true";
    template(&shell, alone).fails(1, &["externalEtcd.endpoints is required"]);
    let without_port = format!("{alone} --set 'externalEtcd.endpoints={{https://192.0.2.1}}'");
    template(&shell, &without_port).fails(1, &["externalEtcd", "pattern"]);

    let valid = format!("{CONTROLLER_ONLY} --set image.repository=operator");
    template(&shell, &format!("{valid},standalone=true")).fails(1, &["need agents"]);
    let objects = chart(&shell, &format!("{valid},monitoring.rules.enabled=true"));
    let rules = objects["PrometheusRule etcd-operator"].to_string();
    assert!(rules.contains("EtcdBackupLags") && !rules.contains("EtcdNotManaged"), "{rules}");
}

#[test]
fn the_values_schema_has_every_setting_that_the_command_takes() {
    let refusal = Shell::new().run("etcd-operator install --dry-run=client --set UNKNOWN=1").stderr;
    let listed = refusal.split_once("the settings are ").unwrap().1.lines().next().unwrap();
    let with_own_values = [
        "ETCD_OPERATOR_ALLOWED_ETCD_ENDPOINTS",
        "ETCD_OPERATOR_ALLOWED_ETCD_SECRETS",
        "ETCD_OPERATOR_ALLOWED_IMAGES",
    ];
    let settings: Vec<&str> =
        listed.split(", ").filter(|key| !with_own_values.contains(key)).collect();
    let schema: Value = serde_json::from_slice(
        &std::fs::read(format!("{ROOT}/deploy/chart/values.schema.json")).unwrap(),
    )
    .unwrap();
    assert_eq!(
        schema["properties"]["settings"]["properties"]
            .as_object()
            .unwrap()
            .keys()
            .collect::<Vec<_>>(),
        settings
    );
}

#[test]
#[ignore = "needs etcd, Kubernetes and helm; soak"]
fn helm_upgrades_the_crds_and_cannot_take_the_datastore_down() {
    let cluster = Cluster::up();
    let helm = |flags: &str| {
        cluster.run(&format!(
            "helm upgrade --install op chart -n kube-system --set image.repository=operator {flags}"
        ))
    };
    cluster.run(&format!("cp -rL '{ROOT}'/deploy/chart .")).ok();
    helm("").fails(1, &["Secret kube-system/etcd-ca does not exist", "kubeadm.enabled=true"]);
    let discovered = objects(
        &cluster
            .first_install(
                "--dry-run -o yaml --data-root /mnt/etcd --etcd-repository registry.example/etcd",
            )
            .ok(),
    );
    cluster.run("kubectl -n kube-system create secret tls etcd-ca --cert=ca.crt --key=ca.key").ok();
    let values = "--set paths.dataRoot=/mnt/etcd,etcdRepository=registry.example/etcd";
    helm(values).ok();
    assert_eq!(cluster.settings("kube-system"), discovered["ConfigMap etcd-operator"]["data"]);
    cluster.install("").fails(3, &["use helm upgrade"]);
    cluster.run("etcd-operator uninstall").fails(3, &["use helm uninstall"]);
    cluster.run("etcd-operator adopt").fails(6, &["Helm release op", "kubeadm.enabled=true first"]);

    cluster.pretend_pivot("kube-system", "kube-etcd", "etcd-ca");
    let secret = cluster.get("kube-system", "secret/etcd-ca")["data"].clone();
    helm("--set etcdRepository=registry.example/etcd").fails(1, &["set paths.dataRoot=/mnt/etcd"]);
    helm("--set paths.dataRoot=/mnt/etcd").fails(1, &["set etcdRepository=registry.example/etcd"]);
    helm("--reuse-values --set clusterName=other").fails(1, &["cannot be renamed"]);
    helm(&format!("--reuse-values {CONTROLLER_ONLY}")).fails(1, &["kube-etcd needs agents"]);

    // A newer chart.
    cluster
        .run("sed -i 's/^    - etcd$/&\\n    - etcdnew/' chart/files/crds/etcdclusters.yaml")
        .ok();
    helm(values).ok();
    let crd = cluster.get("default", "crd/etcdclusters.etcd.database.coreos.com");
    assert_eq!(crd["spec"]["names"]["shortNames"], json!(["etcd", "etcdnew"]));

    cluster.run("helm uninstall op -n kube-system").ok();
    let left: Vec<String> = cluster
        .versions()
        .into_keys()
        .filter(|key| !key.starts_with("CustomResourceDefinition"))
        .collect();
    let protection = [
        "ValidatingAdmissionPolicy etcd-operator-protection",
        "ValidatingAdmissionPolicyBinding etcd-operator-protection",
    ];
    assert_eq!(left, [["ConfigMap etcd-operator", "Secret etcd-ca"], protection].concat());
    assert_eq!(cluster.get("kube-system", "secret/etcd-ca")["data"], secret);
    cluster.run("kubectl -n kube-system get etcd/kube-etcd etcdmember/member-cp1").ok();
    cluster.run("kubectl -n kube-system delete etcd kube-etcd").fails(1, &["allow-deletion"]);

    helm("--set etcdRepository=registry.example/etcd").fails(1, &["set paths.dataRoot=/mnt/etcd"]);
    helm(values).ok();
    assert!(cluster.mounts("kube-system").contains(&"/mnt/etcd".to_owned()));
}

#[test]
#[ignore = "needs etcd, Kubernetes and helm; long"]
fn a_release_that_adopts_keeps_its_values_and_takes_no_flags_of_adopt() {
    let cluster = Cluster::up();
    let helm = |values: &str| {
        cluster.run(&format!(
            "helm upgrade --install op '{ROOT}'/deploy/chart -n kube-system \
             --set image.repository=operator,{values}"
        ))
    };
    helm("kubeadm.enabled=true").ok();
    cluster.run("etcd-operator adopt --image other:v2").fails(6, &["use its values instead"]);

    cluster.run("kubectl wait --for=condition=Established crd --all").ok();
    cluster.create(&json!({
        "apiVersion": "etcd.database.coreos.com/v1beta2",
        "kind": "EtcdCluster",
        "metadata": {"name": "kube-etcd", "namespace": "kube-system"},
        "spec": {"size": 1, "kubeadm": {}},
    }));
    // Without this Secret, another check refuses first.
    cluster.run("kubectl -n kube-system create secret tls etcd-ca --cert=ca.crt --key=ca.key").ok();
    for values in ["kubeadm.enabled=false", "kubeadm.enabled=true,clusterName=other"] {
        helm(values).fails(1, &["set kubeadm.enabled=true and clusterName=kube-etcd"]);
    }
    helm("kubeadm.enabled=true").ok();
}

#[test]
#[ignore = "needs helm and kubectl"]
fn chart_and_kustomization_are_equal_for_an_adoption() {
    let shell = Shell::new();
    let chart =
        chart(&shell, "-n kube-system --set image.repository=etcd-operator,kubeadm.enabled=true");
    let agent = chart["DaemonSet etcd-operator-agent"].to_string();
    assert!(agent.contains("/etc/kubernetes/pki/etcd") && agent.contains("NODE_IP"), "{agent}");
    let line = format!(
        "cp -r '{ROOT}'/deploy '{ROOT}'/crds .; echo 'components: [kubeadm]' >> deploy/kustomization.yaml; \
         kubectl kustomize deploy"
    );
    assert_same(&without_settings(chart), &kustomization(&shell, &line));
}

#[test]
#[ignore = "needs helm"]
fn a_node_selector_for_the_agent_replaces_the_control_plane_nodes() {
    let chart = chart(&Shell::new(), "--set image.repository=a,agent.nodeSelector.etcd=here");
    let pod = &chart["DaemonSet etcd-operator-agent"]["spec"]["template"]["spec"];
    assert_eq!((&pod["nodeSelector"], &pod["affinity"]), (&json!({"etcd": "here"}), &Value::Null));
}

#[test]
#[ignore = "needs etcd, Kubernetes and helm; soak"]
fn the_agent_selects_labeled_workers_unless_one_had_the_label_before() {
    const LABEL: &str = "node-role.kubernetes.io/etcd";
    let helm = format!(
        "kubectl -n kube-system get secret etcd-ca ||
            kubectl -n kube-system create secret tls etcd-ca --cert=ca.crt --key=ca.key
        cp -rL '{ROOT}'/deploy/chart .
        helm upgrade --install op chart -n kube-system --set image.repository=operator"
    );
    for by_helm in [true, false] {
        let cluster = Cluster::up();
        let selects_workers = || {
            if by_helm { cluster.run(&helm) } else { cluster.first_install("") }.ok();
            let agent = cluster.get("kube-system", "daemonset/etcd-operator-agent");
            agent["spec"]["template"]["spec"]["affinity"].to_string().contains(LABEL)
        };
        let metadata = json!({"name": "w1", "labels": {LABEL: ""}});
        cluster.create(&json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata}));
        assert!(!selects_workers(), "a first installation");
        assert!(!selects_workers(), "an upgrade");
        cluster.run(&format!("kubectl label node w1 {LABEL}-")).ok();
        assert!(selects_workers());
        cluster.run(&format!("kubectl label node w1 {LABEL}=")).ok();
        assert!(selects_workers());
    }
}
