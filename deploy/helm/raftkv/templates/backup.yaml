{{- $backup := .Values.backup }}
{{- if $backup.enabled }}
{{- $claim := include "raftkv.backupClaim" . }}
{{- $role := dict "root" . "role" "backup" -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "raftkv.metadata" $role | nindent 2 }}
spec:
  replicas: 1
  # A directory admits only one writer.
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- include "raftkv.selector" $role | nindent 6 }}
  template:
    metadata:
      {{- include "raftkv.toolMetadata" (dict "root" . "role" "backup" "own" $backup) | nindent 6 }}
    spec:
      {{- include "raftkv.serviceAccount" . | nindent 6 }}
      {{- include "raftkv.toolPod" . | nindent 6 }}
      containers:
        - name: backup
          {{- include "raftkv.container" . | nindent 10 }}
          command:
            - raftkv
            - backup
            - run
            - {{ $backup.s3.url | default "/backup" | include "raftkv.argument" }}
            - --keep={{ $backup.keep }}
            - --listen-metrics=0.0.0.0:2381
            {{- range kindIs "slice" $backup.encryptTo | ternary $backup.encryptTo (list $backup.encryptTo) | compact }}
            - --encrypt-to={{ . }}
            {{- end }}
            {{- include "raftkv.connection" $role | nindent 12 }}
          {{- with $backup.s3.existingSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          ports:
            - {name: metrics, containerPort: 2381}
          # No liveness probe: /health also fails while the target is down, and a restart would drop the buffered writes.
          readinessProbe:
            httpGet: {path: /health, port: metrics}
            timeoutSeconds: 5
          {{- include "raftkv.toolResources" $backup.resources | nindent 10 }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- if $claim }}
            - {name: backup, mountPath: /backup}
            {{- end }}
            {{- include "raftkv.secretMounts" $role | indent 12 }}
      volumes:
        # Space for one snapshot.
        - {name: tmp, emptyDir: {}}
        {{- with $claim }}
        - name: backup
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
        {{- include "raftkv.secretVolumes" $role | indent 8 }}
{{- if and $claim (not $backup.persistence.existingClaim) }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- $keep := dict "helm.sh/resource-policy" "keep" "argocd.argoproj.io/sync-options" "Prune=false,Delete=false" }}
  {{- set (include "raftkv.metadata" (dict "root" . "role" "backup" "annotations" $keep) | fromYaml) "name" $claim | toYaml | nindent 2 }}
spec:
  accessModes: [ReadWriteOnce]
  {{- include "raftkv.storageClass" (dict "root" . "class" $backup.persistence.storageClass) | nindent 2 }}
  resources:
    requests: {storage: {{ $backup.persistence.size }}}
{{- end }}
{{- end }}
