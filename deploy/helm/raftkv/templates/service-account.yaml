{{- $account := .Values.serviceAccount }}
{{- if $account.create -}}
{{- $metadata := include "raftkv.metadata" (dict "root" . "labels" $account.labels "annotations" $account.annotations) | fromYaml -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- set $metadata "name" ($account.name | default $metadata.name) | toYaml | nindent 2 }}
automountServiceAccountToken: false
{{- end }}
