{{/* The parts that the workloads of Skein and of the gateway share. Each takes ctx and component. */}}

{{/* A Deployment or StatefulSet, up to its pod. */}}
{{- define "skein.workload" -}}
{{- $values := .component.values -}}
{{- $names := dict "ctx" .ctx "component" .component.name -}}
{{- $kind := ternary "StatefulSet" "Deployment" (eq .component.key "singleBinary") -}}
{{- $release := .ctx.Release -}}
{{- /* Kubernetes refuses a new selector, but only after Helm has already turned the services away from Tempo's pods. */ -}}
{{- with lookup "apps/v1" $kind $release.Namespace .component.objectName -}}
  {{- $owner := dig "spec" "selector" "matchLabels" "app.kubernetes.io/name" "" . -}}
  {{- if and $release.IsUpgrade (ne $owner $.ctx.Chart.Name) -}}
    {{- fail (printf "%s %s still runs the pods of another chart. Flush and delete the old workloads first, as docs/guides/migrate-kubernetes.md describes" $kind .metadata.name) -}}
  {{- end -}}
  {{- if and $release.IsUpgrade (ne $.component.key "gateway") (not $.ctx.Values.tls.skipUpgradeCheck) -}}
    {{- include "skein.checkTlsUpgrade" (dict "ctx" $.ctx "workload" .) -}}
  {{- end -}}
{{- end -}}
apiVersion: apps/v1
kind: {{ $kind }}
metadata:
  name: {{ .component.objectName }}
  {{- include "skein.fields" (dict "labels" (merge (include "tempo.labels" $names | fromYaml) ($values.labels | default dict)) "annotations" $values.annotations) | nindent 2 }}
spec:
  {{- if not $values.autoscaling.enabled }}
  replicas: {{ dig "replicas" 1 $values }}
  {{- end }}
  {{- include "skein.fields" (pick $values "minReadySeconds" "revisionHistoryLimit") | nindent 2 }}
  {{- if eq $kind "StatefulSet" }}
  serviceName: {{ include "tempo.resourceName" $names }}
  {{- else if $values.strategy }}
  strategy: {{ toJson $values.strategy }}
  {{- else }}
  # New pods start before old ones stop. If pods may not share a node, a new one may need the node of an old one.
  strategy:
    rollingUpdate: { maxSurge: 1, maxUnavailable: {{ ternary 0 1 (empty (($values.affinity).podAntiAffinity).requiredDuringSchedulingIgnoredDuringExecution) }} }
  {{- end }}
  selector:
    matchLabels:
      {{- include "tempo.selectorLabels" $names | nindent 6 }}
{{- end }}

{{/* The metadata of a pod, and the keys of its spec that come straight from values. Also takes checksum, pullSecrets and memberlist. */}}
{{- define "skein.podBasics" -}}
{{- $values := .component.values -}}
{{- $labels := include "tempo.labels" (dict "ctx" .ctx "component" .component.name "memberlist" .memberlist "isPod" true) | fromYaml -}}
metadata:
  labels:
    {{- merge $labels $values.podLabels | toYaml | nindent 4 }}
  annotations:
    {{- $annotations := dict "checksum/config" (sha256sum .checksum) }}
    {{- $tlsMode := include "skein.tlsMode" .ctx }}
    {{- if has $tlsMode (list "allow" "prefer") }}{{ $_ := set $annotations "skein/tls-mode" $tlsMode }}{{ end }}
    {{- merge $annotations $values.podAnnotations | toYaml | nindent 4 }}
spec:
  serviceAccountName: {{ include "tempo.serviceAccountName" .ctx }}
  enableServiceLinks: false
  {{- include "skein.pullSecrets" (.pullSecrets | default .ctx.Values.global.image.pullSecrets) | nindent 2 }}
  {{- $fields := pick $values "priorityClassName" "terminationGracePeriodSeconds" "hostAliases" "dnsConfig" "initContainers" "affinity" "topologySpreadConstraints" "nodeSelector" "tolerations" }}
  {{- include "skein.fields" (set $fields "securityContext" $values.podSecurityContext) | nindent 2 }}
{{- end }}

{{/* Takes a list of names, or of maps with a name. */}}
{{- define "skein.pullSecrets" -}}
{{- with . -}}
imagePullSecrets:
  {{- range . }}
  - {{ ternary . (dict "name" .) (kindIs "map" .) | toJson }}
  {{- end }}
{{- end }}
{{- end }}
