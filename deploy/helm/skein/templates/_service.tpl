{{/* A service. Takes ctx, name, component (the name of the pods), values, ports, and spec with further keys. */}}
{{- define "skein.service" }}
{{- $names := dict "ctx" .ctx "component" .component }}
{{- $values := .values | default dict }}
{{- $type := $values.type | default "ClusterIP" }}
{{- $spec := dict "type" $type "selector" (include "tempo.selectorLabels" $names | fromYaml) }}
{{- include "skein.layer" (list $spec (pick $values "internalTrafficPolicy") .spec) }}
{{- /* Kubernetes refuses these keys for other types. */}}
{{- if ne $type "ClusterIP" }}{{ include "skein.layer" (list $spec (pick $values "externalTrafficPolicy")) }}{{ end }}
{{- if eq $type "LoadBalancer" }}{{ include "skein.layer" (list $spec (pick $values "loadBalancerIP" "loadBalancerClass" "loadBalancerSourceRanges")) }}{{ end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .name }}
  {{- $labels := merge (include "tempo.labels" $names | fromYaml) ($values.labels | default dict) }}
  {{- include "skein.expand" (list .ctx (include "skein.fields" (dict "labels" $labels "annotations" $values.annotations))) | nindent 2 }}
spec:
  {{- toYaml $spec | nindent 2 }}
  {{- include "skein.ipFamilies" .ctx | nindent 2 }}
  ports:
    {{- $taken := dict }}
    {{- range .ports }}
    {{- $port := dict "targetPort" .name "protocol" "TCP" }}
    {{- include "skein.layer" (list $port .) }}
    {{- if and $.grpcProtocol (hasSuffix "grpc" (toString $port.targetPort)) }}{{ $_ := set $port "appProtocol" $.grpcProtocol }}{{ end }}
    {{- if not (hasKey $taken (print $port.protocol .port)) }}
    {{- $_ := set $taken (print $port.protocol .port) true }}
    - {{ toJson $port }}
    {{- end }}
    {{- end }}
{{- end }}

{{- define "skein.ipFamilies" -}}
{{- include "skein.fields" (pick (.Values.tempo.service | default dict) "ipFamilies" "ipFamilyPolicy") -}}
{{- end }}
