{{/*
Makes the configuration file: from the template in .Values.config if there is one, otherwise from the sections below.
tempo.structuredConfig overrides both.
*/}}
{{- define "skein.readConfig" -}}
{{- $text := "" -}}
{{- if and .Values.config (not .Values.useExternalConfig) -}}
  {{- if not (kindIs "string" .Values.config) }}{{ fail "config: must be text. Put single keys into tempo.structuredConfig" }}{{ end -}}
  {{- range regexFindAll `[^(]\.Values\.\w+\.` .Values.config -1 | uniq -}}
    {{- $key := splitList "." . | initial | last -}}
    {{- $isTested := regexMatch (printf `\.Values\.%s[^.\w]` $key) $.Values.config -}}
    {{- if not (or $isTested (hasKey $.Values $key)) -}}
      {{- fail (printf "config: reads the value %s, which is not set. Pass the defaults of Tempo's chart too, as `helm get values --all` prints them" $key) -}}
    {{- end -}}
  {{- end -}}
  {{- $context := . -}}
  {{- if eq .Skein.valuesOf "tempo" -}}
    {{- /* A changed template usually comes without the defaults that it reads. */ -}}
    {{- $tempo := .Files.Get "files/values/tempo.yaml" | fromYaml -}}
    {{- include "skein.layer" (list $tempo .Values.tempo) -}}
    {{- $_ := set $tempo "receivers" (include "skein.receiverSection" . | fromYaml) -}}
    {{- $context = set (omit . "Values") "Values" (set (omit .Values "tempo") "tempo" $tempo) -}}
  {{- end -}}
  {{- $text = tpl .Values.config $context -}}
{{- else -}}
  {{- $text = include "skein.sections" . -}}
{{- end -}}
{{- $config := fromYaml $text -}}
{{- with $config.Error }}{{ fail (printf "config: %s" .) }}{{ end -}}
{{- $_ := set .Skein "config" $config -}}
{{- include "skein.readLimits" . -}}
{{- include "skein.readRetention" . -}}
{{- $structured := deepCopy (.Values.tempo.structuredConfig | default dict) -}}
{{- include "skein.gatherCompaction" $structured -}}
{{- $config = include "skein.expand" (list . (mustMergeOverwrite $config $structured | toYaml)) | fromYaml -}}
{{- with $config.Error }}{{ fail (printf "a template in the configuration gives no YAML: %s" .) }}{{ end -}}
{{- $storage := fromYaml "trace: {backend: local, wal: {path: /var/tempo/wal}, local: {path: /var/tempo/traces}}" -}}
{{- include "skein.layer" (list $storage $config.storage) -}}
{{- $_ = set .Skein "config" (set $config "storage" $storage) -}}
{{- end }}

{{- define "skein.sections" -}}
{{- $tempo := .Values.tempo -}}
{{- $configs := dict -}}
{{- range $component, $keys := (.Files.Get "files/values/effects.yaml" | fromYaml).configKeys -}}
  {{- $config := dict -}}
  {{- range $key, $value := (get $.Values $component | default dict).config -}}
    {{- if or (ne $.Skein.valuesOf "tempo-distributed") (has $key $keys) }}{{ $_ := set $config $key $value }}{{ end -}}
  {{- end -}}
  {{- $_ := set $configs $component $config -}}
{{- end -}}

{{- $server := dict "http_listen_port" (int .Values.server.httpListenPort) "grpc_listen_port" 9095 "log_level" .Values.server.logLevel -}}
{{- range $key, $value := .Values.server -}}
  {{- if regexMatch "^(grpc|http)_server_" $key }}{{ $_ := set $server $key $value }}{{ end -}}
{{- end -}}
{{- $renamed := dict "log_format" .Values.server.logFormat "http_listen_port" ($tempo.server).httpListenPort -}}
{{- include "skein.layer" (list $server $renamed (omit ($tempo.server | default dict) "httpListenPort")) -}}

{{- $given := $configs.distributor -}}
{{- $distributor := deepCopy (omit $given "log_received_traces" "cost_attribution") -}}
{{- include "skein.layer" (list $distributor (dict "receivers" (include "skein.receiverSection" . | fromYaml))) -}}
{{- if $given.log_received_traces }}{{ include "skein.layer" (list $distributor (fromYaml "log_received_spans: {enabled: true}")) }}{{ end -}}
{{- with $given.cost_attribution }}{{ $_ := set $distributor "usage" (dict "cost_attribution" .) }}{{ end -}}

{{- $trace := dict -}}
{{- include "skein.layer" (list $trace .Values.storage.trace ($tempo.storage).trace) -}}
{{- if not (has .Values.storage.trace.backend (list "local" $trace.backend)) -}}
  {{- fail "storage.trace.backend and tempo.storage.trace.backend differ. Keep one of them" -}}
{{- end -}}
{{- range without (list "s3" "gcs" "azure") ((($tempo.structuredConfig).storage).trace).backend $trace.backend -}}
  {{- if and (get $trace .) (ne $trace.backend "local") -}}
    {{- include "skein.note" (list $ (printf "storage.trace.%s has no effect, because the backend is %s." . $trace.backend)) -}}
  {{- end -}}
  {{- $_ := unset $trace . -}}
{{- end -}}

{{- $generator := dict -}}
{{- $folder := dict "storage" (dict "path" "/var/tempo/generator") -}}
{{- if (.Values.metricsGenerator).enabled }}{{ include "skein.layer" (list $generator $folder $configs.metricsGenerator) }}{{ end -}}
{{- if ($tempo.metricsGenerator).enabled -}}
  {{- $url := $tempo.metricsGenerator.remoteWriteUrl | default "http://prometheus.monitoring:9090/api/v1/write" -}}
  {{- $receiver := dict "storage" (dict "remote_write" (list (dict "url" $url))) -}}
  {{- include "skein.layer" (list $generator $folder $receiver (pick $tempo.metricsGenerator "processor" "registry" "storage")) -}}
{{- end -}}

{{- $config := dict -}}
{{- include "skein.layer" (list $config (dict
  "multitenancy_enabled" (or .Values.multitenancyEnabled $tempo.multitenancyEnabled $tempo.authEnabled "")
  "server" $server
  "distributor" $distributor
  "ingester" (omit $configs.ingester "replication_factor")
  "querier" $configs.querier
  "query_frontend" $configs.queryFrontend
  "compactor" $configs.compactor
  "backend_scheduler" (pick ((.Values.backendScheduler).config | default dict) "provider")
  "backend_worker" (pick ((.Values.backendWorker).config | default dict) "compaction")
  "memberlist" (pick (.Values.memberlist | default dict) "cluster_label" "bind_addr" "bind_port")
  "metrics_generator" $generator
  "storage" (dict "trace" (omit $trace "block"))
) (dict
  "query_frontend" (pick (.Values.queryFrontend | default dict) "mcp_server")
) (dict
  "ingester" $tempo.ingester
  "querier" $tempo.querier
  "query_frontend" $tempo.queryFrontend
  "backend_scheduler" $tempo.backendScheduler
  "backend_worker" $tempo.backendWorker
)) -}}
{{- if hasKey $tempo "retention" -}}
  {{- include "skein.layer" (list $config (dict "compactor" (dict "compaction" (dict "block_retention" $tempo.retention)))) -}}
{{- end -}}
{{- toYaml $config -}}
{{- end }}

{{/* Adds the settings for TLS, access and the cluster, unless the configuration has its own. */}}
{{- define "skein.completeConfig" -}}
{{- $config := .Skein.config -}}
{{- $added := dict "shutdown_delay" "5s" -}}
{{- if .Values.tls.existingSecret -}}
  {{- $tls := dict "cert_file" "/tls/tls.crt" "key_file" "/tls/tls.key" -}}
  {{- $_ := set $added "server" (dict "http_tls_config" $tls "grpc_tls_config" (deepCopy $tls)) -}}
  {{- if ne (include "skein.tlsMode" .) "require" -}}
    {{- $_ := set $added.server "tls_allow_plaintext" true -}}
    {{- include "skein.note" (list . "All ports also accept plaintext until tls.mode is require.") -}}
  {{- end -}}
{{- end -}}
{{- if or .Values.access.existingSecret .Values.access.tokens -}}
  {{- $access := dict "key_file" (and .Values.access.existingSecret "/access/keys.yaml") "tokens" .Values.access.tokens "trusted_gateways" .Values.access.trustedGateways -}}
  {{- $_ := set $added "access" (include "skein.fields" $access | fromYaml) -}}
  {{- /* Without a key, the preStop hook cannot request this. */ -}}
  {{- if not (hasKey ((.Values.tempo.structuredConfig).ingester | default dict) "flush_all_on_shutdown") -}}
    {{- include "skein.layer" (list $config (fromYaml "ingester: {flush_all_on_shutdown: true}")) -}}
  {{- end -}}
{{- end -}}
{{- if .Skein.isCluster -}}
  {{- $_ := set $added "memberlist" (dict
    "cluster_label" (printf "%s.%s" .Release.Name .Release.Namespace)
    "join_members" (list (printf "%s:%d" (include "tempo.resourceName" (dict "ctx" . "component" "gossip-ring")) .Skein.ports.gossip))
  ) -}}
  {{- if include "skein.connectsWithTls" . -}}
    {{- $_ := set $added "cluster" (dict "client_tls" (dict
      "tls_enabled" true
      "tls_ca_path" "/tls/ca.crt"
      "tls_cert_path" "/tls/tls.crt"
      "tls_key_path" "/tls/tls.key"
      "tls_server_name" .Values.tls.serverName
    )) -}}
  {{- end -}}
{{- end -}}
{{- include "skein.layer" (list $added $config) -}}
{{- $_ := set .Skein "config" $added -}}
{{- if not .Values.useExternalConfig }}{{ include "skein.checkStorage" . }}{{ end -}}
{{- end }}

{{/* The names of the ConfigMaps with the configuration and with the per-tenant overrides. */}}
{{- define "skein.configName" -}}
{{ tpl .Values.externalConfigSecretName . | default (include "tempo.resourceName" (dict "ctx" . "component" "config")) }}
{{- end }}
{{- define "skein.runtimeName" -}}
{{ tpl .Values.externalRuntimeConfigName . | default (include "tempo.resourceName" (dict "ctx" . "component" "runtime")) }}
{{- end }}
