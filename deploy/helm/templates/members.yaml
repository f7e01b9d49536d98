{{- if .Values.members }}
{{- $scheme := empty .Values.tls.enabled | ternary "HTTP" "HTTPS" }}
{{- $files := include "tessaridb.peerFiles" (list . (print "$(POD_NAME)." .Release.Name "-peers")) | fromYaml }}
# A file for each member that must not start. The pods' template must not change for this: Kubernetes does not roll out
# a template while pods are not ready.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "tessaridb.metadata" (list . "-held") | nindent 2 }}
{{- $held := dict }}
{{- range .Values.hold }}
  {{- $_ := set $held (printf "%s-%d" $.Release.Name (int .)) "" }}
{{- end }}
data: {{ toJson $held }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "tessaridb.metadata" (list . "") | nindent 2 }}
  annotations:
    # The size as it was given, for checks.yaml. Kubernetes rewrites a claim's 1024Gi as 1Ti.
    tessaridb/storage-size: {{ .Values.storage.size }}
spec:
  serviceName: {{ .Release.Name }}-peers
  replicas: {{ .Values.members }}
  # A member is ready only with a majority, so all must start at the same time.
  podManagementPolicy: Parallel
  # Time for clients and leaderships to return to a restarted member before the next one stops.
  minReadySeconds: 15
  selector:
    matchLabels:
      {{- include "tessaridb.memberLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "tessaridb.memberLabels" . | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "tessaridb.pod" (list . .Values) | nindent 6 }}
      # For preStop, and then for SIGTERM: the member hands over leadership (10 s at most), and finishes requests.
      terminationGracePeriodSeconds: 75
      {{- if .Values.onePerNode }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "tessaridb.memberLabels" . | nindent 18 }}
      {{- end }}
      # The store survives the loss of a zone only if its members are in three. A cluster with fewer still runs them.
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "tessaridb.memberLabels" . | nindent 14 }}
      containers:
        - name: tessaridb
          image: {{ include "tessaridb.image" . | quote }}
          {{- include "tessaridb.container" . | nindent 10 }}
          command:
            - sh
            - -c
            - |
              trap exit TERM
              [ ! -e "/etc/tessaridb/held/$POD_NAME" ] || echo "not starting while the value 'hold' lists this pod"
              while [ -e "/etc/tessaridb/held/$POD_NAME" ]; do sleep 1; done
              exec tessaridb "$@"
            - sh
          args:
            {{- include "tessaridb.args" . | nindent 12 }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            # Kubernetes 1.35 copies this label from the node. Where it is empty, use ALTER REPLICA .. RACK.
            - name: POD_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            {{- /* TESSARIDB_TLS_AUTHORITY is for the commands that `kubectl exec` runs. */}}
            {{- if .Values.tls.secret }}
            - { name: TESSARIDB_TLS_CERT, value: /etc/tessaridb/tls/tls.crt }
            - { name: TESSARIDB_TLS_KEY, value: /etc/tessaridb/tls/tls.key }
            - { name: TESSARIDB_TLS_AUTHORITY, value: /etc/tessaridb/tls/ca.crt }
            {{- else if .Values.tls.enabled }}
            - { name: TESSARIDB_TLS_CERT, value: /etc/tessaridb/pki/{{ $files.certificate }} }
            - { name: TESSARIDB_TLS_KEY, value: /etc/tessaridb/pki/{{ $files.key }} }
            - { name: TESSARIDB_TLS_AUTHORITY, value: /etc/tessaridb/pki/{{ $files.ca }} }
            {{- end }}
            {{- if .Values.auth.enabled }}
            - { name: TESSARIDB_INITIAL_USER, value: {{ quote .Values.auth.user }} }
            - name: TESSARIDB_INITIAL_PASSWORD
              valueFrom:
                secretKeyRef: { name: {{ include "tessaridb.ownerSecret" . | quote }}, key: password }
            {{- end }}
            {{- with .Values.backup.bucket }}
            - { name: TESSARIDB_BUCKET, value: {{ quote . }} }
            {{- end }}
            {{- range .Values.env }}
            - {{ toJson . }}
            {{- end }}
          envFrom:
            - secretRef:
                name: {{ .Values.backup.secret | default (print .Release.Name "-bucket") | quote }}
                optional: {{ empty .Values.backup.secret }}
          ports:
            - name: http
              containerPort: 9080
            - name: kafka
              containerPort: 9092
            - name: outside
              containerPort: 9094
            - name: peers
              containerPort: 9180
          startupProbe:
            {{- if .Values.form }}
            {{- $seeds := list }}
            {{- range until (min 3 .Values.members | int) }}
              {{- $seeds = append $seeds (printf "tessaridb_%d=%s:9180" . (include "tessaridb.host" (list $ .))) }}
            {{- end }}
            # Keeps the pod out of the Services until it has joined. After a client's write, it could no longer join.
            httpGet:
              port: http
              scheme: {{ $scheme }}
              path: "/formed?{{ join "&" $seeds }}"
              httpHeaders: [{ name: Tessaridb-Ignore-Dropped, value: "true" }]
            {{- else }}
            httpGet: { path: /health, port: http, scheme: {{ $scheme }} }
            {{- end }}
            periodSeconds: 5
            timeoutSeconds: 5
            # A day, because a restart does not help a member that waits for the others.
            failureThreshold: 17280
          livenessProbe:
            httpGet: { path: /health, port: http, scheme: {{ $scheme }} }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Rolling updates and evictions wait for this probe, so it passes only once all its replicas are complete.
          readinessProbe:
            httpGet: { path: "/ready?in-sync", port: http, scheme: {{ $scheme }} }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            preStop:
              # New connections go to other members before the ports close.
              exec:
                command: ["sleep", "5"]
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/tessaridb }
            - { name: held, mountPath: /etc/tessaridb/held, readOnly: true }
            - { name: pki, mountPath: /etc/tessaridb/pki, readOnly: true }
            {{- if include "tessaridb.peersCa" . }}
            - { name: peers-ca, mountPath: /etc/tessaridb/peers-ca, readOnly: true }
            {{- end }}
            {{- if .Values.tls.secret }}
            - { name: tls, mountPath: /etc/tessaridb/tls, readOnly: true }
            {{- end }}
            {{- range .Values.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: held
          configMap: { name: {{ .Release.Name }}-held }
        - name: pki
          secret: { secretName: {{ include "tessaridb.peersSecret" . | quote }}, defaultMode: 0440 }
        {{- with include "tessaridb.peersCa" . | fromYaml }}
        - name: peers-ca
          secret: { secretName: {{ quote .name }}, items: [{ key: {{ .key }}, path: ca.pem }] }
        {{- end }}
        {{- with .Values.tls.secret }}
        - name: tls
          secret: { secretName: {{ quote . }}, defaultMode: 0440 }
        {{- end }}
        {{- range .Values.volumes }}
        - {{ toJson . }}
        {{- end }}
  # Kubernetes refuses any change here, even a new label.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
---
# Three replicas survive the loss of one, so Kubernetes may drain one node at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "tessaridb.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "tessaridb.memberLabels" . | nindent 6 }}
{{- end }}
