{{- range $name, $given := .Values.connectors }}
{{- if $given }}
{{- with include "tessaridb.connector" (list $ $name) | fromJson }}
{{- $metadata := include "tessaridb.metadata" (list $ (print "-connect-" $name)) }}
{{- $labels := dict "app.kubernetes.io/name" $.Release.Name "app.kubernetes.io/component" "connector"
  "tessaridb/connector" $name }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- $metadata | nindent 2 }}
data:
  {{ $name }}.toml: |
    {{- range $section, $settings := .config }}
    [{{ $section }}]
    {{- range $key, $value := $settings }}
    {{ toJson $key }} = {{ include "tessaridb.toml" $value }}
    {{- end }}
    {{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- $metadata | nindent 2 }}
spec:
  {{- if not (.keda).enabled }}
  replicas: {{ dig "replicas" 1 . }}
  {{- end }}
  selector:
    matchLabels: {{ toJson $labels }}
  template:
    metadata:
      labels: {{ toJson $labels }}
      annotations:
        # A connector does not reload its file, so a change must replace the pods.
        checksum/config: {{ toJson .config | sha256sum | quote }}
        {{- with .podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "tessaridb.pod" (list $ .) | nindent 6 }}
      terminationGracePeriodSeconds: {{ .terminationGracePeriodSeconds }}
      containers:
        - name: connector
          image: {{ .image | default (include "tessaridb.image" $) | quote }}
          {{- include "tessaridb.container" $ | nindent 10 }}
          command: [tessaridb-connect, --log-format=json, run, /etc/tessaridb/connector/{{ $name }}.toml]
          {{- if or .userSecret .env }}
          env:
            {{- with .userSecret }}
            - { name: KAFKA_USERNAME, valueFrom: { secretKeyRef: { name: {{ quote . }}, key: username } } }
            - { name: KAFKA_PASSWORD, valueFrom: { secretKeyRef: { name: {{ quote . }}, key: password } } }
            {{- end }}
            {{- range .env }}
            - {{ toJson . }}
            {{- end }}
          {{- end }}
          ports:
            - { name: observe, containerPort: 9281 }
            {{- if .config.produce }}
            - { name: produce, containerPort: 9280 }
            {{- end }}
          # There is no liveness probe, because a connector exits by itself if its Kafka client hangs.
          readinessProbe:
            httpGet: { path: /ready, port: observe }
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{ .resources | default (dict "requests" (dict "cpu" "100m" "memory" "256Mi")) | toJson }}
          volumeMounts:
            - { name: config, mountPath: /etc/tessaridb/connector, readOnly: true }
            {{- if .ca }}
            - { name: ca, mountPath: /etc/tessaridb/ca, readOnly: true }
            {{- end }}
            {{- range .volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: config
          configMap: { name: {{ $.Release.Name }}-connect-{{ $name }} }
        {{- with .ca }}
        {{- include "tessaridb.caVolume" . | nindent 8 }}
        {{- end }}
        {{- range .volumes }}
        - {{ toJson . }}
        {{- end }}
{{- if .config.produce }}
---
apiVersion: v1
kind: Service
metadata:
  {{- $metadata | nindent 2 }}
spec:
  selector: {{ toJson $labels }}
  ports:
    - { name: produce, port: 9280, targetPort: produce }
{{- end }}
{{- end }}
{{- end }}
{{- end }}
