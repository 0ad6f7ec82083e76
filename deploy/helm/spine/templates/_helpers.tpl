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
{{ include "spine.labels" . }}
{{- end -}}

{{- define "spine.labels" -}}
labels:
  {{- include "spine.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{/* Domain in which each server has a name that outlives its pod. */}}
{{- define "spine.domain" -}}
{{ include "spine.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/*
Not empty if the pods run `spine init`. They run `spine serve` if the values choose the certificates or the mode `open`.

The chart can't know whether the volumes are empty, because `helm template` sees no cluster. So `spine init` decides at
each start, and the ports and probes fit both a cluster with an identity and one of release 0.4.0.
*/}}
{{- define "spine.init" -}}
{{- if not (or .Values.tlsSecret (eq .Values.governance "open")) }}true{{ end -}}
{{- end -}}

{{/* Ports of Consul's API, as a JSON object from each scheme to its number. */}}
{{- define "spine.httpPorts" -}}
{{- if .Values.tlsSecret }}{"https": 8501}
{{- else if include "spine.init" . }}{"http": 8500, "https": 8501}
{{- else }}{"http": 8500}
{{- end }}
{{- end -}}

{{/* Action of a probe. Takes a list of the chart's context and the path. */}}
{{- define "spine.probe" -}}
{{- if include "spine.init" (first .) -}}
exec: { command: [/usr/bin/spine, probe, "http://127.0.0.1:8500{{ last . }}"] }
{{- else -}}
{{- $scheme := ternary "http" "https" (empty (first .).Values.tlsSecret) -}}
httpGet: { path: {{ last . }}, port: {{ $scheme }}, scheme: {{ upper $scheme }} }
{{- end -}}
{{- end -}}

{{- define "spine.foundingSecret" -}}
{{ .Values.foundingSecret | default (print (include "spine.name" .) "-founding") }}
{{- end -}}

{{/*
Name of the Secret that the chart draws for the first management token. Empty if it draws none. Without such a token, the
first pod that calls `acl/bootstrap` would get every right. `spine init` closes that call by itself.
*/}}
{{- define "spine.drawnTokenSecret" -}}
{{- $isGiven := .Values.managementTokenSecret -}}
{{- range .Values.env }}{{ $isGiven = or $isGiven (hasPrefix "SPINE_INITIAL_MANAGEMENT_TOKEN" .name) }}{{ end -}}
{{- if and .Values.tlsSecret (ne .Values.governance "open") (not $isGiven) -}}
{{ include "spine.name" . }}-management
{{- end -}}
{{- end -}}

{{/* Empty for the default account of the namespace. */}}
{{- define "spine.serviceAccount" -}}
{{- if .Values.serviceAccountName }}{{ .Values.serviceAccountName }}
{{- else if .Values.kubernetesLogin }}{{ include "spine.name" . }}
{{- end }}
{{- end -}}

{{/* Not empty if the release has no servers. `helm upgrade --reuse-values` gives an older release no section `sync`. */}}
{{- define "spine.onlySync" -}}
{{- if (.Values.sync | default dict).only }}true{{ end -}}
{{- end -}}

{{/* Security context. Takes a list of the defaults and of the fields that replace them. `null` removes one. */}}
{{- define "spine.securityContext" -}}
{{- $context := first . -}}
{{- range $field, $value := last . -}}
  {{- $_ := set $context $field $value -}}
  {{- if kindIs "invalid" $value }}{{ $_ = unset $context $field }}{{ end -}}
{{- end -}}
{{ toJson $context }}
{{- end -}}

{{- define "spine.containerSecurityContext" -}}
{{- $defaults := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) -}}
{{ include "spine.securityContext" (list $defaults .Values.securityContext) }}
{{- end -}}
