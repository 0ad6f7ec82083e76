{{- if not (include "spine.onlySync" .) -}}
# One address for clients, which leads to the servers that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "spine.name" . }}
  {{- include "spine.metadata" . | nindent 2 }}
spec:
  selector:
    {{- include "spine.selector" . | nindent 4 }}
  ports:
    {{- range $scheme, $port := include "spine.httpPorts" . | fromJson }}
    - { name: {{ $scheme }}, port: {{ $port }} }
    {{- end }}
    - { name: grpc, port: 8502 }
    {{- if .Values.etcd }}
    - { name: etcd, port: 2379 }
    {{- end }}
    - { name: dns-tcp, port: 8600 }
    - { name: dns-udp, port: 8600, protocol: UDP }
---
# Without a quorum no server is ready, but DNS and stale reads still work. This address also leads to dead servers, so
# it is only for clients that need an IP address, such as CoreDNS. Others try the names below in turn.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "spine.name" . }}-stale
  {{- include "spine.metadata" . | nindent 2 }}
spec:
  publishNotReadyAddresses: true
  selector:
    {{- include "spine.selector" . | nindent 4 }}
  ports:
    {{- range $scheme, $port := include "spine.httpPorts" . | fromJson }}
    - { name: {{ $scheme }}, port: {{ $port }} }
    {{- end }}
    - { name: dns-tcp, port: 8600 }
    - { name: dns-udp, port: 8600, protocol: UDP }
---
# A name for each server. Servers must find each other before they are ready, and stale readers must find them.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "spine.name" . }}-peers
  {{- include "spine.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "spine.selector" . | nindent 4 }}
  ports:
    - { name: peer, port: 8300 }
    - { name: grpc, port: 8502 }
    {{- if .Values.etcd }}
    - { name: etcd, port: 2379 }
    {{- end }}
{{- end }}
