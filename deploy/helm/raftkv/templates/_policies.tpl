{{/* What the network policies have in common. */}}

{{/* Empty unless the policies limit egress. */}}
{{- define "raftkv.limitsEgress" -}}
{{- if eq (toString .Values.networkPolicy.allowExternalEgress) "false" }}true{{ end }}
{{- end }}

{{/* The part of a policy's spec that follows podSelector. Takes root, role, and `ingress` if rules for that follow. */}}
{{- define "raftkv.egress" -}}
{{- $policy := .root.Values.networkPolicy }}
{{- $isMember := not .role }}
{{- if include "raftkv.limitsEgress" .root -}}
policyTypes: [{{ if .ingress }}Ingress, {{ end }}Egress]
egress:
  # To any address, since DNS may be a cache on the node. OpenShift's listens on 5353.
  - ports:
      {{- range list 53 5353 }}
      - {protocol: UDP, port: {{ . }}}
      - {protocol: TCP, port: {{ . }}}
      {{- end }}
  - to:
      - podSelector:
          matchLabels:
            {{- include "raftkv.memberSelector" .root | nindent 12 }}
    ports:
      - {protocol: TCP, port: 2379}
      {{- if or $isMember (eq (toString .role) "restore") }}
      - {protocol: TCP, port: 2380}
      {{- end }}
  {{- if and $isMember .root.Values.restore.from }}
  # The first member calls the restore Job back.
  - to:
      - podSelector:
          matchLabels:
            {{- include "raftkv.selector" (dict "root" .root "role" "restore") | nindent 12 }}
    ports:
      - {protocol: TCP, port: 2380}
  {{- end }}
  {{- if or $isMember (eq (toString .role) "resize") }}
  # The Kubernetes API.
  - ports:
      {{- range ($policy.apiServer).ports | default (list 443 6443) }}
      - {protocol: TCP, port: {{ int . }}}
      {{- end }}
    {{- with ($policy.apiServer).cidrs }}
    to:
      {{- range . }}
      - ipBlock: {cidr: {{ quote . }}}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- with $policy.extraEgress }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- else -}}
policyTypes: [Ingress]
{{- end }}
{{- end }}

{{/* A policy up to its rules for ingress. Takes what raftkv.egress and raftkv.metadata take. */}}
{{- define "raftkv.policy" -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "raftkv.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "raftkv.selector" . | nindent 6 }}
  {{- include "raftkv.egress" . | nindent 2 }}
{{- end }}
