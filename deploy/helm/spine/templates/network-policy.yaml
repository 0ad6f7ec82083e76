{{- if not (include "spine.onlySync" .) -}}
{{- if .Values.networkPolicy -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "spine.name" . }}
  {{- include "spine.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "spine.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        {{- range $scheme, $port := include "spine.httpPorts" . | fromJson }}
        - { port: {{ $port }} }
        {{- end }}
        - { port: 8502 }
        {{- if .Values.etcd }}
        - { port: 2379 }
        {{- end }}
        - { port: 8600 }
        - { port: 8600, protocol: UDP }
    - ports:
        - { port: 8300 }
      from:
        - podSelector:
            matchLabels:
              {{- include "spine.selector" . | nindent 14 }}
{{- end }}
{{- end }}
