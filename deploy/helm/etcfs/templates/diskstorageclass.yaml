{{- with .Values.diskStorageClass }}
{{- if .create }}
{{- $name := include "etcfs.diskStorageClass" $ }}
{{- if not $.Values.controller.enabled }}
  {{- fail "diskStorageClass needs controller.enabled, which creates and clones the volumes" }}
{{- end }}
{{- if has $name (list (include "etcfs.storageClass" $) $.Values.etcd.bundled.storageClassName $.Values.device.claim.storageClassName) }}
  {{- fail "diskStorageClass.name is that of another StorageClass which this release provides or uses" }}
{{- end }}
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ quote $name }}
  labels: {{- include "etcfs.labels" (list $ "csi") | nindent 4 }}
  annotations:
    cdi.kubevirt.io/clone-strategy: csi-clone
    storageclass.kubevirt.io/is-default-virt-class: {{ .default | default false | quote }}
provisioner: {{ include "etcfs.driver" $ }}
reclaimPolicy: {{ .reclaimPolicy | default "Delete" }}
volumeBindingMode: Immediate
allowVolumeExpansion: {{ $.Values.controller.resizer.enabled }}
parameters:
  overwrite: in-place
{{- end }}
{{- end }}
