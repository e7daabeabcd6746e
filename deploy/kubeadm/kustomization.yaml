# Prepares the adoption of kubeadm's etcd. Add it to the `components` of a kustomization: docs/kubeadm.md
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  # Each pod can fall back to the API server of its own node.
  - target: {kind: Deployment|DaemonSet, name: etcd-operator-controller|etcd-operator-agent}
    patch: |-
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: NODE_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
  - target: {kind: DaemonSet, name: etcd-operator-agent}
    patch: |-
      - op: add
        path: /spec/template/spec/volumes/-
        value: {name: kubeadm-pki, hostPath: {path: /etc/kubernetes/pki/etcd, type: DirectoryOrCreate}}
      - op: add
        path: /spec/template/spec/containers/0/volumeMounts/-
        value: {name: kubeadm-pki, mountPath: /etc/kubernetes/pki/etcd, readOnly: true}
