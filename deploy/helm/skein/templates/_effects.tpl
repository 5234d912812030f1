{{/*
Finds the values that are set and have no effect, with the table in files/values/effects.yaml. They stop the rendering if they
concern storage, retention, tenants or security. The others go to .Skein.ignored, by their reason.
*/}}
{{- define "skein.checkEffects" -}}
{{- $table := .Files.Get "files/values/effects.yaml" | fromYaml -}}
{{- $pod := join "|" $table.pod -}}
{{- $ofComponent := concat $table.pod $table.component | join "|" -}}
{{- $read := append $table.always (printf `(global|defaults|tempo)\.(%s)` $pod) -}}
{{- range append .Skein.components .Skein.gateway -}}
  {{- $keys := ternary $ofComponent (append $table.deployment $ofComponent | join "|") (eq .key "singleBinary") -}}
  {{- $read = append $read (printf `(%s)\.(enabled|%s)` (list .key .replaces | compact | join "|") $keys) -}}
  {{- range .includes }}{{ $read = append $read (printf `%s\.(enabled|extra(Env|EnvFrom|Volumes|VolumeMounts))` .) }}{{ end -}}
{{- end -}}
{{- if eq .Skein.mode "SingleBinary" -}}
  {{- $read = concat $read $table.single -}}
  {{- if eq .Skein.valuesOf "tempo" }}{{ $read = concat $read $table.tempo (list $ofComponent) }}{{ end -}}
{{- else -}}
  {{- $_ := set $table.unneeded `singleBinary\.persistence` "these pods need no volume" -}}
{{- end -}}
{{- $advice := "Correct its name or place, or remove it" -}}
{{- if .Values.useExternalConfig -}}
  {{- $advice = "With useExternalConfig, settings count only in your own file. Move it there, or remove it" -}}
{{- else if .Values.config -}}
  {{- $advice = "The template in config does not read it. Remove it, or pass --set config=" -}}
  {{- $read = concat $read $table.configMap -}}
{{- else -}}
  {{- $read = concat $read $table.configMap $table.sections -}}
  {{- range $key, $keys := $table.configKeys -}}
    {{- $read = append $read (printf `%s\.config\.(%s)` $key (ternary (join "|" $keys) ".*" (eq $.Skein.valuesOf "tempo-distributed"))) -}}
  {{- end -}}
{{- end -}}
{{- /* Templates in the values, such as config, can read any other value. */ -}}
{{- $templates := omit .Values (ternary "config" "" (not (empty .Values.useExternalConfig))) | toJson -}}
{{- $named := dict -}}
{{- range regexFindAll `\.Values(\.\w+)+` $templates -1 }}{{ $_ := set $named (trimPrefix ".Values." .) true }}{{ end -}}

{{- $found := dict -}}
{{- include "skein.setPaths" (dict "found" $found "prefix" "" "values" .Values "named" $named "isNamed" false) -}}
{{- /* Each call compiles its expression anew. So one call handles all paths, as the lines of a text. */ -}}
{{- $paths := keys $found | sortAlpha | join "\n" -}}
{{- $below := `(?m)^(%s)(\..*)?$` -}}
{{- $errors := list -}}
{{- $ignored := dict -}}
{{- range $kind := list "refused" "unneeded" -}}
  {{- range $pattern, $reason := get $table $kind -}}
    {{- $pattern = printf $below $pattern -}}
    {{- with regexFindAll $pattern $paths -1 -}}
      {{- $names := regexReplaceAll $pattern (join "\n" .) "${1}" | splitList "\n" | uniq -}}
      {{- if eq $kind "refused" -}}
        {{- $errors = append $errors (printf "%s: %s." (join ", " $names) $reason) -}}
      {{- else -}}
        {{- $_ := set $ignored $reason (concat (get $ignored $reason | default list) $names) -}}
      {{- end -}}
      {{- $paths = regexReplaceAll $pattern $paths "" -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- $others := list -}}
{{- range regexReplaceAll (printf $below (join "|" $read)) $paths "" | splitList "\n" | compact -}}
  {{- if get $found . -}}
  {{- else if and (regexMatch $table.serious .) (not (regexMatch (printf $below (join "|" $table.harmless)) .)) -}}
    {{- $errors = append $errors (printf "%s: has no effect. %s." . $advice) -}}
  {{- else if regexMatch `^\w+\.config\.` . -}}
    {{- $reason := "not read. Put keys of the configuration file into tempo.structuredConfig" -}}
    {{- $_ := set $ignored $reason (append (get $ignored $reason | default list) .) -}}
  {{- else -}}
    {{- $others = append $others . -}}
  {{- end -}}
{{- end -}}
{{- with $errors -}}
  {{- fail (printf "these values concern storage, retention, tenants or security, and cannot be ignored:\n  %s" (join "\n  " .)) -}}
{{- end -}}
{{- with $others }}{{ $_ := set $ignored (printf "unknown, or not used in the mode %s" $.Skein.mode) . }}{{ end -}}
{{- $_ := set .Skein "ignored" $ignored -}}
{{- end }}

{{/*
Collects the paths of all values that are set, and whether a template names them. Empty values, false, and sections with
`enabled: false` ask for nothing.
*/}}
{{- define "skein.setPaths" -}}
{{- range $key, $value := .values -}}
  {{- $path := print $.prefix $key -}}
  {{- $isNamed := or $.isNamed (hasKey $.named $path) -}}
  {{- if not $value -}}
  {{- else if not (kindIs "map" $value) -}}
    {{- $_ := set $.found $path $isNamed -}}
  {{- else if ne (toJson $value.enabled) "false" -}}
    {{- include "skein.setPaths" (dict "found" $.found "prefix" (print $path ".") "values" $value "named" $.named "isNamed" $isNamed) -}}
  {{- end -}}
{{- end -}}
{{- end }}
