{{/* How far TLS is enabled: off, allow, prefer or require. */}}
{{- define "skein.tlsMode" -}}
{{- $mode := .Values.tls.mode | default "require" -}}
{{- if not (has $mode (list "allow" "prefer" "require")) -}}
  {{- fail (printf "tls.mode: %v is none of allow, prefer, require. Without tls.existingSecret, TLS is off" $mode) -}}
{{- end -}}
{{- ternary "off" $mode (empty .Values.tls.existingSecret) -}}
{{- end }}

{{/* Returns a text if the pods and the gateway connect with TLS. */}}
{{- define "skein.connectsWithTls" -}}
{{- if has (include "skein.tlsMode" .) (list "prefer" "require") }}true{{ end -}}
{{- end }}

{{/*
Refuses an upgrade whose pods could not talk to the running ones. Workloads roll independently, so each change must work with the
state before it. Takes ctx and workload, which is the installed object.
*/}}
{{- define "skein.checkTlsUpgrade" -}}
{{- $ctx := .ctx -}}
{{- $pod := .workload.spec.template -}}
{{- $oldSecret := "" -}}
{{- range $pod.spec.volumes -}}
  {{- if eq .name "tls" }}{{ $oldSecret = dig "secret" "secretName" "" . }}{{ end -}}
{{- end -}}
{{- $newSecret := $ctx.Values.tls.existingSecret | default "" -}}
{{- $old := dig "metadata" "annotations" "skein/tls-mode" (ternary "off" "require" (empty $oldSecret)) $pod -}}
{{- $new := include "skein.tlsMode" $ctx -}}
{{- $levels := dict "off" 0 "allow" 1 "prefer" 2 "require" 3 -}}
{{- $from := get $levels $old -}}
{{- $to := get $levels $new -}}
{{- $help := "See docs/guides/tls.md, or accept an outage with tls.skipUpgradeCheck=true" -}}

{{- $values := list "no tls.existingSecret" "tls.mode=allow" "tls.mode=prefer" "tls.mode=require" -}}
{{- $direction := ternary 1 -1 (gt $to $from) -}}
{{- $steps := list -}}
{{- range untilStep $from $to $direction }}{{ $steps = append $steps (index $values (add . $direction)) }}{{ end -}}
{{- if gt (len $steps) 1 -}}
  {{- fail (printf "Changing TLS from %s to %s at once would stop ingestion. Upgrade in steps, and wait for each rollout: %s. %s" $old $new (join ", then " $steps) $help) -}}
{{- end -}}

{{- $replacesSecret := and $oldSecret $newSecret (ne $oldSecret $newSecret) -}}
{{- $status := .workload.status | default dict -}}
{{- if and (or $steps $replacesSecret) (gt (int $status.replicas) (int $status.updatedReplicas)) -}}
  {{- fail (printf "%s still has pods of an earlier upgrade. Wait for its rollout, or use helm rollback, before you change TLS. %s" .workload.metadata.name $help) -}}
{{- end -}}

{{- /* Templates cannot verify a certificate. But if either file stays the same, old and new pods trust each other. */ -}}
{{- if and $replacesSecret $ctx.Skein.isCluster (ge (max $from $to) 2) -}}
  {{- $before := (lookup "v1" "Secret" $ctx.Release.Namespace $oldSecret).data -}}
  {{- $after := (lookup "v1" "Secret" $ctx.Release.Namespace $newSecret).data -}}
  {{- if and $before $after (ne (get $before "ca.crt") (get $after "ca.crt")) (ne (get $before "tls.crt") (get $after "tls.crt")) -}}
    {{- fail (printf "Replacing both ca.crt and tls.crt at once would stop ingestion. Upgrade in steps, each with its own Secret: both CAs in ca.crt, then the new tls.crt and tls.key, then only the new CA. %s" $help) -}}
  {{- end -}}
{{- end -}}
{{- end }}
