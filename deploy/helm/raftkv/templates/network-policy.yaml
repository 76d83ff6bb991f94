{{- $policy := .Values.networkPolicy }}
{{- $name := include "raftkv.name" . }}
{{- if $policy.enabled -}}
# Only members need to reach the peer port.
{{ include "raftkv.policy" (dict "root" . "ingress" true) }}
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- include "raftkv.memberSelector" . | nindent 14 }}
        {{- if .Values.restore.from }}
        # It sends the snapshot to the first member.
        - podSelector:
            matchLabels:
              {{- include "raftkv.selector" (dict "root" . "role" "restore") | nindent 14 }}
        {{- end }}
      ports:
        - {protocol: TCP, port: peer}
    {{- if $policy.allowExternal }}
    # Clients and probes. Restrict this to the pods that need it.
    - ports:
        - {protocol: TCP, port: client}
        - {protocol: TCP, port: metrics}
    {{- else }}
    - from:
        - podSelector:
            matchLabels: { {{- $name }}-client: "true"}
        {{- range list "" "resize" "restore" "backup" "test" }}
        - podSelector:
            matchLabels:
              {{- include "raftkv.selector" (dict "root" $ "role" .) | nindent 14 }}
        {{- end }}
        {{- if or $policy.ingressNSMatchLabels $policy.ingressNSPodMatchLabels }}
        - namespaceSelector:
            matchLabels:
              {{- include "raftkv.strings" (list $policy.ingressNSMatchLabels) | default "{}" | nindent 14 }}
          podSelector:
            matchLabels:
              {{- include "raftkv.strings" (list $policy.ingressNSPodMatchLabels) | default "{}" | nindent 14 }}
        {{- end }}
      ports:
        - {protocol: TCP, port: client}
    # Probes and Prometheus.
    - ports:
        - {protocol: TCP, port: metrics}
    {{- end }}
    {{- with $policy.extraIngress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- if .Values.restore.from }}
---
# The first member calls the restore Job back, also in a namespace that denies traffic by default.
{{ include "raftkv.policy" (dict "root" . "role" "restore" "ingress" true) }}
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- include "raftkv.memberSelector" . | nindent 14 }}
      ports:
        - {protocol: TCP, port: peer}
{{- end }}
{{- if include "raftkv.limitsEgress" . }}
---
# No hook, because `helm test --logs` of Helm 3 would ask for its log. resize.yaml has the policy of the other hooks.
{{ include "raftkv.policy" (dict "root" . "role" "test") }}
{{- if .Values.backup.enabled }}
---
{{ include "raftkv.policy" (dict "root" . "role" "backup" "ingress" true) }}
  ingress:
    # Probes and Prometheus.
    - ports:
        - {protocol: TCP, port: metrics}
{{- end }}
{{- end }}
{{- end }}
