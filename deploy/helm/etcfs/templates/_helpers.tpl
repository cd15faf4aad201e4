{{- define "etcfs.driver" }}{{ .Release.Name }}.csi.etcfs.io{{ end }}
{{- define "etcfs.filesystem" }}{{ .Values.filesystem | default .Release.Name }}{{ end }}
{{- define "etcfs.storageClass" }}{{ .Values.storageClass.name | default .Release.Name }}{{ end }}
{{- define "etcfs.diskStorageClass" }}{{ .Values.diskStorageClass.name | default (print .Release.Name "-disks") }}{{ end }}
{{- define "etcfs.hostDir" }}{{ clean .Values.hostDir }}/{{ .Release.Name }}{{ end }}
{{- define "etcfs.devicePath" }}{{ .Values.device.hostPath | default "/device/disk" }}{{ end }}
{{- define "etcfs.etcdDomain" }}{{ .Release.Name }}-etcd.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}{{ end }}
{{- define "etcfs.imageName" }}{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}{{ end }}
{{- /* Empty if off. After `helm upgrade --reuse-values`, the values of an older chart lack the key. */}}
{{- define "etcfs.snapshots" }}{{ if and .Values.controller.enabled (.Values.controller.snapshotter).enabled }}on{{ end }}{{ end }}

{{- /* The next three take (list ROOT COMPONENT). Pods get no version label, so a new chart alone restarts none. */}}
{{- define "etcfs.selector" -}}
app.kubernetes.io/name: etcfs
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "etcfs.labels" -}}
{{ include "etcfs.selector" . }}
app.kubernetes.io/version: {{ (first .).Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ (first .).Release.Service }}
{{- end }}

{{- define "etcfs.metadata" -}}
name: {{ (first .).Release.Name }}-{{ last . }}
namespace: {{ (first .).Release.Namespace | quote }}
labels:
  {{- include "etcfs.labels" . | nindent 2 }}
{{- end }}

{{- /* A quantity in GiB. It takes G for Gi, and so on. */}}
{{- define "etcfs.gib" }}
{{- $units := dict "" 1e-9 "K" 1e-6 "M" 0.001 "G" 1 "T" 1e3 "P" 1e6 }}
{{- $text := toString . | upper }}
{{- mulf (regexFind "[0-9.]+(E[+]?[0-9]+)?" $text) (get $units (regexFind "[KMGTP]" $text)) }}
{{- end }}

{{- /* A string for command, args or env, in which kubelet would expand $(NAME). */}}
{{- define "etcfs.literal" }}{{ toString . | replace "$" "$$" | toJson }}{{ end }}

{{- /* Takes (list ROOT NAME). Values reach a script only as arguments or variables. */}}
{{- define "etcfs.script" -}}
command:
  - sh
  - -c
  - |
    {{- (first .).Files.Get (printf "files/%s.sh" (last .)) | replace "$$" "$$$$" | trim | nindent 4 }}
  - {{ last . }}
{{- end }}

{{- define "etcfs.image" -}}
image: {{ include "etcfs.imageName" . | quote }}
{{ include "etcfs.containerDefaults" . }}
{{- end }}

{{- define "etcfs.containerDefaults" -}}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{- /* Takes the user id. */}}
{{- define "etcfs.unprivileged" -}}
securityContext:
  runAsUser: {{ . }}
  runAsGroup: {{ . }}
  runAsNonRoot: {{ ne . 0 }}
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  seccompProfile: {type: RuntimeDefault}
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "etcfs.podDefaults" -}}
enableServiceLinks: false
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "etcfs.onDiskNodes" -}}
{{ include "etcfs.diskNodes" . }}
tolerations: {{ toJson .Values.tolerations }}
{{- end }}

{{- define "etcfs.onEveryDiskNode" -}}
{{ include "etcfs.diskNodes" . }}
tolerations: {{ .Values.tolerateAllTaints | ternary (list (dict "operator" "Exists")) .Values.tolerations | toJson }}
{{- end }}

{{- define "etcfs.diskNodes" -}}
{{ include "etcfs.podDefaults" . }}
nodeSelector: {{ merge (dict "kubernetes.io/os" "linux") (.Values.nodeSelector | default dict) | toJson }}
{{- with .Values.nodeAffinity }}
affinity:
  nodeAffinity: {{ toJson . }}
{{- end }}
{{- end }}

{{- /* The new pod starts first, so that the old one can pass the mount to it. */}}
{{- define "etcfs.surge" -}}
updateStrategy:
  type: RollingUpdate
  rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
{{- end }}

{{- define "etcfs.readyFileProbe" -}}
readinessProbe:
  exec: {command: [test, -e, {{ . }}]}
  periodSeconds: 5
  timeoutSeconds: 5
{{- end }}

{{- /* runc creates no volumeDevices in a container that has the host's /dev, so another container looks the claim up. */}}
{{- define "etcfs.linkDevice" -}}
initContainers:
  - name: link-device
    {{- include "etcfs.image" . | nindent 4 }}
    {{- include "etcfs.script" (list . "link-device") | nindent 4 }}
    args: [/dev/claim, {{ include "etcfs.devicePath" . }}]
    {{- include "etcfs.unprivileged" 0 | nindent 4 }}
    resources:
      requests: {cpu: 10m, memory: 16Mi}
    volumeDevices:
      - {name: device, devicePath: /dev/claim}
    volumeMounts:
      - {name: device-link, mountPath: /device}
{{- end }}

{{- define "etcfs.deviceClaim" -}}
- {name: device-link, emptyDir: {medium: Memory}} # a reboot can rename the disk, and must remove the link
- name: device
  persistentVolumeClaim:
    claimName: {{ .Values.device.existingClaim | default (printf "%s-device" .Release.Name) | quote }}
{{- end }}

{{- define "etcfs.clientSecret" }}
{{- .Values.etcd.clientSecret | default (empty .Values.etcd.endpoints | ternary (printf "%s-etcd-client" .Release.Name) "") }}
{{- end }}

{{- /* The options with which etcfs and etcfsctl reach the filesystem. */}}
{{- define "etcfs.connection" }}
{{- $endpoints := .Values.etcd.endpoints | default list }}
{{- if not $endpoints }}
  {{- range until 3 }}
    {{- $endpoints = append $endpoints (printf "https://%s-etcd-%d.%s:2379" $.Release.Name . (include "etcfs.etcdDomain" $)) }}
  {{- end }}
{{- end -}}
- {{ include "etcfs.literal" (print "--etcd=" (join "," $endpoints)) }}
- --fs={{ include "etcfs.filesystem" . }}
{{- if include "etcfs.clientSecret" . }}
- --ca=/etc/etcfs/ca.crt
{{- if not .Values.etcd.user }}
- --cert=/etc/etcfs/tls.crt
- --key=/etc/etcfs/tls.key
{{- end }}
{{- end }}
{{- with .Values.etcd.user }}
- {{ include "etcfs.literal" (print "--user=" .) }}
- --password-file=/etc/etcfs/password
{{- end }}
{{- end }}

{{- define "etcfs.credentials" -}}
- name: credentials
  {{- if or (include "etcfs.clientSecret" .) .Values.etcd.passwordSecret }}
  projected:
    defaultMode: 0400
    sources:
      {{- with include "etcfs.clientSecret" . }}
      - secret:
          name: {{ quote . }}
          items:
            - {key: ca.crt, path: ca.crt}
            {{- if not $.Values.etcd.user }}
            - {key: tls.crt, path: tls.crt}
            - {key: tls.key, path: tls.key}
            {{- end }}
      {{- end }}
      {{- with .Values.etcd.passwordSecret }}
      - secret:
          name: {{ quote . }}
          items: [{key: password, path: password}]
      {{- end }}
  {{- else }}
  emptyDir: {}
  {{- end }}
{{- end }}

{{- /* Settings that a running mount cannot follow. validate.yaml compares them with the installed ones. */}}
{{- define "etcfs.fixedSettings" -}}
filesystem={{ include "etcfs.filesystem" . }} directory={{ include "etcfs.hostDir" . }} etcd={{ empty .Values.etcd.endpoints | ternary "bundled" "external" }}
{{- end }}

{{- /* A binding of a component's ServiceAccount to the Role of the same name. Takes (list ROOT COMPONENT). */}}
{{- define "etcfs.roleBinding" }}
{{- $name := printf "%s-%s" (first .).Release.Name (last .) -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "etcfs.metadata" . | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote (first .).Release.Namespace }}}
{{- end }}

{{- /* What the node and controller plugins share. It ends within `command`, so that the caller can add options. */}}
{{- define "etcfs.plugin" -}}
{{ include "etcfs.image" . }}
securityContext: {privileged: true, readOnlyRootFilesystem: true}
env:
  - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
{{ include "etcfs.readyFileProbe" "/csi/ready" }}
livenessProbe:
  exec: {command: [etcfs-csi, --probe, "--endpoint=unix:///csi/csi.sock"]}
  initialDelaySeconds: 30
  periodSeconds: 30
  timeoutSeconds: 15
command:
  - etcfs-csi
  - --driver-name={{ include "etcfs.driver" . }}
  - --mountpoint={{ include "etcfs.hostDir" . }}/mnt
  - --node-id=$(NODE_NAME)
  - --endpoint=unix:///csi/csi.sock
  - --ready-file=/csi/ready
  {{- if .Values.csi.topology }}
  - --topology={{ include "etcfs.driver" . }}/mounted=true
  {{- end }}
{{- end }}
