{{- include "skein.read" . }}
{{- $components := .Skein.components }}
{{- if .Values.gateway.enabled }}{{ $components = append $components .Skein.gateway }}{{ end }}
{{- range $component := $components }}
{{- $values := $component.values }}
{{- $name := $component.objectName }}
{{- $labels := include "tempo.labels" (dict "ctx" $ "component" $component.name) }}
{{- if ne $component.key "singleBinary" }}
{{- if dig "podDisruptionBudget" "enabled" true $values }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  maxUnavailable: {{ $values.maxUnavailable | default 1 }}
  selector:
    matchLabels:
      {{- include "tempo.selectorLabels" (dict "ctx" $ "component" $component.name) | nindent 6 }}
{{- end }}
{{- $scaling := $values.autoscaling }}
{{- if $scaling.enabled }}
---
{{- if ($scaling.keda | default dict).enabled }}
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: {{ $name }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  scaleTargetRef: { name: {{ $name }} }
  minReplicaCount: {{ $scaling.minReplicas | default 1 }}
  maxReplicaCount: {{ $scaling.maxReplicas | default 3 }}
  triggers:
    {{- toYaml $scaling.keda.triggers | nindent 4 }}
{{- else }}
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ $name }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: Deployment, name: {{ $name }} }
  minReplicas: {{ $scaling.minReplicas | default 1 }}
  maxReplicas: {{ $scaling.maxReplicas | default 3 }}
  {{- with $scaling.behavior }}
  behavior:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  metrics:
    - type: Resource
      resource: { name: cpu, target: { type: Utilization, averageUtilization: {{ $scaling.targetCPUUtilizationPercentage | default 60 }} } }
    {{- with $scaling.targetMemoryUtilizationPercentage }}
    - type: Resource
      resource: { name: memory, target: { type: Utilization, averageUtilization: {{ . }} } }
    {{- end }}
    {{- range $metric, $average := $scaling.targetMetrics }}
    - type: Pods
      pods: { metric: { name: {{ $metric }} }, target: { type: AverageValue, averageValue: {{ $average | quote }} } }
    {{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
