{{/* What all pods have in common, and what those of the tools have: resize, restore, backup and test. */}}

{{- define "raftkv.image" -}}
{{- $image := .Values.image }}
{{- with (.Values.global).imageRegistry | default $image.registry }}{{ trimSuffix "/" . }}/{{ end }}{{ $image.repository }}
{{- with $image.digest }}@{{ . }}{{ else }}:{{ include "raftkv.text" $image.tag | default $.Chart.AppVersion }}{{ end }}
{{- end }}

{{- define "raftkv.container" -}}
image: {{ include "raftkv.image" . | quote }}
{{- with .Values.image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
{{- if .Values.containerSecurityContext.enabled }}
securityContext:
  {{- omit .Values.containerSecurityContext "enabled" | toYaml | nindent 2 }}
{{- end }}
{{- end }}

{{- define "raftkv.pod" -}}
# Without variables for other Services, which could look like settings.
enableServiceLinks: false
{{- if .Values.podSecurityContext.enabled }}
# The image's user is 10001.
securityContext:
  {{- omit .Values.podSecurityContext "enabled" | toYaml | nindent 2 }}
{{- end }}
{{- $secrets := list }}
{{- range concat ((.Values.global).imagePullSecrets | default list) (.Values.image.pullSecrets | default list) }}
{{- $secrets = append $secrets (kindIs "map" . | ternary . (dict "name" .)) }}
{{- end }}
{{- with uniq $secrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector:
  {{- include "raftkv.strings" (list .) | nindent 2 }}
{{- end }}
{{- range $key, $value := pick .Values "tolerations" "priorityClassName" "schedulerName" "runtimeClassName" "hostAliases" }}
{{- if $value }}
{{ dict $key $value | toYaml }}
{{- end }}
{{- end }}
{{- end }}

{{- define "raftkv.serviceAccount" -}}
automountServiceAccountToken: false
{{- if or .Values.serviceAccount.create .Values.serviceAccount.name }}
serviceAccountName: {{ .Values.serviceAccount.name | default (include "raftkv.name" .) | quote }}
{{- end }}
{{- end }}

{{- define "raftkv.nodeAffinity" -}}
{{- $preset := .Values.nodeAffinityPreset }}
{{- $term := dict "matchExpressions" (list (dict "key" $preset.key "operator" "In" "values" $preset.values)) }}
{{- if (.Values.affinity).nodeAffinity -}}
{{ pick .Values.affinity "nodeAffinity" | toYaml }}
{{- else if eq (toString $preset.type) "hard" -}}
nodeAffinity:
  requiredDuringSchedulingIgnoredDuringExecution:
    nodeSelectorTerms: [{{ toJson $term }}]
{{- else if eq (toString $preset.type) "soft" -}}
nodeAffinity:
  preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, preference: {{ toJson $term }}}]
{{- end }}
{{- end }}

{{/* Takes root and class. Empty for the default class. */}}
{{- define "raftkv.storageClass" -}}
{{- $global := .root.Values.global | default dict }}
{{- with $global.storageClass | default .class | default $global.defaultStorageClass -}}
storageClassName: {{ eq . "-" | ternary "" . | quote }}
{{- end }}
{{- end }}

{{/* The files of a Secret belong to root, so the pod's user reads them through fsGroup, if there is one. */}}
{{- define "raftkv.secretMode" -}}
{{ if and .Values.podSecurityContext.enabled .Values.podSecurityContext.fsGroup }}0440{{ else }}0444{{ end }}
{{- end }}

{{/* Items of `volumes`. Takes root, and optionally `optional` and `withoutPassword`. */}}
{{- define "raftkv.secretVolumes" -}}
{{- with include "raftkv.tlsSecret" .root }}
- name: tls
  secret:
    secretName: {{ quote . }}
    optional: {{ $.optional | default false }}
    defaultMode: {{ include "raftkv.secretMode" $.root }}
{{- end }}
{{- with and (not .withoutPassword) .root.Values.auth.rbac.existingSecret }}
# With it, the cluster requires a login.
- name: root
  secret:
    secretName: {{ quote . }}
    optional: {{ $.optional | default false }}
    defaultMode: {{ include "raftkv.secretMode" $.root }}
    items: [{key: {{ $.root.Values.auth.rbac.existingSecretPasswordKey | default "password" | quote }}, path: password}]
{{- end }}
{{- end }}

{{- define "raftkv.secretMounts" -}}
{{- if include "raftkv.tlsSecret" .root }}
- {name: tls, mountPath: /etc/raftkv/tls, readOnly: true}
{{- end }}
{{- if and (not .withoutPassword) .root.Values.auth.rbac.existingSecret }}
- {name: root, mountPath: /etc/raftkv/root, readOnly: true}
{{- end }}
{{- end }}

{{/* --- The tools ------------------------------------------------------------------------------------------------ */}}

{{/* An item of `command`. Kubernetes would expand $(NAME) in it. */}}
{{- define "raftkv.argument" -}}
{{ replace "$" "$$" . | quote }}
{{- end }}

{{/*
Items of `command` that reach the members. Takes root, and optionally `withoutPassword`. They always have the
certificate, since some members still demand it while tls.clientCertAuth changes.
*/}}
{{- define "raftkv.connection" -}}
- --endpoints={{ include "raftkv.endpoints" .root }}
{{- if include "raftkv.tlsSecret" .root }}
- --cacert=/etc/raftkv/tls/ca.crt
- --cert=/etc/raftkv/tls/tls.crt
- --key=/etc/raftkv/tls/tls.key
{{- end }}
{{- if and (not .withoutPassword) .root.Values.auth.rbac.existingSecret }}
- --user=root
- --password-file=/etc/raftkv/root/password
{{- end }}
{{- end }}

{{/* Items of `env` for `raftkv statefulset`. */}}
{{- define "raftkv.toolVariables" -}}
- {name: RAFTKV_STATEFULSET, value: {{ include "raftkv.yamlName" . }}}
- {name: RAFTKV_PEER_URL, value: "{{ include "raftkv.scheme" . }}://{{ include "raftkv.name" . }}-{ordinal}.{{ include "raftkv.domain" . }}:2380"}
{{- end }}

{{/* Takes the user's resources. The limit is for namespaces whose quota requires one. */}}
{{- define "raftkv.toolResources" -}}
resources:
  {{- with . }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  requests: {cpu: 50m, memory: 128Mi}
  limits: {memory: 1Gi}
  {{- end }}
{{- end }}

{{/* A pod's labels and annotations. Takes root, role, and as `own` the values that have podLabels and podAnnotations. */}}
{{- define "raftkv.toolMetadata" -}}
{{- $labels := dict }}
{{- $annotations := dict }}
{{- if ne .role "backup" }}
{{- /* These pods must end, which an injected proxy would prevent. */}}
{{- $labels = dict "sidecar.istio.io/inject" "false" }}
{{- $annotations = dict "linkerd.io/inject" "disabled" "consul.hashicorp.com/connect-inject" "false" }}
{{- end -}}
labels:
  {{- include "raftkv.strings" (list .root.Values.commonLabels $labels .own.podLabels (include "raftkv.selector" . | fromYaml)) | nindent 2 }}
{{- with include "raftkv.strings" (list $annotations .own.podAnnotations) }}
annotations:
  {{- . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "raftkv.toolPod" -}}
{{ include "raftkv.pod" . }}
{{- with include "raftkv.nodeAffinity" . }}
affinity:
  {{- . | nindent 2 }}
{{- end }}
{{- end }}
