{{- define "raftkv.restoreSpec" -}}
{{- $restore := .Values.restore }}
{{- $source := $restore.from }}
{{- $claim := "" }}
{{- if hasPrefix "pvc://" $source }}
{{- $parts := trimPrefix "pvc://" $source | splitn "/" 2 }}
{{- $claim = $parts._0 }}
{{- $source = printf "/restore/%s" ($parts._1 | default "") }}
{{- end }}
{{- $client := dict "root" . "withoutPassword" true -}}
template:
  metadata:
    {{- include "raftkv.toolMetadata" (dict "root" . "role" "restore" "own" $restore) | nindent 4 }}
  spec:
    restartPolicy: Never
    {{- include "raftkv.serviceAccount" . | nindent 4 }}
    {{- if and $claim (eq $claim (include "raftkv.backupClaim" .)) }}
    {{- include "raftkv.pod" . | nindent 4 }}
    # The backup's pod has the same volume, which may attach to only one node.
    affinity:
      podAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels:
                {{- include "raftkv.selector" (dict "root" . "role" "backup") | nindent 16 }}
    {{- else }}
    {{- include "raftkv.toolPod" . | nindent 4 }}
    {{- end }}
    containers:
      - name: restore
        {{- include "raftkv.container" . | nindent 8 }}
        command:
          - raftkv
          - statefulset
          - restore
          - {{ include "raftkv.argument" $source }}
          {{- with include "raftkv.text" $restore.to }}
          - {{ printf "--to=%s" . | include "raftkv.argument" }}
          {{- end }}
          {{- with $restore.history }}
          - --history={{ . }}
          {{- end }}
          {{- if $restore.identitySecret }}
          - --identity=/etc/raftkv/identity/identity
          {{- end }}
          {{- include "raftkv.connection" $client | nindent 10 }}
        {{- with $restore.existingSecret }}
        envFrom:
          - secretRef: {name: {{ quote . }}}
        {{- end }}
        env:
          {{- include "raftkv.toolVariables" . | nindent 10 }}
          - {name: RAFTKV_RESTORE_URL, value: {{ include "raftkv.restoreUrl" . | quote }}}
        ports:
          - {name: peer, containerPort: 2380}
        {{- include "raftkv.toolResources" $restore.resources | nindent 8 }}
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
          - {name: tmp, mountPath: /tmp}
          {{- if $claim }}
          - {name: source, mountPath: /restore, readOnly: true}
          {{- end }}
          {{- if $restore.identitySecret }}
          - {name: identity, mountPath: /etc/raftkv/identity, readOnly: true}
          {{- end }}
          {{- include "raftkv.secretMounts" $client | indent 10 }}
    volumes:
      - {name: tmp, emptyDir: {}}
      {{- with $claim }}
      # Only the mount is read-only, so that fsGroup applies: etcdctl saves snapshots that only their owner can read.
      - name: source
        persistentVolumeClaim: {claimName: {{ quote . }}}
      {{- end }}
      {{- with $restore.identitySecret }}
      - name: identity
        secret:
          secretName: {{ quote . }}
          defaultMode: {{ include "raftkv.secretMode" $ }}
          items: [{key: identity, path: identity}]
      {{- end }}
      {{- include "raftkv.secretVolumes" $client | indent 6 }}
{{- end }}

{{- if .Values.restore.from }}
{{- $spec := include "raftkv.restoreSpec" . -}}
# Sends the snapshot to the first member, or ends at once if the cluster serves. It is no hook, because `helm --wait`
# runs those only when the members are ready. A Job is immutable, so its name changes with its spec.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "raftkv.metadata" (dict "root" . "role" "restore" "suffix" (printf "restore-%s" (include "raftkv.hash" $spec | trunc 8))) | nindent 2 }}
spec:
  {{- $spec | nindent 2 }}
---
# The first member takes a snapshot only from the pod that has this name.
apiVersion: v1
kind: Service
metadata:
  {{- include "raftkv.metadata" (dict "root" . "role" "restore") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "raftkv.selector" (dict "root" . "role" "restore") | nindent 4 }}
  ports:
    - {name: peer, port: 2380, targetPort: peer}
{{- end }}
