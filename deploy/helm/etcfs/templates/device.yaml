{{- if .Values.device.claim.size }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "etcfs.metadata" (list . "device") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteMany]
  volumeMode: Block
  storageClassName: {{ quote .Values.device.claim.storageClassName }}
  resources:
    requests: {storage: {{ quote .Values.device.claim.size }}}
{{- end }}
