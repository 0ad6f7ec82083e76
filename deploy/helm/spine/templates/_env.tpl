{{/*
Variables of a server's container. Those of the value `env` replace the chart's. A variable may refer only to earlier
ones, so they come last and in their order. SPINE_NAME stays first, because the chart's refer to it.
*/}}
{{- define "spine.env" -}}
{{- $given := dict -}}
{{- range .Values.env }}{{ $_ := set $given .name . }}{{ end -}}
{{- $all := list -}}
{{- range include "spine.settings" . | fromYamlArray -}}
  {{- if not (hasKey $given .name) }}{{ $all = append $all . -}}
  {{- else if eq .name "SPINE_NAME" }}{{ $all = append $all $given.SPINE_NAME }}{{ end -}}
{{- end -}}
{{- range .Values.env }}{{ if ne .name "SPINE_NAME" }}{{ $all = append $all . }}{{ end }}{{ end -}}
{{ toYaml $all }}
{{- end -}}

{{/* Settings of a server that follow from the other values, as variables. */}}
{{- define "spine.settings" -}}
{{- $domain := include "spine.domain" . -}}
{{- $init := include "spine.init" . -}}
{{- $hosts := list -}}
{{- $addresses := list -}}
{{- $members := list -}}
{{- range until (int .Values.replicas) -}}
  {{- $pod := printf "%s-%d" (include "spine.name" $) . -}}
  {{- $hosts = append $hosts (printf "%s.%s" $pod $domain) -}}
  {{- $addresses = append $addresses (printf "%s:8300" (last $hosts)) -}}
  {{- $members = append $members (printf "%s=%s" $pod (last $addresses)) -}}
{{- end -}}
- name: SPINE_NAME
  valueFrom: { fieldRef: { fieldPath: metadata.name } }
- { name: SPINE_DATA_DIR, value: /var/lib/spine/data }
{{- /* Without a mode, a server keeps that of its data, and founds a governed cluster. */}}
{{- with .Values.governance }}
- { name: SPINE_GOVERNANCE, value: {{ . }} }
{{- end }}
- { name: SPINE_LOG_FORMAT, value: json }
- { name: SPINE_DNS_ADDR, value: "0.0.0.0:8600" }
- { name: SPINE_GRPC_ADDR, value: "0.0.0.0:8502" }
- { name: SPINE_PEER_ADDR, value: "0.0.0.0:8300" }
- { name: SPINE_ADVERTISE_GRPC_ADDR, value: "$(SPINE_NAME).{{ $domain }}:8502" }
- { name: SPINE_ADVERTISE_PEER_ADDR, value: "$(SPINE_NAME).{{ $domain }}:8300" }
{{- if $init }}
{{- $names := list }}
{{- range $name := list (include "spine.name" .) (print (include "spine.name" .) "-stale") }}
{{- $service := printf "%s.%s" $name $.Release.Namespace }}
{{- $names = concat $names (list $name $service (print $service ".svc") (print $service ".svc." $.Values.clusterDomain)) }}
{{- end }}
- { name: SPINE_ADVERTISE, value: "$(SPINE_NAME).{{ $domain }}" }
- { name: SPINE_SERVERS, value: {{ join "," $hosts | quote }} }
- { name: SPINE_EXPECT, value: {{ len $hosts | quote }} }
- { name: SPINE_CERTIFICATE_NAMES, value: {{ concat $names (.Values.certificateNames | default list) | join "," | quote }} }
- name: SPINE_FOUNDING_SECRET
  valueFrom: { secretKeyRef: { name: {{ include "spine.foundingSecret" . | quote }}, key: founding-secret } }
# For a volume whose data has no identity, as release 0.4.0 created it.
- name: SPINE_FALLBACK_SETTINGS
  value: |
    http-addr = "0.0.0.0:8500"
    {{- if .Values.join }}
    join = {{ toJson $addresses }}
    {{- else }}
    initial-cluster = {{ toJson $members }}
    {{- end }}
# For the command line in `kubectl exec`.
- { name: SPINE_CONTEXT, value: /var/lib/spine/data/identity/context.env }
{{- else if .Values.foundingSecret }}
  {{- fail "foundingSecret has no effect with tlsSecret or governance=open: remove one of them" }}
{{- else if .Values.join }}
- { name: SPINE_JOIN, value: {{ join "," $addresses | quote }} }
{{- else }}
- { name: SPINE_INITIAL_CLUSTER, value: {{ join "," $members | quote }} }
{{- end }}
{{- if .Values.tlsSecret }}
- { name: SPINE_HTTP_ADDR, value: "off" }
- { name: SPINE_HTTPS_ADDR, value: "0.0.0.0:8501" }
- { name: SPINE_GRPC_TLS, value: require }
- { name: SPINE_TLS_CERT, value: /etc/spine/tls/tls.crt }
- { name: SPINE_TLS_KEY, value: /etc/spine/tls/tls.key }
- { name: SPINE_PEER_TLS, value: require }
- { name: SPINE_PEER_TLS_CERT, value: /etc/spine/tls/tls.crt }
- { name: SPINE_PEER_TLS_KEY, value: /etc/spine/tls/tls.key }
- { name: SPINE_PEER_TLS_CA, value: /etc/spine/tls/ca.crt }
# For the command line in `kubectl exec`.
- { name: SPINE_CA_FILE, value: /etc/spine/tls/ca.crt }
- { name: SPINE_TLS_SERVER_NAME, value: {{ include "spine.name" . }}.{{ .Release.Namespace }}.svc }
{{- else if not $init }}
- { name: SPINE_HTTP_ADDR, value: "0.0.0.0:8500" }
{{- end }}
{{- if .Values.sealKeySecret }}
- { name: SPINE_SEAL_KEY, value: /etc/spine/seal/seal.key }
{{- end }}
{{- if .Values.etcd }}
- { name: SPINE_ETCD_ADDR, value: "0.0.0.0:2379" }
- { name: SPINE_ADVERTISE_ETCD_ADDR, value: "$(SPINE_NAME).{{ $domain }}:2379" }
{{- if .Values.tlsSecret }}
- { name: SPINE_ETCD_TLS, value: require }
{{- end }}
{{- end }}
{{- if .Values.kubernetesLogin }}
- { name: SPINE_KUBERNETES_TOKEN_FILE, value: /var/run/secrets/kubernetes.io/serviceaccount/token }
{{- end }}
{{- with .Values.managementTokenSecret | default (include "spine.drawnTokenSecret" .) }}
- name: SPINE_INITIAL_MANAGEMENT_TOKEN
  valueFrom: { secretKeyRef: { name: {{ quote . }}, key: token } }
{{- end }}
{{- end -}}
