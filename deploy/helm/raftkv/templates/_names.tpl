{{/* Names, addresses and labels. */}}

{{/* A scalar as text. Helm reads numbers as floats, and would print a million as 1e+06. */}}
{{- define "raftkv.text" -}}
{{- if kindIs "float64" . }}{{ toJson . }}{{ else if not (kindIs "invalid" .) }}{{ . }}{{ end }}
{{- end }}

{{/* A list of maps as one map of strings. Later ones take precedence. */}}
{{- define "raftkv.strings" -}}
{{- $all := dict }}
{{- range . }}
{{- range $key, $value := . }}{{ $_ := set $all $key (include "raftkv.text" $value) }}{{ end }}
{{- end }}
{{- with $all }}{{ toYaml . }}{{ end }}
{{- end }}

{{/* At most 45 characters, so that the name of the restore Job fits into a label. */}}
{{- define "raftkv.name" -}}
{{- $chart := .Values.nameOverride | default .Chart.Name | lower }}
{{- $name := .Values.fullnameOverride | default (contains $chart .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name $chart)) }}
{{- if gt (len $name) 45 }}{{ trunc 36 $name | trimSuffix "-" }}-{{ sha256sum $name | trunc 8 }}{{ else }}{{ $name }}{{ end }}
{{- end }}

{{/* It stays when the name changes, and differs between the subcharts of a release. */}}
{{- define "raftkv.releaseHash" -}}
{{ printf "%s/%s" .Release.Name .Template.BasePath | sha256sum | trunc 16 }}
{{- end }}

{{/* The name as a YAML scalar, since `no` and `on` are valid names. */}}
{{- define "raftkv.yamlName" -}}
{{ include "raftkv.name" . | toYaml }}
{{- end }}

{{/* Peer URLs must never change, and those of a release that has not set clusterDomain end in .svc. */}}
{{- define "raftkv.svc" -}}
svc{{ with .Values.clusterDomain }}{{ if ne . "CLUSTER.LOCAL" }}.{{ . }}{{ end }}{{ end }}
{{- end }}

{{/*
The suffix of the one Service under which the pods have names. It cannot change in a release. Only Milvus sets `name`,
and it looks for the pods under Bitnami's suffix.
*/}}
{{- define "raftkv.serviceSuffix" -}}
{{ if .Values.name }}headless{{ else }}members{{ end }}
{{- end }}

{{- define "raftkv.serviceName" -}}
{{ include "raftkv.name" . }}-{{ include "raftkv.serviceSuffix" . }}
{{- end }}

{{- define "raftkv.domain" -}}
{{ include "raftkv.serviceName" . }}.{{ .Release.Namespace }}.{{ include "raftkv.svc" . }}
{{- end }}

{{/* Empty without TLS. */}}
{{- define "raftkv.tlsSecret" -}}
{{- if .Values.tls.certManager.issuerRef.name }}{{ include "raftkv.name" . }}-tls{{ else }}{{ .Values.tls.existingSecret | default "" }}{{ end }}
{{- end }}

{{/* Empty unless clients need a certificate. */}}
{{- define "raftkv.clientCertAuth" -}}
{{- if and (include "raftkv.tlsSecret" .) (ne (toString .Values.tls.clientCertAuth) "false") }}true{{ end }}
{{- end }}

{{- define "raftkv.scheme" -}}
http{{ if include "raftkv.tlsSecret" . }}s{{ end }}
{{- end }}

{{- define "raftkv.members" -}}
{{- range $ordinal := until (int .Values.replicaCount) }}{{ if $ordinal }} {{ end }}{{ include "raftkv.name" $ }}-{{ $ordinal }}{{ end }}
{{- end }}

{{- define "raftkv.endpoints" -}}
{{- range $ordinal, $pod := include "raftkv.members" . | splitList " " }}
{{- if $ordinal }},{{ end }}{{ include "raftkv.scheme" $ }}://{{ $pod }}.{{ include "raftkv.domain" $ }}:2379
{{- end }}
{{- end }}

{{- define "raftkv.restoreFrom" -}}
{{ .Values.restore.from }}{{ with include "raftkv.text" .Values.restore.to }}@{{ . }}{{ end }}{{ with .Values.restore.history }}#{{ . }}{{ end }}
{{- end }}

{{/* Where the first member calls the restore Job back. No secret passes there, so it needs no certificate. */}}
{{- define "raftkv.restoreUrl" -}}
http://{{ include "raftkv.name" . }}-restore.{{ .Release.Namespace }}.{{ include "raftkv.svc" . }}:2380
{{- end }}

{{/* Empty unless the backup goes to a volume. */}}
{{- define "raftkv.backupClaim" -}}
{{- if and .Values.backup.enabled (not .Values.backup.s3.url) }}
{{- .Values.backup.persistence.existingClaim | default .Values.backup.persistence.name | default (printf "%s-backup" (include "raftkv.name" .)) }}
{{- end }}
{{- end }}

{{/*
The labels that select the members, or with "role" the pods of that role. They have the full name, because the plain
manifests select every pod whose name is raftkv.
*/}}
{{- define "raftkv.selector" -}}
app.kubernetes.io/name: {{ list (include "raftkv.name" .root) .role | compact | join "-" | toYaml }}
app.kubernetes.io/instance: {{ toYaml .root.Release.Name }}
{{- end }}

{{- define "raftkv.memberSelector" -}}
{{ include "raftkv.selector" (dict "root" .) }}
{{- end }}

{{/* An object's metadata. Takes root, and optionally suffix, role, namespace, labels and annotations. */}}
{{- define "raftkv.metadata" -}}
{{- $root := .root }}
{{- $helm := dict "app.kubernetes.io/managed-by" $root.Release.Service "helm.sh/chart" (printf "%s-%s" $root.Chart.Name $root.Chart.Version | replace "+" "_" | trunc 63) -}}
name: {{ list (include "raftkv.name" $root) (.suffix | default .role) | compact | join "-" | toYaml }}
namespace: {{ .namespace | default $root.Release.Namespace | quote }}
labels:
  {{- include "raftkv.strings" (list $root.Values.commonLabels $helm (include "raftkv.selector" . | fromYaml) .labels) | nindent 2 }}
{{- with include "raftkv.strings" (list $root.Values.commonAnnotations .annotations) }}
annotations:
  {{- . | nindent 2 }}
{{- end }}
{{- end }}

{{/* A hash of what YAML means, so that comments and layout do not count. */}}
{{- define "raftkv.hash" -}}
{{ fromYaml . | toJson | sha256sum | trunc 16 }}
{{- end }}
