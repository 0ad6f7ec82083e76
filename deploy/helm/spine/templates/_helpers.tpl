{{/* Name of the objects. Kubernetes adds 11 characters to a StatefulSet's name in a label of at most 63. */}}
{{- define "spine.name" -}}
{{- ternary .Release.Name (print .Release.Name "-spine") (contains "spine" .Release.Name) | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{- define "spine.selector" -}}
app.kubernetes.io/name: spine
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "spine.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "spine.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{/* Domain in which each server has a name that outlives its pod. */}}
{{- define "spine.domain" -}}
{{ include "spine.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* Scheme of Consul's API, and name of its port. */}}
{{- define "spine.scheme" -}}
{{ if .Values.tlsSecret }}https{{ else }}http{{ end }}
{{- end -}}

{{- define "spine.httpPort" -}}
{{ if .Values.tlsSecret }}8501{{ else }}8500{{ end }}
{{- end -}}
