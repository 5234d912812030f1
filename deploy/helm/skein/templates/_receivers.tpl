{{/* The receivers, each with its usual port, its path in distributor.receivers, and its path in the value traces. */}}
{{- define "skein.knownReceivers" }}
- { name: otlp-grpc, port: 4317, path: [otlp, protocols, grpc], value: [otlp, grpc] }
- { name: otlp-http, port: 4318, path: [otlp, protocols, http], value: [otlp, http] }
- { name: jaeger-grpc, port: 14250, path: [jaeger, protocols, grpc], value: [jaeger, grpc] }
- { name: jaeger-http, port: 14268, path: [jaeger, protocols, thrift_http], value: [jaeger, thriftHttp] }
- { name: jaeger-compact, port: 6831, protocol: UDP, path: [jaeger, protocols, thrift_compact], value: [jaeger, thriftCompact] }
- { name: jaeger-binary, port: 6832, protocol: UDP, path: [jaeger, protocols, thrift_binary], value: [jaeger, thriftBinary] }
- { name: zipkin, port: 9411, path: [zipkin], value: [zipkin] }
- { name: opencensus, port: 55678, path: [opencensus], value: [opencensus] }
{{- end }}

{{/* The section distributor.receivers, from traces and tempo.receivers. */}}
{{- define "skein.receiverSection" -}}
{{- $section := dict -}}
{{- $asksForKeys := or .Values.access.existingSecret .Values.access.tokens -}}
{{- range include "skein.knownReceivers" . | fromYamlArray -}}
  {{- $values := $.Values.traces -}}
  {{- range .value }}{{ $values = get $values . | default dict }}{{ end -}}
  {{- /* The chart tempo receives Jaeger's protocols unless they are set to null. Packets over UDP cannot carry a key. */ -}}
  {{- $isDefault := and (eq $.Skein.valuesOf "tempo") (hasPrefix "jaeger" .name) (not (and .protocol $asksForKeys)) -}}
  {{- $given := $.Values.tempo.receivers | default dict -}}
  {{- $isGiven := false -}}
  {{- $isNull := false -}}
  {{- range .path -}}
    {{- $isGiven = hasKey $given . -}}
    {{- $isNull = or $isNull (kindIs "invalid" (get $given .)) -}}
    {{- $given = get $given . | default dict -}}
  {{- end -}}
  {{- if or $values.enabled (and (or $isDefault $isGiven) (not (and $isNull (hasPrefix "jaeger" .name)))) -}}
    {{- $config := dict "endpoint" (printf "0.0.0.0:%d" (int .port)) -}}
    {{- include "skein.layer" (list $config $values.receiverConfig $given) -}}
    {{- range reverse .path }}{{ $config = dict . $config }}{{ end -}}
    {{- include "skein.layer" (list $section $config) -}}
  {{- end -}}
{{- end -}}
{{- /* Skein itself reads or refuses all other receivers. */ -}}
{{- include "skein.layer" (list $section .Values.tempo.receivers) -}}
{{- toYaml $section -}}
{{- end }}

{{/* Takes the ports from the configuration, so that pods and services agree with it wherever a port was set. Gives the receivers TLS. */}}
{{- define "skein.readPorts" -}}
{{- $config := .Skein.config -}}
{{- if and (.Values.jaegerQuery).enabled (not (($config.query_frontend).jaeger).listen_address) -}}
  {{- $jaeger := dict "listen_address" (printf "0.0.0.0:%d" (int .Values.jaegerQuery.port)) -}}
  {{- include "skein.layer" (list $config (dict "query_frontend" (dict "jaeger" $jaeger))) -}}
{{- end -}}
{{- $_ := set .Skein "ports" (dict
  "jaegerQuery" (regexFind "[0-9]+$" (toString (($config.query_frontend).jaeger).listen_address) | int)
  "http" (int ($config.server).http_listen_port | default (int .Values.server.httpListenPort))
  "grpc" (int ($config.server).grpc_listen_port | default 9095)
  "gossip" (int ($config.memberlist).bind_port | default 7946)
) -}}
{{- $receivers := list -}}
{{- range include "skein.knownReceivers" . | fromYamlArray -}}
  {{- $section := ($config.distributor).receivers | default dict -}}
  {{- range .path }}{{ $section = get $section . | default dict }}{{ end -}}
  {{- if eq .name "otlp-grpc" }}{{ $section = $section | default (((($config.distributor).receivers).otelarrow).protocols).grpc }}{{ end -}}
  {{- if $section -}}
    {{- $port := regexFind "[0-9]+$" (toString $section.endpoint) | default .port | int -}}
    {{- $receivers = append $receivers (dict "name" .name "port" $port "protocol" (.protocol | default "TCP")) -}}
    {{- if and $.Values.tls.existingSecret (not .protocol) -}}
      {{- $_ := merge $section (dict "tls" (dict "cert_file" "/tls/tls.crt" "key_file" "/tls/tls.key")) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- if not $receivers }}{{ include "skein.note" (list . "No receiver is open to senders. Set traces.otlp.grpc.enabled.") }}{{ end -}}
{{- $_ = set .Skein "receivers" $receivers -}}
{{- end }}
