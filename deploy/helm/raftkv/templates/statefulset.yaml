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
  # Any change of the template restarts all pods, one at a time from the highest number down. Up to Kubernetes 1.36 that
  # goes on even if a lower one has failed, and 1.37 replaces all that are not available at once. So change it only while
  # all are available. Repairs and scaling leave it as it is.
  updateStrategy:
    type: {{ .Values.updateStrategy.type }}
    {{- if eq .Values.updateStrategy.type "RollingUpdate" }}
    # Needed even for 0: without it, Kubernetes 1.37 can create a pod from the old template and delete it, for ever.
    {{- /* No maxUnavailable: its default is 1, and earlier API servers drop it, which Argo CD would show as drift. */}}
    rollingUpdate: {partition: {{ int (.Values.updateStrategy.rollingUpdate).partition }}}
    {{- end }}
  # Longer than the five seconds that a member must be connected before the others accept a membership change.
  minReadySeconds: 10
  selector:
    matchLabels:
      {{- include "raftkv.memberSelector" . | nindent 6 }}
  template:
    {{- include "raftkv.member" . | nindent 4 }}
  {{- include "raftkv.claims" . | nindent 2 }}
