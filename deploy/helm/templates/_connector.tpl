{{/* A value as TOML. Helm's toToml would write the number 64 as 64.0. */}}
{{- define "tessaridb.toml" -}}
{{- if kindIs "map" . }}
  {{- $pairs := list }}
  {{- range $key, $value := . }}
    {{- $pairs = append $pairs (printf "%s = %s" (toJson $key) (include "tessaridb.toml" $value)) }}
  {{- end }}
  {{- printf "{ %s }" (join ", " $pairs) }}
{{- else }}
  {{- toRawJson . }}
{{- end }}
{{- end }}

{{/* A duration such as "1m 30s" or "PT90S" in seconds, rounded up. Empty for other forms, such as "00:01:30". */}}
{{- define "tessaridb.seconds" -}}
{{- $text := toString . | lower | trimPrefix "pt" }}
{{- $part := "([0-9]+(?:[.][0-9]+)?) *(ms|milli|h|m|s)(?:ours?|rs?|in(?:ute)?s?|s?ec(?:ond)?s?|s)?[, ]*" }}
{{- if regexMatch (printf "^(?:%s)+$" $part) $text }}
  {{- $units := dict "ms" 0.001 "milli" 0.001 "s" 1 "m" 60 "h" 3600 }}
  {{- $seconds := 0 }}
  {{- range regexFindAll $part $text -1 }}
    {{- $unit := get $units (regexReplaceAll $part . "${2}") }}
    {{- $seconds = addf $seconds (mulf (regexReplaceAll $part . "${1}") $unit) }}
  {{- end }}
  {{- ceil $seconds | int }}
{{- end }}
{{- end }}

{{/* Checks a connector's values, and returns them as JSON with all defaults. Takes the context and the name. */}}
{{- define "tessaridb.connector" -}}
{{- $context := first . }}
{{- $store := $context.Values }}
{{- $path := print "connectors." (last .) }}
{{- $connector := get $store.connectors (last .) | deepCopy }}
{{- $config := $connector.config }}
{{- $kafka := $config.kafka | default dict }}

{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,22}[a-z0-9])?$" (last .)) }}
  {{- include "tessaridb.refuse" (list $path " has an invalid name: use up to 24 small letters, digits and hyphens") }}
{{- end }}
{{- if not (or $config.source $config.produce) }}
  {{- include "tessaridb.refuse" (list $path ".config has nothing to do: add source and deliver, or produce") }}
{{- end }}
{{- if and $config.source (not (or $kafka.properties (get $kafka "group.id"))) }}
  {{- include "tessaridb.refuse" (list $path ".config.kafka needs group.id, the name of the consumer group") }}
{{- end }}
{{- if or ($config.observe).listen ($config.produce).listen }}
  {{- include "tessaridb.refuse" (list $path ".config sets listen, but the chart chooses the ports: remove it") }}
{{- end }}

{{- /* A stop waits for deliveries in flight, commits, leaves the group, and waits for the handler's command. */}}
{{- $drain := ($config.source).drain | default ($config.deliver).timeout | default "30s" }}
{{- $seconds := include "tessaridb.seconds" $drain }}
{{- $grace := $connector.terminationGracePeriodSeconds }}
{{- if not (or $seconds $grace) }}
  {{- include "tessaridb.refuse" (list $path ".config has the duration " $drain ": write it like 90s or 5m") }}
{{- end }}
{{- if and $config.source $grace (le (int $grace) (int $seconds)) }}
  {{- include "tessaridb.refuse" (list $path ".terminationGracePeriodSeconds must exceed the " $drain
    " that a stop waits for deliveries: remove it, or lower deliver.timeout") }}
{{- end }}
{{- $_ := set $connector "terminationGracePeriodSeconds" ($grace | default (add $seconds 30)) }}

{{- if not (or $kafka.properties (hasKey $kafka "bootstrap.servers")) }}
  {{- if not $store.members }}
    {{- include "tessaridb.refuse" (list "members is 0, so " $path ".config.kafka needs bootstrap.servers") }}
  {{- end }}
  {{- $hasUser := or $connector.userSecret (hasKey $kafka "sasl.username") }}
  {{- if and $store.auth.enabled (not $hasUser) }}
    {{- include "tessaridb.refuse" (list "the store has users, so the connector needs one: set " $path ".userSecret") }}
  {{- end }}
  {{- $protocol := "PLAINTEXT" }}
  {{- if $store.tls.enabled }}
    {{- $protocol = "SSL" }}
    {{- $_ := set $connector "ca" (include "tessaridb.ca" $context | fromYaml) }}
  {{- end }}
  {{- if $hasUser }}
    {{- $protocol = print "SASL_" $protocol }}
    {{- $_ := set $kafka "sasl.mechanism" "PLAIN" }}
  {{- end }}
  {{- $_ := set $kafka "security.protocol" $protocol }}
  {{- $_ := set $kafka "bootstrap.servers" (print (include "tessaridb.service" $context) ":9092") }}
{{- end }}
{{- with $connector.caSecret }}
  {{- $_ := set $connector "ca" (dict "name" . "key" "ca.crt") }}
{{- end }}
{{- if $connector.ca }}
  {{- $_ := set $kafka "ssl.ca.location" "/etc/tessaridb/ca/ca.pem" }}
{{- end }}
{{- if $connector.userSecret }}
  {{- $_ := set $kafka "sasl.username" (dict "env" "KAFKA_USERNAME") }}
  {{- $_ := set $kafka "sasl.password" (dict "env" "KAFKA_PASSWORD") }}
{{- end }}
{{- $_ := set $config "kafka" $kafka }}
{{- $_ := set $config "observe" (set ($config.observe | default dict) "listen" "0.0.0.0:9281") }}
{{- with $config.produce }}
  {{- $_ := set . "listen" "0.0.0.0:9280" }}
{{- end }}
{{- toJson $connector }}
{{- end }}
