{{/* The address of a service. Takes ctx, component and port. */}}
{{- define "skein.address" -}}
{{ include "tempo.resourceName" . }}.{{ .ctx.Release.Namespace }}.svc.{{ .ctx.Values.global.clusterDomain }}:{{ .port }}
{{- end }}

{{/* The Secret with the CA certificate of all processes. A single process needs none. */}}
{{- define "skein.authority" -}}
{{- if .Skein.isCluster }}{{ .Values.tls.existingSecret | default "" }}{{ end -}}
{{- end }}

{{/* The Secret with the certificate of the gateway. */}}
{{- define "skein.gatewayCertificate" -}}
{{- with .Values.gateway -}}
{{- if .tls.existingSecret }}{{ .tls.existingSecret }}
{{- else if .nginxConfig.ssl }}{{ required "gateway.nginxConfig.ssl needs a certificate. Set gateway.tls.existingSecret" .nginxConfig.tlsSecretName }}
{{- end -}}
{{- end -}}
{{- end }}

{{/* The file nginx.conf. A file in the values must not drop a protection that other values require. */}}
{{- define "skein.nginxFile" -}}
{{- $gateway := .Values.gateway -}}
{{- if $gateway.nginxConfig.file -}}
  {{- $text := tpl $gateway.nginxConfig.file . -}}
  {{- range $value, $isLost := dict
    "gateway.basicAuth" (and $gateway.basicAuth.enabled (not (contains "auth_basic_user_file" $text)))
    "the certificate of the gateway" (and (include "skein.gatewayCertificate" .) (not (contains "ssl_certificate" $text)))
    "tls.existingSecret" (and (include "skein.connectsWithTls" .) (not (contains "https" $text)))
    "gateway.operations" (and (not $gateway.operations) (regexMatch `/shutdown\s*\{[^}]*proxy_pass` $text))
  -}}
    {{- if $isLost }}{{ fail (printf "gateway.nginxConfig.file ignores %s. Change the file, or pass --set gateway.nginxConfig.file=" $value) }}{{ end -}}
  {{- end -}}
  {{- $text -}}
{{- else -}}
  {{- include "skein.nginx" . -}}
{{- end -}}
{{- end }}

{{- define "skein.nginx" -}}
{{- $http := include "tempo.serverHttpListenPort" . -}}
{{- $tls := include "skein.gatewayCertificate" . -}}
{{- /* nginx does not start if it is to listen on IPv6 and the node has none. */ -}}
{{- $hasIPv6 := or .Values.gateway.nginxConfig.enableIPv6 (regexMatch "IPv6|DualStack" (include "skein.ipFamilies" .)) -}}
{{- $ports := dict -}}
{{- range concat (include "skein.knownReceivers" . | fromYamlArray) .Skein.receivers }}{{ $_ := set $ports .name .port }}{{ end -}}
worker_processes auto;
worker_rlimit_nofile 16384;
error_log /dev/stderr;
pid /tmp/nginx.pid;
{{- with .Values.gateway.nginxConfig.mainSnippet }}
{{ tpl . $ }}
{{- end }}

events { worker_connections 8192; }

http {
    log_format {{ .Values.gateway.nginxConfig.logFormat }}
    {{- if .Values.gateway.verboseLogging }}
    access_log /dev/stdout main;
    {{- else }}
    map $status $is_logged { ~^[23] 0; default 1; }
    access_log /dev/stdout main if=$is_logged;
    {{- end }}

    # nginx looks names up again when their DNS entries expire.
    resolver {{ .Values.gateway.nginxConfig.resolver | default (printf "%s.%s.svc.%s" .Values.global.dnsService .Values.global.dnsNamespace .Values.global.clusterDomain) }};

    map "" $skein_http        { default {{ ternary "http" "https" (empty (include "skein.connectsWithTls" .)) }}; }
    map "" $skein_grpc        { default {{ ternary "grpc" "grpcs" (empty (include "skein.connectsWithTls" .)) }}; }
    map "" $skein_queries     { default {{ include "skein.address" (dict "ctx" . "component" "query-frontend" "port" $http) }}; }
    map "" $skein_flight      { default {{ include "skein.address" (dict "ctx" . "component" "flight" "port" .Skein.ports.grpc) }}; }
    map "" $skein_distributor { default {{ include "skein.address" (dict "ctx" . "component" "distributor" "port" $http) }}; }
    map "" $skein_ingester    { default {{ include "skein.address" (dict "ctx" . "component" "ingester" "port" $http) }}; }
    map "" $skein_compactor   { default {{ include "skein.address" (dict "ctx" . "component" "compactor" "port" $http) }}; }
    map "" $skein_otlp_grpc   { default {{ include "skein.address" (dict "ctx" . "component" "distributor" "port" (get $ports "otlp-grpc")) }}; }
    map "" $skein_otlp_http   { default {{ include "skein.address" (dict "ctx" . "component" "distributor" "port" (get $ports "otlp-http")) }}; }
    map "" $skein_jaeger      { default {{ include "skein.address" (dict "ctx" . "component" "distributor" "port" (get $ports "jaeger-http")) }}; }
    map "" $skein_zipkin      { default {{ include "skein.address" (dict "ctx" . "component" "distributor" "port" (get $ports "zipkin")) }}; }

    include /etc/nginx/skein/http.conf;
    {{- if include "skein.authority" . }}
    # Cluster members verify each other in the same way.
    {{- range $protocol := list "proxy" "grpc" }}
    {{ $protocol }}_ssl_verify on;
    {{ $protocol }}_ssl_trusted_certificate /etc/nginx/authority/ca.crt;
    {{ $protocol }}_ssl_name {{ $.Values.tls.serverName }};
    {{- end }}
    {{- end }}
    {{- if .Values.gateway.basicAuth.enabled }}
    # Do not pass the password on: it is for this gateway, not for Skein.
    proxy_set_header Authorization "";
    grpc_set_header  Authorization "";
    auth_basic           "Skein";
    auth_basic_user_file /etc/nginx/secrets/.htpasswd;
    {{- end }}
    {{- if $tls }}
    ssl_certificate     /etc/nginx/tls/tls.crt;
    ssl_certificate_key /etc/nginx/tls/tls.key;
    ssl_session_cache   shared:tls:10m;
    {{- end }}
    {{- with .Values.gateway.nginxConfig.httpSnippet }}
    {{- tpl . $ | nindent 4 }}
    {{- end }}

    server {
        listen 8080{{ if $tls }} ssl{{ end }};
        {{- if $hasIPv6 }}
        listen [::]:8080{{ if $tls }} ssl{{ end }};
        {{- end }}
        http2 on;
        location = /healthz { auth_basic off; access_log off; return 200 "OK\n"; }
        include /etc/nginx/skein/spans.conf;
        include /etc/nginx/skein/queries.conf;
        {{- if .Values.gateway.operations }}
        include /etc/nginx/skein/operations.conf;
        {{- end }}
        {{- with .Values.gateway.nginxConfig.serverSnippet }}
        {{- tpl . $ | nindent 8 }}
        {{- end }}
        location / { return 404; }
    }

    # This port is only for ingestion.
    server {
        listen 4317{{ if $tls }} ssl{{ end }};
        {{- if $hasIPv6 }}
        listen [::]:4317{{ if $tls }} ssl{{ end }};
        {{- end }}
        http2 on;
        include /etc/nginx/skein/spans.conf;
        location / { return 404; }
    }
}
{{- end }}
