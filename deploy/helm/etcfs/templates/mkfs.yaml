{{- /* Empty unless two pods test the disk, to choose the fence agent. */}}
{{- define "etcfs.qualifies" }}{{ if eq .Values.mount.fenceAgent "auto" }}yes{{ end }}{{ end }}

{{- define "etcfs.mkfsPod" -}}
{{- $placement := include "etcfs.onDiskNodes" . | fromYaml }}
{{- if include "etcfs.qualifies" . }}
  {{- /* Ended pods do not count, so with a single node the second pod runs after the first. */}}
  {{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "etcfs.selector" (list . "mkfs") | fromYaml)) }}
  {{- $_ := merge $placement (dict "affinity" (dict "podAntiAffinity" (dict "requiredDuringSchedulingIgnoredDuringExecution" (list $apart)))) }}
{{- end }}
{{- toYaml $placement }}
serviceAccountName: {{ .Release.Name }}-mkfs
automountServiceAccountToken: false
restartPolicy: Never
# The Job reaches etcd by the same route as the mounts.
hostNetwork: true
dnsPolicy: ClusterFirstWithHostNet
{{- if not .Values.device.hostPath }}
{{ include "etcfs.linkDevice" . }}
{{- end }}
containers:
  - name: mkfs
    {{- include "etcfs.image" . | nindent 4 }}
    {{- include "etcfs.script" (list . "mkfs") | nindent 4 }}
    args: {{- include "etcfs.connection" . | nindent 6 }}
    env:
      - {name: DEVICE, value: {{ include "etcfs.literal" (include "etcfs.devicePath" .) }}}
      - {name: OVERWRITE, value: {{ .Values.mkfs.overwrite }}}
      - {name: ARENA_SIZE, value: {{ quote .Values.mkfs.arenaSize }}}
      - {name: QUALIFY, value: {{ include "etcfs.qualifies" . | quote }}}
      - {name: INSECURE_ETCD, value: {{ ternary "yes" "" (and (not (empty .Values.etcd.endpoints)) (not (empty .Values.etcd.allowInsecure))) | quote }}}
    # mkfs reads the disk's persistent reservations to see whether other hosts use it.
    securityContext: {privileged: true}
    terminationMessagePath: /termination-log
    resources:
      requests: {cpu: 10m, memory: 32Mi}
    volumeMounts:
      - {name: credentials, mountPath: /etc/etcfs, readOnly: true}
      - {name: dev, mountPath: /dev}
    {{- if not .Values.device.hostPath }}
      - {name: device-link, mountPath: /device}
    {{- end }}
volumes:
  - {name: dev, hostPath: {path: /dev, type: Directory}}
  {{- include "etcfs.credentials" . | nindent 2 }}
  {{- if not .Values.device.hostPath }}
  {{- include "etcfs.deviceClaim" . | nindent 2 }}
  {{- end }}
{{- end }}

{{- if .Values.mkfs.enabled }}
{{- $pod := include "etcfs.mkfsPod" . }}
# This is no hook: pre-install runs before etcd exists, and with --wait, post-install runs after the mounts are ready.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-mkfs-{{ sha256sum $pod | trunc 8 }} # a Job's pod is immutable
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "etcfs.labels" (list . "mkfs") | nindent 4 }}
spec:
  backoffLimit: 3
  {{- if include "etcfs.qualifies" . }}
  completionMode: Indexed
  completions: 2
  parallelism: 2
  {{- end }}
  template:
    metadata:
      labels: {{- include "etcfs.selector" (list . "mkfs") | nindent 8 }}
    spec: {{- nindent 6 $pod }}
{{- end }}
