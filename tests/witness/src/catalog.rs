//! The resource types that are written to, and an inert object of each.
//!
//! The API server has one etcd client per type, each with its own connections and backoff, so
//! writing one type would miss failures of the others. No object starts a workload: each has zero
//! replicas, is suspended or gated, or refers to something that does not exist.

use serde_json::{Value, json};

/// Namespace of the namespaced objects.
pub const NAMESPACE: &str = "etcd-witness";
/// Label on every object, and what the watches select.
pub const LABEL: &str = "etcd-witness";
/// Annotation that carries the value written: the index of the write.
pub const VALUE: &str = "etcd-witness/value";
/// API group of the witness's own two types.
pub const OWN_GROUP: &str = "witness.etcd.test";
/// Minimum number of resource types. The API server has one etcd client per type, so fewer would
/// miss failures.
pub const FEWEST_TYPES: usize = 30;

/// A resource type.
#[derive(Clone, Copy)]
pub struct Kind {
    /// API group, empty for core.
    pub group: &'static str,
    /// Version.
    pub version: &'static str,
    /// Plural, as in URLs.
    pub plural: &'static str,
    /// Kind, as in manifests.
    pub kind: &'static str,
    scope: Scope,
    body: fn() -> Value,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Namespaced,
    Cluster,
}

impl Kind {
    /// `deployments.apps`; core types have no group.
    pub fn resource(&self) -> String {
        if self.group.is_empty() {
            self.plural.to_string()
        } else {
            format!("{}.{}", self.plural, self.group)
        }
    }

    /// Path of the type's collection in the API.
    pub fn collection(&self) -> String {
        let root = if self.group.is_empty() {
            format!("/api/{}", self.version)
        } else {
            format!("/apis/{}/{}", self.group, self.version)
        };
        match self.scope {
            Scope::Namespaced => format!("{root}/namespaces/{NAMESPACE}/{}", self.plural),
            Scope::Cluster => format!("{root}/{}", self.plural),
        }
    }

    /// The manifest of one object.
    pub fn manifest(&self, name: &str) -> Value {
        let mut object = (self.body)();
        let mut metadata =
            json!({"name": name, "labels": {LABEL: "true"}, "annotations": {VALUE: "none"}});
        if self.scope == Scope::Namespaced {
            metadata["namespace"] = json!(NAMESPACE);
        }
        if self.kind == "Endpoints" {
            // Otherwise a controller copies it, with its labels, into an EndpointSlice.
            metadata["labels"]["endpointslice.kubernetes.io/skip-mirror"] = json!("true");
        }
        let version = if self.group.is_empty() {
            self.version.to_string()
        } else {
            format!("{}/{}", self.group, self.version)
        };
        object["apiVersion"] = json!(version);
        object["kind"] = json!(self.kind);
        object["metadata"] = metadata;
        object
    }
}

/// Name of the n-th object of a type.
pub fn name(index: usize) -> String {
    format!("etcd-witness-{index}")
}

/// The witness's own CRDs, which cover the etcd connections of custom resources.
pub fn own_definitions() -> Vec<Value> {
    let schema = json!({
        "openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
    });
    [("probes", "Probe", "Namespaced"), ("beacons", "Beacon", "Cluster")]
        .into_iter()
        .map(|(plural, kind, scope)| {
            json!({
                "apiVersion": "apiextensions.k8s.io/v1",
                "kind": "CustomResourceDefinition",
                "metadata": {"name": format!("{plural}.{OWN_GROUP}"), "labels": {LABEL: "true"}},
                "spec": {
                    "group": OWN_GROUP,
                    "names": {
                        "plural": plural,
                        "singular": kind.to_lowercase(),
                        "kind": kind,
                        "listKind": format!("{kind}List"),
                    },
                    "scope": scope,
                    "versions": [{
                        "name": "v1",
                        "served": true,
                        "storage": true,
                        "schema": schema.clone(),
                    }],
                },
            })
        })
        .collect()
}

/// All types in creation order. Pods need their service account to exist.
pub fn kinds() -> Vec<Kind> {
    [
        core_kinds(),
        core_pod_and_volume_kinds(),
        workload_kinds(),
        network_and_policy_kinds(),
        rbac_kinds(),
        infrastructure_kinds(),
        api_server_kinds(),
    ]
    .concat()
}

fn core_kinds() -> Vec<Kind> {
    vec![
        namespaced("", "configmaps", "ConfigMap", || json!({"data": {"a": "b"}})),
        namespaced("", "secrets", "Secret", || json!({"type": "Opaque", "data": {"a": "Yg=="}})),
        namespaced(
            "",
            "serviceaccounts",
            "ServiceAccount",
            || json!({"automountServiceAccountToken": false}),
        ),
        namespaced("", "services", "Service", || json!({"spec": {"clusterIP": "None"}})),
        namespaced("", "endpoints", "Endpoints", || json!({"subsets": []})),
        namespaced("", "events", "Event", || {
            json!({
                "involvedObject": {"kind": "Namespace", "namespace": NAMESPACE, "name": NAMESPACE},
                "reason": "Witness",
                "message": "written by the witness",
                "type": "Normal",
            })
        }),
        namespaced("", "limitranges", "LimitRange", || json!({"spec": {"limits": []}})),
        namespaced("", "resourcequotas", "ResourceQuota", || json!({"spec": {}})),
    ]
}

fn core_pod_and_volume_kinds() -> Vec<Kind> {
    vec![
        namespaced(
            "",
            "podtemplates",
            "PodTemplate",
            || json!({"template": pod_template("Always")}),
        ),
        namespaced("", "replicationcontrollers", "ReplicationController", || {
            json!({
                "spec": {"replicas": 0, "selector": labels(), "template": pod_template("Always")},
            })
        }),
        namespaced("", "pods", "Pod", || {
            let mut spec = pod_template("Always")["spec"].clone();
            spec["schedulingGates"] = json!([{"name": "etcd-witness/never"}]);
            spec["serviceAccountName"] = json!(name(0));
            spec["automountServiceAccountToken"] = json!(false);
            json!({"spec": spec})
        }),
        namespaced("", "persistentvolumeclaims", "PersistentVolumeClaim", || {
            json!({
                "spec": {
                    "accessModes": ["ReadWriteOnce"],
                    "storageClassName": "etcd-witness-none",
                    "volumeName": "etcd-witness-none",
                    "resources": {"requests": {"storage": "1Mi"}},
                },
            })
        }),
        cluster_scoped("", "persistentvolumes", "PersistentVolume", || {
            json!({
                "spec": {
                    "capacity": {"storage": "1Mi"},
                    "accessModes": ["ReadWriteOnce"],
                    "persistentVolumeReclaimPolicy": "Retain",
                    "storageClassName": "etcd-witness-unused",
                    "hostPath": {"path": "/nonexistent"},
                },
            })
        }),
        cluster_scoped("", "namespaces", "Namespace", || json!({})),
    ]
}

fn workload_kinds() -> Vec<Kind> {
    vec![
        namespaced("apps", "deployments", "Deployment", || {
            json!({
                "spec": {
                    "replicas": 0,
                    "paused": true,
                    "selector": {"matchLabels": labels()},
                    "template": pod_template("Always"),
                },
            })
        }),
        namespaced("apps", "replicasets", "ReplicaSet", || {
            json!({
                "spec": {
                    "replicas": 0,
                    "selector": {"matchLabels": labels()},
                    "template": pod_template("Always"),
                },
            })
        }),
        namespaced("apps", "statefulsets", "StatefulSet", || {
            json!({
                "spec": {
                    "replicas": 0,
                    "serviceName": name(0),
                    "selector": {"matchLabels": labels()},
                    "template": pod_template("Always"),
                },
            })
        }),
        namespaced("apps", "daemonsets", "DaemonSet", || {
            let mut template = pod_template("Always");
            template["spec"]["nodeSelector"] = json!({"etcd-witness/never": "true"});
            json!({"spec": {"selector": {"matchLabels": labels()}, "template": template}})
        }),
        namespaced(
            "apps",
            "controllerrevisions",
            "ControllerRevision",
            || json!({"revision": 1, "data": {}}),
        ),
        namespaced(
            "batch",
            "jobs",
            "Job",
            || json!({"spec": {"suspend": true, "template": pod_template("Never")}}),
        ),
        namespaced("batch", "cronjobs", "CronJob", || {
            json!({
                "spec": {
                    "suspend": true,
                    "schedule": "0 0 1 1 *",
                    "jobTemplate": {"spec": {"template": pod_template("Never")}},
                },
            })
        }),
    ]
}

fn network_and_policy_kinds() -> Vec<Kind> {
    vec![
        namespaced("networking.k8s.io", "ingresses", "Ingress", || {
            json!({
                "spec": {
                    "ingressClassName": "etcd-witness-none",
                    "defaultBackend": {"service": {"name": name(0), "port": {"number": 80}}},
                },
            })
        }),
        namespaced("networking.k8s.io", "networkpolicies", "NetworkPolicy", || {
            json!({
                "spec": {
                    "podSelector": {"matchLabels": {"etcd-witness": "never"}},
                    "policyTypes": ["Ingress"],
                },
            })
        }),
        cluster_scoped(
            "networking.k8s.io",
            "ingressclasses",
            "IngressClass",
            || json!({"spec": {"controller": "etcd.test/none"}}),
        ),
        namespaced("policy", "poddisruptionbudgets", "PodDisruptionBudget", || {
            json!({
                "spec": {
                    "maxUnavailable": 1,
                    "selector": {"matchLabels": {"etcd-witness": "never"}},
                },
            })
        }),
    ]
}

fn rbac_kinds() -> Vec<Kind> {
    vec![
        namespaced("rbac.authorization.k8s.io", "roles", "Role", || json!({"rules": []})),
        namespaced("rbac.authorization.k8s.io", "rolebindings", "RoleBinding", || {
            json!({
                "roleRef": {
                    "apiGroup": "rbac.authorization.k8s.io",
                    "kind": "Role",
                    "name": name(0),
                },
                "subjects": [],
            })
        }),
        cluster_scoped(
            "rbac.authorization.k8s.io",
            "clusterroles",
            "ClusterRole",
            || json!({"rules": []}),
        ),
        cluster_scoped(
            "rbac.authorization.k8s.io",
            "clusterrolebindings",
            "ClusterRoleBinding",
            || {
                json!({
                    "roleRef": {
                        "apiGroup": "rbac.authorization.k8s.io",
                        "kind": "ClusterRole",
                        "name": name(0),
                    },
                    "subjects": [],
                })
            },
        ),
    ]
}

fn infrastructure_kinds() -> Vec<Kind> {
    vec![
        namespaced("coordination.k8s.io", "leases", "Lease", || json!({"spec": {}})),
        namespaced(
            "discovery.k8s.io",
            "endpointslices",
            "EndpointSlice",
            || json!({"addressType": "IPv4", "endpoints": [], "ports": []}),
        ),
        cluster_scoped(
            "scheduling.k8s.io",
            "priorityclasses",
            "PriorityClass",
            || json!({"value": 1, "description": "of the witness, unused"}),
        ),
        cluster_scoped(
            "node.k8s.io",
            "runtimeclasses",
            "RuntimeClass",
            || json!({"handler": "none"}),
        ),
        cluster_scoped(
            "storage.k8s.io",
            "storageclasses",
            "StorageClass",
            || json!({"provisioner": "etcd.test/none"}),
        ),
        cluster_scoped(
            "storage.k8s.io",
            "csidrivers",
            "CSIDriver",
            || json!({"spec": {"attachRequired": false}}),
        ),
        cluster_scoped(
            "storage.k8s.io",
            "volumeattributesclasses",
            "VolumeAttributesClass",
            || json!({"driverName": "etcd.test/none", "parameters": {"a": "b"}}),
        ),
        namespaced(
            "storage.k8s.io",
            "csistoragecapacities",
            "CSIStorageCapacity",
            || json!({"storageClassName": "etcd-witness-none"}),
        ),
    ]
}

fn api_server_kinds() -> Vec<Kind> {
    vec![
        cluster_scoped("flowcontrol.apiserver.k8s.io", "flowschemas", "FlowSchema", || {
            json!({
                "spec": {
                    "priorityLevelConfiguration": {"name": "global-default"},
                    "matchingPrecedence": 9999,
                    "rules": [],
                },
            })
        }),
        cluster_scoped(
            "admissionregistration.k8s.io",
            "validatingadmissionpolicies",
            "ValidatingAdmissionPolicy",
            || {
                json!({
                    "spec": {
                        "failurePolicy": "Ignore",
                        "matchConstraints": {
                            "resourceRules": [{
                                "apiGroups": ["never.etcd.test"],
                                "apiVersions": ["*"],
                                "operations": ["CREATE"],
                                "resources": ["*"],
                            }],
                        },
                        "validations": [{"expression": "true"}],
                    },
                })
            },
        ),
        cluster_scoped(
            "admissionregistration.k8s.io",
            "validatingwebhookconfigurations",
            "ValidatingWebhookConfiguration",
            || json!({"webhooks": []}),
        ),
        cluster_scoped(
            "admissionregistration.k8s.io",
            "mutatingwebhookconfigurations",
            "MutatingWebhookConfiguration",
            || json!({"webhooks": []}),
        ),
        namespaced(OWN_GROUP, "probes", "Probe", || json!({})),
        cluster_scoped(OWN_GROUP, "beacons", "Beacon", || json!({})),
    ]
}

fn namespaced(
    group: &'static str,
    plural: &'static str,
    kind: &'static str,
    body: fn() -> Value,
) -> Kind {
    Kind { group, version: "v1", plural, kind, scope: Scope::Namespaced, body }
}

fn cluster_scoped(
    group: &'static str,
    plural: &'static str,
    kind: &'static str,
    body: fn() -> Value,
) -> Kind {
    Kind { scope: Scope::Cluster, ..namespaced(group, plural, kind, body) }
}

fn labels() -> Value {
    json!({"app": "etcd-witness"})
}

fn pod_template(restart_policy: &str) -> Value {
    json!({
        "metadata": {"labels": labels()},
        "spec": {
            "restartPolicy": restart_policy,
            "containers": [{"name": "none", "image": "etcd.test/none:never"}],
        },
    })
}
