{{- define "raftkv.testStep" -}}
{{- $client := dict "root" .root "withoutPassword" true -}}
- name: {{ .name }}
  {{- include "raftkv.container" .root | nindent 2 }}
  command:
    - raftkv
    {{- toYaml .command | nindent 4 }}
    - --command-timeout=30s
    {{- include "raftkv.connection" $client | nindent 4 }}
  env:
    - name: UID
      valueFrom: {fieldRef: {fieldPath: metadata.uid}}
    {{- with .root.Values.auth.rbac.existingSecret }}
    - {name: ETCDCTL_USER, value: root}
    - name: ETCDCTL_PASSWORD
      valueFrom: {secretKeyRef: {name: {{ quote . }}, key: {{ include "raftkv.passwordKey" $.root }}}}
    {{- end }}
  {{- include "raftkv.toolResources" dict | nindent 2 }}
  terminationMessagePolicy: FallbackToLogsOnError
  {{- with include "raftkv.secretMounts" $client | trim }}
  volumeMounts:
    {{- . | nindent 4 }}
  {{- end }}
{{- end }}

{{- $key := "raftkv-helm-test/$(UID)" }}
{{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" "helm.sh/hook-output-log-policy" "hook-failed" }}
{{- $role := dict "root" . "role" "test" -}}
# The key has the pod's uid in its name, so it is nobody else's, and no earlier run can have written it.
apiVersion: v1
kind: Pod
metadata:
  {{- include "raftkv.metadata" (dict "root" . "role" "test" "labels" (include "raftkv.jobLabels" $role | fromYaml) "annotations" (merge $hook (include "raftkv.jobAnnotations" . | fromYaml))) | nindent 2 }}
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  {{- include "raftkv.toolPod" $role | nindent 2 }}
  initContainers:
    {{- include "raftkv.testStep" (dict "root" . "name" "write" "command" (list "put" $key "hello")) | nindent 4 }}
    # Unlike `get`, it fails if the key is missing.
    {{- include "raftkv.testStep" (dict "root" . "name" "read" "command" (list "diff" $key)) | nindent 4 }}
  containers:
    {{- include "raftkv.testStep" (dict "root" . "name" "delete" "command" (list "del" $key)) | nindent 4 }}
  {{- with include "raftkv.secretVolumes" (dict "root" . "withoutPassword" true) | trim }}
  volumes:
    {{- . | nindent 4 }}
  {{- end }}
