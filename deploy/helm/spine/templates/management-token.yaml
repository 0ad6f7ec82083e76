{{- if not (include "spine.onlySync" .) -}}
{{- with include "spine.drawnTokenSecret" . -}}
{{- $stored := lookup "v1" "Secret" $.Release.Namespace . | dig "data" "token" "" -}}
# A cluster that has had a management token ignores this one. `helm template` draws another one each time: set the value
# `managementTokenSecret` there.
apiVersion: v1
kind: Secret
metadata:
  name: {{ . }}
  {{- include "spine.metadata" $ | nindent 2 }}
  annotations:
    # It outlives the release, as the volumes do.
    helm.sh/resource-policy: keep
# `helm template` generates another value at each run. Kubernetes then refuses to overwrite the first.
immutable: true
data:
  token: {{ $stored | default (uuidv4 | b64enc) | quote }}
{{- end }}
{{- end }}
