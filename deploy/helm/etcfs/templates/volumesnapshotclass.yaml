{{- with .Values.volumeSnapshotClass }}
{{- if and .create (include "etcfs.snapshots" $) }}
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ .name | default $.Release.Name | quote }}
  labels: {{- include "etcfs.labels" (list $ "csi") | nindent 4 }}
  annotations:
    snapshot.storage.kubernetes.io/is-default-class: {{ quote .default }}
driver: {{ include "etcfs.driver" $ }}
deletionPolicy: {{ .deletionPolicy }}
{{- end }}
{{- end }}
