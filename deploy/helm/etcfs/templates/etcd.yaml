{{- if not .Values.etcd.endpoints }}
{{- $self := list . "etcd" }}
{{- $etcd := .Values.etcd.bundled }}
{{- $name := printf "%s-etcd" .Release.Name }}
{{- $domain := include "etcfs.etcdDomain" . }}
{{- $tagged := $etcd.image | splitList "@" | first | regexFind ":v?3[.][4-9]([.-][^:/]*)?$" | regexFind "3[.][4-9]" }}
{{- $version := $etcd.version | default $tagged | default "3.5" | toString }}
{{- if not (regexMatch "^v?3[.]([4-9]|[1-9][0-9])([.][0-9]+)?$" $version) }}
  {{- fail (printf "etcd.bundled.version must be a version of etcd from 3.4 on, such as \"3.7\", not %q" $version) }}
{{- end }}
{{- $members := list }}
{{- range until 3 }}
  {{- $members = append $members (printf "%s-%d=https://%s-%d.%s:2380" $name . $name . $domain) }}
{{- end }}
{{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "etcfs.selector" $self | fromYaml)) }}
apiVersion: v1
kind: Service
metadata: {{- include "etcfs.metadata" $self | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # members must find each other to become ready
  selector: {{- include "etcfs.selector" $self | nindent 4 }}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
    - {name: metrics, port: 2381}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "etcfs.metadata" $self | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "etcfs.selector" $self | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "etcfs.metadata" $self | nindent 2 }}
spec:
  serviceName: {{ $name }}
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "etcfs.selector" $self | nindent 6 }}
  template:
    metadata:
      labels: {{- include "etcfs.selector" $self | nindent 8 }}
    spec:
      {{- include "etcfs.podDefaults" . | nindent 6 }}
      serviceAccountName: {{ .Release.Name }}-etcd
      automountServiceAccountToken: false
      priorityClassName: {{ toJson $etcd.priorityClassName }}
      nodeSelector: {{ merge (dict "kubernetes.io/os" "linux") $etcd.nodeSelector | toJson }}
      tolerations: {{ toJson $etcd.tolerations }}
      affinity:
        podAntiAffinity:
          {{- if eq $etcd.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $apart }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $apart }}}]
          {{- end }}
      securityContext: {fsGroup: 2379, fsGroupChangePolicy: OnRootMismatch}
      containers:
        - name: etcd
          image: {{ $etcd.image | default (include "etcfs.imageName" .) | quote }}
          {{- include "etcfs.containerDefaults" . | nindent 10 }}
          command:
            - etcd
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/etcd/data
            - --listen-client-urls=https://0.0.0.0:2379
            - --listen-peer-urls=https://0.0.0.0:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --advertise-client-urls=https://$(POD_NAME).{{ $domain }}:2379
            - --initial-advertise-peer-urls=https://$(POD_NAME).{{ $domain }}:2380
            - --initial-cluster={{ join "," $members }}
            - --initial-cluster-state={{ $etcd.initialClusterState }}
            - --quota-backend-bytes={{ mul .Values.etcd.quotaGiB 1073741824 }}
            - --snapshot-count=10000
            {{- if semverCompare "<3.5" $version }}
            - --experimental-corrupt-check-time=12h
            {{- else if semverCompare "<3.6" $version }}
            - --experimental-compact-hash-check-enabled
            {{- else }}
            - --feature-gates=CompactHashCheck=true
            {{- end }}
            - --enable-grpc-gateway=false
            {{- range list "" "peer-" }}
            - --{{ . }}client-cert-auth
            - --{{ . }}trusted-ca-file=/etc/etcd/ca.crt
            - --{{ . }}cert-file=/etc/etcd/tls.crt
            - --{{ . }}key-file=/etc/etcd/tls.key
            {{- end }}
            # The CA and the common name identify a peer. Its address changes faster than DNS follows.
            - --peer-cert-allowed-cn=etcd
            {{- /* 3.6 has both names of this flag, and 3.7 only the new one. */}}
            - --{{ if semverCompare "<3.7" $version }}experimental-{{ end }}peer-skip-client-san-verification
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: ETCDCTL_ENDPOINTS, value: "https://127.0.0.1:2379"}
            - {name: ETCDCTL_CACERT, value: /etc/etcd/ca.crt}
            - {name: ETCDCTL_CERT, value: /etc/etcd/tls.crt}
            - {name: ETCDCTL_KEY, value: /etc/etcd/tls.key}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # A full database must not block the upgrade that raises the quota.
          readinessProbe:
            httpGet: {path: "/health?exclude=NOSPACE", port: metrics}
            # A Parallel StatefulSet ignores its own minReadySeconds in a rolling update.
            initialDelaySeconds: {{ $etcd.minReadySeconds }}
            periodSeconds: 5
            timeoutSeconds: 5
          {{- include "etcfs.unprivileged" 2379 | nindent 10 }}
          resources: {{ toJson $etcd.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/etcd}
            - {name: certificates, mountPath: /etc/etcd, readOnly: true}
      volumes:
        - name: certificates
          secret:
            secretName: {{ $etcd.serverSecret | default (print $name "-server") | quote }}
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $etcd.storageClassName }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote $etcd.size }}}
{{- end }}
