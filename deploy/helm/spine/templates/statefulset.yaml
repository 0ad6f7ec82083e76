{{- if not (include "spine.onlySync" .) -}}
{{- $init := include "spine.init" . -}}
{{- $secrets := dict "tls" .Values.tlsSecret "seal" .Values.sealKeySecret -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "spine.name" . }}
  {{- include "spine.metadata" . | nindent 2 }}
spec:
  serviceName: {{ include "spine.name" . }}-peers
  replicas: {{ .Values.replicas }}
  # No server is ready before the others run. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "spine.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "spine.selector" . | nindent 8 }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      # At SIGTERM a server hands over leadership and writes a checkpoint, so it needs no preStop hook.
      terminationGracePeriodSeconds: 90
      {{- with include "spine.serviceAccount" . }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      automountServiceAccountToken: {{ .Values.kubernetesLogin | default false }}
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- if .Values.antiAffinity }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "spine.selector" . | nindent 18 }}
      {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- range . }}
        - {{ merge (deepCopy .) (dict "labelSelector" (.labelSelector | default (dict "matchLabels" (include "spine.selector" $ | fromYaml)))) | toJson }}
        {{- end }}
      {{- end }}
      {{- $defaults := dict "runAsNonRoot" true "fsGroup" 65532 "seccompProfile" (dict "type" "RuntimeDefault") }}
      # The default policy would open the identity's keys to the group at each start, and a server refuses such keys.
      {{- $_ := set $defaults "fsGroupChangePolicy" "OnRootMismatch" }}
      securityContext: {{ include "spine.securityContext" (list $defaults .Values.podSecurityContext) }}
      containers:
        - name: spine
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [{{ if $init }}init{{ else }}serve{{ end }}]
          env:
            {{- include "spine.env" . | nindent 12 }}
          ports:
            {{- range $scheme, $port := include "spine.httpPorts" . | fromJson }}
            - { name: {{ $scheme }}, containerPort: {{ $port }} }
            {{- end }}
            - { name: grpc, containerPort: 8502 }
            {{- if .Values.etcd }}
            - { name: etcd, containerPort: 2379 }
            {{- end }}
            - { name: peer, containerPort: 8300 }
            - { name: dns-tcp, containerPort: 8600 }
            - { name: dns-udp, containerPort: 8600, protocol: UDP }
          # A start applies the log after the last checkpoint, and gets ten minutes.
          startupProbe:
            {{- include "spine.probe" (list . "/livez") | nindent 12 }}
            periodSeconds: 2
            {{- if $init }}
            timeoutSeconds: 5
            {{- end }}
            failureThreshold: 300
          livenessProbe:
            {{- include "spine.probe" (list . "/livez") | nindent 12 }}
            timeoutSeconds: 5
          readinessProbe:
            {{- include "spine.probe" (list . "/readyz") | nindent 12 }}
            periodSeconds: 2
            {{- if $init }}
            timeoutSeconds: 5
            {{- end }}
          resources: {{ toJson .Values.resources }}
          securityContext: {{ include "spine.containerSecurityContext" . }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/spine }
            - { name: tmp, mountPath: /tmp }
            {{- range $name, $secret := $secrets }}
            {{- if $secret }}
            - { name: {{ $name }}, mountPath: /etc/spine/{{ $name }}, readOnly: true }
            {{- end }}
            {{- end }}
            {{- with .Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - { name: tmp, emptyDir: {} }
        {{- range $name, $secret := $secrets }}
        {{- if $secret }}
        - name: {{ $name }}
          secret: { secretName: {{ quote $secret }}, defaultMode: 0440 }
        {{- end }}
        {{- end }}
        {{- with .Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ quote .Values.storage.size }} }
{{- end }}
