{{- $manager := .Values.tls.certManager }}
{{- if $manager.issuerRef.name }}
{{- $name := include "raftkv.name" . }}
{{- $svc := printf ".%s.svc" .Release.Namespace }}
{{- $suffixes := list (printf ".%s.%s" .Release.Namespace (include "raftkv.svc" .)) $svc (printf "%s.%s" $svc (.Values.clusterDomain | default "cluster.local" | lower)) "" | uniq -}}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "raftkv.metadata" (dict "root" .) | nindent 2 }}
spec:
  secretName: {{ include "raftkv.tlsSecret" . }}
  issuerRef: {{ toJson $manager.issuerRef }}
  {{- with $manager.commonName }}
  commonName: {{ quote . }}
  {{- end }}
  # Members are each other's clients.
  usages: [digital signature, key encipherment, server auth, client auth]
  # All possible members, so that growing needs no new certificate. No wildcard: a member checks a peer by resolving
  # these names.
  dnsNames:
    {{- range $suffix := $suffixes }}
    {{- range until 7 }}
    - {{ $name }}-{{ . }}.{{ include "raftkv.serviceName" $ }}{{ $suffix }}
    {{- end }}
    {{- end }}
    {{- range $suffix := append $suffixes (printf ".%s" .Release.Namespace) }}
    - "{{ $name }}{{ $suffix }}"
    - {{ $name }}-members{{ $suffix }}
    - {{ $name }}-headless{{ $suffix }}
    {{- end }}
    {{- range $manager.extraDnsNames }}
    - {{ quote . }}
    {{- end }}
{{- end }}
