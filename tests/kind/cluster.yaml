# The cluster of `make demo-kind`. A pivot starts from one etcd member, and kubeadm would create one on each control-plane node.
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
nodes:
  - role: control-plane
  - role: worker
  - role: worker
kubeadmConfigPatches:
  # /var/lib/etcd is for the operator's members.
  - |
    kind: ClusterConfiguration
    etcd:
      local:
        dataDir: /var/lib/etcd-boot
  # From Kubernetes 1.35 on, the kubelet otherwise refuses a machine with cgroup v1.
  - |
    kind: KubeletConfiguration
    failCgroupV1: false
