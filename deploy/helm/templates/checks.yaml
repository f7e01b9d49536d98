{{- /* Creates nothing. Refuses values that contradict each other, or the objects that already exist. */}}
{{- $name := .Release.Name }}
{{- $namespace := .Release.Namespace }}
{{- $members := int .Values.members }}

{{- if not (regexMatch "^[a-z][a-z0-9-]{0,29}$" $name) }}
  {{- include "tessaridb.refuse" (list "the release name " $name " is part of host names: "
    "use up to 30 letters, digits and hyphens, and begin with a letter") }}
{{- end }}
{{- if eq $members 2 }}
  {{- include "tessaridb.refuse" (list "members is 2, so each restart would stop the store: use 1, or 3 or more") }}
{{- end }}
{{- range .Values.hold }}
  {{- if ge (int .) $members }}
    {{- include "tessaridb.refuse" (list "hold lists " . ", but there is no pod " $name "-" .) }}
  {{- end }}
{{- end }}
{{- if gt (len (compact (list .Values.peersSecret .Values.peersTlsSecret (.Values.certManager).enabled))) 1 }}
  {{- include "tessaridb.refuse" (list "set only one of peersSecret, peersTlsSecret and certManager.enabled") }}
{{- end }}
{{- if and .Values.peersTlsSecret (not .Values.peersCaSecret) }}
  {{- include "tessaridb.refuse" (list "peersTlsSecret needs peersCaSecret: a Secret whose ca.crt has only the CA "
    "that signs this store's members and nothing else") }}
{{- end }}
{{- if and (.Values.certManager).caSecret (not (.Values.certManager).enabled) }}
  {{- include "tessaridb.refuse" (list "certManager.caSecret is set, but not used: set certManager.enabled") }}
{{- end }}
{{- if and .Values.tls.secret (not .Values.tls.enabled) }}
  {{- include "tessaridb.refuse" (list "tls.secret is set, but TLS is off: set tls.enabled") }}
{{- end }}
{{- if and .Values.auth.secret (not .Values.auth.enabled) }}
  {{- include "tessaridb.refuse" (list "auth.secret is set, but the store would have no users: set auth.enabled") }}
{{- end }}
{{- if and .Values.backup.enabled (not .Values.backup.bucket) }}
  {{- include "tessaridb.refuse" (list "backup.enabled needs backup.bucket, such as s3://name/prefix") }}
{{- end }}
{{- if and .Values.monitoring.enabled .Values.auth.enabled (not .Values.monitoring.userSecret) }}
  {{- include "tessaridb.refuse" (list "the store has users, so Prometheus needs one: set monitoring.userSecret") }}
{{- end }}
{{- if .Values.outside.enabled }}
  {{- if not (or .Values.outside.allowInsecure (and .Values.tls.enabled .Values.auth.enabled)) }}
    {{- include "tessaridb.refuse" (list "outside.enabled may make the store public: "
      "set tls.enabled and auth.enabled, or outside.allowInsecure") }}
  {{- end }}
  {{- if and (eq .Values.outside.host "localhost") (eq .Values.outside.type "LoadBalancer") }}
    {{- include "tessaridb.refuse" (list "outside.host is localhost: set it to the name of the load balancer") }}
  {{- end }}
{{- end }}

{{- /* `helm template` has no cluster. There, even the lookup of a list is empty, and the other checks are skipped. */}}
{{- if and $members (lookup "v1" "Service" $namespace "") }}
  {{- $files := list }}
  {{- range until $members }}
    {{- $own := include "tessaridb.peerFiles" (list $ (include "tessaridb.host" (list $ .))) | fromYaml }}
    {{- $files = concat $files (list $own.ca $own.certificate $own.key) }}
  {{- end }}
  {{- $needs := list }}
  {{- if not (.Values.certManager).enabled }}
    {{- $advice := empty .Values.peersTlsSecret | ternary "create it with `tessaridb certs`" "add it" }}
    {{- $needs = append $needs (list (include "tessaridb.peersSecret" .) $files $advice) }}
  {{- end }}
  {{- with (.Values.certManager).caSecret }}
    {{- $needs = append $needs (list . (list "tls.crt" "tls.key") "create it from the store's CA") }}
    {{- $chain := lookup "v1" "Secret" $namespace . | dig "data" "tls.crt" "" | b64dec }}
    {{- if and (gt (len (regexFindAll "BEGIN CERTIFICATE" $chain -1)) 1) (not $.Values.peersCaSecret) }}
      {{- include "tessaridb.refuse" (list "tls.crt of the Secret " . " has several CAs, and the members would trust "
        "them all: put the store's own into ca.crt of another Secret, and name that in peersCaSecret") }}
    {{- end }}
  {{- end }}
  {{- with .Values.peersCaSecret }}
    {{- $needs = append $needs (list . (list "ca.crt") "create it from the store's CA") }}
  {{- end }}
  {{- if .Values.auth.enabled }}
    {{- $needs = append $needs (list (include "tessaridb.ownerSecret" .) (list "password") "create it") }}
  {{- end }}
  {{- with .Values.tls.secret }}
    {{- $needs = append $needs (list . (list "tls.crt" "tls.key" "ca.crt") "add it, or change tls.secret") }}
  {{- end }}
  {{- range $need := $needs }}
    {{- $data := lookup "v1" "Secret" $namespace (first $need) | dig "data" dict }}
    {{- range index $need 1 }}
      {{- if not (hasKey $data .) }}
        {{- include "tessaridb.refuse" (list "there is no Secret " (first $need) " with the key " . ": "
          (last $need)) }}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- $claim := printf "data-%s-%d" $name $members }}
  {{- if and .Release.IsInstall (lookup "v1" "PersistentVolumeClaim" $namespace $claim) }}
    {{- include "tessaridb.refuse" (list "members is " $members ", but the volume " $claim " exists: "
      "raise members, or delete the volume if its member was dropped") }}
  {{- end }}
{{- end }}

{{- with $running := lookup "apps/v1" "StatefulSet" $namespace $name }}
  {{- /* Only the store knows whether a pod that is not ready was dropped. The hook in jobs.yaml asks it. */}}
  {{- range untilStep $members (int .spec.replicas) 1 }}
    {{- $pod := printf "%s-%d" $name . }}
    {{- $status := lookup "v1" "Pod" $namespace $pod | dig "status" "containerStatuses" list | first | default dict }}
    {{- if or $status.ready $.Release.IsInstall (not $members) }}
      {{- include "tessaridb.refuse" (list "members is " $members ", but pod " $pod " is still a member: "
        "set members to " $running.spec.replicas ", or run DROP REPLICA first") }}
    {{- end }}
  {{- end }}

  {{- $claim := (first .spec.volumeClaimTemplates).spec }}
  {{- $sizes := list $claim.resources.requests.storage (dig "annotations" "tessaridb/storage-size" "" .metadata) }}
  {{- $class := dig "storageClassName" "" $claim }}
  {{- if or (not (has $.Values.storage.size $sizes)) (ne $class ($.Values.storage.className | default "")) }}
    {{- include "tessaridb.refuse" (list "Kubernetes can't change a StatefulSet's volumes: keep storage.size="
      (first $sizes) " and storage.className=" (quote $class) ", or follow \"Enlarge the volumes\"") }}
  {{- end }}

  {{- /* A member with another CA could not reach the others. */}}
  {{- range .spec.template.spec.volumes }}
    {{- $isReplaced := and (eq .name "pki") (ne .secret.secretName (include "tessaridb.peersSecret" $)) }}
    {{- if and $isReplaced ($.Values.certManager).enabled (not ($.Values.certManager).caSecret) }}
      {{- include "tessaridb.refuse" (list "the running members trust another CA: give it to cert-manager with "
        "certManager.caSecret") }}
    {{- else if $isReplaced }}
      {{- $old := lookup "v1" "Secret" $namespace .secret.secretName | dig "data" dict }}
      {{- $secret := ($.Values.certManager).caSecret | default (include "tessaridb.peersSecret" $) }}
      {{- $new := lookup "v1" "Secret" $namespace $secret | dig "data" dict }}
      {{- $oldCa := coalesce (get $old "ca.pem") (get $old "ca.crt") "" | default "" | b64dec | nospace }}
      {{- $newCas := print (get $new "ca.pem" | b64dec) (get $new "ca.crt" | b64dec) (get $new "tls.crt" | b64dec) }}
      {{- with $.Values.peersCaSecret }}
        {{- $newCas = print $newCas (lookup "v1" "Secret" $namespace . | dig "data" "ca.crt" "" | b64dec) }}
      {{- end }}
      {{- if not (contains $oldCa (nospace $newCas)) }}
        {{- include "tessaridb.refuse" (list "the running members trust the CA in the Secret " .secret.secretName
          ", which the Secret " $secret " lacks: keep the CA") }}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- $issuer := dict }}
  {{- if ($.Values.certManager).enabled }}
    {{- $issuer = lookup "cert-manager.io/v1" "Issuer" $namespace (print $name "-ca") }}
  {{- end }}
  {{- with dig "spec" "ca" "secretName" "" $issuer }}
    {{- /* The chart's own CA has a Certificate. An operator's CA has none, and must not be overwritten. */}}
    {{- $own := lookup "cert-manager.io/v1" "Certificate" $namespace (print $name "-ca") | dig "spec" "secretName" "" }}
    {{- if ne . ($.Values.certManager.caSecret | default $own) }}
      {{- include "tessaridb.refuse" (list "the running members trust the CA in the Secret " . ": "
        "keep certManager.caSecret") }}
    {{- end }}
  {{- end }}

  {{- /* An upgrade forgets the earlier values by default, which must not turn TLS off. */}}
  {{- $sections := dict "TESSARIDB_TLS_CERT" "tls" "TESSARIDB_INITIAL_USER" "auth" }}
  {{- range $.Values.env }}
    {{- $sections = omit $sections .name }}
  {{- end }}
  {{- range (first .spec.template.spec.containers).env }}
    {{- $section := get $sections .name }}
    {{- if and $section (not (index $.Values $section "enabled")) (not (index $.Values $section "allowDisabling")) }}
      {{- include "tessaridb.refuse" (list "the running members have " .name ": set " $section ".enabled, "
        "or upgrade with --reset-then-reuse-values. To turn it off, set " $section ".allowDisabling") }}
    {{- end }}
  {{- end }}
{{- end }}
