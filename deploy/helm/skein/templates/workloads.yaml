{{- include "skein.read" . }}
{{- range $component := .Skein.components }}
{{- $class := "" }}
{{- if eq .key "singleBinary" }}{{ $class = include "skein.claimClass" (dict "ctx" $ "component" .) }}{{ end }}
---
{{ include "skein.workload" (dict "ctx" $ "component" .) }}
  template:
    {{- include "skein.pod" (dict "ctx" $ "component" .) | nindent 4 }}
  {{- if .hasClaim }}
  {{- with .values.persistence }}
  {{- if .enableStatefulSetAutoDeletePVC }}
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Delete, whenScaled: Delete }
  {{- end }}
  volumeClaimTemplates:
    - metadata:
        {{- include "skein.fields" (dict "name" $component.volume "annotations" .annotations) | nindent 8 }}
      spec:
        {{- include "skein.fields" (dict "accessModes" (.accessModes | default (list "ReadWriteOnce")) "selector" .selector) | nindent 8 }}
        {{- with $class }}
        storageClassName: {{ if eq . "-" }}""{{ else }}{{ . }}{{ end }}
        {{- end }}
        resources: { requests: { storage: {{ .size }} } }
  {{- end }}
  {{- end }}
{{- end }}
