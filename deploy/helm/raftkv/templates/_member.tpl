{{/* The members' pod template. Any change restarts them, so it has neither the chart's version nor the number of members. */}}
{{- define "raftkv.member" -}}
{{- $name := include "raftkv.name" . }}
{{- $yamlName := include "raftkv.yamlName" . }}
{{- $selector := include "raftkv.memberSelector" . }}
{{- $scrape := .Values.metrics.enabled | default false | ternary (list (dict "prometheus.io/scrape" "true" "prometheus.io/port" "2381") .Values.metrics.podAnnotations) list }}
{{- $checksum := dict "raftkv/settings-hash" (include "raftkv.settings" . | include "raftkv.hash") -}}
metadata:
  labels:
    {{- include "raftkv.strings" (list .Values.commonLabels .Values.podLabels (fromYaml $selector)) | nindent 4 }}
  annotations:
    {{- include "raftkv.strings" (concat $scrape (list .Values.podAnnotations $checksum)) | nindent 4 }}
spec:
  {{- $account := .Values.serviceAccount.name | default $name | quote }}
  serviceAccountName: {{ $account }}
  # Kubernetes would fill in this alias, and keep it in a rollback to a revision without the account.
  serviceAccount: {{ $account }}
  # Only the member's container gets the token, from the volume `kubernetes`.
  automountServiceAccountToken: false
  {{- include "raftkv.pod" . | nindent 2 }}
  # Time to leave the cluster after a scale-down, to transfer leadership, and to sync the database.
  terminationGracePeriodSeconds: {{ include "raftkv.text" .Values.terminationGracePeriodSeconds | default 60 }}
  {{- with include "raftkv.memberAffinity" . | trim }}
  affinity:
    {{- . | nindent 4 }}
  {{- end }}
  topologySpreadConstraints:
    {{- range .Values.topologySpreadConstraints }}
    {{- /* Without a selector, a constraint would count no pods. */}}
    - {{ merge (deepCopy .) (hasKey . "labelSelector" | ternary dict (dict "labelSelector" (dict "matchLabels" (fromYaml $selector)))) | toJson }}
    {{- else }}
    - topologyKey: topology.kubernetes.io/zone
      maxSkew: 1
      whenUnsatisfiable: ScheduleAnyway
      labelSelector:
        matchLabels:
          {{- $selector | nindent 10 }}
    {{- end }}
  {{- with .Values.initContainers }}
  initContainers:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  containers:
    - name: raftkv
      {{- include "raftkv.container" . | nindent 6 }}
      # It looks at the volume and at /etc/raftkv/root, runs `raftkv serve`, and joins or leaves as `replicas` says.
      command: [raftkv, statefulset, serve]
      # Settings are environment variables. The ConfigMap has those that are the same for all members.
      envFrom:
        - configMapRef: {name: {{ $yamlName }}}
        {{- with .Values.extraEnvVarsCM }}
        - configMapRef: {name: {{ quote . }}}
        {{- end }}
        {{- with .Values.extraEnvVarsSecret }}
        - secretRef: {name: {{ quote . }}}
        {{- end }}
      env:
        - name: POD
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - name: NAMESPACE
          valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
        # Repeated here, because only variables of this list can be used below.
        - name: SCHEME
          valueFrom: {configMapKeyRef: {name: {{ $yamlName }}, key: SCHEME}}
        - {name: DOMAIN, value: {{ include "raftkv.serviceName" . }}.$(NAMESPACE).{{ include "raftkv.svc" . }}}
        - {name: RAFTKV_STATEFULSET, value: {{ $yamlName }}}
        - {name: RAFTKV_PEER_URL, value: "$(SCHEME)://{{ $name }}-{ordinal}.$(DOMAIN):2380"}
        - {name: ETCD_NAME, value: $(POD)}
        # Not the root of the volume, where some file systems have lost+found.
        - {name: ETCD_DATA_DIR, value: /var/lib/raftkv/data}
        - {name: ETCD_LISTEN_CLIENT_URLS, value: "$(SCHEME)://0.0.0.0:2379"}
        - {name: ETCD_ADVERTISE_CLIENT_URLS, value: "$(SCHEME)://$(POD).$(DOMAIN):2379"}
        - {name: ETCD_LISTEN_PEER_URLS, value: "$(SCHEME)://0.0.0.0:2380"}
        - {name: ETCD_INITIAL_ADVERTISE_PEER_URLS, value: "$(SCHEME)://$(POD).$(DOMAIN):2380"}
        # Plain HTTP, so that the kubelet and Prometheus need no certificate.
        - {name: ETCD_LISTEN_METRICS_URLS, value: "http://0.0.0.0:2381"}
        # For `kubectl exec POD -- raftkv ...`: with TLS, the certificate does not name 127.0.0.1.
        - {name: ETCDCTL_ENDPOINTS, value: $(ETCD_ADVERTISE_CLIENT_URLS)}
        {{- if or .Values.extraEnvVarsCM .Values.extraEnvVarsSecret }}
        # The chart cannot see the extra variables, and this list takes precedence over them.
        - {name: ETCD_REPLACE_LOST_MEMBER, value: ""} # the default
        {{- $keys := concat (include "raftkv.membershipKeys" . | splitList " ") (include "raftkv.tlsSettings" . | fromYaml | keys | sortAlpha) }}
        {{- range .Values.extraEnvVars }}{{ $keys = without $keys .name }}{{ end }}
        {{- range $keys }}
        - name: {{ . }}
          valueFrom: {configMapKeyRef: {name: {{ $yamlName }}, key: {{ . }}, optional: true}}
        {{- end }}
        {{- end }}
        {{- range .Values.extraEnvVars }}
        - name: {{ quote .name }}
          {{- with .valueFrom }}
          valueFrom: {{ toJson . }}
          {{- else }}
          value: {{ include "raftkv.text" .value | quote }}
          {{- end }}
        {{- end }}
      ports:
        - {name: client, containerPort: 2379}
        - {name: peer, containerPort: 2380}
        - {name: metrics, containerPort: 2381}
      {{- if .Values.startupProbe.enabled }}
      # Alive: the member can read its own store and its disk responds, even without a quorum. By default it has ten
      # minutes to replay a long WAL or to fetch a snapshot.
      startupProbe:
        httpGet: {path: /livez, port: metrics}
        {{- omit .Values.startupProbe "enabled" | toYaml | nindent 8 }}
      {{- end }}
      {{- if .Values.livenessProbe.enabled }}
      # Not too strict: a restarted member must catch up, which would make a slow cluster even slower.
      livenessProbe:
        httpGet: {path: /livez, port: metrics}
        {{- omit .Values.livenessProbe "enabled" | toYaml | nindent 8 }}
      {{- end }}
      # Ready: a linearizable read works, so there is a leader and a quorum.
      readinessProbe:
        httpGet: {path: /readyz, port: metrics}
        {{- omit .Values.readinessProbe "enabled" | toYaml | nindent 8 }}
      {{- /* The defaults are not in values.yaml: merged with a user's smaller limit, their request would exceed it. */}}
      {{- if .Values.resources }}
      resources:
        {{- toYaml .Values.resources | nindent 8 }}
      {{- else if ne (toString .Values.resourcesPreset) "none" }}
      resources:
        requests: {cpu: 500m, memory: 1Gi}
        # Cached pages of the store count too, but the kernel can free them. There is no CPU limit, because a
        # throttled member misses heartbeats.
        limits: {memory: 4Gi}
      {{- end }}
      volumeMounts:
        - {name: data, mountPath: /var/lib/raftkv}
        - {name: kubernetes, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
        {{- with include "raftkv.secretMounts" (dict "root" .) | trim }}
        {{- . | nindent 8 }}
        {{- end }}
        {{- with .Values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    {{- with .Values.sidecars }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  volumes:
    - name: kubernetes
      projected:
        sources:
          - serviceAccountToken: {path: token}
          - configMap: {name: kube-root-ca.crt}
          - downwardAPI:
              items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]
    {{- with include "raftkv.secretVolumes" (dict "root" .) | trim }}
    {{- . | nindent 4 }}
    {{- end }}
    {{- with .Values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}

{{- define "raftkv.memberAffinity" -}}
{{ include "raftkv.nodeAffinity" . }}
{{- with omit (.Values.affinity | default dict) "nodeAffinity" }}
{{ toYaml . }}
{{- end }}
{{- if and .Values.podAntiAffinityPreset (not (hasKey (.Values.affinity | default dict) "podAntiAffinity")) }}
podAntiAffinity:
  {{- if eq .Values.podAntiAffinityPreset "hard" }}
  requiredDuringSchedulingIgnoredDuringExecution:
    - topologyKey: kubernetes.io/hostname
      labelSelector:
        matchLabels:
          {{- include "raftkv.memberSelector" . | nindent 10 }}
  {{- else }}
  preferredDuringSchedulingIgnoredDuringExecution:
    - weight: 100
      podAffinityTerm:
        topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels:
            {{- include "raftkv.memberSelector" . | nindent 12 }}
  {{- end }}
{{- end }}
{{- end }}

{{/* It tells the hook whether the pods are about to restart. Another strategy may release those that were held back. */}}
{{- define "raftkv.templateHash" -}}
{{ printf "%s\nstrategy: %s %d" (include "raftkv.member" .) .Values.updateStrategy.type (int (.Values.updateStrategy.rollingUpdate).partition) | include "raftkv.hash" }}
{{- end }}
