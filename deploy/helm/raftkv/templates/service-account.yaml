{{- $account := .Values.serviceAccount }}
{{- $name := include "raftkv.name" . }}
{{- if or $account.create (not $account.name) -}}
{{- $metadata := include "raftkv.metadata" (dict "root" . "labels" $account.labels "annotations" $account.annotations) | fromYaml -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- set $metadata "name" ($account.name | default $name) | toYaml | nindent 2 }}
automountServiceAccountToken: false
---
{{- end }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "raftkv.metadata" (dict "root" .) | nindent 2 }}
rules:
  # The members follow `replicas`.
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ quote $name }}], verbs: [get]}
  # They record that the cluster exists, and found none beside the claims of an earlier one.
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ quote $name }}], verbs: [get, patch]}
  {{- include "raftkv.claimsRule" . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "raftkv.metadata" (dict "root" .) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ quote $name }}}
subjects:
  - kind: ServiceAccount
    name: {{ $account.name | default $name | quote }}
    namespace: {{ quote .Release.Namespace }}
