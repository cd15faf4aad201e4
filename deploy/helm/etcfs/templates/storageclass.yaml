{{- with .Values.storageClass }}
{{- if .create }}
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ include "etcfs.storageClass" $ | quote }}
  labels: {{- include "etcfs.labels" (list $ "csi") | nindent 4 }}
  annotations:
    storageclass.kubernetes.io/is-default-class: {{ quote .default }}
provisioner: {{ include "etcfs.driver" $ }}
reclaimPolicy: {{ .reclaimPolicy }}
volumeBindingMode: Immediate
allowVolumeExpansion: {{ and $.Values.controller.enabled $.Values.controller.resizer.enabled }}
{{- with .parameters }}{{/* In an upgrade, the API server would refuse an empty map as a change. */}}
parameters: {{ toJson . }}
{{- end }}
mountOptions: {{ toJson .mountOptions }}
{{- end }}
{{- end }}
