apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "raftkv.metadata" (dict "root" . "labels" (dict "raftkv/release-hash" (include "raftkv.releaseHash" .)) "annotations" (dict "raftkv/template-hash" (include "raftkv.templateHash" .) "raftkv/claim-hash" (include "raftkv.claimHash" .))) | nindent 2 }}
spec:
  # The members follow this number, from 1 to 7. At 0 they stop, and stay members.
  replicas: {{ int .Values.replicaCount }}
  serviceName: {{ include "raftkv.serviceName" . }}
  # A member is ready only when a majority is running, so Kubernetes must start them in parallel.
  podManagementPolicy: Parallel
  # Any change of the template restarts all pods, one at a time from the highest number down, even if a lower one has
  # failed. So change it only while all are ready. Repairs and scaling leave it as it is.
  updateStrategy: {type: {{ .Values.updateStrategy.type }}}
  # Longer than the five seconds that a member must be connected before the others accept a membership change.
  minReadySeconds: 10
  selector:
    matchLabels:
      {{- include "raftkv.memberSelector" . | nindent 6 }}
  template:
    {{- include "raftkv.member" . | nindent 4 }}
  {{- include "raftkv.claims" . | nindent 2 }}
