{{- if not (include "spine.onlySync" .) -}}
{{- if .Values.kubernetesLogin -}}
{{- /* Releases in other namespaces may have the same name. A namespace's name has no colon. */ -}}
{{- $role := printf "spine:%s:%s" .Release.Namespace (include "spine.name" .) -}}
{{- if not .Values.serviceAccountName }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "spine.serviceAccount" . }}
  {{- include "spine.metadata" . | nindent 2 }}
---
{{- end }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ quote $role }}
  {{- include "spine.labels" . | nindent 2 }}
rules:
  - { apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create] }
  # An annotation of the account may name its service.
  - { apiGroups: [""], resources: [serviceaccounts], verbs: [get] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ quote $role }}
  {{- include "spine.labels" . | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ quote $role }} }
subjects:
  - kind: ServiceAccount
    name: {{ include "spine.serviceAccount" . | quote }}
    namespace: {{ .Release.Namespace | quote }}
{{- end }}
{{- end }}
