{{/* Settings of a server, as the variables of its container. */}}
{{- define "spine.env" -}}
{{- $domain := include "spine.domain" . -}}
{{- $addresses := list -}}
{{- $members := list -}}
{{- range until (int .Values.replicas) -}}
  {{- $pod := printf "%s-%d" (include "spine.name" $) . -}}
  {{- $addresses = append $addresses (printf "%s.%s:8300" $pod $domain) -}}
  {{- $members = append $members (printf "%s=%s" $pod (last $addresses)) -}}
{{- end -}}
- name: SPINE_NAME
  valueFrom: { fieldRef: { fieldPath: metadata.name } }
- { name: SPINE_DATA_DIR, value: /var/lib/spine/data }
- { name: SPINE_GOVERNANCE, value: {{ .Values.governance }} }
- { name: SPINE_LOG_FORMAT, value: json }
- { name: SPINE_DNS_ADDR, value: "0.0.0.0:8600" }
- { name: SPINE_GRPC_ADDR, value: "0.0.0.0:8502" }
- { name: SPINE_PEER_ADDR, value: "0.0.0.0:8300" }
- { name: SPINE_ADVERTISE_GRPC_ADDR, value: "$(SPINE_NAME).{{ $domain }}:8502" }
- { name: SPINE_ADVERTISE_PEER_ADDR, value: "$(SPINE_NAME).{{ $domain }}:8300" }
{{- if .Values.join }}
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
{{- else if eq .Values.governance "open" }}
- { name: SPINE_HTTP_ADDR, value: "0.0.0.0:8500" }
{{- else }}
  {{- fail "credentials would travel in plain text: set tlsSecret, or governance=open" }}
{{- end }}
{{- if .Values.sealKeySecret }}
- { name: SPINE_SEAL_KEY, value: /etc/spine/seal/seal.key }
{{- end }}
{{- with .Values.managementTokenSecret }}
- name: SPINE_INITIAL_MANAGEMENT_TOKEN
  valueFrom: { secretKeyRef: { name: {{ quote . }}, key: token } }
{{- end }}
{{- with .Values.env }}
{{ toYaml . }}
{{- end }}
{{- end -}}
