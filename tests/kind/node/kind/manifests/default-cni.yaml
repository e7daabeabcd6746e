# kind creates the objects of this file, and needs at least one. /etc/cni/net.d has the network, which connects no pods of different nodes.
apiVersion: v1
kind: ConfigMap
metadata:
  name: no-cni
  namespace: kube-system
