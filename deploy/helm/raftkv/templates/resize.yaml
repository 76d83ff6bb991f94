{{- $name := include "raftkv.name" . }}
{{- $hook := dict "helm.sh/hook" "post-install,pre-upgrade,post-upgrade,pre-rollback,post-rollback" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $first := dict "root" . "role" "resize" "annotations" (merge (dict "helm.sh/hook-weight" "-1") $hook) }}
{{- $rights := include "raftkv.metadata" $first -}}
# The rights are hooks too, because Argo CD runs the Job before the release's first object exists.
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- $rights | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- $rights | nindent 2 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ quote $name }}], verbs: [get, delete]}
  # To notice that the release has one under another name.
  - {apiGroups: [apps], resources: [statefulsets], verbs: [list]}
  # To ask the pods whether they can remove members.
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ quote $name }}], verbs: [get, patch]}
  {{- include "raftkv.claimsRule" . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- $rights | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-resize}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-resize, namespace: {{ quote .Release.Namespace }}}
{{- if include "raftkv.limitsEgress" . }}
---
{{ include "raftkv.policy" $first }}
{{- end }}
{{- range $phase := list "before" "after" }}
{{- $events := ternary "pre-upgrade,pre-rollback" "post-install,post-upgrade,post-rollback" (eq $phase "before") }}
{{- with $ }}
---
# The first Job rejects an unsafe change. The second waits until the members are those of the pods, and vote.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "raftkv.metadata" (dict "root" . "role" (ternary "resize" "settle" (eq $phase "before")) "annotations" (merge (dict "helm.sh/hook" $events "helm.sh/hook-weight" "0" "helm.sh/hook-output-log-policy" "hook-failed") $hook)) | nindent 2 }}
spec:
  # A rejection is final.
  backoffLimit: 0
  {{- if eq $phase "before" }}
  {{- $start := toDate "2006-01-02" "2000-01-01" }}
  # A pod that starts only after Helm has given up must not restart the members.
  activeDeadlineSeconds: {{ sub (dateModify .Values.resizeJob.wait $start | unixEpoch) (unixEpoch $start) | add 30 | max 300 }}
  {{- end }}
  # A failed Job stays for its log, and `helm uninstall` deletes no hooks.
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      {{- include "raftkv.toolMetadata" (dict "root" . "role" "resize" "own" .Values.resizeJob) | nindent 6 }}
    spec:
      serviceAccountName: {{ $name }}-resize
      automountServiceAccountToken: true
      restartPolicy: Never
      # The Job of an interrupted change must not run on beside the next one.
      terminationGracePeriodSeconds: 1
      {{- include "raftkv.toolPod" . | nindent 6 }}
      containers:
        - name: resize
          {{- include "raftkv.container" . | nindent 10 }}
          command:
            - raftkv
            - statefulset
            - resize
            - {{ int .Values.replicaCount | quote }}
            - --hook={{ $phase }}
            - --release-hash={{ include "raftkv.releaseHash" . }}
            - --template-hash={{ include "raftkv.templateHash" . }}
            - --claim-hash={{ include "raftkv.claimHash" . }}
            - --wait={{ .Values.resizeJob.wait }}
            {{- include "raftkv.connection" (dict "root" .) | nindent 12 }}
            {{- if .Values.restore.from }}
            - {{ printf "--restored-from=%s" (include "raftkv.restoreFrom" .) | include "raftkv.argument" }}
            {{- end }}
          {{- if or .Values.extraEnvVarsCM .Values.extraEnvVarsSecret }}
          # The chart cannot see whether these ask for a password or TLS. The prefix keeps them from taking effect here.
          envFrom:
            {{- with .Values.extraEnvVarsCM }}
            - {prefix: MEMBER_, configMapRef: {name: {{ quote . }}, optional: true}}
            {{- end }}
            {{- with .Values.extraEnvVarsSecret }}
            - {prefix: MEMBER_, secretRef: {name: {{ quote . }}, optional: true}}
            {{- end }}
          {{- end }}
          env:
            {{- include "raftkv.toolVariables" . | nindent 12 }}
            {{- if eq $phase "before" }}
            {{- include "raftkv.settingsToCheck" . | trim | nindent 12 }}
            {{- end }}
          {{- include "raftkv.toolResources" .Values.resizeJob.resources | nindent 10 }}
          terminationMessagePolicy: FallbackToLogsOnError
      {{- with include "raftkv.secretMounts" (dict "root" .) | trim }}
          volumeMounts:
            {{- . | nindent 12 }}
      # Optional, so that the command can say what is missing. Otherwise the pod would be pending until Helm gives up.
      volumes:
        {{- include "raftkv.secretVolumes" (dict "root" $ "optional" true) | trim | nindent 8 }}
      {{- end }}
{{- end }}
{{- end }}
