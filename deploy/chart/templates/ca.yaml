{{- $name := .Values.ca.secretName }}
{{- $installed := lookup "v1" "Secret" .Release.Namespace $name }}
{{- if or .Values.ca.cert .Values.ca.key }}
  {{- /* Only the PEM blocks, with LF line ends: the agents refuse anything else. */}}
  {{- $certificates := regexFindAll "-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----" .Values.ca.cert -1 }}
  {{- $cert := join "\n" $certificates | replace "\r" "" | required "ca.cert must be a PEM certificate" | printf "%s\n" }}
  {{- $key := regexFind "-----BEGIN PRIVATE KEY-----[^-]+-----END PRIVATE KEY-----" .Values.ca.key | replace "\r" "" }}
  {{- $key = required "ca.key must be an unencrypted PEM key in PKCS#8 form; convert it: openssl pkcs8 -topk8 -nocrypt -in ca.key -out ca8.key" $key | printf "%s\n" }}
  {{- /* Signing fails if the key does not belong to the first certificate. */}}
  {{- $_ := genSignedCertWithKey "check" nil nil 1 (buildCustomCert (b64enc $cert) (b64enc $key)) $key }}
  {{- if and $installed (ne (dig "data" "tls.key" "" $installed | b64dec | nospace) (nospace $key)) }}
    {{- fail (printf "Secret %s holds a different key, and members would not trust certificates of the new CA; leave out ca.cert and ca.key to keep it" $name) }}
  {{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ quote $name }}
  namespace: {{ .Release.Namespace | quote }}
  annotations:
    helm.sh/resource-policy: keep
type: kubernetes.io/tls
data:
  tls.crt: {{ b64enc $cert }}
  tls.key: {{ b64enc $key }}
{{- else if and (not $installed) (lookup "v1" "Namespace" "" "kube-system") }}
  {{- /* Without a cluster (helm template), every lookup is empty. */}}
  {{- fail (printf "Secret %s/%s does not exist; create it, or set ca.cert and ca.key" .Release.Namespace $name) }}
{{- end }}
