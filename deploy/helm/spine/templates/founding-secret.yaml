{{- if not (include "spine.onlySync" .) -}}
{{- if and (include "spine.init" .) (not .Values.foundingSecret) -}}
{{- $name := include "spine.foundingSecret" . -}}
{{- $stored := lookup "v1" "Secret" .Release.Namespace $name | dig "data" "founding-secret" "" -}}
# The cluster's first CA and sealing key follow from this secret. `helm template` draws another one each time: set the
# value `foundingSecret` there.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  {{- include "spine.metadata" . | nindent 2 }}
  annotations:
    # It outlives the release, as the volumes do.
    helm.sh/resource-policy: keep
# `helm template` generates another value at each run. Kubernetes then refuses to overwrite the first.
immutable: true
data:
  founding-secret: {{ $stored | default (randAlphaNum 48 | b64enc) | quote }}
{{- end }}
{{- end }}
