{{- $dir := include "etcfs.hostDir" . }}
{{- with .Values.replication }}
{{- $settings := . }}
{{- range .volumes }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $.Release.Name }}-replicate-{{ .name }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "etcfs.labels" (list $ "replication") | nindent 4 }}
spec:
  schedule: {{ quote (.schedule | default $settings.schedule) }}
  concurrencyPolicy: Forbid
  jobTemplate:
    metadata:
      labels: {{- include "etcfs.selector" (list $ "replication") | nindent 8 }}
    spec:
      backoffLimit: 0 # the next run continues the transfer
      activeDeadlineSeconds: {{ $settings.deadlineSeconds }}
      template:
        metadata:
          labels: {{- include "etcfs.selector" (list $ "replication") | nindent 12 }}
        spec:
          {{- include "etcfs.onDiskNodes" $ | nindent 10 }}
          serviceAccountName: {{ $.Release.Name }}-replication
          automountServiceAccountToken: false
          restartPolicy: Never
          # The Job reaches etcd by the same route as the mounts.
          hostNetwork: true
          dnsPolicy: ClusterFirstWithHostNet
          {{- if not $.Values.device.hostPath }}
          {{- include "etcfs.linkDevice" $ | nindent 10 }}
          {{- end }}
          containers:
            - name: replication
              {{- include "etcfs.image" $ | nindent 14 }}
              # The mount's record in /run/etcfs names etcd, the credentials and the disk.
              command:
                - etcfsctl
                - volume
                - replicate
                {{- with $settings.keep }}
                - --keep={{ . }}
                {{- end }}
                {{- if $settings.snapshots }}
                - --snapshots
                {{- end }}
                - >-
                  --via=ssh -i /ssh/ssh-privatekey -o UserKnownHostsFile=/ssh/known_hosts -o StrictHostKeyChecking=yes
                  -o BatchMode=yes -o ServerAliveInterval=15 -p {{ $settings.ssh.port }} {{ squote $settings.ssh.host }}
                - {{ include "etcfs.literal" (print $dir "/mnt/" .path) }}
                - {{ include "etcfs.literal" .destination }}
              securityContext: {privileged: true, readOnlyRootFilesystem: true} # for the disk
              terminationMessagePath: /termination-log
              resources: {{ toJson $settings.resources }}
              volumeMounts:
                - {name: ssh, mountPath: /ssh, readOnly: true}
                - {name: credentials, mountPath: /etc/etcfs, readOnly: true}
                - {name: dev, mountPath: /dev}
                - {name: host-dir, mountPath: {{ $dir }}, mountPropagation: HostToContainer}
                - {name: run, mountPath: /run/etcfs, readOnly: true}
                {{- if not $.Values.device.hostPath }}
                - {name: device-link, mountPath: /device}
                {{- end }}
          volumes:
            - {name: ssh, secret: {secretName: {{ quote $settings.ssh.existingSecret }}, defaultMode: 0400}}
            - {name: dev, hostPath: {path: /dev, type: Directory}}
            - {name: host-dir, hostPath: {path: {{ $dir }}, type: DirectoryOrCreate}}
            - {name: run, hostPath: {path: /run/etcfs, type: DirectoryOrCreate}}
            {{- include "etcfs.credentials" $ | nindent 12 }}
            {{- if not $.Values.device.hostPath }}
            {{- include "etcfs.deviceClaim" $ | nindent 12 }}
            {{- end }}
{{- end }}
{{- end }}
