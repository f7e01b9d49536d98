{{- range $name, $given := .Values.connectors }}
{{- if (($given).keda).enabled }}
{{- with include "tessaridb.connector" (list $ $name) | fromJson }}
{{- $path := print "connectors." $name }}
{{- $deployment := print $.Release.Name "-connect-" $name }}
{{- $metadata := include "tessaridb.metadata" (list $ (print "-connect-" $name)) }}
{{- $kafka := .config.kafka }}
{{- $min := dig "minReplicas" 1 .keda | int }}
{{- $max := dig "maxReplicas" 100 .keda | int }}
{{- if not .config.source }}
  {{- include "tessaridb.refuse" (list $path " has no source, so KEDA has no lag to scale by: use replicas") }}
{{- end }}
{{- if gt $min $max }}
  {{- include "tessaridb.refuse" (list $path ".keda.minReplicas is " $min ": raise maxReplicas, which is " $max) }}
{{- end }}
{{- if and .config.produce (not $min) }}
  {{- include "tessaridb.refuse" (list $path " also publishes, which needs a pod: raise keda.minReplicas") }}
{{- end }}
{{- range list "bootstrap.servers" "group.id" "security.protocol" }}
  {{- if and $kafka.properties (not (hasKey $kafka .)) }}
    {{- include "tessaridb.refuse" (list "KEDA can't read kafka.properties: repeat " . " in " $path ".config.kafka") }}
  {{- end }}
{{- end }}

{{- /* Without idle consumers, the number of partitions limits the number of pods. */}}
{{- $trigger := dict
  "allowIdleConsumers" "false"
  "bootstrapServers" (get $kafka "bootstrap.servers")
  "consumerGroup" (get $kafka "group.id")
  "lagThreshold" (.keda.lagThreshold | default 1000 | int | toString)
  "offsetResetPolicy" (eq (toString .config.source.from) "latest" | ternary "latest" "earliest") }}
{{- $authentication := .keda.authentication }}
{{- if not $authentication }}
  {{- $protocol := get $kafka "security.protocol" | toString | upper }}
  {{- if hasSuffix "SSL" $protocol }}
    {{- $_ := set $trigger "tls" "enable" }}
  {{- end }}
  {{- if hasPrefix "SASL" $protocol }}
    {{- $mechanisms := dict "PLAIN" "plaintext" "SCRAM-SHA-256" "scram_sha256" "SCRAM-SHA-512" "scram_sha512" }}
    {{- $mechanism := or (get $kafka "sasl.mechanism") (get $kafka "sasl.mechanisms") | toString | get $mechanisms }}
    {{- if not (and $mechanism .userSecret) }}
      {{- include "tessaridb.refuse" (list "KEDA can't authenticate for " $path ": "
        "set userSecret with a sasl.mechanism of PLAIN or SCRAM, or set keda.authentication") }}
    {{- end }}
    {{- $_ := set $trigger "sasl" $mechanism }}
  {{- end }}
{{- end }}
{{- $trigger = mergeOverwrite $trigger (.keda.metadata | default dict) }}
{{- range $key, $value := $trigger }}
  {{- if not (kindIs "string" $value) }}
    {{- include "tessaridb.refuse" (list "KEDA can't read " (toJson $value) ": set " $path ".keda.metadata." $key) }}
  {{- end }}
{{- end }}

{{- if and (not $authentication) (or .userSecret .ca) }}
{{- $authentication = $deployment }}
---
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata:
  {{- $metadata | nindent 2 }}
spec:
  secretTargetRef:
    {{- with .userSecret }}
    - { parameter: username, name: {{ quote . }}, key: username }
    - { parameter: password, name: {{ quote . }}, key: password }
    {{- end }}
    {{- with .ca }}
    - { parameter: ca, name: {{ quote .name }}, key: {{ .key }} }
    {{- end }}
{{- end }}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  {{- $metadata | nindent 2 }}
spec:
  scaleTargetRef:
    name: {{ $deployment }}
  minReplicaCount: {{ $min }}
  maxReplicaCount: {{ $max }}
  advanced:
    # KEDA's default name has a prefix, and could exceed 63 characters.
    horizontalPodAutoscalerConfig: { name: {{ $deployment }} }
  # A trigger without a topic would see only the topics in which the group has already committed.
  triggers:
    {{- range .config.source.topics }}
    - type: kafka
      metadata:
        {{- set $trigger "topic" . | toYaml | nindent 8 }}
      {{- with $authentication }}
      authenticationRef: { name: {{ quote . }} }
      {{- end }}
    {{- end }}
{{- end }}
{{- end }}
{{- end }}
