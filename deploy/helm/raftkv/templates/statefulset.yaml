apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "raftkv.metadata" (dict "root" . "annotations" (dict "raftkv/template-hash" (include "raftkv.templateHash" .))) | nindent 2 }}
spec:
  # Do not change only this number: `raftkv statefulset resize` must change the membership first.
  replicas: {{ int .Values.replicaCount }}
  serviceName: {{ include "raftkv.name" . }}-members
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
  {{- /* They are immutable, so they get neither commonLabels nor the chart's version. */}}
  {{- $volume := .Values.persistence }}
  volumeClaimTemplates:
    - metadata:
        name: data
        {{- range $key, $map := pick $volume "labels" "annotations" }}
        {{- if $map }}
        {{ $key }}:
          {{- include "raftkv.strings" (list $map) | nindent 10 }}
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
