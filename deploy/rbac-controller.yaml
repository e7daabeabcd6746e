apiVersion: v1
kind: ServiceAccount
metadata:
  name: etcd-operator-controller
---
# Nodes, and the EtcdClusters of other namespaces, which the controller rejects with a reason in their status.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: etcd-operator-controller
rules:
  - apiGroups: [""]
    resources: [nodes]
    verbs: [list, watch]
  # For an object store that is named by its Service. The operator does not use the cluster's DNS.
  - apiGroups: [""]
    resources: [services]
    verbs: [get]
  # To find the node of a boot etcd behind a Service, and the Services that the members' certificates must name.
  - apiGroups: [""]
    resources: [services]
    verbs: [list]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list]
  # To follow the API servers.
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    resourceNames: [kubernetes]
    verbs: [get]
  - apiGroups: [etcd.database.coreos.com]
    resources: [etcdclusters]
    verbs: [get, list, watch]
  - apiGroups: [etcd.database.coreos.com]
    resources: [etcdclusters/status]
    verbs: [update]
  # Before a pivot on Kubernetes 1.33 or older, to see whether the feature gate APIServerTracing is off.
  - nonResourceURLs: [/metrics]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: etcd-operator-controller
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: etcd-operator-controller
subjects:
  - kind: ServiceAccount
    name: etcd-operator-controller
    namespace: kube-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: etcd-operator-controller
rules:
  # The controller writes the spec and the agents write the status. The controller may not delete an EtcdMember.
  - apiGroups: [etcd.database.coreos.com]
    resources: [etcdmembers]
    verbs: [get, list, watch, create, update]
  # spec.size follows the members of an adopted cluster, and the control plane of a cluster without a chosen size.
  - apiGroups: [etcd.database.coreos.com]
    resources: [etcdclusters, etcdclusters/scale]
    resourceNames: [kube-etcd]
    verbs: [patch]
  # The controller schedules backups and restores, and the agents carry them out.
  - apiGroups: [etcd.database.coreos.com]
    resources: [etcdbackups, etcdrestores]
    verbs: [get, list, watch]
  # The default backup of a new datastore.
  - apiGroups: [etcd.database.coreos.com]
    resources: [etcdbackups]
    verbs: [create]
  # To record the EtcdCluster of an EtcdBackup that names only endpoints.
  - apiGroups: [etcd.database.coreos.com]
    resources: [etcdbackups]
    verbs: [patch]
  - apiGroups: [etcd.database.coreos.com]
    resources: [etcdbackups/status, etcdrestores/status]
    verbs: [update]
  # The CA and the backup credentials. Add any other Secret that spec.TLS.ca.secretName or an EtcdBackup names
  # (`etcd-operator install --ca-secret`, `--backup-secret`).
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [etcd-ca, etcd-backup]
    verbs: [get]
  # To read the Pod Security level of this namespace.
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [get]
  # The published endpoints, <cluster>-endpoints. The name follows the EtcdCluster's (`etcd-operator install --cluster`).
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [create]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [kube-etcd-endpoints]
    verbs: [get, patch]
  # The quorum guards, etcd-guard-<cluster> and etcd-late-guard-<cluster>. These names follow the EtcdCluster's too.
  - apiGroups: [apps]
    resources: [deployments]
    verbs: [create]
  - apiGroups: [apps]
    resources: [deployments]
    resourceNames: [etcd-guard-kube-etcd, etcd-late-guard-kube-etcd]
    verbs: [get, patch]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [create]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    resourceNames: [etcd-guard-kube-etcd]
    verbs: [get, patch]
  # The guards run the image of the controller's own pod.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get]
  # The leader evicts the standby replica if both share a node and another node can run it. RBAC cannot select pods by
  # label, and the names of a Deployment's pods are not known in advance.
  - apiGroups: [""]
    resources: [pods]
    verbs: [list]
  - apiGroups: [""]
    resources: [pods/eviction]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [etcd-operator]
    verbs: [get, update]
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: etcd-operator-controller
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: etcd-operator-controller
subjects:
  - kind: ServiceAccount
    name: etcd-operator-controller
    namespace: kube-system
