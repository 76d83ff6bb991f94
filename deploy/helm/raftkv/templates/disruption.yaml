{{- if .Values.pdb.create -}}
# Drains and upgrades of nodes must leave a quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "raftkv.metadata" (dict "root" .) | nindent 2 }}
spec:
  {{- with include "raftkv.text" .Values.pdb.minAvailable }}
  minAvailable: {{ . }}
  {{- else }}
  maxUnavailable: {{ include "raftkv.text" .Values.pdb.maxUnavailable | default 1 }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "raftkv.memberSelector" . | nindent 6 }}
{{- end }}
