{{- /* Renders nothing. It rejects the values that need more of an explanation than values.schema.json can give. */}}
{{- $problems := list }}
{{- $values := .Values }}

{{- range $group := (printf "groups:\n%s" (.Files.Get "files/unsupported.yaml") | fromYaml).groups }}
{{- range $path := $group.values }}
{{- $value := $values }}
{{- range splitList "." $path }}
{{- $value = index ($value | default dict) . }}
{{- end }}
{{- if $group.harmless }}
{{- if not (or (kindIs "invalid" $value) (has (include "raftkv.text" $value) (toStrings $group.harmless))) }}
{{- $problems = append $problems (printf "%s=%s is not supported. %s" $path (include "raftkv.text" $value) $group.advice) }}
{{- end }}
{{- else if $value }}
{{- /* Without the value, which may be a password. */}}
{{- $problems = append $problems (printf "%s is not supported. %s" $path $group.advice) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* A request for a password or for TLS is never ignored. */}}
{{- $rbac := $values.auth.rbac }}
{{- $asksForCertificates := include "raftkv.clientCertAuth" . }}
{{- range $key := list "create" "enabled" }}
{{- $switch := toString (index $rbac $key) }}
{{- if and (eq $switch "true") (not $rbac.existingSecret) }}
{{- $problems = append $problems (printf "auth.rbac.%s is true, but there is no password, and the chart makes up none. Put one into a Secret, and set auth.rbac.existingSecret" $key) }}
{{- else if and (eq $switch "false") $rbac.existingSecret }}
{{- $problems = append $problems (printf "auth.rbac.%s is false, but auth.rbac.existingSecret asks for a password. Remove one of them, or set the first to true" $key) }}
{{- end }}
{{- end }}
{{- if and (eq (toString $rbac.allowNoneAuthentication) "false") (not $rbac.existingSecret) }}
{{- $problems = append $problems "auth.rbac.allowNoneAuthentication is false, but there is no password. Put one into a Secret, and set auth.rbac.existingSecret" }}
{{- else if not (or $rbac.allowNoneAuthentication $rbac.existingSecret $asksForCertificates) }}
{{- $problems = append $problems "There is neither a password nor a demand for client certificates, so whoever reaches a member could read and write all keys. Put a password into a Secret, and set auth.rbac.existingSecret. For an open cluster, set auth.rbac.allowNoneAuthentication=true" }}
{{- end }}
{{- if and $rbac.existingSecretPasswordKey (not $rbac.existingSecret) }}
{{- $problems = append $problems "auth.rbac.existingSecretPasswordKey is set, but there is no Secret. Set auth.rbac.existingSecret" }}
{{- end }}
{{- $token := $values.auth.token | default dict }}
{{- if and (eq (toString $token.type) "jwt") (ne (toString $token.enabled) "false") $rbac.existingSecret }}
{{- $problems = append $problems "auth.token.type=jwt is not supported. Remove it, or mount a key with extraVolumes and set ETCD_AUTH_TOKEN in extraEnvVars" }}
{{- end }}

{{- $tls := $values.tls }}
{{- $issuer := $tls.certManager.issuerRef }}
{{- $hasTls := include "raftkv.tlsSecret" . }}
{{- if and $tls.existingSecret $issuer.name }}
{{- $problems = append $problems "tls.existingSecret and tls.certManager.issuerRef.name are both set. Remove one of them" }}
{{- else if and (eq (toString $tls.enabled) "false") $hasTls }}
{{- $problems = append $problems "tls.enabled is false, but tls.existingSecret or tls.certManager asks for TLS. Remove one of them" }}
{{- end }}
{{- /* auth.tls says how APISIX connects. */}}
{{- range $path, $value := dict "tls.enabled" $tls.enabled "tls.clientCertAuth" $tls.clientCertAuth "auth.tls.enabled" ($values.auth.tls).enabled "auth.tls.existingSecret" ($values.auth.tls).existingSecret }}
{{- if and $value (not $hasTls) }}
{{- $problems = append $problems (printf "%s asks for TLS, but the members have no certificate. Set tls.existingSecret or tls.certManager.issuerRef.name" $path) }}
{{- end }}
{{- end }}
{{- if and (not $issuer.name) (or (omit $issuer "name") $tls.certManager.commonName $tls.certManager.extraDnsNames) }}
{{- $problems = append $problems "tls.certManager is set, but names no issuer. Set tls.certManager.issuerRef.name" }}
{{- end }}

{{- $fixed := concat (include "raftkv.membershipKeys" . | splitList " ") (list "POD" "NAMESPACE" "SCHEME" "DOMAIN" "RAFTKV_STATEFULSET" "RAFTKV_PEER_URL" "ETCDCTL_ENDPOINTS" "ETCD_REPLACE_LOST_MEMBER") }}
{{- range $values.extraEnvVars }}
{{- $isOff := and (not .valueFrom) (has (include "raftkv.text" .value | lower) (list "" "false" "no" "0")) }}
{{- $problem := "" }}
{{- if regexMatch "^(ETCD|RAFTKV)_(INITIAL_)?ROOT_PASSWORD(_FILE)?$" .name }}
{{- if or .valueFrom (include "raftkv.text" .value) }}
{{- $problem = "The chart's own pods need the password too. Put it into a Secret, and set auth.rbac.existingSecret" }}
{{- end }}
{{- else if eq .name "ALLOW_NONE_AUTHENTICATION" }}
{{- if and (or $isOff .valueFrom) (not $rbac.existingSecret) }}
{{- $problem = "It asks for a password. Put one into a Secret, and set auth.rbac.existingSecret" }}
{{- end }}
{{- else if regexMatch "^ETCD_(PEER_)?((CLIENT_)?(CERT|KEY)_FILE|TRUSTED_CA_FILE|AUTO_TLS)$|^ETCD_PEER_CLIENT_CERT_AUTH$" .name }}
{{- if or $hasTls (not $isOff) }}
{{- $problem = "The chart sets up TLS from tls.existingSecret or tls.certManager.issuerRef.name" }}
{{- end }}
{{- else if regexMatch "^ETCD_(PEER_|CLIENT_)(CERT_AUTH|CRL_FILE|CERT_ALLOWED_.*)$" .name }}
{{- if not (or $hasTls $isOff) }}
{{- $problem = "It needs TLS. Set tls.existingSecret or tls.certManager.issuerRef.name" }}
{{- else if and (hasPrefix "ETCD_CLIENT_" .name) (not (or $asksForCertificates $isOff)) }}
{{- $problem = "It needs client certificates, but tls.clientCertAuth is false. Remove one of them" }}
{{- else if and (eq .name "ETCD_CLIENT_CERT_AUTH") $asksForCertificates (include "raftkv.text" .value | lower | ne "true") }}
{{- $problem = "Clients would need a certificate whatever it says. Remove it. To admit them without one, set tls.clientCertAuth=false" }}
{{- end }}
{{- else if and (eq .name "ETCD_QUOTA_BACKEND_BYTES") (not .valueFrom) }}
{{- /* A member takes 0 for 2 GiB. */}}
{{- $quota := include "raftkv.text" .value | trim | int64 | default 2147483648 }}
{{- if gt (int64 $quota) (include "raftkv.volumeBytes" $ | int64) }}
{{- $problems = append $problems (printf "%s in extraEnvVars allows %d bytes, so the volume of %s would be full before the quota stops writes. Remove it, which gives %s bytes, or raise persistence.size" .name $quota $values.persistence.size (include "raftkv.quota" $)) }}
{{- end }}
{{- else if or (has .name $fixed) (regexMatch "^ETCD_(NAME|DATA_DIR|WAL_DIR|CONFIG_FILE|INITIAL_CLUSTER|FORCE_NEW_CLUSTER|STRICT_RECONFIG_CHECK|DISCOVERY.*|.*_URLS|EXPERIMENTAL_MAX_LEARNERS)$" .name) }}
{{- $problem = "Starting, resizing and restoring the cluster rely on the chart's own value. Remove it" }}
{{- end }}
{{- if $problem }}
{{- $problems = append $problems (printf "extraEnvVars must not set %s. %s" .name $problem) }}
{{- end }}
{{- end }}

{{- $image := $values.image }}
{{- if or (eq (base $image.repository) "etcd") (include "raftkv.text" $image.tag | regexMatch "-debian-[0-9]+-r[0-9]+$") }}
{{- $problems = append $problems (printf "%s is an image of etcd, but the pods run raftkv's commands. Set image.registry, image.repository and image.tag to those of raftkv. docs/operations/bitnami.md has all values for Milvus, APISIX and Mayastor" (include "raftkv.image" .)) }}
{{- end }}

{{- if not (regexMatch "^[a-z]([-a-z0-9]*[a-z0-9])?$" (include "raftkv.name" .)) }}
{{- $problems = append $problems (printf "%s cannot be the name of a Service, which starts with a letter and has no dots. Set fullnameOverride" (include "raftkv.name" .)) }}
{{- end }}
{{- range $path, $map := dict "commonLabels" $values.commonLabels "podLabels" $values.podLabels "resizeJob.podLabels" $values.resizeJob.podLabels "backup.podLabels" $values.backup.podLabels "restore.podLabels" $values.restore.podLabels }}
{{- range $label, $_ := include "raftkv.memberSelector" $ | fromYaml }}
{{- if hasKey ($map | default dict) $label }}
{{- $problems = append $problems (printf "%s must not set %s, which selects the chart's pods. Remove it" $path $label) }}
{{- end }}
{{- end }}
{{- end }}

{{- if and $values.resourcesPreset (ne (toString $values.resourcesPreset) "none") (not $values.resources) }}
{{- $problems = append $problems "resourcesPreset is not supported, because a member with a CPU limit misses heartbeats. Set resources instead" }}
{{- end }}
{{- if and (eq (toString $values.autoCompactionMode) "revision") (include "raftkv.text" $values.autoCompactionRetention | regexMatch "^[0-9]+$" | not) }}
{{- $problems = append $problems "autoCompactionMode is revision, so autoCompactionRetention must be a number of revisions" }}
{{- end }}
{{- if and (include "raftkv.text" $values.pdb.minAvailable) (include "raftkv.text" $values.pdb.maxUnavailable) }}
{{- $problems = append $problems "pdb.minAvailable and pdb.maxUnavailable are both set. Remove one of them" }}
{{- end }}
{{- $rolling := $values.updateStrategy.rollingUpdate | default dict }}
{{- if not (has (include "raftkv.text" $rolling.maxUnavailable) (list "" "1")) }}
{{- $problems = append $problems "updateStrategy.rollingUpdate.maxUnavailable must be 1, or a rollout could lose the quorum. Remove it" }}
{{- end }}
{{- if and $rolling.partition (eq $values.updateStrategy.type "OnDelete") }}
{{- $problems = append $problems "updateStrategy.rollingUpdate.partition has no effect with the type OnDelete. Remove one of them" }}
{{- end }}
{{- if and $values.nodeAffinityPreset.type (not (and $values.nodeAffinityPreset.key $values.nodeAffinityPreset.values)) }}
{{- $problems = append $problems "nodeAffinityPreset.type needs nodeAffinityPreset.key and nodeAffinityPreset.values" }}
{{- end }}
{{- if and $values.metrics.prometheusRule.enabled (not $values.metrics.podMonitor.enabled) }}
{{- $problems = append $problems "metrics.prometheusRule would never fire, because it selects the jobs of the chart's PodMonitors. Set metrics.podMonitor.enabled" }}
{{- end }}

{{- $policy := $values.networkPolicy }}
{{- if include "raftkv.limitsEgress" . }}
{{- if not $policy.enabled }}
{{- $problems = append $problems "networkPolicy.allowExternalEgress is false, but there is no policy. Set networkPolicy.enabled" }}
{{- end }}
{{- else if or $policy.extraEgress ($policy.apiServer).cidrs ($policy.apiServer).ports }}
{{- $problems = append $problems "networkPolicy.extraEgress or networkPolicy.apiServer is set, but egress is not limited. Set networkPolicy.allowExternalEgress=false" }}
{{- end }}

{{- $backup := $values.backup }}
{{- $restore := $values.restore }}
{{- if and $backup.s3.url (or $backup.persistence.existingClaim $backup.persistence.name) }}
{{- $problems = append $problems "backup.s3.url and a claim in backup.persistence are both set. Remove one of them" }}
{{- end }}
{{- if and $backup.s3.existingSecret (not $backup.s3.url) }}
{{- $problems = append $problems "backup.s3.existingSecret is set, but there is no bucket. Set backup.s3.url" }}
{{- end }}
{{- if and (not $restore.from) (include "raftkv.text" $restore.to) }}
{{- $problems = append $problems "restore.to is set, but there is nothing to restore. Set restore.from" }}
{{- end }}
{{- if and (not $restore.from) $restore.history }}
{{- $problems = append $problems "restore.history is set, but there is nothing to restore. Set restore.from" }}
{{- end }}

{{- with $problems }}
{{- printf "\n\nThe values of %s have problems:\n- %s." $.Chart.Name (join ".\n- " .) | fail }}
{{- end }}
