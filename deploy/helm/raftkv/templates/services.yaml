{{- $name := include "raftkv.name" . }}
{{- $service := .Values.service -}}
# Gives each member a name: {{ $name }}-0.{{ include "raftkv.serviceName" . }} and so on.
apiVersion: v1
kind: Service
metadata:
  {{- include "raftkv.metadata" (dict "root" . "suffix" (include "raftkv.serviceSuffix" .) "annotations" $service.headless.annotations) | nindent 2 }}
spec:
  clusterIP: None
  # Members must find each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "raftkv.memberSelector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
    - {name: metrics, port: 2381, targetPort: metrics}
---
# For clients that accept only one address. Each connection goes to one of the ready members. Clients that know all
# ({{ $name }}-0.{{ include "raftkv.serviceName" . }} and so on) notice a failure sooner.
apiVersion: v1
kind: Service
metadata:
  {{- include "raftkv.metadata" (dict "root" . "annotations" $service.annotations) | nindent 2 }}
spec:
  {{- $fields := list "clusterIP" "externalIPs" "sessionAffinity" "sessionAffinityConfig" }}
  {{- $isExternal := ne $service.type "ClusterIP" }}
  {{- if $isExternal }}
  {{- $fields = concat $fields (list "type" "externalTrafficPolicy") }}
  {{- end }}
  {{- if eq $service.type "LoadBalancer" }}
  {{- $fields = concat $fields (list "loadBalancerIP" "loadBalancerClass" "loadBalancerSourceRanges") }}
  {{- end }}
  {{- range $field := $fields }}
  {{- with get $service $field }}
  {{ $field }}: {{ toJson . }}
  {{- end }}
  {{- end }}
  selector:
    {{- include "raftkv.memberSelector" . | nindent 4 }}
  ports:
    - {name: client, port: {{ $service.port | default $service.ports.client | int }}, targetPort: client
      {{- with and $isExternal $service.nodePorts.client }}, nodePort: {{ int . }}{{ end }}}
