{{- /* The pod stays until the next test: Helm 3 would delete it before `helm test --logs` reads its log. */}}
{{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation" "helm.sh/hook-output-log-policy" "hook-failed" }}
{{- $role := dict "root" . "role" "test" "own" .Values.resizeJob }}
{{- $pod := include "raftkv.toolMetadata" $role | fromYaml -}}
apiVersion: v1
kind: Pod
metadata:
  {{- include "raftkv.metadata" (dict "root" . "role" "test" "labels" $pod.labels "annotations" (merge $hook $pod.annotations)) | nindent 2 }}
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  {{- include "raftkv.toolPod" . | nindent 2 }}
  containers:
    - name: test
      {{- include "raftkv.container" . | nindent 6 }}
      command:
        - raftkv
        - statefulset
        - check
        - --command-timeout=30s
        {{- include "raftkv.connection" $role | nindent 8 }}
      {{- include "raftkv.toolResources" .Values.resizeJob.resources | nindent 6 }}
      terminationMessagePolicy: FallbackToLogsOnError
  {{- with include "raftkv.secretMounts" $role | trim }}
      volumeMounts:
        {{- . | nindent 8 }}
  volumes:
    {{- include "raftkv.secretVolumes" $role | trim | nindent 4 }}
  {{- end }}
