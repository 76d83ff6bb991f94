{{/* The members' claims. They are immutable, so they get neither commonLabels nor the chart's version. */}}
{{- define "raftkv.claims" -}}
{{- $volume := .Values.persistence -}}
volumeClaimTemplates:
  - metadata:
      name: data
      {{- range $key, $map := pick $volume "labels" "annotations" }}
      {{- if $map }}
      {{ $key }}:
        {{- include "raftkv.strings" (list $map) | nindent 8 }}
      {{- end }}
      {{- end }}
    spec:
      accessModes: [{{ $volume.accessMode | default (join ", " $volume.accessModes) }}]
      # A class with SSDs, local ones if possible. `raftkv doctor disk` in the pod shows whether they are fast enough.
      {{ include "raftkv.storageClass" (dict "root" . "class" $volume.storageClass) | default "# storageClassName: fast" }}
      {{- with $volume.selector }}
      selector: {{ toJson . }}
      {{- end }}
      resources:
        requests: {storage: {{ $volume.size }}}
{{- end }}

{{/* It tells the hook whether Kubernetes would reject the StatefulSet. */}}
{{- define "raftkv.claimHash" -}}
{{ include "raftkv.claims" . | include "raftkv.hash" }}
{{- end }}

{{/* An item of a Role's rules. */}}
{{- define "raftkv.claimsRule" -}}
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  resourceNames: [{{ range until 7 }}{{ if . }}, {{ end }}data-{{ include "raftkv.name" $ }}-{{ . }}{{ end }}]
  verbs: [get]
{{- end }}
