{{- $sync := .Values.sync | default dict -}}
{{- if and $sync.only (not (and $sync.name $sync.addr)) }}{{ fail "sync.only needs sync.name and sync.addr" }}{{ end -}}
{{- if $sync.name -}}
{{- $name := print (include "spine.name" .) "-sync" -}}
{{- $role := printf "spine:%s:%s" .Release.Namespace $name -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  {{- include "spine.metadata" . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ quote $role }}
  {{- include "spine.labels" . | nindent 2 }}
rules:
  - { apiGroups: [""], resources: [services, nodes], verbs: [list, watch] }
  - { apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch] }
  # Its UID tells this cluster from others.
  - { apiGroups: [""], resources: [namespaces], resourceNames: [kube-system], verbs: [get] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ quote $role }}
  {{- include "spine.labels" . | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ quote $role }} }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace | quote }} }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  {{- include "spine.metadata" . | nindent 2 }}
spec:
  replicas: {{ dig "replicas" 2 $sync }}
  selector:
    # Other labels than the servers', whose Services must not select these pods.
    matchLabels: { app.kubernetes.io/name: spine-sync, app.kubernetes.io/instance: {{ .Release.Name | quote }} }
  template:
    metadata:
      labels: { app.kubernetes.io/name: spine-sync, app.kubernetes.io/instance: {{ .Release.Name | quote }} }
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      serviceAccountName: {{ $name }}
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: spine-sync, app.kubernetes.io/instance: {{ .Release.Name | quote }} }
      {{- $defaults := dict "runAsNonRoot" true "fsGroup" 65532 "seccompProfile" (dict "type" "RuntimeDefault") }}
      securityContext: {{ include "spine.securityContext" (list $defaults .Values.podSecurityContext) }}
      containers:
        - name: sync
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - sync
            - kubernetes
            - --name={{ $sync.name }}
            - {{ print "--keep=" ($sync.keep | default "10m") | quote }}
            {{- if $sync.all }}
            - --all
            {{- end }}
            {{- range $sync.namespaces }}
            - {{ print "--namespaces=" . | quote }}
            {{- end }}
            {{- range $sync.allowNames }}
            - {{ print "--allow-name=" . | quote }}
            {{- end }}
          env:
            - { name: SPINE_CONTEXT, value: none }
            - name: SPINE_ADDR
              value: {{ $sync.addr | default (printf "%s.%s.svc:8502" (include "spine.name" .) .Release.Namespace) | quote }}
            {{- if $sync.secret }}
            - { name: SPINE_TOKEN_FILE, value: /etc/spine/sync/token }
            - { name: SPINE_CA_FILE, value: /etc/spine/sync/ca.crt }
            {{- end }}
          resources: {{ toJson ($sync.resources | default dict) }}
          securityContext: {{ include "spine.containerSecurityContext" . }}
      {{- with $sync.secret }}
          volumeMounts:
            - { name: spine, mountPath: /etc/spine/sync, readOnly: true }
      volumes:
        - name: spine
          secret: { secretName: {{ quote . }}, defaultMode: 0440 }
      {{- end }}
{{- end }}
