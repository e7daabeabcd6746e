//! Reads and changes the EtcdCluster and the operator through the Kubernetes API.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};

use super::Fixture;

impl Fixture {
    /// The EtcdCluster.
    #[must_use]
    pub fn cluster(&self) -> Value {
        let cluster = self.read("etcd", "kube-etcd").unwrap();
        assert!(cluster.is_object(), "there is no EtcdCluster");
        cluster
    }

    /// Waits until a condition of the EtcdCluster is true.
    pub fn wait_for(&self, condition: &str, limit: Duration) {
        let (wanted, timeout) =
            (format!("--for=condition={condition}"), format!("--timeout={}s", limit.as_secs()));
        let done =
            self.bed.kubectl(&["wait", &wanted, &timeout, "-n", "kube-system", "etcd/kube-etcd"]);
        assert!(done.is_ok(), "condition {condition} did not become true: {}", self.explain());
    }

    /// Waits until Kubernetes has converged on etcd's current data: the nodes, the controller
    /// manager and the scheduler renew their Leases, and the Service `kubernetes` lists only API
    /// servers that answer.
    pub fn wait_converged(&self) {
        let limit = Duration::from_secs(600);
        let list = |args: &[&str]| -> Value {
            let text =
                self.bed.kubectl(&[&["get", "-o", "json"], args].concat()).unwrap_or_default();
            serde_json::from_str(&text).unwrap_or_default()
        };
        let renewed = || -> BTreeMap<String, String> {
            let all = list(&["leases", "--all-namespaces"])["items"]
                .as_array()
                .cloned()
                .unwrap_or_default();
            let text = |lease: &Value, part: &str, field: &str| {
                lease[part][field].as_str().unwrap_or_default().to_owned()
            };
            let named = all.iter().map(|lease| {
                let name = format!(
                    "{}/{}",
                    text(lease, "metadata", "namespace"),
                    text(lease, "metadata", "name")
                );
                (name, text(lease, "spec", "renewTime"))
            });
            let is_tracked = |name: &str| {
                name.starts_with("kube-node-lease/") || name.starts_with("kube-system/kube-")
            };
            named.filter(|(name, _)| is_tracked(name)).collect()
        };
        let mut before = BTreeMap::new();
        self.until("there are Leases", limit, || {
            before = renewed();
            before.len() >= self.bed.options().all().len() + 2
        });
        self.until("all Leases are renewed", limit, || {
            let now = renewed();
            before.iter().all(|(name, time)| now.get(name).is_some_and(|now| now > time))
        });
        self.until("Service kubernetes names API servers that answer", limit, || {
            let slice = list(&["endpointslice", "kubernetes", "-n", "default"]);
            let port = serde_json::from_value(slice["ports"][0]["port"].clone()).unwrap_or(0);
            let addresses: Vec<Value> = slice["endpoints"]
                .as_array()
                .into_iter()
                .flatten()
                .map(|e| e["addresses"][0].clone())
                .collect();
            let answers = |address: &Value| {
                let ip = address.as_str().unwrap().parse().unwrap();
                let server = format!("--server=https://{}", SocketAddr::new(ip, port));
                self.bed.kubectl(&["get", "--raw=/readyz", "--request-timeout=3s", &server]).is_ok()
            };
            !addresses.is_empty() && addresses.iter().all(answers)
        });
        println!("== {} Leases are renewed, and Service kubernetes is right", before.len());
    }

    /// Changes a setting in the operator's ConfigMap and restarts the controller.
    pub fn set(&self, name: &str, value: &str) {
        let patch = json!({"data": {name: value}}).to_string();
        let done = |args: &[&str]| self.bed.kubectl(args).map(drop).unwrap();
        done(&[
            "patch",
            "configmap",
            "etcd-operator",
            "-n",
            "kube-system",
            "--type=merge",
            "-p",
            &patch,
        ]);
        done(&["rollout", "restart", "-n", "kube-system", "deployment/etcd-operator-controller"]);
        done(&[
            "rollout",
            "status",
            "-n",
            "kube-system",
            "--timeout=180s",
            "deployment/etcd-operator-controller",
        ]);
    }

    /// A merge patch of the EtcdCluster's spec.
    pub fn patch_spec(&self, spec: &Value) {
        let patch = json!({"spec": spec}).to_string();
        self.bed
            .kubectl(&[
                "patch",
                "etcd",
                "kube-etcd",
                "-n",
                "kube-system",
                "--type=merge",
                "-p",
                &patch,
            ])
            .unwrap();
    }

    /// A `spec.pod` that the controller accepts and a kubelet rejects: it requests all of the CPU,
    /// some of which the agent has.
    #[must_use]
    pub fn pod_that_does_not_fit(&self) -> Value {
        let all = self
            .bed
            .kubectl(&["get", "node", "cp1", "-o", "jsonpath={.status.allocatable.cpu}"])
            .unwrap();
        json!({"resources": {"requests": {"cpu": all.trim()}}})
    }

    /// Runs `kubectl scale` and waits until the cluster has that many healthy members.
    pub fn scale(&self, size: usize, limit: Duration) {
        self.bed
            .kubectl(&[
                "scale",
                "etcd/kube-etcd",
                "-n",
                "kube-system",
                &format!("--replicas={size}"),
            ])
            .unwrap();
        self.until(&format!("{size} members"), limit, || {
            let cluster = self.cluster();
            let is_done =
                cluster["status"]["observedGeneration"] == cluster["metadata"]["generation"];
            is_done && self.members().len() == size && cluster["status"]["size"] == size
        });
        self.wait_for("Ready", limit);
    }

    /// Scales the controller Deployment and waits until its pods are running or gone.
    pub fn scale_controllers(&self, replicas: u8) {
        let done = |args: &[&str]| self.bed.kubectl(args).map(drop).unwrap();
        done(&[
            "scale",
            "deployment/etcd-operator-controller",
            "-n",
            "kube-system",
            &format!("--replicas={replicas}"),
        ]);
        if replicas > 0 {
            return self.wait_for_operator();
        }
        let pods = "app.kubernetes.io/component=controller";
        done(&["wait", "--for=delete", "pod", "-n", "kube-system", "-l", pods, "--timeout=120s"]);
    }

    /// Waits until the operator runs.
    pub fn wait_for_operator(&self) {
        for what in ["daemonset/etcd-operator-agent", "deployment/etcd-operator-controller"] {
            self.bed
                .kubectl(&["rollout", "status", "-n", "kube-system", "--timeout=180s", what])
                .unwrap();
        }
    }
}
