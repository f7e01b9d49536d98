{{- /* A pod that runs `command` as the store's owner, against `host`. Also takes the `context` and a `name`. */}}
{{- define "tessaridb.jobPod" -}}
{{- $values := .context.Values -}}
metadata:
  labels:
    app.kubernetes.io/name: {{ quote .context.Release.Name }}
    app.kubernetes.io/component: {{ .name }}
spec:
  {{- include "tessaridb.pod" (list .context $values) | nindent 2 }}
  restartPolicy: Never
  containers:
    - name: {{ .name }}
      image: {{ include "tessaridb.image" .context | quote }}
      {{- include "tessaridb.container" .context | nindent 6 }}
      command:
        {{- toYaml .command | nindent 8 }}
      resources:
        requests: { cpu: 50m, memory: 64Mi }
        limits: { memory: 256Mi }
      env:
        - { name: TESSARIDB_AT, value: "{{ .host }}:9080" }
        {{- if eq .name "check-members" }}
        - name: DEPLOYED_MEMBERS
          valueFrom:
            configMapKeyRef: { name: {{ .context.Release.Name }}-members, key: count, optional: true }
        {{- end }}
        {{- if $values.auth.enabled }}
        - { name: TESSARIDB_USER, value: {{ quote $values.auth.user }} }
        - name: TESSARIDB_PASSWORD
          valueFrom:
            secretKeyRef: { name: {{ include "tessaridb.ownerSecret" .context | quote }}, key: password }
        {{- end }}
  {{- if $values.tls.enabled }}
        - { name: TESSARIDB_TLS_AUTHORITY, value: /etc/tessaridb/ca/ca.pem }
      volumeMounts:
        - { name: ca, mountPath: /etc/tessaridb/ca, readOnly: true }
  volumes:
    {{- include "tessaridb.caVolume" (include "tessaridb.ca" .context | fromYaml) | nindent 4 }}
  {{- end }}
{{- end }}

{{- if .Values.members }}
{{- $job := dict "context" . "host" (include "tessaridb.service" .) }}
# The hook below runs before this changes, so it learns the number of pods even while the store is down.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "tessaridb.metadata" (list . "-members") | nindent 2 }}
data:
  count: {{ quote .Values.members }}
---
# Refuses to remove a member's pod. Unlike checks.yaml, a hook also runs for `helm rollback` and under Argo CD.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "tessaridb.metadata" (list . "-check-members") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 600
  template:
    {{- $check := list "sh" "-c" (.Files.Get "check-members.sh") "sh" .Release.Name (toString .Values.members) }}
    {{- include "tessaridb.jobPod" (merge (dict "name" "check-members" "command" $check) $job) | nindent 4 }}

{{- /* While the members with data are held, the Job would form a new store from those with empty volumes. */}}
{{- if and .Values.form (not .Values.hold) }}
{{- $form := list "tessaridb" "form" "--timeout-seconds=3600" }}
{{- range until (int .Values.members) }}
  {{- $form = append $form (printf "tessaridb_%d=%s:9180" . (include "tessaridb.host" (list $ .))) }}
{{- end }}
{{- $first := printf "%s.%s.svc" (include "tessaridb.host" (list . 0)) .Release.Namespace }}
{{- $pod := include "tessaridb.jobPod" (dict "context" . "name" "form" "host" $first "command" $form) }}
---
# Not a hook: `helm --wait` would run it after the pods are ready, and they are not ready without it.
apiVersion: batch/v1
kind: Job
metadata:
  {{- /* A Job can't be changed or run again, so each revision gets its own. */}}
  {{- $hash := print $pod .Release.Revision | sha256sum | trunc 8 }}
  {{- include "tessaridb.metadata" (list . (print "-form-" $hash)) | nindent 2 }}
    app.kubernetes.io/component: form
spec:
  backoffLimit: 24
  template:
    {{- $pod | nindent 4 }}
{{- end }}

{{- if and .Values.backup.enabled (not .Values.hold) }}
{{- $statement := "ALTER STORE BACKUP" }}
{{- with .Values.backup.every }}
  {{- $statement = print $statement " EVERY " . }}
{{- end }}
{{- with .Values.backup.keep }}
  {{- $statement = print $statement " KEEP " . }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "tessaridb.metadata" (list . "-start-backup") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  # Without `helm --wait`, the first attempts come before the members have restarted with the bucket.
  backoffLimit: 4
  template:
    {{- $start := list "tessaridb" "-e" $statement }}
    {{- include "tessaridb.jobPod" (merge (dict "name" "start-backup" "command" $start) $job) | nindent 4 }}
{{- end }}
{{- end }}
