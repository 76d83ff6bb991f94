{{- $metrics := .Values.metrics }}
{{- $path := printf "%s/%s" .Release.Namespace (include "raftkv.name" .) }}
{{- /* The rules take every job with raftkv or etcd in its name for a cluster's. Capitals hide those, and keep it unique. */}}
{{- $jobs := dict "" (printf "raftkv/%s" $path) }}
{{- $backupInstance := printf "%s-backup" (include "raftkv.name" .) }}
{{- if .Values.backup.enabled }}
{{- $_ := set $jobs "backup" (printf "backup/%s" $path | replace "raftkv" "Raftkv" | replace "etcd" "Etcd") }}
{{- end }}

{{- $monitor := $metrics.podMonitor }}
{{- range $role, $job := $monitor.enabled | default false | ternary $jobs dict }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "raftkv.metadata" (dict "root" $ "role" $role "namespace" $monitor.namespace "labels" $monitor.additionalLabels) | nindent 2 }}
spec:
  namespaceSelector:
    matchNames: [{{ quote $.Release.Namespace }}]
  selector:
    matchLabels:
      {{- include "raftkv.selector" (dict "root" $ "role" $role) | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      {{- range $key, $value := pick $monitor "interval" "scrapeTimeout" }}
      {{- if $value }}
      {{ $key }}: {{ quote $value }}
      {{- end }}
      {{- end }}
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ quote $job }}}
        # A name that outlives the pod, since some alerts look back over days.
        {{- if $role }}
        - {action: replace, targetLabel: instance, replacement: {{ $backupInstance }}}
        {{- else }}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
        {{- end }}
        {{- with $monitor.relabelings }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- end }}

{{- $rule := $metrics.prometheusRule }}
{{- if $rule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "raftkv.metadata" (dict "root" . "namespace" $rule.namespace "labels" $rule.additionalLabels) | nindent 2 }}
spec:
  {{- /* Only this release's jobs, or each release would repeat the alerts of all others. */}}
  {{- $groups := (.Files.Get "files/rules.yaml" | replace "RELEASE_JOBS" (list (get $jobs "") $jobs.backup | compact | join "|") | fromYaml).groups }}
  {{- /* A Pending pod is no target, so the rules must be told which jobs should have one. */}}
  {{- $expected := list (dict "record" "job:cluster:expected" "expr" "vector(1)" "labels" (dict "job" (get $jobs ""))) }}
  {{- with $jobs.backup }}
  {{- $expected = append $expected (dict "record" "instance:backup:expected" "expr" "vector(1)" "labels" (dict "job" . "instance" $backupInstance)) }}
  {{- end }}
  {{- $groups = prepend $groups (dict "name" "raftkv.expected" "rules" $expected) }}
  {{- with $rule.rules }}
  {{- $groups = append $groups (dict "name" "raftkv.extra" "rules" (deepCopy .)) }}
  {{- end }}
  {{- /* An AlertmanagerConfig gets only the alerts of its namespace, and a query that aggregates drops that label. */}}
  {{- range $groups }}
  {{- range .rules }}
  {{- if .alert }}
  {{- $_ := set . "labels" (merge (.labels | default dict) (dict "namespace" $.Release.Namespace)) }}
  {{- end }}
  {{- end }}
  {{- end }}
  groups:
    {{- toYaml $groups | nindent 4 }}
{{- end }}

{{- $grafana := $metrics.dashboard }}
{{- if $grafana.enabled }}
{{- /* Grafana rejects two dashboards with the same uid or title, and its sidecar puts all files into one directory. */}}
{{- $uid := printf "raftkv-%s" (sha256sum $path | trunc 12) }}
{{- $dashboard := .Files.Get "files/dashboard.json" | fromJson }}
{{- $_ := set $dashboard "uid" $uid }}
{{- $_ := set $dashboard "title" (printf "raftkv %s" $path) }}
{{- range $dashboard.templating.list }}
{{- if eq .name "cluster" }}
{{- $_ := set . "current" (dict "text" (get $jobs "") "value" (get $jobs "")) }}
{{- end }}
{{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "raftkv.metadata" (dict "root" . "role" "dashboard" "namespace" $grafana.namespace "labels" $grafana.labels "annotations" $grafana.annotations) | nindent 2 }}
data:
  {{ $uid }}.json: {{ toJson $dashboard | quote }}
{{- end }}
