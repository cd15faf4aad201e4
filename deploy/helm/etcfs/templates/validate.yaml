{{- /* Rules that values.schema.json cannot express or explain. */}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,29}$" .Release.Name) }}
  {{- fail "the release name is part of socket paths and host names: use at most 30 letters, digits or hyphens, starting with a letter" }}
{{- end }}

{{- if not (regexMatch "^([^[:space:]@]+/)?[a-z0-9._-]+$" .Values.image.repository) }}
  {{- fail "image.repository must be an image's name without a tag or digest, which belong in image.tag" }}
{{- end }}

{{- with .Values.device }}
  {{- if not (regexMatch "^([1-9][0-9]*([.][0-9]+)?[MGTP]i?)?$" .claim.size) }}
    {{- fail "device.claim.size must be a quantity such as 100Gi" }}
  {{- end }}
  {{- if ne 1 (list .hostPath .existingClaim .claim.size | compact | len) }}
    {{- fail "name the shared disk with exactly one of device.hostPath, device.existingClaim and device.claim.size" }}
  {{- end }}
  {{- if ne (empty .claim.size) (empty .claim.storageClassName) }}
    {{- fail "set device.claim.size and device.claim.storageClassName together; the class must offer multi-attach disks" }}
  {{- end }}
{{- end }}

{{- with .Values.etcd }}
  {{- if ne (empty .user) (empty .passwordSecret) }}
    {{- fail "set etcd.user and etcd.passwordSecret together" }}
  {{- end }}
  {{- if .endpoints }}
    {{- if not (or .clientSecret .allowInsecure) }}
      {{- fail "an external etcd needs etcd.clientSecret, or etcd.allowInsecure=true if no untrusted pod can reach it" }}
    {{- end }}
  {{- else if .user }}
    {{- fail "etcd.user needs etcd.endpoints: the bundled etcd uses client certificates" }}
  {{- else if ne (empty .clientSecret) (empty .bundled.serverSecret) }}
    {{- fail "for the bundled etcd, set etcd.clientSecret and etcd.bundled.serverSecret together" }}
  {{- else if and $.Values.storageClass.default (not .bundled.storageClassName) }}
    {{- fail "storageClass.default needs etcd.bundled.storageClassName: etcd cannot store its data on EtcFS" }}
  {{- end }}
{{- end }}

{{- if has (include "etcfs.storageClass" .) (list .Values.etcd.bundled.storageClassName .Values.device.claim.storageClassName) }}
  {{- fail "the disk and etcd cannot use the StorageClass that this release provides: choose another class or storageClass.name" }}
{{- end }}

{{- if and .Values.monitoring.serviceMonitor (not .Values.monitoring.port) }}
  {{- fail "monitoring.serviceMonitor needs monitoring.port, such as 9555" }}
{{- end }}

{{- with .Values.backup }}
  {{- if and (or .enabled .restore) (not .existingClaim) }}
    {{- fail "backup.enabled and backup.restore need backup.existingClaim, a claim on other storage" }}
  {{- end }}
  {{- if and .restore $.Values.mkfs.enabled }}
    {{- fail "backup.restore needs mkfs.enabled=false" }}
  {{- end }}
{{- end }}

{{- with .Values.replication }}
  {{- if and .volumes (not (and .ssh.host .ssh.existingSecret)) }}
    {{- fail "replication.volumes needs replication.ssh.host and replication.ssh.existingSecret" }}
  {{- end }}
  {{- $names := dict }}
  {{- range .volumes }}
    {{- if hasKey $names .name }}
      {{- fail (printf "replication.volumes has the name %s twice" .name) }}
    {{- end }}
    {{- $_ := set $names .name true }}
    {{- if gt (len (print $.Release.Name "-replicate-" .name)) 52 }}
      {{- fail (printf "the name %s in replication.volumes is too long for a CronJob" .name) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- $ttl := toString .Values.mount.ttl }}
{{- $milliseconds := mulf (regexFind "[0-9.]+" $ttl) (get (dict "ms" 1 "m" 60000 "min" 60000) (regexFind "[a-z]+" $ttl) | default 1000) }}
{{- if or (lt $milliseconds 500.0) (gt $milliseconds 600000.0) }}
  {{- fail "mount.ttl must be between 0.5s and 600s" }}
{{- end }}

{{- with (.Values.mount.peerChannel).ports }}
  {{- $ports := toString . | splitList "-" }}
  {{- $first := first $ports | atoi }}
  {{- $last := last $ports | atoi }}
  {{- if or (lt $first 1) (gt $first $last) (gt $last 65535) }}
    {{- fail "mount.peerChannel.ports must be a TCP port or an ascending range, such as 24400-24463" }}
  {{- end }}
{{- end }}

{{- /* An upgrade cannot change the size: users enlarge the claims instead. For `helm template`, every run is an install. */}}
{{- if and .Release.IsInstall (not .Values.etcd.endpoints) }}
  {{- $size := .Values.etcd.bundled.enlargedTo | default .Values.etcd.bundled.size }}
  {{- if lt (include "etcfs.gib" $size | float64) (mulf 4 .Values.etcd.quotaGiB) }}
    {{- fail "etcd.bundled.size must be at least four times etcd.quotaGiB, for the log, snapshots and defragmentation; for an existing release, enlarge etcd's claims and set etcd.bundled.enlargedTo instead" }}
  {{- end }}
{{- end }}

{{- range .Values.mount.extraArgs }}
  {{- if regexMatch "^--[a-z-]+ " . }}
    {{- fail (printf "mount.extraArgs: write %q as --option=value" .) }}
  {{- end }}
  {{- if regexMatch "^--(etcd|etcd-quota|fs|device|node|ttl|fence-agent|metrics|ca|cert|key|user|password-file|handover-dir|handover-wait|ready-file|standby|(no-?)?peer-channel|peer-address|peer-ports)(=|$)" . }}
    {{- fail (printf "mount.extraArgs: the chart sets %q from its other values" .) }}
  {{- end }}
{{- end }}

{{- $wanted := include "etcfs.fixedSettings" . }}
{{- $installed := lookup "apps/v1" "DaemonSet" .Release.Namespace (printf "%s-mount" .Release.Name) | dig "metadata" "annotations" "etcfs.io/fixed-settings" $wanted }}
{{- if ne $installed $wanted }}
  {{- fail (printf "an upgrade cannot change %q to %q: restore these values, or uninstall first" $installed $wanted) }}
{{- end }}
