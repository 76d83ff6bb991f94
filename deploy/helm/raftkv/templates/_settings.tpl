{{/* The members' settings. */}}

{{- define "raftkv.volumeBytes" -}}
{{- $size := .Values.persistence.size }}
{{- $number := regexFind "^[0-9.]+" $size }}
{{- $units := dict "M" 1e6 "G" 1e9 "T" 1e12 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- mulf $number (get $units (trimPrefix $number $size)) | int64 }}
{{- end }}

{{/* 40 % of the volume, and at most 8 GiB. */}}
{{- define "raftkv.quota" -}}
{{ mulf (include "raftkv.volumeBytes" .) 0.4 | int64 | min 8589934592 }}
{{- end }}

{{/* Those that take effect at a restart, so that a change must roll the pods. */}}
{{- define "raftkv.settings" -}}
SCHEME: {{ include "raftkv.scheme" . }}
ETCD_INITIAL_CLUSTER_TOKEN: {{ include "raftkv.text" .Values.initialClusterToken | default "raftkv-1" | quote }}
# A new member joins as a learner, so it cannot endanger the quorum, and is promoted when it has caught up.
ETCD_LEARNER_AUTO_PROMOTE: "true"
# Enough to grow from one member to seven at once.
ETCD_MAX_LEARNERS: "6"
ETCD_AUTO_COMPACTION_MODE: {{ .Values.autoCompactionMode | default "periodic" }}
ETCD_AUTO_COMPACTION_RETENTION: {{ include "raftkv.text" .Values.autoCompactionRetention | default "1h" | quote }}
# Near the quota, a cluster that was created with this compacts its oldest history.
ETCD_INITIAL_AUTO_COMPACTION_ON_QUOTA: "true"
# Less than half of the volume, because defragmenting and rebuilding copy the store.
ETCD_QUOTA_BACKEND_BYTES: {{ include "raftkv.quota" . | quote }}
ETCD_LOG_FORMAT: json
{{- with .Values.image.debug | default false | ternary "debug" .Values.logLevel }}
ETCD_LOG_LEVEL: {{ . }}
{{- end }}
{{- if include "raftkv.tlsSecret" . }}
{{ include "raftkv.tlsSettings" . }}
{{- end }}
{{- end }}

{{/* Items of `env`: the settings that are free text in the values. The first hook parses them with the new image. */}}
{{- define "raftkv.settingsToCheck" -}}
{{- $settings := pick (include "raftkv.settings" . | fromYaml) "ETCD_AUTO_COMPACTION_MODE" "ETCD_AUTO_COMPACTION_RETENTION" }}
{{- range .Values.extraEnvVars }}
{{- $_ := set $settings .name (include "raftkv.text" .value) }}
{{- end }}
{{- range $name, $value := $settings }}
{{- if and (hasPrefix "ETCD_" $name) $value (not (contains "$(" $value)) }}
- {name: {{ print "NEXT_" $name | quote }}, value: {{ quote $value }}}
{{- end }}
{{- end }}
{{- end }}

{{- define "raftkv.tlsSettings" -}}
ETCD_CERT_FILE: /etc/raftkv/tls/tls.crt
ETCD_KEY_FILE: /etc/raftkv/tls/tls.key
{{- /* The CA alone would make a member demand certificates. */}}
{{- if ne (toString .Values.tls.clientCertAuth) "false" }}
ETCD_TRUSTED_CA_FILE: /etc/raftkv/tls/ca.crt
ETCD_CLIENT_CERT_AUTH: "true"
{{- end }}
ETCD_PEER_CERT_FILE: /etc/raftkv/tls/tls.crt
ETCD_PEER_KEY_FILE: /etc/raftkv/tls/tls.key
ETCD_PEER_TRUSTED_CA_FILE: /etc/raftkv/tls/ca.crt
ETCD_PEER_CLIENT_CERT_AUTH: "true"
# For `kubectl exec POD -- raftkv ...`.
ETCDCTL_CERT: /etc/raftkv/tls/tls.crt
ETCDCTL_KEY: /etc/raftkv/tls/tls.key
ETCDCTL_CACERT: /etc/raftkv/tls/ca.crt
{{- end }}

{{/* The keys of the ConfigMap that resizing and restoring rely on. */}}
{{- define "raftkv.membershipKeys" -}}
MEMBERS RAFTKV_RESTORE_FROM RAFTKV_RESTORE_URL ETCD_INITIAL_CLUSTER_STATE ETCD_INITIAL_CLUSTER_TOKEN ETCD_LEARNER_AUTO_PROMOTE ETCD_MAX_LEARNERS
{{- end }}
