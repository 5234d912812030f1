{{- include "skein.read" . }}
{{- if .Values.gateway.enabled }}
{{- $values := .Skein.gateway.values }}
{{- $name := include "tempo.resourceName" (dict "ctx" . "component" "gateway") }}
{{- $labels := include "tempo.labels" (dict "ctx" . "component" "gateway") }}
{{- $certificate := include "skein.gatewayCertificate" . }}
{{- $file := include "skein.nginxFile" . }}
{{- $password := $values.basicAuth.existingSecret | default $name }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels:
    {{- $labels | nindent 4 }}
data:
  nginx.conf: |
    {{- $file | nindent 4 }}
  {{- range $path, $content := .Files.Glob "files/gateway/*.conf" }}
  {{ base $path }}: |
    {{- toString $content | nindent 4 }}
  {{- end }}
---
{{- if and $values.basicAuth.enabled (not $values.basicAuth.existingSecret) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $password }}
  labels:
    {{- $labels | nindent 4 }}
stringData:
  {{- if $values.basicAuth.htpasswd }}
  .htpasswd: {{ tpl $values.basicAuth.htpasswd . | quote }}
  {{- else }}
  .htpasswd: {{ htpasswd (required "gateway.basicAuth.username is missing" $values.basicAuth.username) (required "gateway.basicAuth.password is missing" $values.basicAuth.password) | quote }}
  {{- end }}
---
{{- end }}
{{ include "skein.workload" (dict "ctx" . "component" .Skein.gateway) }}
  template:
    {{- $checksum := print $file (.Files.Glob "files/gateway/*").AsConfig }}
    {{- include "skein.podBasics" (dict "ctx" . "component" .Skein.gateway "checksum" $checksum "pullSecrets" $values.image.pullSecrets) | nindent 4 }}
      automountServiceAccountToken: false
      containers:
        - name: nginx
          image: {{ with $values.image.registry | default .Values.global.image.registry }}{{ . }}/{{ end }}{{ $values.image.repository }}:{{ $values.image.tag }}
          imagePullPolicy: {{ $values.image.pullPolicy }}
          command: [nginx, -c, /etc/nginx/skein/nginx.conf, -g, daemon off;]
          ports:
            - { name: gateway, containerPort: 8080 }
            - { name: gateway-otlp, containerPort: 4317 }
          {{- include "skein.fields" (dict "env" $values.extraEnv "envFrom" $values.extraEnvFrom) | nindent 10 }}
          readinessProbe:
            {{- if contains "/healthz" $file }}
            httpGet: { path: /healthz, port: gateway, scheme: {{ ternary "HTTP" "HTTPS" (empty $certificate) }} }
            {{- else }}
            tcpSocket: { port: gateway }
            {{- end }}
          lifecycle:
            {{- with $values.lifecycle }}
            {{- toYaml . | nindent 12 }}
            {{- else }}
            # Drain in-flight requests before shutdown.
            preStop: { exec: { command: [nginx, -c, /etc/nginx/skein/nginx.conf, -s, quit] } }
            {{- end }}
          securityContext:
            {{- toYaml $values.containerSecurityContext | nindent 12 }}
          resources:
            {{- toYaml $values.resources | nindent 12 }}
          volumeMounts:
            - { name: config, mountPath: /etc/nginx/skein, readOnly: true }
            - { name: tmp, mountPath: /tmp }
            {{- if $values.basicAuth.enabled }}
            - { name: password, mountPath: /etc/nginx/secrets, readOnly: true }
            {{- end }}
            {{- if $certificate }}
            - { name: tls, mountPath: /etc/nginx/tls, readOnly: true }
            {{- if $values.nginxConfig.ssl }}
            # The nginx.conf of Tempo's chart looks here.
            - { name: tls, mountPath: /etc/nginx/ssl, readOnly: true }
            {{- end }}
            {{- end }}
            {{- if include "skein.authority" . }}
            - { name: authority, mountPath: /etc/nginx/authority, readOnly: true }
            {{- end }}
            {{- with $values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with $values.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        - name: config
          configMap: { name: {{ $name }} }
        - name: tmp
          emptyDir: {}
        {{- if $values.basicAuth.enabled }}
        - name: password
          secret: { secretName: {{ $password }} }
        {{- end }}
        {{- with $certificate }}
        - name: tls
          secret: { secretName: {{ . }} }
        {{- end }}
        {{- with include "skein.authority" . }}
        - name: authority
          secret: { secretName: {{ . }}, items: [{ key: ca.crt, path: ca.crt }] }
        {{- end }}
        {{- with $values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- $http := dict "name" "gateway" "port" $values.service.port }}
{{- $otlp := dict "name" "gateway-otlp" "port" (.Values.traces.otlp.grpc.port | default 4317 | int) }}
{{- with include "skein.alias" . }}
{{- include "skein.service" (dict "ctx" $ "name" (print . "-gateway") "component" "gateway" "ports" (list $http $otlp)) }}
{{- end }}
{{- $ports := list (set $http "nodePort" $values.service.nodePort) (set $otlp "nodePort" $values.service.grpcNodePort) }}
{{- range $values.service.additionalPorts }}{{ $ports = append $ports (merge dict . (dict "targetPort" .port)) }}{{ end }}
{{- include "skein.service" (dict "ctx" . "name" $name "component" "gateway" "values" $values.service "ports" $ports "spec" (pick $values.service "clusterIP")) }}
{{- if $values.ingress.enabled }}
{{- if not $values.ingress.hosts }}{{ fail "gateway.ingress.hosts: an Ingress needs at least one host" }}{{ end }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $name }}
  labels:
    {{- $labels | nindent 4 }}
    {{- with $values.ingress.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  annotations:
    {{- /* By default, these controllers refuse bodies above 1 MB, and exporters then drop the batch. */}}
    {{- $limits := dict "nginx.ingress.kubernetes.io/proxy-body-size" "32m" "nginx.org/client-max-body-size" "32m" }}
    {{- merge (deepCopy ($values.ingress.annotations | default dict)) $limits | toYaml | nindent 4 }}
spec:
  {{- with $values.ingress.ingressClassName }}
  ingressClassName: {{ . }}
  {{- end }}
  rules:
    {{- range $values.ingress.hosts }}
    - host: {{ tpl .host $ | quote }}
      http:
        paths:
          {{- range .paths }}
          - path: {{ .path }}
            pathType: {{ .pathType | default "Prefix" }}
            backend: { service: { name: {{ $name }}, port: { name: gateway } } }
          {{- end }}
    {{- end }}
  {{- with $values.ingress.tls }}
  tls:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
{{- end }}
