{{- /*
Helm never upgrades what is in a chart's crds/ directory, so these are templates. They are kept at uninstall, because deleting a CRD
deletes its objects.
*/ -}}
{{- range $path, $_ := .Files.Glob "files/crds/etcd*.yaml" }}
---
{{ $.Files.Get $path | replace "\nmetadata:\n" "\nmetadata:\n  annotations:\n    helm.sh/resource-policy: keep\n" }}
{{- end }}
