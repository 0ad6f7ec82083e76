{{- if not (include "spine.onlySync" .) -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "spine.name" . }}
  {{- include "spine.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "spine.selector" . | nindent 6 }}
{{- end }}
