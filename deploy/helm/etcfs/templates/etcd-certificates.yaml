{{- if not (or .Values.etcd.endpoints .Values.etcd.clientSecret) }}
{{- /* Existing Secrets are reused, also those that an uninstall has kept. Renewal keeps the CA. */}}
{{- $settings := .Values.etcd.bundled.certificates }}
{{- $domain := include "etcfs.etcdDomain" . }}
{{- $issuedFor := printf "generation %d of %s" (int $settings.generation) $domain }}
{{- $old := dict }}
{{- range list "ca" "server" "client" }}
  {{- $_ := set $old . (lookup "v1" "Secret" $.Release.Namespace (printf "%s-etcd-%s" $.Release.Name .)) }}
{{- end }}

{{- $ca := "" }}
{{- if $old.ca }}
  {{- $ca = buildCustomCert (index $old.ca.data "tls.crt") (index $old.ca.data "tls.key") }}
{{- else if lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-etcd" .Release.Name) }}
  {{- fail (printf "the Secret %s-etcd-ca is missing, and the running etcd would not trust a new CA: restore it, or uninstall and install again" .Release.Name) }}
{{- else }}
  {{- $ca = genCAWithKey (printf "%s-etcd-ca" .Release.Name) 36500 (genPrivateKey "ecdsa") }}
{{- end }}

{{- range $role, $secret := $old }}
  {{- $pair := $ca }}
  {{- if eq $role "ca" }}
  {{- else if and (eq (dig "data" "ca.crt" "" $secret) (b64enc $ca.Cert)) (eq (dig "metadata" "annotations" "etcfs.io/issued-for" "" $secret) $issuedFor) }}
    {{- $pair = buildCustomCert (index $secret.data "tls.crt") (index $secret.data "tls.key") }}
  {{- else if eq $role "server" }}
    {{- $pair = genSignedCertWithKey "etcd" (list "127.0.0.1") (list (print "*." $domain)) (int $settings.days) $ca (genPrivateKey "ecdsa") }}
  {{- else }}
    {{- $pair = genSignedCertWithKey "etcfs" nil nil (int $settings.days) $ca (genPrivateKey "ecdsa") }}
  {{- end }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  {{- include "etcfs.metadata" (list $ (print "etcd-" $role)) | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
    etcfs.io/issued-for: {{ quote $issuedFor }}
data:
  ca.crt: {{ b64enc $ca.Cert }}
  tls.crt: {{ b64enc $pair.Cert }}
  tls.key: {{ b64enc $pair.Key }}
{{- end }}
{{- end }}
