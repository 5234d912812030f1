{{- include "skein.read" . }}
{{- range .Skein.rules }}
{{- if .files }}
---
# The rules of one tenant. Helm leaves their templates alone.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .configMap }}
  labels:
    {{- include "tempo.labels" (dict "ctx" $) | nindent 4 }}
data:
  {{- range $file, $rules := .files }}
  {{- dict $file (ternary $rules (toYaml $rules) (kindIs "string" $rules)) | toYaml | nindent 2 }}
  {{- end }}
{{- end }}
{{- end }}
