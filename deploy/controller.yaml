apiVersion: apps/v1
kind: Deployment
metadata:
  name: etcd-operator-controller
  labels:
    app.kubernetes.io/name: etcd-operator
    app.kubernetes.io/component: controller
spec:
  replicas: 2
  # Both replicas may share a single control-plane node, which may have no capacity for a third pod.
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 0
      maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: etcd-operator
      app.kubernetes.io/component: controller
  template:
    metadata:
      labels:
        app.kubernetes.io/name: etcd-operator
        app.kubernetes.io/component: controller
        # Cluster API drains a node until no pod is left, and this one tolerates the cordon, so it would keep coming back.
        cluster.x-k8s.io/drain: skip
    spec:
      serviceAccountName: etcd-operator-controller
      priorityClassName: system-cluster-critical
      # etcd and its operator must not need CNI, DNS or kube-proxy.
      hostNetwork: true
      dnsPolicy: Default
      # Empty, so that an overlay can patch it.
      nodeSelector: {}
      tolerations:
        # The first matching toleration applies. Both replicas may be on a failed node, so they must be evicted from it.
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 60}
        - operator: Exists
      affinity:
        # Unlike a node selector, this matches any value of the label.
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - {key: node-role.kubernetes.io/control-plane, operator: Exists}
        # A required anti-affinity would leave a replica Pending on a single node. When a second node has joined, the
        # leader evicts the standby replica, and this preference moves it there.
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: etcd-operator
                    app.kubernetes.io/component: controller
      securityContext:
        # The agents use this UID to tell the controller's etcd connections from those of the API servers (--controller-uid).
        runAsUser: 23790
        runAsGroup: 23790
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: controller
          image: etcd-operator
          imagePullPolicy: IfNotPresent
          args: [controller]
          envFrom:
            # The settings: docs/reference/settings.md
            - configMapRef:
                name: etcd-operator
                optional: true
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            # The API server of its own node is tried in addition to the listed ones.
            - name: NODE_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.hostIP
            # Otherwise glibc keeps large buffers after their use, in each thread, until a busy recorder reaches the limit.
            - name: MALLOC_MMAP_THRESHOLD_
              value: "131072"
          resources:
            requests:
              cpu: 20m
              memory: 32Mi
            limits:
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: ca-keys
              mountPath: /etc/kubernetes/pki/etcd-operator/ca
              readOnly: true
      volumes:
        # The keys of etcd's CAs. The controller signs with them if the CA's Secret has no key.
        - name: ca-keys
          hostPath:
            path: /etc/kubernetes/pki/etcd-operator/ca
            type: DirectoryOrCreate
