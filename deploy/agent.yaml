apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: etcd-operator-agent
  labels:
    app.kubernetes.io/name: etcd-operator
    app.kubernetes.io/component: agent
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: etcd-operator
      app.kubernetes.io/component: agent
  updateStrategy:
    rollingUpdate:
      # More than the nodes that may fail, so that a node that is down cannot block the upgrade of the others.
      # etcd keeps running without an agent.
      maxUnavailable: 50%
  template:
    metadata:
      labels:
        app.kubernetes.io/name: etcd-operator
        app.kubernetes.io/component: agent
    spec:
      serviceAccountName: etcd-operator-agent
      priorityClassName: system-node-critical
      hostNetwork: true
      dnsPolicy: Default
      # The agent finds boot etcd's process and signals it.
      hostPID: true
      # Empty, so that an overlay can patch it.
      nodeSelector: {}
      affinity:
        # Unlike a node selector, this matches any value of the label.
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - {key: node-role.kubernetes.io/control-plane, operator: Exists}
              # The workers that may run a member. Other installers give this label the value "true".
              - matchExpressions:
                  - {key: node-role.kubernetes.io/etcd, operator: In, values: [""]}
      tolerations:
        - operator: Exists
      containers:
        - name: agent
          image: etcd-operator
          imagePullPolicy: IfNotPresent
          args: [agent]
          envFrom:
            # The settings: docs/reference/settings.md
            - configMapRef:
                name: etcd-operator
                optional: true
          env:
            - name: NODE_NAME
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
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
              cpu: 10m
              memory: 32Mi
            limits:
              memory: 256Mi
          securityContext:
            runAsUser: 0
            seccompProfile:
              type: RuntimeDefault
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              # Boot etcd may run as another user, and etcd's data may belong to one.
              add: [DAC_OVERRIDE, KILL]
          volumeMounts:
            - name: manifests
              mountPath: /etc/kubernetes/manifests
            - name: operator
              mountPath: /var/lib/etcd-operator
            - name: data
              mountPath: /var/lib/etcd
              # The agent must see a data disk that is mounted after it has started.
              mountPropagation: HostToContainer
            - name: boot-data
              mountPath: /var/lib/etcd-boot
            - name: keys
              mountPath: /etc/kubernetes/pki/etcd-operator
            - name: etcd-pki
              mountPath: /mnt/kubeadm-etcd-pki
      volumes:
        - name: manifests
          hostPath:
            path: /etc/kubernetes/manifests
            type: Directory
        - name: operator
          hostPath:
            path: /var/lib/etcd-operator
            type: DirectoryOrCreate
        - name: data
          hostPath:
            path: /var/lib/etcd
            type: DirectoryOrCreate
        # Boot etcd's data directory, where the agent leaves the tombstone. It is not needed after the pivot. If the data is
        # elsewhere, change both this path and the mountPath above, as `etcd-operator install --boot-data` does.
        - name: boot-data
          hostPath:
            path: /var/lib/etcd-boot
            type: DirectoryOrCreate
        # Private keys rest in kubeadm's directory, so that `kubeadm reset` erases them.
        - name: keys
          hostPath:
            path: /etc/kubernetes/pki/etcd-operator
            type: DirectoryOrCreate
        # On a node of `etcd-operator boot`, the agent keeps etcd's CA where kubeadm expects it.
        - name: etcd-pki
          hostPath:
            path: /etc/kubernetes/pki/etcd
            type: DirectoryOrCreate
