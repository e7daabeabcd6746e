//! An API server on loopback, and the programs that a user would run against it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use etcd_operator_etcd::yaml;
use etcd_operator_test_etcd::temp_dir;
use serde_json::{Value, json};

use crate::api_server::ApiServer;

pub const ROOT: &str = env!("CARGO_MANIFEST_DIR");
pub const IMAGE: &str = "registry.example/etcd-operator:v1";
pub const AGENT: &str = "daemonset/etcd-operator-agent";
pub const CONTROLLER: &str = "deployment/etcd-operator-controller";

/// The result of a command.
#[derive(Debug)]
pub struct Run {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl Run {
    #[track_caller]
    pub fn ok(self) -> String {
        assert_eq!(self.code, 0, "{}{}", self.stdout, self.stderr);
        self.stdout
    }

    #[track_caller]
    pub fn fails(self, code: i32, messages: &[&str]) {
        assert_eq!(self.code, code, "{}{}", self.stdout, self.stderr);
        for message in messages {
            assert!(self.stderr.contains(message), "no {message:?} in: {}", self.stderr);
        }
    }
}

/// A temporary directory in which commands run. They see no kubeconfig but the one in it.
pub struct Shell(tempfile::TempDir);

impl Shell {
    pub fn new() -> Self {
        Self(temp_dir())
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Runs a line of bash, with the programs under test on the PATH.
    pub fn run(&self, line: &str) -> Run {
        let operator = Path::new(crate::operator_path()).parent().unwrap().display();
        let kubernetes = std::env::var("KUBE_BIN").map(|dir| dir + ":").unwrap_or_default();
        let helm = format!("helm() {{ \"$('{ROOT}'/tests/tools.sh helm)/helm\" \"$@\"; }}");
        let output = Command::new("bash")
            .args(["-euo", "pipefail", "-c", &format!("{helm}; {line}")])
            .current_dir(self.0.path())
            .env("PATH", format!("{operator}:{kubernetes}{}", std::env::var("PATH").unwrap()))
            .env("KUBECONFIG", self.path("api/admin.kubeconfig"))
            .env("KUBECACHEDIR", self.path("cache"))
            // kubectl and helm then spend less CPU on garbage collection.
            .env("GOGC", "400")
            .env_remove("KUBERNETES_SERVICE_HOST")
            .output()
            .unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Run {
            code: output.status.code().unwrap(),
            stdout: text(&output.stdout),
            stderr: text(&output.stderr),
        }
    }

    /// Writes `NAME.crt` and `NAME.key`, the key in PKCS#8 form.
    pub fn make_ca(&self, name: &str) {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, "etcd-ca");
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.not_before = SystemTime::now().into();
        params.not_after = params.not_before + Duration::from_hours(30 * 24);
        let certificate = params.self_signed(&key).unwrap();
        std::fs::write(self.path(&format!("{name}.crt")), certificate.pem()).unwrap();
        std::fs::write(self.path(&format!("{name}.key")), key.serialize_pem()).unwrap();
    }
}

pub struct Cluster {
    pub server: ApiServer,
    pub shell: Shell,
}

impl Cluster {
    /// An API server without nodes, and a CA in `ca.crt` and `ca.key`.
    pub fn empty() -> Self {
        Self::start(|_server| {})
    }

    /// Like [`Self::empty`], with a further admission plugin.
    pub fn with_admission_plugin(name: &str) -> Self {
        Self::start(|server| server.flags.push(format!("--enable-admission-plugins={name}")))
    }

    /// Like [`Self::empty`], with this quota for etcd's database.
    pub fn with_quota(bytes: u64) -> Self {
        Self::start(|server| server.etcd.set_flag("quota-backend-bytes", bytes))
    }

    fn start(configure: impl FnOnce(&mut ApiServer)) -> Self {
        let shell = Shell::new();
        shell.make_ca("ca");
        let mut server = ApiServer::new(&shell.path("api"));
        configure(&mut server);
        server.start();
        Self { server, shell }
    }

    /// Like [`Self::empty`], with two control-plane nodes, a worker, and a temporary API server on
    /// port 16443 of the first node. Nothing connects to these addresses.
    pub fn up() -> Self {
        let cluster = Self::empty();
        cluster.add_node("cp1", Some("192.0.2.1"));
        cluster.add_node("cp2", Some("192.0.2.2"));
        cluster.create(&json!({
            "apiVersion": "v1",
            "kind": "Node",
            "metadata": {"name": "worker"},
            "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.99"}]},
        }));
        cluster.create(&json!({
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "addressType": "IPv4",
            "metadata": {
                "name": "kubernetes",
                "namespace": "default",
                "labels": {"kubernetes.io/service-name": "kubernetes"},
            },
            "endpoints": [{"addresses": ["192.0.2.1"]}],
            "ports": [{"name": "https", "port": 16443}],
        }));
        cluster
    }

    pub fn run(&self, line: &str) -> Run {
        self.shell.run(line)
    }

    /// `install` with these flags, without waiting for pods.
    pub fn install(&self, flags: &str) -> Run {
        self.run(&format!("etcd-operator install --no-wait {flags}"))
    }

    /// `install` with the image, the CA and these flags.
    pub fn first_install(&self, flags: &str) -> Run {
        self.install(&format!("--image {IMAGE} --ca-cert ca.crt --ca-key ca.key {flags}"))
    }

    pub fn add_node(&self, name: &str, ip: Option<&str>) {
        let addresses: Vec<Value> =
            ip.iter().map(|ip| json!({"type": "InternalIP", "address": ip})).collect();
        self.create(&json!({
            "apiVersion": "v1",
            "kind": "Node",
            "status": {"addresses": addresses},
            "metadata": {"name": name, "labels": {"node-role.kubernetes.io/control-plane": ""}},
        }));
    }

    pub fn create(&self, object: &Value) {
        self.run(&format!("kubectl create -f - <<'END'\n{object}\nEND")).ok();
    }

    pub fn apply(&self, object: &Value) {
        self.run(&format!("kubectl apply -f - <<'END'\n{object}\nEND")).ok();
    }

    pub fn get(&self, namespace: &str, object: &str) -> Value {
        serde_json::from_str(
            &self.run(&format!("kubectl get -n {namespace} {object} -o json")).ok(),
        )
        .unwrap()
    }

    pub fn set_status(&self, namespace: &str, object: &str, status: &Value) {
        let patch = json!({"status": status});
        self.run(&format!(
            "kubectl patch -n {namespace} {object} --subresource=status --type=merge -p '{patch}'"
        ))
        .ok();
    }

    pub fn settings(&self, namespace: &str) -> Value {
        self.get(namespace, "configmap/etcd-operator")["data"].clone()
    }

    /// The agent's mounts, as `host path` or `host path:container path`.
    pub fn mounts(&self, namespace: &str) -> Vec<String> {
        let pod = &self.get(namespace, AGENT)["spec"]["template"]["spec"];
        let describe = |mount: &Value| {
            let volume = pod["volumes"]
                .as_array()
                .unwrap()
                .iter()
                .find(|volume| volume["name"] == mount["name"])
                .unwrap();
            let (host, container) = (
                volume["hostPath"]["path"].as_str().unwrap(),
                mount["mountPath"].as_str().unwrap(),
            );
            if host == container { host.to_owned() } else { format!("{host}:{container}") }
        };
        let mut mounts: Vec<String> =
            pod["containers"][0]["volumeMounts"].as_array().unwrap().iter().map(describe).collect();
        mounts.sort();
        mounts
    }

    /// The resourceVersion of everything that an installation consists of, by kind and name.
    pub fn versions(&self) -> BTreeMap<String, String> {
        let kinds = "namespaces,crds,serviceaccounts,roles,rolebindings,clusterroles,\
            clusterrolebindings,secrets,configmaps,deployments,daemonsets,\
            validatingadmissionpolicies,validatingadmissionpolicybindings";
        let columns = "custom-columns=:.kind,:.metadata.name,:.metadata.resourceVersion";
        let table = self.run(&format!("kubectl get -A {kinds} --no-headers -o {columns}")).ok();
        let rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        rows.filter(|row| row.len() == 3 && row[1].contains("etcd"))
            .map(|row| (format!("{} {}", row[0], row[1]), row[2].into()))
            .collect()
    }

    /// An EtcdCluster and an EtcdMember as they are after a pivot.
    pub fn pretend_pivot(&self, namespace: &str, name: &str, ca_secret: &str) {
        self.run("kubectl wait --for=condition=Established crd --all").ok();
        let api = "etcd.database.coreos.com/v1beta2";
        self.create(&json!({
            "apiVersion": api,
            "kind": "EtcdCluster",
            "metadata": {"name": name, "namespace": namespace},
            "spec": {
                "selfHosted": {"bootMemberClientEndpoint": "https://192.0.2.1:12379"},
                "TLS": {"ca": {"secretName": ca_secret}},
            },
        }));
        self.set_status(
            namespace,
            &format!("etcd/{name}"),
            &json!({"pivot": {"phase": "Complete", "preflightID": "1"}}),
        );
        let order = json!({
            "sequence": 1,
            "run": "Run",
            "memberName": "cp1-1",
            "peerURL": "https://192.0.2.1:2380",
            "clientURL": "https://192.0.2.1:2379",
            "metricsPort": 2381,
            "clientHttpPort": 2382,
            "maxLearners": 1,
        });
        let seat =
            json!({"image": "registry.example/etcd:v3.6.16", "probePort": 2383, "order": order});
        self.create(&json!({
            "apiVersion": api,
            "kind": "EtcdMember",
            "metadata": {"name": "member-cp1", "namespace": namespace},
            "spec": {"clusterName": name, "nodeName": "cp1", "role": "Member", "seat": seat},
        }));
    }

    /// A member's pod as the kubelet mirrors it, with its data below `data_root`.
    pub fn pretend_member_pod(&self, data_root: &str) {
        let (dir, data) = (
            "/var/lib/etcd-operator/kube-system/kube-etcd",
            format!("{data_root}/kube-system/kube-etcd"),
        );
        self.create(&json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {
                "name": "etcd-kube-etcd-cp1",
                "namespace": "kube-system",
                "annotations": {"kubernetes.io/config.mirror": "1"},
                "labels": {
                    "app.kubernetes.io/name": "etcd",
                    "etcd.database.coreos.com/cluster": "kube-etcd",
                },
            },
            "spec": {
                "nodeName": "cp1",
                "containers": [{
                    "name": "etcd",
                    "image": "etcd",
                    "command": ["keeper", "--dir", dir, "--data", data],
                }],
            },
        }));
    }
}

/// The objects of a YAML stream, by kind and name.
pub fn objects(stream: &str) -> BTreeMap<String, Value> {
    let documents = yaml::decode_all(stream.as_bytes()).unwrap().into_iter();
    let key = |object: &Value| {
        format!(
            "{} {}",
            object["kind"].as_str().unwrap(),
            object["metadata"]["name"].as_str().unwrap()
        )
    };
    documents
        .filter(|object| !object.is_null())
        .map(|object| (key(&object), with_integers(object)))
        .collect()
}

/// Helm and kustomize print a schema's `0.0` as `0`, which is the same number.
fn with_integers(value: Value) -> Value {
    match value {
        Value::Object(map) => {
            map.into_iter().map(|(key, value)| (key, with_integers(value))).collect()
        }
        Value::Array(items) => items.into_iter().map(with_integers).collect(),
        Value::Number(number) => number
            .as_f64()
            .filter(|n| n.fract() == 0.0)
            .map_or(Value::Number(number), |n| json!(n as i64)),
        other => other,
    }
}

/// The certificate and the key of a Secret.
pub fn pair(secret: &Value) -> (String, String) {
    let secret: k8s_openapi::api::core::v1::Secret =
        serde_json::from_value(secret.clone()).unwrap();
    let field =
        |name: &str| String::from_utf8(secret.data.as_ref().unwrap()[name].0.clone()).unwrap();
    (field("tls.crt"), field("tls.key"))
}
