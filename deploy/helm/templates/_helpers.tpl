{{/* A StatefulSet's selector can't change, so these labels must stay as installations of 0.2.0 have them. */}}
{{- define "tessaridb.memberLabels" -}}
app.kubernetes.io/name: {{ quote .Release.Name }}
app.kubernetes.io/component: member
{{- end }}

{{/* The name and labels of an object. Takes the context, and the suffix of the name. */}}
{{- define "tessaridb.metadata" -}}
{{- $release := (first .).Release -}}
name: {{ print $release.Name (last .) | quote }}
namespace: {{ quote $release.Namespace }}
labels:
  app.kubernetes.io/name: {{ quote $release.Name }}
{{- end }}

{{- define "tessaridb.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* The host name of the Service for clients. */}}
{{- define "tessaridb.service" -}}
{{ .Release.Name }}.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The host name of a member. Takes the context, and the pod's number. */}}
{{- define "tessaridb.host" -}}
{{ (first .).Release.Name }}-{{ last . }}.{{ (first .).Release.Name }}-peers
{{- end }}

{{- define "tessaridb.peersSecret" -}}
{{- $suffix := empty (.Values.certManager).enabled | ternary "-peers" "-peers-tls" -}}
{{ .Values.peersTlsSecret | default .Values.peersSecret | default (print .Release.Name $suffix) }}
{{- end }}

{{/* A member's `certificate`, `key` and `ca` in that Secret. Takes the context, and the member's host name. */}}
{{- define "tessaridb.peerFiles" -}}
{{- if or (first .).Values.peersTlsSecret ((first .).Values.certManager).enabled -}}
{ certificate: tls.crt, key: tls.key, ca: ca.crt }
{{- else -}}
{ certificate: "{{ last . }}.pem", key: "{{ last . }}.key", ca: ca.pem }
{{- end }}
{{- end }}

{{/*
The Secret and key of the CA that the operator has named for the members, if any. They must not trust the ca.crt beside
their certificate: below an intermediate CA, cert-manager puts the root there.
*/}}
{{- define "tessaridb.peersCa" -}}
{{- if .Values.peersCaSecret -}}
{ name: {{ quote .Values.peersCaSecret }}, key: ca.crt }
{{- else if (.Values.certManager).caSecret -}}
{ name: {{ quote .Values.certManager.caSecret }}, key: tls.crt }
{{- end }}
{{- end }}

{{- define "tessaridb.ownerSecret" -}}
{{ .Values.auth.secret | default (print .Release.Name "-owner") }}
{{- end }}

{{/* The Secret and key of the CA certificate that the store's clients trust. */}}
{{- define "tessaridb.ca" -}}
{{- if .Values.tls.secret -}}
{ name: {{ quote .Values.tls.secret }}, key: ca.crt }
{{- else if (.Values.certManager).caSecret -}}
{{- /* A hook runs before cert-manager has issued the members' Secret. */ -}}
{ name: {{ quote (.Values.certManager).caSecret }}, key: tls.crt }
{{- else -}}
name: {{ include "tessaridb.peersSecret" . | quote }}
key: {{ (include "tessaridb.peerFiles" (list . "") | fromYaml).ca }}
{{- end }}
{{- end }}

{{/* A volume with a CA certificate, and without the private keys of the same Secret. Takes `name` and `key`. */}}
{{- define "tessaridb.caVolume" -}}
- name: ca
  secret:
    secretName: {{ quote .name }}
    items: [{ key: {{ .key }}, path: ca.pem }]
{{- end }}

{{/* The settings of every pod. Takes the context, and the values that place the pod. */}}
{{- define "tessaridb.pod" -}}
automountServiceAccountToken: false
# Kubernetes would set variables such as TESSARIDB_PORT, which look like settings.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- with (first .).Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $key, $value := pick (last .) "nodeSelector" "tolerations" "priorityClassName" "serviceAccountName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* The settings of every container. */}}
{{- define "tessaridb.container" -}}
imagePullPolicy: {{ .Values.image.pullPolicy }}
# `kubectl describe pod` shows why the container has ended.
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/* A member's arguments. They name only the first three members, so that growing restarts no pod. */}}
{{- define "tessaridb.args" -}}
{{- $host := print "$(POD_NAME)." .Release.Name "-peers" }}
{{- $files := include "tessaridb.peerFiles" (list . $host) | fromYaml }}
{{- $seeds := list }}
{{- range until (min 3 .Values.members | int) }}
  {{- $seeds = append $seeds (print (include "tessaridb.host" (list $ .)) ":9180") }}
{{- end -}}
# Without --node-id: a member that lost its volume needs a new id. It then replicates the data again.
- /var/lib/tessaridb/data
- --serve=0.0.0.0:9080
- --kafka=0.0.0.0:9092
- --kafka-plain-names
- --kafka-auto-create
- --kafka-advertise={{ $host }}.$(POD_NAMESPACE).svc:9092
- --kafka=outside=0.0.0.0:9094
- --kafka-advertise=outside={{ .Values.outside.host }}:{{ .Values.outside.port }}
{{- with .Values.outside.proxyProtocolFrom }}
- {{ print "--proxy-protocol-from=" (join "," .) | quote }}
{{- end }}
- --lease-ms={{ int .Values.leaseMs }}
- --cluster-address=0.0.0.0:9180
- --cluster-credential=/etc/tessaridb/pki/{{ $files.certificate }}
- --cluster-key=/etc/tessaridb/pki/{{ $files.key }}
{{- if include "tessaridb.peersCa" . }}
- --cluster-authority=/etc/tessaridb/peers-ca/ca.pem
{{- else }}
- --cluster-authority=/etc/tessaridb/pki/{{ $files.ca }}
{{- end }}
- --cluster-members={{ join "," $seeds }}
# As a variable, it would make each command of `kubectl exec` ask for the other cluster flags.
- --rack=$(POD_ZONE)
- --log-format=json
{{- range .Values.extraArgs }}
- {{ quote . }}
{{- end }}
{{- end }}

{{/* Ends with an error. Takes a list of the message's parts. */}}
{{- define "tessaridb.refuse" -}}
{{ fail (print (join "" .) ". See docs/operate/kubernetes.md") }}
{{- end }}
