{{/* Checks that the store, the directories and the overrides file in the configuration fit the pods. */}}
{{- define "skein.checkStorage" -}}
{{- $config := .Skein.config -}}
{{- $trace := $config.storage.trace -}}
{{- $mounts := list "/var/tempo" -}}
{{- range .Skein.components -}}
  {{- range .values.extraVolumeMounts }}{{ $mounts = append $mounts (trimSuffix "/" .mountPath | regexQuoteMeta) }}{{ end -}}
{{- end -}}
{{- $inVolume := printf `^(%s)(/|$)|\$` (join "|" $mounts) -}}

{{- if eq $trace.backend "local" -}}
  {{- range $given := list .Values.storage.trace (.Values.tempo.storage).trace | compact -}}
    {{- range list "s3" "gcs" "azure" -}}
      {{- if get $given . -}}
        {{- fail (printf "storage.trace.%s: has no effect, because the backend is local. Set storage.trace.backend to %s, or remove it" . .) -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
  {{- if regexMatch $inVolume $trace.local.path -}}
  {{- else if (first .Skein.components).hasVolume -}}
    {{- fail (printf "storage.trace.local.path: %s is on no volume. Use /var/tempo/traces, or add extraVolumeMounts" $trace.local.path) -}}
  {{- else -}}
    {{- /* Without a volume, blocks end with the pod in either folder. */ -}}
    {{- include "skein.note" (list . (printf "storage.trace.local.path: %s is read-only, so /var/tempo/traces is used." $trace.local.path)) -}}
    {{- $_ := set $trace.local "path" "/var/tempo/traces" -}}
  {{- end -}}
{{- end -}}

{{- /* The root filesystem is read-only. Tempo's charts also give the generator the folder of the write-ahead log. */ -}}
{{- if not (regexMatch $inVolume $trace.wal.path) -}}
  {{- include "skein.note" (list . (printf "storage.trace.wal.path: %s is on no volume, so /var/tempo/wal is used." $trace.wal.path)) -}}
  {{- $_ := set $trace.wal "path" "/var/tempo/wal" -}}
{{- end -}}
{{- with ($config.metrics_generator).storage -}}
  {{- if and .path (or (eq .path $trace.wal.path) (not (regexMatch $inVolume .path))) -}}
    {{- include "skein.note" (list $ (printf "Unsent metrics wait in /var/tempo/generator instead of %s." .path)) -}}
    {{- $_ := set . "path" "/var/tempo/generator" -}}
  {{- end -}}
{{- end -}}

{{- $file := ($config.overrides).per_tenant_override_config | default "" -}}
{{- /* The chart tempo keeps this file beside the configuration. */ -}}
{{- if and (eq $file "/conf/overrides.yaml") (not (regexMatch $inVolume $file)) -}}
  {{- $_ := set $config.overrides "per_tenant_override_config" "/runtime-config/overrides.yaml" -}}
{{- else if and .Skein.tenants (ne $file "/runtime-config/overrides.yaml") -}}
  {{- fail (printf "the limits of %s have no effect, because per_tenant_override_config is %q. Set it to /runtime-config/overrides.yaml, or remove these limits" (keys .Skein.tenants | sortAlpha | join ", ") $file) -}}
{{- end -}}

{{- with regexFind `\$\{\w+[^}]*\}` (toJson $trace) -}}
  {{- if not $.Skein.expandsVariables -}}
    {{- fail (printf "storage.trace: %s would not be replaced. Add -config.expand-env=true to global.extraArgs" .) -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* The number of bytes in a quantity of Kubernetes, such as 1.5Gi. */}}
{{- define "skein.bytes" -}}
{{- $unit := regexFind "[kKMGTP]i?$" (toString .) -}}
{{- $bytes := trimSuffix $unit (toString .) | float64 -}}
{{- range until (get (dict "K" 1 "M" 2 "G" 3 "T" 4 "P" 5) (trimSuffix "i" $unit | upper) | int) -}}
  {{- $bytes = mulf $bytes (ternary 1024 1000 (hasSuffix "i" $unit)) -}}
{{- end -}}
{{- int64 $bytes -}}
{{- end }}

{{/*
The flags that keep a pod without a volume within its ephemeral storage. Takes ctx and component.

An emptyDir shows the free disk of the node, but Kubernetes evicts a pod that passes its own limit. Without a size in the values, the
chart assumes 1Gi, since a cluster may set such a limit by itself.
*/}}
{{- define "skein.diskFlags" -}}
{{- $config := .ctx.Skein.config -}}
{{- $resources := .component.values.resources -}}
{{- $size := dig "limits" "ephemeral-storage" "" $resources | default (dig "requests" "ephemeral-storage" "" $resources) -}}
{{- /* A flag would override the user's own file, which the chart cannot see. */ -}}
{{- if and (not .component.hasVolume) (or $size (not .ctx.Values.useExternalConfig)) -}}
{{- $bytes := include "skein.bytes" ($size | default "1Gi") -}}
{{- if and (ne $config.storage.trace.backend "local") (not $config.storage.trace.disk_cache) }}
- -storage.trace.disk_cache.max_bytes={{ div $bytes 2 }}
{{- end }}
{{- if not (hasKey ($config.query_frontend | default dict) "max_spill_bytes") }}
- -query_frontend.max_spill_bytes={{ div $bytes 8 }}
{{- end }}
{{- $generator := ($config.metrics_generator).storage | default dict }}
{{- $sendsSeries := or (has "ingester" .component.roles) (and (has "query-frontend" .component.roles) $config.ruler) }}
{{- if and $sendsSeries $generator.remote_write (not $generator.remote_write_queue_bytes) }}
- -metrics_generator.storage.remote_write_queue_bytes={{ div $bytes (mul 4 (len $generator.remote_write)) }}
{{- end }}
{{- end }}
{{- end }}

{{/*
Returns the storage class of the single pod's volume, "-" for none, or nothing for the default. Takes ctx and component.

Kubernetes refuses a change of the volume, but only after Helm has replaced the configuration. So such a change fails here.
*/}}
{{- define "skein.claimClass" -}}
{{- $wanted := .component.values.persistence -}}
{{- $class := coalesce $wanted.storageClassName $wanted.storageClass | default "" -}}
{{- $name := .component.objectName -}}
{{- if include "skein.runsAs" (list .ctx $name) -}}
  {{- $claim := (lookup "apps/v1" "StatefulSet" .ctx.Release.Namespace $name).spec.volumeClaimTemplates | default list | first | default dict -}}
  {{- $size := dig "spec" "resources" "requests" "storage" "" $claim -}}
  {{- $installed := dig "spec" "storageClassName" "*" $claim | default "-" | trimPrefix "*" -}}
  {{- $isSame := empty $claim -}}
  {{- if .component.hasClaim -}}
    {{- $isSame = and $claim (eq (include "skein.bytes" $size) (include "skein.bytes" $wanted.size)) (has $class (list "" $installed)) -}}
  {{- end -}}
  {{- if not $isSame -}}
    {{- $values := dict "enabled" (not (empty $claim)) "size" $size "storageClass" $installed | include "skein.fields" | fromYaml | toJson -}}
    {{- fail (printf "persistence: Kubernetes cannot change the volume of StatefulSet %s. Set persistence to %s, or first run: kubectl delete statefulset %s --cascade=orphan" $name $values $name) -}}
  {{- end -}}
  {{- $installed -}}
{{- else -}}
  {{- $class | default .ctx.Values.global.storageClass | default "" -}}
{{- end -}}
{{- end }}
