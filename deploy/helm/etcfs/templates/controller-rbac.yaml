{{- $controller := .Values.controller }}
{{- if $controller.enabled }}
{{- $self := list . "controller" }}
{{ include "etcfs.account" $self }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "etcfs.metadata" $self | nindent 2 }}
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, create, update]}
{{- if or $controller.provisioner.enabled $controller.resizer.enabled }}
---
# The calls that the sidecars make for a driver without attachment, snapshots, clones or secrets.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "etcfs.driver" . }}
  labels: {{- include "etcfs.labels" $self | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [list, watch, patch]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [list, watch]}
  - {apiGroups: [""], resources: [events], verbs: [create, patch]}
  {{- if $controller.provisioner.enabled }}
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [create, delete]}
  - {apiGroups: [storage.k8s.io], resources: [storageclasses], verbs: [list, watch]}
  {{- if .Values.csi.topology }}
  - {apiGroups: [""], resources: [nodes], verbs: [list, watch]}
  - {apiGroups: [storage.k8s.io], resources: [csinodes], verbs: [list, watch]}
  {{- end }}
  - {apiGroups: [""], resources: [nodes], verbs: [get]} # for classes with WaitForFirstConsumer
  {{- end }}
  {{- if $controller.resizer.enabled }}
  - {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ include "etcfs.driver" . }}
  labels: {{- include "etcfs.labels" $self | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ include "etcfs.driver" . }}}
subjects:
  - {kind: ServiceAccount, name: {{ .Release.Name }}-controller, namespace: {{ quote .Release.Namespace }}}
{{- end }}
{{- end }}
