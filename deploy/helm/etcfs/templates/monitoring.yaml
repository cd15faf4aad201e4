{{- define "etcfs.monitoringMetadata" }}
{{- $metadata := include "etcfs.metadata" . | fromYaml }}
{{- if eq (last .) "dashboard" }}{{ $_ := set $metadata.labels "grafana_dashboard" "1" }}{{ end }}
{{- mergeOverwrite $metadata (dict "labels" (first .).Values.monitoring.labels) | toJson }}
{{- end }}

{{- with .Values.monitoring }}
{{- if .port }}
---
apiVersion: v1
kind: Service
metadata: {{- include "etcfs.metadata" (list $ "mount") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "etcfs.selector" (list $ "mount") | nindent 4 }}
  ports:
    - {name: metrics, port: {{ .port }}}
{{- end }}
{{- if .serviceMonitor }}
{{- range empty $.Values.etcd.endpoints | ternary (list "mount" "etcd") (list "mount") }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {{ include "etcfs.monitoringMetadata" (list $ .) }}
spec:
  {{- if eq . "mount" }}
  jobLabel: app.kubernetes.io/name # the alert EtcfsDown expects job="etcfs"
  {{- end }}
  selector:
    matchLabels: {{- include "etcfs.selector" (list $ .) | nindent 6 }}
  endpoints:
    - {port: metrics, interval: 15s, honorLabels: true}
{{- end }}
{{- end }}
{{- if .rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{ include "etcfs.monitoringMetadata" (list $ "rules") }}
spec: {{- $.Files.Get "files/rules.yml" | nindent 2 }}
{{- end }}
{{- if .dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{ include "etcfs.monitoringMetadata" (list $ "dashboard") }}
data:
  etcfs.json: {{ $.Files.Get "files/dashboard.json" | toJson }}
{{- end }}
{{- end }}
