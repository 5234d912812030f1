{{/*
Finds the ConfigMap with the rules of each tenant, and adds the section ruler to the configuration. Each ConfigMap is mounted whole
as the folder of its tenant, so Kubernetes passes changed and new files on to running pods.
*/}}
{{- define "skein.readRules" -}}
{{- $values := .Values.ruler | default dict -}}
{{- $own := $values.rules | default dict -}}
{{- $existing := $values.existingConfigMaps | default dict -}}
{{- $config := .Skein.config -}}
{{- $hasTenants := or $config.multitenancy_enabled $config.auth_enabled .Values.useExternalConfig -}}
{{- $folders := list -}}
{{- range $tenant := keys $own $existing | uniq | sortAlpha -}}
  {{- $files := get $own $tenant -}}
  {{- if and $files (get $existing $tenant) -}}
    {{- fail (printf "ruler: %s is in both rules and existingConfigMaps. Keep one of them" $tenant) -}}
  {{- else if not (or $hasTenants (eq $tenant "single-tenant")) -}}
    {{- fail (printf "ruler: the rules of %s would not be read. Name the tenant single-tenant, or set multitenancyEnabled" $tenant) -}}
  {{- else if not (regexMatch `^[\w!*'()-][\w!.*'()-]*$` $tenant) -}}
    {{- fail (printf "ruler: %q is no id of a tenant" $tenant) -}}
  {{- else if and $files (not (kindIs "map" $files)) -}}
    {{- fail (printf "ruler.rules.%s: must be a map from names of files to rules" $tenant) -}}
  {{- end -}}
  {{- range keys ($files | default dict) -}}
    {{- if not (regexMatch `^\w[\w.-]*\.ya?ml$` .) -}}
      {{- fail (printf "ruler.rules.%s.%s: the rules of a tenant stand below the name of a file, such as shop.yaml" $tenant .) -}}
    {{- end -}}
  {{- end -}}
  {{- /* The id of a tenant may have characters and a length that the name of an object must not have. */ -}}
  {{- $volume := print "rules-" (regexReplaceAll "[^a-z0-9]" (lower $tenant) "-" | trunc 20) "-" (sha256sum $tenant | trunc 8) -}}
  {{- $name := get $existing $tenant | default (printf "%s-%s" (include "tempo.fullname" $) $volume) -}}
  {{- if or $files (get $existing $tenant) -}}
    {{- $folders = append $folders (dict "tenant" $tenant "volume" $volume "configMap" $name "files" $files) -}}
  {{- end -}}
{{- end -}}
{{- $_ := set .Skein "rules" $folders -}}

{{- $ruler := dict -}}
{{- $named := dict "directory" (and $folders "/etc/skein/rules") "alertmanager_url" $values.alertmanagerUrl "external_url" $values.externalUrl -}}
{{- include "skein.layer" (list $ruler $named $values.config $config.ruler) -}}
{{- if $ruler.directory -}}
  {{- $_ = set $config "ruler" $ruler -}}
{{- end -}}
{{- if .Values.useExternalConfig -}}
  {{- if $folders }}{{ include "skein.note" (list . "Rules are mounted. Set ruler.directory to /etc/skein/rules in your configuration file.") }}{{ end -}}
{{- else if and $ruler (not $ruler.directory) -}}
  {{- include "skein.note" (list . "The settings of ruler have no effect without ruler.rules or ruler.existingConfigMaps.") -}}
{{- else if and $ruler (not (or $ruler.alertmanager_url $ruler.webhook_url)) -}}
  {{- include "skein.note" (list . "Alerts are only shown in the web UI. To send them, set ruler.alertmanagerUrl.") -}}
{{- end -}}
{{- end }}
