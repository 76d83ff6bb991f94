{{/*
The templates of Bitnami's charts that a parent, such as APISIX, calls with `.Subcharts.etcd`.

All charts of a release share these names, and the definition in the file with the fewest directories wins. This file
lies so deep that a chart of Bitnami's beside this one keeps its own, and with it the names of its objects.
*/}}

{{- define "common.names.fullname" -}}
{{ include "raftkv.name" . }}
{{- end }}

{{- define "etcd.secretName" -}}
{{ .Values.auth.rbac.existingSecret }}
{{- end }}

{{- define "etcd.secretPasswordKey" -}}
{{ .Values.auth.rbac.existingSecretPasswordKey | default "password" }}
{{- end }}
