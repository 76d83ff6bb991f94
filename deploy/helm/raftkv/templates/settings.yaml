# Settings that are the same for all members. ETCD_INITIAL_CLUSTER_STATE is left out on purpose: the pods set it to
# `existing` once the cluster exists, and an upgrade keeps only the keys that the chart does not have.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "raftkv.metadata" (dict "root" .) | nindent 2 }}
data:
  MEMBERS: {{ include "raftkv.members" . | quote }}
  {{- if .Values.restore.from }}
  RAFTKV_RESTORE_FROM: {{ include "raftkv.restoreFrom" . | quote }}
  RAFTKV_RESTORE_URL: {{ include "raftkv.restoreUrl" . | quote }}
  {{- end }}
  {{- include "raftkv.settings" . | nindent 2 }}
