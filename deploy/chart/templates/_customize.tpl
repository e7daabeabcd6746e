{{/*
These change an object of files/ in place, as src/commands/install/manifests.rs does for `etcd-operator install`.
Each takes a list of the root context and the object.
*/}}

{{- define "etcd-operator.customizeRole" -}}
{{- $values := (first .).Values -}}
{{- range $rule := (last .).rules -}}
  {{- if $rule.resourceNames -}}
    {{- $names := list -}}
    {{- range $rule.resourceNames -}}
      {{- $names = append $names (eq . "etcd-ca" | ternary $values.ca.secretName (replace "kube-etcd" $values.clusterName .)) -}}
    {{- end -}}
    {{- if has "secrets" $rule.resources -}}
      {{- $names = concat $names $values.backupSecrets (($values.externalEtcd).secrets | default list) -}}
    {{- end -}}
    {{- $_ := set $rule "resourceNames" (uniq $names) -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{- define "etcd-operator.customizeProtection" -}}
{{- $root := first . -}}
{{- $secret := "request.namespace == '%s' && oldObject.metadata.name == '%s'" -}}
{{- $ours := printf $secret $root.Release.Namespace $root.Values.ca.secretName -}}
{{- $condition := first (last .).spec.matchConditions -}}
{{- $_ := set $condition "expression" (replace (printf $secret "kube-system" "etcd-ca") $ours $condition.expression) -}}
{{- end -}}

{{- define "etcd-operator.customizeWorkload" -}}
{{- $root := first . -}}
{{- $template := (last .).spec.template -}}
{{- $container := first $template.spec.containers -}}
{{- $checksum := include "etcd-operator.settingsChecksum" $root -}}
{{- $_ := set $template.metadata "annotations" (dict "etcd.database.coreos.com/settings-checksum" $checksum) -}}
{{- $_ = set $container "image" (include "etcd-operator.image" $root) -}}
{{- with $root.Values.imagePullSecrets -}}
  {{- $_ = set $template.spec "imagePullSecrets" . -}}
{{- end -}}
{{- with (get $root.Values $container.name).resources -}}
  {{- $_ = mergeOverwrite $container.resources . -}}
{{- end -}}
{{- end -}}

{{/* No etcd depends on this controller, so it is an ordinary pod. */}}
{{- define "etcd-operator.customizeControllerOnly" -}}
{{- $values := (first .).Values.controllerOnly -}}
{{- $template := (last .).spec.template -}}
{{- $pod := $template.spec -}}
{{- $_ := unset $template.metadata.labels "cluster.x-k8s.io/drain" -}}
{{- $container := first $pod.containers -}}
{{- $_ = set $container "args" (append $container.args "--controller-only") -}}
{{- $_ = unset $container "volumeMounts" -}}
{{- $_ = unset $pod "volumes" -}}
{{- $_ = unset $pod "priorityClassName" -}}
{{- $_ = unset $pod.affinity "nodeAffinity" -}}
{{- $_ = set $pod "nodeSelector" ($values.nodeSelector | default dict) -}}
{{- $_ = set $pod "tolerations" (list (dict "key" "node-role.kubernetes.io/control-plane" "operator" "Exists")) -}}
{{- if not $values.hostNetwork -}}
  {{- $_ = unset $pod "hostNetwork" -}}
  {{- $_ = set $pod "dnsPolicy" "ClusterFirst" -}}
{{- end -}}
{{- end -}}

{{/* The workers without a member that have the label for one before the agent selects it. See src/commands/install/scheduling.rs. */}}
{{- define "etcd-operator.foreignWorkers" -}}
{{- $label := "node-role.kubernetes.io/etcd" -}}
{{- $installed := lookup "apps/v1" "DaemonSet" .Release.Namespace "etcd-operator-agent" -}}
{{- if not (dig "spec" "template" "spec" dict $installed | toJson | contains $label) -}}
  {{- $withMember := list -}}
  {{- range (lookup "v1" "Pod" .Release.Namespace "").items -}}
    {{- $labels := .metadata.labels | default dict -}}
    {{- if and (eq (get $labels "app.kubernetes.io/name") "etcd") (hasKey $labels "etcd.database.coreos.com/cluster") -}}
      {{- $withMember = append $withMember .spec.nodeName -}}
    {{- end -}}
  {{- end -}}
  {{- range (lookup "v1" "Node" "" "").items -}}
    {{- $labels := .metadata.labels | default dict -}}
    {{- $isWorker := not (hasKey $labels "node-role.kubernetes.io/control-plane") -}}
    {{- if and $isWorker (eq (dig $label "none" $labels) "") (not (has .metadata.name $withMember)) -}}
      {{- .metadata.name -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{- define "etcd-operator.customizeAgent" -}}
{{- $values := (first .).Values -}}
{{- $pod := (last .).spec.template.spec -}}
{{- $container := first $pod.containers -}}
{{- $paths := dict
  "manifests" $values.paths.staticPods
  "operator" $values.paths.operatorRoot
  "data" $values.paths.dataRoot
  "boot-data" $values.paths.bootData -}}
{{- range $pod.volumes -}}
  {{- $_ := set .hostPath "path" (get $paths .name | default .hostPath.path) -}}
{{- end -}}
{{- range $container.volumeMounts -}}
  {{- $_ := set . "mountPath" (get $paths .name | default .mountPath) -}}
{{- end -}}
{{- /* With --reuse-values, a release of an earlier chart has no value `kubeadm`. */ -}}
{{- if ($values.kubeadm).enabled -}}
  {{- $dir := $values.kubeadm.certificatesDir | default "/etc/kubernetes/pki/etcd" -}}
  {{- $_ := set $pod "volumes" (append $pod.volumes (dict "name" "kubeadm-pki" "hostPath" (dict "path" $dir "type" "DirectoryOrCreate"))) -}}
  {{- $_ = set $container "volumeMounts" (append $container.volumeMounts (dict "name" "kubeadm-pki" "mountPath" $dir "readOnly" true)) -}}
{{- end -}}
{{- if include "etcd-operator.foreignWorkers" (first .) -}}
  {{- $required := $pod.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution -}}
  {{- $_ := set $required "nodeSelectorTerms" (initial $required.nodeSelectorTerms) -}}
{{- end -}}
{{- with $values.agent.nodeSelector -}}
  {{- $_ := set $pod "nodeSelector" . -}}
  {{- $_ = unset $pod "affinity" -}}
{{- end -}}
{{- with $values.agent.seLinuxType -}}
  {{- $_ := set $container.securityContext "seLinuxOptions" (dict "type" .) -}}
{{- end -}}
{{- end -}}
