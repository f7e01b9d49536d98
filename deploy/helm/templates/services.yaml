{{- if .Values.members }}
# A name for each member: RELEASE-N.RELEASE-peers.
apiVersion: v1
kind: Service
metadata:
  {{- include "tessaridb.metadata" (list . "-peers") | nindent 2 }}
spec:
  clusterIP: None
  # A member is ready only after it has joined, so the others must find it before.
  publishNotReadyAddresses: true
  selector:
    {{- include "tessaridb.memberLabels" . | nindent 4 }}
  ports:
    - { name: peers, port: 9180, targetPort: peers }
    - { name: kafka, port: 9092, targetPort: kafka }
    - { name: http, port: 9080, targetPort: http }
---
# The bootstrap address. Kafka clients then get each member's own address, which works within Kubernetes.
apiVersion: v1
kind: Service
metadata:
  {{- include "tessaridb.metadata" (list . "") | nindent 2 }}
spec:
  # With affinity, a client would return to a silent member until Kubernetes gives up its node.
  sessionAffinity: None
  selector:
    {{- include "tessaridb.memberLabels" . | nindent 4 }}
  ports:
    - { name: kafka, port: 9092, targetPort: kafka }
    - { name: http, port: 9080, targetPort: http }
{{- $outside := .Values.outside }}
{{- if $outside.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "tessaridb.metadata" (list . "-outside") | nindent 2 }}
  {{- with $outside.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ $outside.type }}
  {{- if eq $outside.type "LoadBalancer" }}
  # Members see the address of each client, unless the load balancer is a proxy.
  externalTrafficPolicy: Local
  {{- end }}
  {{- with $outside.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    {{- include "tessaridb.memberLabels" . | nindent 4 }}
  ports:
    - name: kafka
      port: {{ $outside.port }}
      targetPort: outside
      {{- if eq $outside.type "NodePort" }}
      nodePort: {{ $outside.port }}
      {{- end }}
{{- end }}
{{- end }}
