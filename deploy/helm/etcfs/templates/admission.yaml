{{- /* Each workload's ServiceAccount, and what a platform needs before it admits the pods. */}}
{{- $bundled := empty .Values.etcd.endpoints }}
{{- $runs := dict "mount" true "csi" true "controller" .Values.controller.enabled "etcd" $bundled "unmount" $bundled
                  "mkfs" .Values.mkfs.enabled "backup" (or (.Values.backup).enabled (.Values.backup).restore)
                  "replication" (.Values.replication).volumes }}
{{- $subjects := list }}
{{- range $component, $enabled := $runs }}
{{- if $enabled }}
{{- $subjects = append $subjects (dict "kind" "ServiceAccount" "name" (print $.Release.Name "-" $component) "namespace" $.Release.Namespace) }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "etcfs.metadata" (list $ $component) | nindent 2 }}
  {{- if eq $component "mount" }}
  annotations: {{ toJson $.Values.mount.serviceAccountAnnotations }}
  {{- end }}
{{- end }}
{{- end }}

{{- $gke := or (contains "-gke" .Capabilities.KubeVersion.Version) (.Capabilities.APIVersions.Has "networking.gke.io/v1") }}
{{- $openshift := .Capabilities.APIVersions.Has "security.openshift.io/v1" }}
{{- $wanted := dict }}
{{- range $name, $detected := dict "priorityQuota" $gke "privilegedSCC" $openshift }}
  {{- /* After `helm upgrade --reuse-values`, the values of an older chart lack the key. */}}
  {{- $value := dig $name "auto" ($.Values.admission | default dict) }}
  {{- $_ := set $wanted $name (kindIs "bool" $value | ternary $value $detected) }}
{{- end }}

{{- $classes := list .Values.mount.priorityClassName .Values.csi.priorityClassName
                     .Values.controller.priorityClassName .Values.etcd.bundled.priorityClassName | compact | uniq }}
{{- if and $wanted.priorityQuota $classes }}
---
# GKE admits a pod of a system priority class only if a quota in its namespace covers that class.
apiVersion: v1
kind: ResourceQuota
metadata: {{- include "etcfs.metadata" (list . "priority") | nindent 2 }}
spec:
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: {{ toJson $classes }}}
{{- end }}

{{- if $wanted.privilegedSCC }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "etcfs.metadata" (list . "scc") | nindent 2 }}
rules:
  - {apiGroups: [security.openshift.io], resources: [securitycontextconstraints], resourceNames: [privileged], verbs: [use]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "etcfs.metadata" (list . "scc") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ .Release.Name }}-scc}
subjects: {{ toJson $subjects }}
{{- end }}
