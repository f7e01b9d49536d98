{{- $monitoring := .Values.monitoring }}
{{- if and $monitoring.enabled .Values.members }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "tessaridb.metadata" (list . "") | nindent 2 }}
    {{- with $monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "tessaridb.memberLabels" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      interval: {{ $monitoring.interval }}
      # A pod's address changes with each restart, which would start new series.
      relabelings:
        - { action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance }
      {{- if .Values.tls.enabled }}
      scheme: https
      tlsConfig:
        serverName: {{ include "tessaridb.service" . }}
        ca:
          secret:
            {{- include "tessaridb.ca" . | nindent 12 }}
      {{- end }}
      {{- with $monitoring.userSecret }}
      basicAuth:
        username: { name: {{ quote . }}, key: username }
        password: { name: {{ quote . }}, key: password }
      {{- end }}
{{- end }}

{{- if and $monitoring.enabled .Values.connectors }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "tessaridb.metadata" (list . "-connectors") | nindent 2 }}
    {{- with $monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ quote .Release.Name }}
      app.kubernetes.io/component: connector
  podMetricsEndpoints:
    - port: observe
      interval: {{ $monitoring.interval }}
{{- end }}

{{- with $monitoring.alerts }}
{{- /* The Prometheus Operator names a job after its PodMonitor. */}}
{{- $rules := replace `job="tessaridb"` (printf `job="%s/%s"` $.Release.Namespace $.Release.Name) . | fromYaml }}
{{- if not $rules.groups }}
  {{- include "tessaridb.refuse" (list "monitoring.alerts has no rules: pass deploy/alerts.yml with --set-file") }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "tessaridb.metadata" (list $ "") | nindent 2 }}
    {{- with $monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- toYaml $rules | nindent 2 }}
{{- end }}

{{- with $monitoring.dashboard }}
{{- if not (fromJson .).panels }}
  {{- include "tessaridb.refuse" (list "monitoring.dashboard has no panels: "
    "pass deploy/grafana-dashboard.json with --set-file") }}
{{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "tessaridb.metadata" (list $ "-dashboard") | nindent 2 }}
    grafana_dashboard: "1"
data:
  tessaridb.json: {{ toJson . }}
{{- end }}
