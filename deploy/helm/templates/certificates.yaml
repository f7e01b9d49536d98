{{- if and .Values.members (.Values.certManager).enabled }}
{{- $name := .Release.Name }}
{{- if not (.Values.certManager).caSecret }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "tessaridb.metadata" (list . "-self-signed") | nindent 2 }}
spec:
  selfSigned: {}
---
# Each certificate from this CA opens the port for members, so it must sign nothing else.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "tessaridb.metadata" (list . "-ca") | nindent 2 }}
spec:
  secretName: {{ $name }}-ca
  issuerRef: { kind: Issuer, name: {{ $name }}-self-signed }
  isCA: true
  commonName: {{ $name }} CA
  duration: 87600h
  # With the same key, the members' certificates stay valid when the CA's own certificate is renewed.
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Never }
---
{{- end }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "tessaridb.metadata" (list . "-ca") | nindent 2 }}
spec:
  ca:
    secretName: {{ (.Values.certManager).caSecret | default (print $name "-ca") | quote }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "tessaridb.metadata" (list . "-peers") | nindent 2 }}
spec:
  secretName: {{ include "tessaridb.peersSecret" . | quote }}
  issuerRef: { kind: Issuer, name: {{ $name }}-ca }
  commonName: {{ $name }} member
  duration: 2160h
  usages: [digital signature, server auth, client auth]
  privateKey: { algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Always }
  {{- $names := list }}
  {{- /* Members reach each other by these names, which are too short for a wildcard. */}}
  {{- range until (int .Values.members) }}
    {{- $names = append $names (include "tessaridb.host" (list $ .)) }}
  {{- end }}
  {{- $pods := printf "*.%s-peers.%s.svc" $name .Release.Namespace }}
  {{- $names = concat $names (list $name (include "tessaridb.service" .) $pods "localhost") }}
  {{- $addresses := list "127.0.0.1" "::1" }}
  {{- range prepend (.Values.certManager.extraNames | default list) .Values.outside.host }}
    {{- if regexMatch "^[0-9.]+$|:" . }}
      {{- $addresses = append $addresses . }}
    {{- else }}
      {{- $names = append $names . }}
    {{- end }}
  {{- end }}
  dnsNames: {{ uniq $names | toJson }}
  ipAddresses: {{ uniq $addresses | toJson }}
{{- end }}
